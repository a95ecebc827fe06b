//! The client of a cluster in a process of its own.
//!
//! Owns: [`RemoteClient`], [`RemoteOptions`], [`ConnectError`]. The links are the keeper's, in a task
//! that ends with the last client.

pub(super) mod call;
pub(super) mod calls;
pub(crate) mod options;
mod reconnect;
mod session;

use core::fmt;
use core::marker::PhantomData;
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

use paxos_core::port::ClientConnector;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout_at;

use crate::codec::{CodecError, CommandCodec, Limits, Postcard, checked};
use crate::error::{ClientError, Rejection, Uncertainty};
use crate::machine::StateMachine;
use crate::remote::after;
use crate::remote::client::call::{Asked, Call, Phase, Progress};
use crate::remote::client::calls::{Calls, Patience};
use crate::remote::client::options::{ConnectError, RemoteOptions};
use crate::remote::client::reconnect::Reconnector;
use crate::remote::wire::Done;
use crate::request::{Applied, Consistency, Delivery};
use crate::wire::payload::Payload;

/// How long after its time a call waits for what the node says of it, which knows more.
const GRACE: Duration = Duration::from_millis(150);

/// Asks the nodes of a cluster from outside: what [`crate::Client`] is to a program that runs a node.
/// Cheap to clone; any number of tasks may use it at once. All clones share one link to one node, and
/// change to another by themselves.
///
/// A call ends as it does in the node's own process: answered, [`ClientError::Rejected`] if it
/// certainly changed nothing, or [`ClientError::Unknown`]. Commands are sent in a session of this
/// client, which its clones share: one whose fate is not known, because its link, its node or the
/// leader was lost, is sent again, to any node, and applied once; until its time is over. Without the
/// session, [`Delivery::AtMostOnce`], it is not sent again, and unknown. Reads, and commands that
/// certainly were not proposed, are tried again at other nodes while their time lasts.
///
/// # Cancel safety
///
/// Dropping the future of [`RemoteClient::execute`] or its like withdraws the command if it was not sent yet;
/// otherwise it may be applied all the same, as after [`ClientError::Unknown`]; it is not sent again.
pub struct RemoteClient<M: StateMachine> {
    calls: mpsc::UnboundedSender<Call>,
    permits: Arc<Semaphore>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    timeout: Duration,
    machine: PhantomData<fn(M)>,
}

