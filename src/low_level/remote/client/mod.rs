//! The remote client's public API. A background task owns the link, and ends with the last clone.

pub(crate) mod call;
pub(crate) mod calls;
pub(crate) mod channel;
pub(crate) mod dial;
mod explicit_sessions;
mod former;
mod numbered;
pub(crate) mod options;
pub(super) mod progress;
mod reconnect;
#[cfg(feature = "service")]
pub(crate) mod routed;
pub(crate) mod session;
mod silence;

use core::fmt;
use core::marker::PhantomData;
use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::port::ClientConnector;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::low_level::remote::client::call::CallKind;
use crate::low_level::remote::client::channel::{Channel, Connection};
use crate::low_level::remote::client::options::{ConnectError, RemoteOptions};
use crate::low_level::remote::wire::Done;
use crate::runtime::compat::without_defaults;
use crate::runtime::pipeline::request_event::RequestEvent;
use crate::runtime::pipeline::timeline::{Kind, Timeline};
use crate::runtime::wire::payload::Payload;
use crate::types::codec::{CodecError, CommandCodec, Limits, Postcard, checked};
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;
use crate::types::machine::hooks;
use crate::types::request::{Applied, Consistency, Delivery};

/// A client for programs that do not run a node: the remote counterpart of [`crate::Client`].
///
/// It is cheap to clone, and any number of tasks can use it concurrently. All clones share one
/// session and one link, and fail over to another node automatically.
///
/// If the link, the node or the leader fails, a command is retried in the session until its
/// timeout, and is applied at most once. With [`Delivery::AtMostOnce`] there is no session, so a
/// command that may have been proposed is not retried. Reads, and commands that were certainly not
/// proposed, are always retried on other nodes until their timeout.
///
/// # Examples
///
/// ```no_run
/// use paxos::core::port::ClientConnector;
/// use paxos::low_level::remote::{RemoteClient, RemoteOptions};
/// use paxos::types::cluster::ClusterId;
/// use paxos::{ClientError, StateMachine};
///
/// // `connector` is, for example, a `paxos::quic::QuicConnector`.
/// async fn add_seven<Counter>(
///     connector: impl ClientConnector + 'static,
///     cluster: ClusterId,
/// ) -> Result<(), Box<dyn std::error::Error>>
/// where
///     Counter: StateMachine<Command = u64, Reply = u64>,
/// {
///     let options = RemoteOptions::new(cluster);
///     let client = RemoteClient::<Counter>::connect(connector, options).await?;
///     match client.execute(7).await {
///         Ok(total) => println!("the counter is {total}"),
///         Err(ClientError::Rejected(why)) => println!("not applied, safe to retry: {why}"),
///         Err(error) => println!("may have been applied: {error}"),
///     }
///     Ok(())
/// }
/// ```
///
/// `examples/remote_client.rs` is a complete program, including the server side.
///
/// # Cancel safety
///
/// Dropping the future of [`RemoteClient::execute`] or a similar method withdraws the command if it
/// has not been sent. Otherwise the command is not retried but may still be applied, as after
/// [`ClientError::Unknown`].
pub struct RemoteClient<M: StateMachine> {
    channel: Arc<dyn Channel>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    timeout: Duration,
    machine: PhantomData<fn(M)>,
}

impl<M: StateMachine> Clone for RemoteClient<M> {
    fn clone(&self) -> Self {
        Self {
            channel: Arc::clone(&self.channel),
            codec: Arc::clone(&self.codec),
            timeout: self.timeout,
            machine: PhantomData,
        }
    }
}

