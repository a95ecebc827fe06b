//! The calls that [`AppNode`] and [`AppClient`] pass to their [`Group`].
//!
//! One list serves both handles, so they cannot disagree. A trait would need an import in every
//! program, and `AppNode` already dereferences to its `Service`.

use core::time::Duration;

use paxos_core::ids::SessionId;
use serde::de::DeserializeOwned;

use crate::app::Query;
use crate::low_level::node::{CommandStream, FeedPosition};
use crate::service::handles::app_client::AppClient;
use crate::service::handles::app_node::AppNode;
use crate::service::routing::{AppType, Changes, Group, SessionToken};
use crate::types::error::ClientError;
use crate::types::request::{Applied, Consistency, SessionRequest};

/// Gives a handle each call of [`Group`] that needs no local replica.
macro_rules! group_calls {
    ($handle:ident) => {
        impl<A: AppType> $handle<A> {
            /// Returns a handle of the main group.
            pub fn group(&self) -> Group<A> {
                self.group.clone()
            }

            /// Sets the timeout of this handle's commands and reads. See [`Group::with_timeout`].
            #[must_use]
            pub fn with_timeout(mut self, timeout: Duration) -> Self {
                self.group = self.group.with_timeout(timeout);
                self
            }

            /// Replicates `command`, applies it exactly once and returns the reply.
            /// [`Group::execute`] says what each error means for the command.
            pub async fn execute(&self, command: A::Request) -> Result<A::Response, ClientError> {
                self.group.execute(command).await
            }

            /// Like [`execute`](Self::execute), but also returns the command's slot.
            pub async fn execute_at(
                &self,
                command: A::Request,
            ) -> Result<Applied<A::Response>, ClientError> {
                self.group.execute_at(command).await
            }

            /// Applies several commands with no other between them. See [`Group::execute_all`].
            pub async fn execute_all(
                &self,
                commands: Vec<A::Request>,
            ) -> Result<Vec<A::Response>, ClientError> {
                self.group.execute_all(commands).await
            }

            /// Executes a command and adds it to `token`. See [`Group::execute_with_token`].
            pub async fn execute_with_token(
                &self,
                token: &mut SessionToken,
                command: A::Request,
            ) -> Result<A::Response, ClientError> {
                self.group.execute_with_token(token, command).await
            }

            /// Opens a session, for retries that the caller makes. See [`Group::open_session`].
            pub async fn open_session(&self, ttl: Duration) -> Result<SessionId, ClientError> {
                self.group.open_session(ttl).await
            }

            /// Sends a command that is applied at most once, however often it is sent with the same
            /// `request`. See [`Group::execute_in_session`].
            pub async fn execute_in_session(
                &self,
                request: SessionRequest,
                command: A::Request,
            ) -> Result<Applied<A::Response>, ClientError> {
                self.group.execute_in_session(request, command).await
            }

            /// Closes a session, which frees its records. It is always safe to call again.
            pub async fn close_session(&self, session: SessionId) -> Result<(), ClientError> {
                self.group.close_session(session).await
            }

            /// Runs a linearizable query. The nodes must have called [`AppNode::serve_queries`] with
            /// the same type. An error is always [`ClientError::Rejected`].
            pub async fn query<Q: Query<A::State>>(
                &self,
                query: Q,
            ) -> Result<Q::Answer, ClientError> {
                self.group.query(query).await
            }

            /// Like [`query`](Self::query), with a choice of consistency.
            pub async fn query_with<Q: Query<A::State>>(
                &self,
                consistency: Consistency,
                query: Q,
            ) -> Result<Q::Answer, ClientError> {
                self.group.query_with(consistency, query).await
            }

            /// Queries a state that includes what `token` has seen. See [`Group::read_with_token`].
            pub async fn query_with_token<Q: Query<A::State>>(
                &self,
                token: &mut SessionToken,
                query: Q,
            ) -> Result<Q::Answer, ClientError> {
                self.group.query_with_token(token, query).await
            }

            /// Repeats a query after commands until `check` accepts its answer. Cancel safe. See
            /// [`Group::wait_until`].
            pub async fn query_until<Q: Query<A::State, Answer: Send>, T>(
                &self,
                query: Q,
                check: impl FnMut(Q::Answer) -> Option<T>,
            ) -> Result<T, ClientError> {
                self.group.query_until(query, check).await
            }

            /// Streams the current answer to a query, and then its changes.
            pub fn query_changes<Q: Query<A::State, Answer: Clone + PartialEq + Send>>(
                &self,
                query: Q,
            ) -> Changes<Q::Answer> {
                self.group.query_changes(query)
            }

            /// Runs a query, and returns the position from which to follow its state. See
            /// [`Group::query_with_position`].
            pub async fn query_with_position<Q: Query<A::State>>(
                &self,
                query: Q,
            ) -> Result<(Q::Answer, FeedPosition), ClientError> {
                self.group.query_with_position(query).await
            }

            /// Follows the change feed from now on. See [`Group::feed`].
            pub async fn feed<E: DeserializeOwned + 'static>(
                &self,
            ) -> Result<CommandStream<E>, ClientError> {
                self.group.feed().await
            }

            /// Follows the change feed from a position. See [`Group::feed_from`].
            pub fn feed_from<E: DeserializeOwned + 'static>(
                &self,
                position: FeedPosition,
            ) -> CommandStream<E> {
                self.group.feed_from(position)
            }
        }
    };
}

group_calls!(AppNode);
group_calls!(AppClient);