impl<M: StateMachine> Clone for RemoteClient<M> {
    fn clone(&self) -> Self {
        Self {
            calls: self.calls.clone(),
            permits: Arc::clone(&self.permits),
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
    /// Connects to the first node that answers, and returns once it did; an error says of every node
    /// why it did not. Links that fall later are made anew, to this node or another, until the last
    /// clone is dropped. Commands are encoded by [`Postcard`], as the nodes' builders have it by
    /// default.
    ///
    /// Call it within a tokio runtime with time and network enabled, and keep that runtime.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives the attempt up.
    pub async fn connect(
        connector: impl ClientConnector + 'static,
        options: RemoteOptions,
    ) -> Result<Self, ConnectError> {
        Self::connect_with(connector, options, Postcard).await
    }

    /// The same, with the codec that the nodes were built with.
    pub async fn connect_with(
        connector: impl ClientConnector + 'static,
        options: RemoteOptions,
        codec: impl CommandCodec<M::Command>,
    ) -> Result<Self, ConnectError> {
        options.check()?;
        if connector.replicas().is_empty() {
            return Err(ConnectError::NoNodes);
        }
        let (calls, inbox) = mpsc::unbounded_channel();
        let (first, linked) = oneshot::channel();
        let client = Self {
            calls,
            permits: Arc::new(Semaphore::new(options.requests_max)),
            codec: Arc::new(codec),
            timeout: options.request_timeout,
            machine: PhantomData,
        };
        let patience =
            Patience { attempt: options.attempt_timeout, session_ttl: options.session_ttl };
        let keeper = Reconnector {
            connector: Arc::new(connector),
            calls: Calls::new(patience),
            options,
            inbox,
            first: Some(first),
            greeted_at: None,
            swept_at: Instant::now(),
        };
        tokio::spawn(keeper.run());
        linked.await.expect("the keeper answers before it ends, as long as there is a client")?;
        Ok(client)
    }

    /// The same client, waiting so long for each answer. A call ends within 150 ms after that.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Has a command applied, once, and returns what the state machine replied: the reply of
    /// [`RemoteClient::execute_at`].
    pub async fn execute(&self, command: M::Command) -> Result<M::Reply, ClientError> {
        self.execute_at(command).await.map(|applied| applied.reply)
    }

    /// Has a command applied, once, and returns in which slot, with what the state machine replied:
    /// [`RemoteClient::execute_with`] and [`Delivery::ExactlyOnce`].
    pub async fn execute_at(&self, command: M::Command) -> Result<Applied<M::Reply>, ClientError> {
        self.execute_with(Delivery::ExactlyOnce, command).await
    }

    /// Has a command applied, and returns in which slot, with what the state machine replied.
    /// `delivery` says whether it is sent again, at this node or another, where nobody can say what
    /// came of it. The command is encoded on the calling task, and read back once.
    pub async fn execute_with(
        &self,
        delivery: Delivery,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        let payload = Payload::encode(&*self.codec, &command);
        drop(command);
        self.send(delivery, payload).await
    }

    /// Has several commands applied, in this order and with no other between them, once, and returns what
    /// the state machine replied to each: [`crate::Client::execute_all`].
    pub async fn execute_all(
        &self,
        commands: Vec<M::Command>,
    ) -> Result<Vec<M::Reply>, ClientError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let payload = Payload::group(&*self.codec, &commands);
        drop(commands);
        self.send(Delivery::ExactlyOnce, payload).await.map(|applied| applied.reply)
    }

    async fn send<T: DeserializeOwned>(
        &self,
        delivery: Delivery,
        payload: Result<Payload, CodecError>,
    ) -> Result<Applied<T>, ClientError> {
        let payload = payload.map_err(|error| ClientError::Rejected(Rejection::Codec(error.0)))?;
        let asked = match delivery {
            Delivery::ExactlyOnce => Asked::Once(payload),
            Delivery::AtMostOnce => Asked::Plain(payload),
        };
        let Done { slot, payload } = self.call(asked).await?;
        match self.decode_response(&payload) {
            Ok(reply) => Ok(Applied { slot, reply }),
            Err(error) => {
                tracing::warn!(%slot, %error, "a command was applied, but its reply is unreadable");
                Err(ClientError::ReplyNotKept { slot })
            }
        }
    }

    fn decode_response<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, CodecError> {
        checked::decode(bytes, Some(Limits::response(self.codec.nesting_max())))
    }

    async fn call(&self, asked: Asked) -> Result<Done, ClientError> {
        let is_read = matches!(asked, Asked::Read(..));
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_| ClientError::Rejected(Rejection::Busy))?;
        let deadline = after(Instant::now(), self.timeout);
        let (progress, (answer, answered)) = (Progress::new(), oneshot::channel());
        // A future that is dropped is a call that is withdrawn.
        let waits = Withdraw(progress.clone());
        let (number, doubt) = (None, None);
        let call = Call { asked, deadline, progress, answer, permit, number, doubt };
        self.calls.send(call).map_err(|_| ClientError::Rejected(Rejection::Stopped))?;
        if let Ok(Ok(outcome)) = timeout_at((deadline + GRACE).into(), answered).await {
            return outcome;
        }
        Err(match waits.0.withdraw() {
            Phase::Sent if is_read => ClientError::Rejected(Rejection::TimedOut),
            Phase::Sent => ClientError::Unknown(Uncertainty::Timeout),
            Phase::Waiting(why) => ClientError::Rejected(why),
            Phase::Withdrawn => unreachable!("this future alone withdraws its call"),
        })
    }
}

impl<M: StateMachine> RemoteClient<M>
where
    M::Query: Serialize,
    M::Answer: DeserializeOwned,
{
    /// Asks the state machine of a node: [`RemoteClient::read`] with [`Consistency::Linearizable`].
    pub async fn query(&self, query: M::Query) -> Result<M::Answer, ClientError> {
        self.read(Consistency::Linearizable, query).await
    }

    /// Asks the state machine of a node, which answers from a state as new as `consistency` demands.
    /// [`Consistency::Stale`] counts whole milliseconds.
    ///
    /// The error is a [`ClientError::Rejected`] always: nothing was changed, and the read may be asked
    /// again.
    pub async fn read(
        &self,
        consistency: Consistency,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        let rejected = |rejection| Err(ClientError::Rejected(rejection));
        let query = match checked::encode_one_way(&query, Limits::request(self.codec.nesting_max()))
        {
            Ok(bytes) => bytes,
            Err(error) => return rejected(Rejection::Codec(error.to_string())),
        };
        let answer = self.call(Asked::Read(consistency, query)).await?;
        self.decode_response(&answer.payload).or_else(|error| rejected(Rejection::Answer(error.0)))
    }
}

/// Withdraws a call when its future ends, in whichever way.
struct Withdraw(Progress);

impl Drop for Withdraw {
    fn drop(&mut self) {
        self.0.withdraw();
    }
}
