//! The [`AppGroup`] handle.

use core::fmt;
use std::sync::Arc;

use crate::app::{App, Replicated};
use crate::low_level::node::Node;
use crate::service::routing::{Changes, Group, Routing, SessionToken};
use crate::types::error::ClientError;
use crate::types::request::Consistency;

/// This host's replica of a group that runs an [`App`], returned by [`crate::HostService::app`].
/// Cheap to clone. Its methods behave like those of [`crate::AppNode`].
///
/// Once the group is retired or has moved away, requests fail with [`crate::Rejection::Stopped`].
/// A [`Group`] follows the move instead.
pub struct AppGroup<A: App> {
    node: Arc<Node<Replicated<A>>>,
    group: Group<A>,
}

impl<A: App> Clone for AppGroup<A> {
    fn clone(&self) -> Self {
        Self { node: Arc::clone(&self.node), group: self.group.clone() }
    }
}

impl<A: App> fmt::Debug for AppGroup<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AppGroup").field(&self.node.identity.group).finish()
    }
}

impl<A: App> AppGroup<A> {
    pub(crate) fn new(routing: &Arc<Routing>, node: Arc<Node<Replicated<A>>>) -> Self {
        Self { group: Group::pinned(routing, Arc::clone(&node)), node }
    }

    /// Replicates `command`, applies it exactly once and returns the reply.
    ///
    /// # Errors
    ///
    /// As [`crate::AppNode::execute`].
    pub async fn execute(&self, command: A::Command) -> Result<A::Reply, ClientError> {
        self.group.execute(command).await
    }

    /// Applies several commands in order, with no other command between them.
    ///
    /// # Errors
    ///
    /// As [`crate::AppNode::execute`], for all commands together. If tables refuse or skip some of them,
    /// the others still apply, and the error is [`ClientError::PartlyApplied`].
    pub async fn execute_all(
        &self,
        commands: Vec<A::Command>,
    ) -> Result<Vec<A::Reply>, ClientError> {
        self.group.execute_all(commands).await
    }

    /// Runs `read` on this replica's state, once that includes every acknowledged command.
    ///
    /// # Errors
    ///
    /// As [`crate::AppNode::read`].
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.read(read).await
    }

    /// Like [`AppGroup::read`], with a choice of consistency.
    ///
    /// # Errors
    ///
    /// As [`crate::AppNode::read`].
    pub async fn read_with<T: Send + 'static>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.read_with(consistency, read).await
    }

    /// Executes a command and adds it to `token`. See [`Group::execute_with_token`].
    pub async fn execute_with_token(
        &self,
        token: &mut SessionToken,
        command: A::Command,
    ) -> Result<A::Reply, ClientError> {
        self.group.execute_with_token(token, command).await
    }

    /// Reads a state that includes what `token` has seen. See [`Group::read_with_token`].
    pub async fn read_with_token<T: Send + 'static>(
        &self,
        token: &mut SessionToken,
        read: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.read_with_token(token, read).await
    }

    /// Waits until `check` returns a value for the state. Cancel safe. See [`Group::wait_until`].
    pub async fn wait_until<T: Send + 'static>(
        &self,
        check: impl FnMut(&A) -> Option<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        self.group.wait_until(check).await
    }

    /// Streams the current value of `project`, and then its changes.
    pub fn changes<T: Clone + PartialEq + Send + 'static>(
        &self,
        project: impl FnMut(&A) -> T + Send + 'static,
    ) -> Changes<T> {
        self.group.changes(project)
    }

    /// Returns the low-level node, for sessions, streams, leadership, snapshots and levels.
    pub fn node(&self) -> &Node<Replicated<A>> {
        &self.node
    }
}
