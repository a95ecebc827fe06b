//! A service's replica without the type of its state machine, so that the rest of the service is
//! compiled once instead of for each application.

use core::any::Any;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::Slot;
use paxos_core::membership::Membership;
use tokio::sync::watch;

use crate::low_level::node::client::Client;
use crate::low_level::node::{Node, NodeIdentity};
use crate::operations::admin::{Forward, Handler};
use crate::runtime::shared::Shared;
use crate::runtime::status::{Leadership, NodeEventState, NodeStatus};
use crate::types::error::{ClientError, StopReason};
use crate::types::machine::StateMachine;

/// The replica, once it runs. Its methods are those of [`Node`] and [`Client`].
pub(crate) struct AnyReplica {
    pub(crate) identity: NodeIdentity,
    shared: Arc<Shared>,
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

impl AnyReplica {
    pub(crate) fn new<M: StateMachine>(node: Arc<Node<M>>) -> Self {
        let client = node.client();
        Self {
            identity: node.identity,
            shared: node.shared(),
            handles: Box::new(Handles { node, client }),
        }
    }

    pub(crate) fn handles<M: StateMachine>(&self) -> &Handles<M> {
        let handles: &dyn Any = &*self.handles;
        handles.downcast_ref().expect("a `Service<M>` runs a replica of `M`")
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    pub(crate) fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    pub(crate) fn membership(&self) -> Membership {
        self.shared.membership()
    }

    pub(crate) fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.shared.memberships()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<NodeEventState> {
        self.shared.events.subscribe()
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.subscribe()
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
