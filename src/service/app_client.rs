//! The [`AppClient`] handle.

use core::fmt;
use core::time::Duration;

use paxos_core::ids::{GroupId, SessionId};

use crate::app::{App, Query, Replicated};
use crate::error::ClientError;
use crate::remote::client::RemoteClient;
use crate::request::{Applied, Consistency, SessionRequest};
use crate::service::routing::Group;

/// A client of an [`App`] in a program that runs no replica, created by [`super::connect`].
///
/// Cheap to clone; clones share one connection. It fails over to other members, including those that
/// joined after it connected. Its methods behave like those of [`super::AppNode`].
pub struct AppClient<A: App>(Group<A>);

impl<A: App> Clone for AppClient<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: App> fmt::Debug for AppClient<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AppClient").field(&self.0).finish()
    }
}

impl<A: App> AppClient<A> {
    pub(super) fn new(client: RemoteClient<Replicated<A>>) -> Self {
        Self(Group::remote(GroupId::default(), client))
    }

    /// Returns a handle of the main group.
    pub fn group(&self) -> Group<A> {
        self.0.clone()
    }

    /// Sets the timeout of this handle's calls.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// Replicates `command`, applies it exactly once and returns the reply.
    ///
    /// # Errors
    ///
    /// As [`super::AppNode::execute`].
    pub async fn execute(&self, command: A::Command) -> Result<A::Reply, ClientError> {
        self.0.execute(command).await
    }

    /// Like [`AppClient::execute`], but also returns the command's slot.
    ///
    /// # Errors
    ///
    /// As [`super::AppNode::execute`].
    pub async fn execute_at(&self, command: A::Command) -> Result<Applied<A::Reply>, ClientError> {
        self.0.execute_at(command).await
    }

    /// Applies several commands in order, with no other command between them.
    ///
    /// # Errors
    ///
    /// As [`super::AppNode::execute`], for all commands together.
    pub async fn execute_all(
        &self,
        commands: Vec<A::Command>,
    ) -> Result<Vec<A::Reply>, ClientError> {
        self.0.execute_all(commands).await
    }

    /// Runs a linearizable query. The nodes must have called [`super::AppNode::serve_queries`] with
    /// the same type.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`].
    pub async fn query<Q: Query<A>>(&self, query: Q) -> Result<Q::Answer, ClientError> {
        self.0.query(query).await
    }

    /// Like [`AppClient::query`], with a choice of consistency.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`].
    pub async fn query_with<Q: Query<A>>(
        &self,
        consistency: Consistency,
        query: Q,
    ) -> Result<Q::Answer, ClientError> {
        self.0.query_with(consistency, query).await
    }

    /// Opens a session, in which a command can be retried through another client or after this
    /// process restarts. It lasts until it is closed or idle for `ttl`.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::open_session`]. It is always safe to call again.
    pub async fn open_session(&self, ttl: Duration) -> Result<SessionId, ClientError> {
        self.0.open_session(ttl).await
    }

    /// Sends a command that is applied at most once, however often it is sent with the same
    /// `request`.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::execute_in_session`].
    pub async fn execute_in_session(
        &self,
        request: SessionRequest,
        command: A::Command,
    ) -> Result<Applied<A::Reply>, ClientError> {
        self.0.execute_in_session(request, command).await
    }

    /// Closes a session, which frees its records.
    ///
    /// # Errors
    ///
    /// As [`RemoteClient::close_session`].
    pub async fn close_session(&self, session: SessionId) -> Result<(), ClientError> {
        self.0.close_session(session).await
    }
}
