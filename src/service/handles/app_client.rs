//! The [`AppClient`] handle.

use core::fmt;
use core::time::Duration;

use paxos_core::ids::SessionId;

use crate::app::Query;
use crate::service::routing::{AppType, Changes, Group, SessionToken};
use crate::types::error::ClientError;
use crate::types::request::{Applied, Consistency, SessionRequest};

/// A client of an [`App`](crate::App) in a program that runs no replica, created by [`crate::connect`].
///
/// Cheap to clone; clones share one connection. It fails over to other members, including those that
/// joined after it connected. Its methods behave like those of [`crate::AppNode`].
pub struct AppClient<A: AppType>(Group<A>);

impl<A: AppType> Clone for AppClient<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: AppType> fmt::Debug for AppClient<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AppClient").field(&self.0).finish()
    }
}

impl<A: AppType> AppClient<A> {
    pub(crate) fn new(group: Group<A>) -> Self {
        Self(group)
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
    /// As [`crate::AppNode::execute`].
    pub async fn execute(&self, command: A::Request) -> Result<A::Response, ClientError> {
        self.0.execute(command).await
    }

    /// Like [`AppClient::execute`], but also returns the command's slot.
    ///
    /// # Errors
    ///
    /// As [`crate::AppNode::execute`].
    pub async fn execute_at(
        &self,
        command: A::Request,
    ) -> Result<Applied<A::Response>, ClientError> {
        self.0.execute_at(command).await
    }

    /// Applies several commands in order, with no other command between them.
    ///
    /// # Errors
    ///
    /// As [`crate::AppNode::execute`], for all commands together. If tables refuse or skip some of them,
    /// the others still apply, and the error is [`ClientError::PartlyApplied`].
    pub async fn execute_all(
        &self,
        commands: Vec<A::Request>,
    ) -> Result<Vec<A::Response>, ClientError> {
        self.0.execute_all(commands).await
    }

    /// Runs a linearizable query. The nodes must have called [`crate::AppNode::serve_queries`] with
    /// the same type.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`].
    pub async fn query<Q: Query<A::State>>(&self, query: Q) -> Result<Q::Answer, ClientError> {
        self.0.query(query).await
    }

    /// Like [`AppClient::query`], with a choice of consistency.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`].
    pub async fn query_with<Q: Query<A::State>>(
        &self,
        consistency: Consistency,
        query: Q,
    ) -> Result<Q::Answer, ClientError> {
        self.0.query_with(consistency, query).await
    }

    /// Executes a command and adds it to `token`. See [`Group::execute_with_token`].
    pub async fn execute_with_token(
        &self,
        token: &mut SessionToken,
        command: A::Request,
    ) -> Result<A::Response, ClientError> {
        self.0.execute_with_token(token, command).await
    }

    /// Queries a state that includes what `token` has seen. See [`Group::read_with_token`].
    pub async fn query_with_token<Q: Query<A::State>>(
        &self,
        token: &mut SessionToken,
        query: Q,
    ) -> Result<Q::Answer, ClientError> {
        self.0.query_with_token(token, query).await
    }

    /// Repeats a query after commands until `check` accepts its answer. Cancel safe. See
    /// [`Group::wait_until`].
    pub async fn query_until<Q: Query<A::State, Answer: Send>, T>(
        &self,
        query: Q,
        check: impl FnMut(Q::Answer) -> Option<T>,
    ) -> Result<T, ClientError> {
        self.0.query_until(query, check).await
    }

    /// Streams the current answer to a query, and then its changes.
    pub fn query_changes<Q: Query<A::State, Answer: Clone + PartialEq + Send>>(
        &self,
        query: Q,
    ) -> Changes<Q::Answer> {
        self.0.query_changes(query)
    }

    /// Opens a session, in which a command can be retried through another client or after this
    /// process restarts. It lasts until it is closed or idle for `ttl`.
    ///
    /// # Errors
    ///
    /// As [`crate::RemoteClient::open_session`]. It is always safe to call again.
    pub async fn open_session(&self, ttl: Duration) -> Result<SessionId, ClientError> {
        self.0.open_session(ttl).await
    }

    /// Sends a command that is applied at most once, however often it is sent with the same
    /// `request`.
    ///
    /// # Errors
    ///
    /// As [`crate::RemoteClient::execute_in_session`].
    pub async fn execute_in_session(
        &self,
        request: SessionRequest,
        command: A::Request,
    ) -> Result<Applied<A::Response>, ClientError> {
        self.0.execute_in_session(request, command).await
    }

    /// Closes a session, which frees its records.
    ///
    /// # Errors
    ///
    /// As [`crate::RemoteClient::close_session`].
    pub async fn close_session(&self, session: SessionId) -> Result<(), ClientError> {
        self.0.close_session(session).await
    }
}