impl<M: StateMachine> fmt::Debug for RemoteClient<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteClient").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl<M: StateMachine> RemoteClient<M> {
    /// Connects to the first node that answers, using the default [`Postcard`] codec.
    ///
    /// If the link fails later, the client reconnects to any node until its last clone is dropped.
    /// Call this within a Tokio runtime that has time and I/O enabled and that outlives the client.
    ///
    /// # Errors
    ///
    /// Fails if an option is invalid or the connector lists no nodes. If no node can be reached,
    /// [`ConnectError::Unreachable`] gives the reason for each.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future abandons the attempt.
    pub async fn connect(
        connector: impl ClientConnector + 'static,
        options: RemoteOptions,
    ) -> Result<Self, ConnectError> {
        Self::connect_with(connector, options, Postcard).await
    }

    /// Connects like [`RemoteClient::connect`], using `codec`, which must match the nodes' codec.
    ///
    /// # Errors
    ///
    /// See [`RemoteClient::connect`].
    pub async fn connect_with(
        connector: impl ClientConnector + 'static,
        options: RemoteOptions,
        codec: impl CommandCodec<M::Command>,
    ) -> Result<Self, ConnectError> {
        let timeout = options.request_timeout;
        let connection = Connection::open(Arc::new(connector), options).await?;
        Ok(Self::new(Arc::new(connection), Arc::new(codec), timeout))
    }

    pub(crate) fn new(
        channel: Arc<dyn Channel>,
        codec: Arc<dyn CommandCodec<M::Command>>,
        timeout: Duration,
    ) -> Self {
        Self { channel, codec, timeout, machine: PhantomData }
    }

    /// Sets the timeout for this handle's calls. A call returns at most 150 ms after its timeout.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    #[cfg(feature = "service")]
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Replicates `command`, applies it exactly once and returns the reply.
    ///
    /// # Errors
    ///
    /// - [`ClientError::Rejected`]: the command was not applied, so it is safe to retry.
    /// - [`ClientError::Unknown`]: the command may have been applied, or may still be.
    /// - [`ClientError::ReplyNotKept`]: the command was applied, but its reply is unavailable.
    pub async fn execute(&self, command: M::Command) -> Result<M::Reply, ClientError> {
        self.execute_at(command).await.map(|applied| applied.reply)
    }

    /// Like [`RemoteClient::execute`], but also returns the command's slot.
    ///
    /// # Errors
    ///
    /// See [`RemoteClient::execute`].
    pub async fn execute_at(&self, command: M::Command) -> Result<Applied<M::Reply>, ClientError> {
        self.execute_with(Delivery::ExactlyOnce, command).await
    }

    /// Like [`RemoteClient::execute_at`], with a choice of delivery guarantee.
    ///
    /// `delivery` decides whether a command with an unknown outcome is retried. The command is
    /// encoded on the calling task, and decoded once as a check.
    ///
    /// # Errors
    ///
    /// See [`RemoteClient::execute`].
    pub async fn execute_with(
        &self,
        delivery: Delivery,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        self.encode_and_send(delivery, command).await
    }

    /// Encodes the command at once, so that the future is small and needs no box.
    pub(crate) fn encode_and_send(
        &self,
        delivery: Delivery,
        command: M::Command,
    ) -> impl Future<Output = Result<Applied<M::Reply>, ClientError>> {
        // Another channel may pass the bytes to a local replica, whose log would keep them.
        let payload = if self.channel.as_connection().is_some() {
            Payload::encode_short_lived(&*self.codec, &command)
        } else {
            Payload::encode(&*self.codec, &command)
        };
        drop(command);

        let kind = match delivery {
            Delivery::ExactlyOnce => CallKind::ExactlyOnce,
            Delivery::AtMostOnce => CallKind::AtMostOnce,
        };
        self.send_as(encoded(payload.map(kind)), hooks::is_error_reply::<M>)
    }

    /// Applies `commands` exactly once, in order and with no other command between them, and
    /// returns their replies. See [`crate::Client::execute_all`].
    ///
    /// # Errors
    ///
    /// See [`RemoteClient::execute`]. An error applies to all of the commands.
    pub async fn execute_all(
        &self,
        commands: Vec<M::Command>,
    ) -> Result<Vec<M::Reply>, ClientError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let payload = Payload::group(&*self.codec, &commands);
        drop(commands);
        let kind = encoded(payload.map(CallKind::ExactlyOnce));
        Ok(self.send_as(kind, has_error_reply::<M, _>).await?.reply)
    }

    /// Sends a command, unless it failed to encode, and decodes its reply.
    ///
    /// The future holds the command once. This is the largest future of any write, and glibc is slow
    /// for a caller that boxes one of more than a kilobyte.
    #[expect(clippy::manual_async_fn, reason = "an async fn would hold its argument twice")]
    fn send_as<T: DeserializeOwned>(
        &self,
        mut kind: Result<CallKind, ClientError>,
        is_error_reply: fn(&T) -> bool,
    ) -> impl Future<Output = Result<Applied<T>, ClientError>> {
        async move {
            let event = RequestEvent::begin(Kind::Write);
            let kind = event.check(kind.as_mut().map_err(|error| error.clone()))?;
            let Done { slot, payload } =
                event.check(self.call_with_commands(kind, &event).await)?;
            match self.decode_response(&payload) {
                Ok(reply) => {
                    event.succeed(slot, || is_error_reply(&reply));
                    Ok(Applied { slot, reply })
                }
                Err(error) => {
                    tracing::warn!(
                        slot = slot.number(),
                        %error,
                        "a command was applied, but its reply is unreadable"
                    );
                    event.check(Err(ClientError::ReplyNotKept { slot }))
                }
            }
        }
    }

    /// Sends commands. If the node lacks fields that hold their defaults, sends the commands again
    /// without them, so each attempt is shorter than the last. Rule U7.
    async fn call_with_commands(
        &self,
        kind: &mut CallKind,
        timeline: &Timeline,
    ) -> Result<Done, ClientError> {
        let connection = self.channel.as_connection();
        loop {
            let outcome = match connection {
                Some(connection) => {
                    connection.send_request(kind.clone(), self.timeout, timeline).await
                }
                None => self.call(kind.clone(), timeline).await,
            };
            if let Err(ClientError::Rejected(Rejection::Unsupported(why))) = &outcome
                && let Some(inspector) = self.codec.inspector()
                && let CallKind::ExactlyOnce(payload)
                | CallKind::AtMostOnce(payload)
                | CallKind::InSession(_, payload) = kind
                && let Some(stripped) = without_defaults(inspector.schema, payload, &why.what)
            {
                *payload = stripped;
            } else {
                return outcome;
            }
        }
    }

    fn decode_response<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, CodecError> {
        checked::decode(bytes, Some(Limits::response(self.codec.nesting_max())))
    }

    async fn call(&self, kind: CallKind, timeline: &Timeline) -> Result<Done, ClientError> {
        self.channel.call(kind, self.timeout, timeline).await
    }
}

