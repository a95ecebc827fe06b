//! A service's replica without the type of its state machine, so that the rest of the service is
//! compiled once instead of for each application.

use core::any::Any;
use core::ops::Deref;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::low_level::node::access::NodeAccess;
use crate::low_level::node::client::Client;
use crate::low_level::node::{Node, NodeIdentity};
use crate::operations::admin::{Forward, Handler};
use crate::types::error::{ClientError, StopReason};
use crate::types::machine::StateMachine;

/// The replica, once it runs. It dereferences to its [`NodeAccess`].
pub(crate) struct AnyReplica {
    pub(crate) identity: NodeIdentity,
    access: NodeAccess,
    handles: Box<dyn AnyHandles>,
}

pub(crate) struct Handles<M: StateMachine> {
    pub(crate) node: Arc<Node<M>>,
    pub(crate) client: Client<M>,
}

trait AnyHandles: Any + Send + Sync {
    fn barrier(&self) -> BoxFuture<'_, Result<(), ClientError>>;

    fn stopped(&self) -> BoxFuture<'_, StopReason>;

    fn admin_handler(&self, forward: Box<dyn Forward>) -> Handler;
}

impl<M: StateMachine> AnyHandles for Handles<M> {
    fn barrier(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        async { self.client.barrier().await.map(drop) }.boxed()
    }

    fn stopped(&self) -> BoxFuture<'_, StopReason> {
        self.node.stopped().boxed()
    }

    fn admin_handler(&self, forward: Box<dyn Forward>) -> Handler {
        Handler::new(&self.node, Some(forward))
    }
}

impl Deref for AnyReplica {
    type Target = NodeAccess;

    fn deref(&self) -> &NodeAccess {
        &self.access
    }
}

impl AnyReplica {
    pub(crate) fn new<M: StateMachine>(node: Arc<Node<M>>) -> Self {
        let client = node.client();
        Self {
            identity: node.identity,
            access: node.access(),
            handles: Box::new(Handles { node, client }),
        }
    }

    pub(crate) fn handles<M: StateMachine>(&self) -> &Handles<M> {
        let handles: &dyn Any = &*self.handles;
        handles.downcast_ref().expect("a `Service<M>` runs a replica of `M`")
    }

    pub(crate) fn access(&self) -> NodeAccess {
        self.access.clone()
    }

    pub(crate) async fn barrier(&self) -> Result<(), ClientError> {
        self.handles.barrier().await
    }

    pub(crate) async fn stopped(&self) -> StopReason {
        self.handles.stopped().await
    }

    pub(crate) fn admin_handler(&self, forward: Box<dyn Forward>) -> Handler {
        self.handles.admin_handler(forward)
    }
}
