//! The [`AppNode`] handle.

use core::fmt;
use core::ops::Deref;

use paxos_core::ids::Slot;

use crate::app::{Query, QueryHandler};
use crate::low_level::node::command_stream::CommandStream;
use crate::service::error::ServiceError;
use crate::service::handles::service::Service;
use crate::service::routing::{AppType, Changes, Group, SessionToken};
use crate::service::screen::decode::QueryDecoder;
use crate::types::error::ClientError;
use crate::types::machine::StateMachine as _;
use crate::types::request::Consistency;

/// A node that replicates an [`App`](crate::App), started by [`crate::open`]. Cheap to clone.
/// `open_tables` returns one too, whose reads get a `View` of the tables.
///
/// Any node accepts the commands and reads of a [`Group`]. It dereferences to [`Service`], which has
/// [`ready`](Service::ready), [`health`](Service::health),
/// [`while_leading`](Service::while_leading), [`prometheus`](Service::prometheus),
/// [`shutdown`](Service::shutdown) and the membership.
pub struct AppNode<A: AppType> {
    service: Service<A::Machine>,
    pub(super) group: Group<A>,
    queries: QueryHandler<A::State>,
}

impl<A: AppType> Clone for AppNode<A> {
    fn clone(&self) -> Self {
        Self {
            service: self.service.clone(),
            group: self.group.clone(),
            queries: self.queries.clone(),
        }
    }
}

impl<A: AppType> fmt::Debug for AppNode<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.service.fmt(f)
    }
}

impl<A: AppType> Deref for AppNode<A> {
    type Target = Service<A::Machine>;

    fn deref(&self) -> &Self::Target {
        &self.service
    }
}

impl<A: AppType> AppNode<A> {
    /// Call it before the service serves clients, so that the screen sees their queries by type.
    pub(crate) fn new(service: Service<A::Machine>, queries: QueryHandler<A::State>) -> Self {
        service.parts.routing.main_queries.get_or_init(|| QueryDecoder::of_app(queries.clone()));
        Self { group: Group::main(&service.parts.routing), service, queries }
    }

    /// Runs `read` on this node's state once that includes every command acknowledged before this
    /// call, on any node: the read is linearizable. The commands of an `App` wait while it
    /// runs, so keep it short. Those of a `TableApp` do not.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`], for example without a leader.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&A::State) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.read(read).await
    }

    /// Like [`AppNode::read`], with a choice of consistency.
    ///
    /// # Errors
    ///
    /// As [`AppNode::read`].
    pub async fn read_with<T: Send + 'static>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&A::State) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.read_with(consistency, read).await
    }

    /// Reads a state that includes what `token` has seen. See [`Group::read_with_token`].
    pub async fn read_with_token<T: Send + 'static>(
        &self,
        token: &mut SessionToken,
        read: impl FnOnce(&A::State) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.read_with_token(token, read).await
    }

    /// Waits until `check` returns a value for the state. Cancel safe. See [`Group::wait_until`].
    pub async fn wait_until<T: Send + 'static>(
        &self,
        check: impl FnMut(&A::State) -> Option<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.wait_until(check).await
    }

    /// Streams the current value of `project`, and then its changes.
    pub fn changes<T: Clone + PartialEq + Send + 'static>(
        &self,
        project: impl FnMut(&A::State) -> T + Send + 'static,
    ) -> Changes<T> {
        self.group.changes(project)
    }

    /// Streams the commands that this node applies from now on, each exactly once. Waits until the
    /// node is [ready](Service::ready), so that none is from before a restart.
    ///
    /// # Errors
    ///
    /// Fails if the node stops first.
    pub async fn commands(&self) -> Result<CommandStream<A::Request>, ServiceError> {
        self.ready().await?;
        Ok(self.node().expect("a ready node is a member").commands())
    }

    /// Like [`AppNode::commands`], from `slot` on, so that a consumer can resume after a restart.
    /// See [`crate::Node::commands_from`] for how far back that reaches.
    ///
    /// # Errors
    ///
    /// Fails if the node stops before it is ready.
    pub async fn commands_from(
        &self,
        slot: Slot,
    ) -> Result<CommandStream<A::Request>, ServiceError> {
        self.ready().await?;
        Ok(self.node().expect("a ready node is a member").commands_from(slot))
    }

    /// Answers [`crate::AppClient::query`] with queries of type `Q`. Call it for each type, on every
    /// node, right after [`crate::open`]. Each type needs a name of its own: see [`Query`].
    pub fn serve_queries<Q: Query<A::State>>(&self) {
        self.queries.add::<Q>(A::Machine::removed_fields());
    }
}