fn encoded(kind: Result<CallKind, CodecError>) -> Result<CallKind, ClientError> {
    kind.map_err(|error| ClientError::Rejected(Rejection::Codec(error.0)))
}

fn has_error_reply<M: StateMachine, R: AsRef<[M::Reply]>>(replies: &R) -> bool {
    replies.as_ref().iter().any(hooks::is_error_reply::<M>)
}

impl<M: StateMachine> RemoteClient<M>
where
    M::Query: Serialize,
    M::Answer: DeserializeOwned,
{
    /// Runs a linearizable query: [`RemoteClient::read`] with [`Consistency::Linearizable`].
    ///
    /// # Errors
    ///
    /// See [`RemoteClient::read`].
    pub async fn query(&self, query: M::Query) -> Result<M::Answer, ClientError> {
        self.read(Consistency::Linearizable, query).await
    }

    /// Runs `query` on a node whose state is as fresh as `consistency` requires.
    ///
    /// The lag of [`Consistency::Stale`] is rounded down to whole milliseconds.
    ///
    /// # Errors
    ///
    /// The error is always [`ClientError::Rejected`]: a read changes nothing, so it is safe to
    /// retry.
    pub async fn read(
        &self,
        consistency: Consistency,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        let event = RequestEvent::begin(Kind::Read(consistency));
        let query = event.check(self.encode_query(&query))?;
        self.read_encoded(consistency, query, &event).await
    }

    pub(crate) fn encode_query(&self, query: &M::Query) -> Result<Bytes, ClientError> {
        checked::encode_one_way(query, Limits::request(self.codec.nesting_max()))
            .map_err(|error| ClientError::Rejected(Rejection::Codec(error.to_string())))
    }

    pub(crate) async fn read_encoded(
        &self,
        consistency: Consistency,
        query: Bytes,
        timeline: &Timeline,
    ) -> Result<M::Answer, ClientError> {
        let done = match self.channel.as_connection() {
            Some(connection) => {
                connection
                    .send_request(CallKind::Read(consistency, query), self.timeout, timeline)
                    .await
            }
            None => {
                self.channel.call(CallKind::Read(consistency, query), self.timeout, timeline).await
            }
        };
        let outcome = done.and_then(|done| self.decode_answer(&done.payload));
        timeline.finish(&outcome);
        outcome
    }

    pub(crate) fn decode_answer(&self, answer: &[u8]) -> Result<M::Answer, ClientError> {
        self.decode_response(answer)
            .map_err(|error| ClientError::Rejected(Rejection::Answer(error.0)))
    }
}
