//! Executes encoded requests on a local replica.
//!
//! # Invariants
//!
//! - Requests go through [`Client`], like local ones, but in sessions that no node uses.
//! - A command is proposed only after the codec has decoded it.

use core::pin::Pin;
use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_core::ids::{ReplicaId, SessionId, Slot};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::low_level::node::Node;
use crate::low_level::node::client::{Client, ReplyTo};
use crate::low_level::remote::wire::{Done, Operation, Outcome, Request, SESSION_ID_MASK};
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::timeline::Kind;
use crate::runtime::shared::Shared;
use crate::runtime::wire::payload::Payload;
use crate::types::codec::{CodecError, CommandCodec, Limits, checked};
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;
use crate::types::machine::hooks;
use crate::types::request::{Consistency, SessionRequest};

/// The reason why a query is refused if its type is not known to be serializable.
pub(crate) const NO_QUERIES: &str = "the group's kind serves no queries; call \
                                     `Kinds::machine_queries` for its state machine on every host";

/// Who sent a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    /// Its fair share of the replica's queue.
    pub(crate) bucket: ClientBucket,
    /// See [`crate::low_level::remote::wire::Hello::removes_defaults`].
    pub(crate) removes_defaults: bool,
}

/// Executes requests without exposing the type of the state machine.
pub(crate) trait Executor: Send + Sync {
    /// Makes one attempt of a request.
    fn execute(&self, request: Request, requester: Requester) -> BoxFuture<'_, Outcome>;

    /// Returns a runner for commands that name no group, unless they need [`Executor::execute`].
    fn runner(&self) -> Option<Box<dyn Runner + '_>>;

    /// Returns whether requests may name a group, and ask for its version.
    fn can_route(&self) -> bool {
        false
    }
}

type Attempt<'a> = Pin<&'a mut (dyn Future<Output = Outcome> + Send + 'a)>;

/// Makes one attempt after another in the same memory.
pub(crate) trait Runner: Send {
    /// Like [`Executor::execute`].
    fn run(&mut self, request: Request, requester: Requester) -> Attempt<'_>;
}

/// The [`Runner`] of the futures that `start` returns.
struct InPlace<S, F> {
    start: S,
    future: Pin<Box<Option<F>>>,
}

impl<S, F> Runner for InPlace<S, F>
where
    S: Fn(Request, Requester) -> F + Send,
    F: Future<Output = Outcome> + Send,
{
    fn run(&mut self, request: Request, requester: Requester) -> Attempt<'_> {
        self.future.set(Some((self.start)(request, requester)));
        self.future.as_mut().as_pin_mut().expect("it was just set")
    }
}

/// Decodes a state machine's queries and encodes its answers.
pub(crate) struct QueryCodec<M: StateMachine> {
    decode: fn(&[u8], Limits) -> Result<M::Query, CodecError>,
    encode: fn(&M::Answer, Limits) -> Result<Bytes, CodecError>,
}

impl<M: StateMachine<Query: DeserializeOwned, Answer: Serialize>> QueryCodec<M> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            decode: |bytes, limits| checked::decode(bytes, Some(limits)),
            encode: checked::encode_one_way,
        })
    }
}

/// The [`Executor`] of one replica.
pub(crate) struct NodeExecutor<M: StateMachine> {
    pub(super) replica: ReplicaId,
    pub(super) client: Client<M>,
    pub(super) codec: Arc<dyn CommandCodec<M::Command>>,
    pub(super) shared: Arc<Shared>,
    queries: Option<Arc<QueryCodec<M>>>,
}

impl<M: StateMachine> Executor for NodeExecutor<M> {
    fn execute(&self, request: Request, requester: Requester) -> BoxFuture<'_, Outcome> {
        Box::pin(self.attempt(request, requester))
    }

    fn runner(&self) -> Option<Box<dyn Runner + '_>> {
        let start = move |request: Request, requester: Requester| self.attempt(request, requester);
        Some(Box::new(InPlace { start, future: Box::pin(None) }))
    }
}

impl<M: StateMachine> NodeExecutor<M> {
    pub(crate) fn new(node: &Node<M>, queries: Option<Arc<QueryCodec<M>>>) -> Self {
        Self {
            replica: node.identity.replica,
            client: node.client(),
            codec: node.codec(),
            shared: node.shared(),
            queries,
        }
    }

    async fn attempt(&self, request: Request, requester: Requester) -> Outcome {
        let Requester { bucket, removes_defaults } = requester;
        let client = self.client.for_request(bucket, request.timeout, request.patience);
        let done = |slot| Done { slot, payload: Bytes::new() };

        match request.operation {
            Operation::Command(name, payload) => {
                match self.propose(&client, name, payload, removes_defaults).await {
                    // An older client would close the link at an error that it does not know.
                    Err(ClientError::Rejected(Rejection::Unsupported(why)))
                        if !removes_defaults =>
                    {
                        Err(codec_rejection(CodecError(why.to_string())))
                    }
                    outcome => outcome,
                }
            }
            Operation::Open(session, ttl) => {
                let ttl = Duration::from_millis(ttl.millis());
                client.open_session(remote_session_id(session), ttl).await.map(done)
            }
            Operation::Close(session) => {
                client.close_session(remote_session_id(session)).await.map(done)
            }
            Operation::Read(consistency, query) => self.read(&client, consistency, &query).await,
            Operation::Describe
            | Operation::VersionedRead(..)
            | Operation::Wait(_)
            | Operation::Feed(_) => Err(ClientError::Rejected(Rejection::NotRouted)),
        }
    }

    /// Validates and executes a command. One that does not decode would stop every node at its slot
    /// (rule C2).
    async fn propose(
        &self,
        client: &Client<M>,
        name: Option<SessionRequest>,
        payload: Payload,
        removes_defaults: bool,
    ) -> Outcome {
        let event = client.begin(Kind::Write);
        event.check(client.wait_for_level().await)?;
        let payload = event.check(self.validate(payload, removes_defaults))?;

        let limits = Limits::response(self.codec.nesting_max());
        let name =
            name.map(|name| SessionRequest { session: remote_session_id(name.session), ..name });
        let (slot, reply) = if payload.is_group {
            let outcome = client.attempt_encoded(name, payload, ReplyTo::GROUP, &event).await;
            event.finish_group::<M>(&outcome);
            let applied = outcome?;
            (applied.slot, checked::encode_short_lived(&applied.reply, limits))
        } else {
            let outcome = client.attempt_encoded(name, payload, ReplyTo::COMMAND, &event).await;
            event.finish_write(&outcome, hooks::is_error_reply::<M>);
            let applied = outcome?;
            (applied.slot, checked::encode_short_lived(&applied.reply, limits))
        };

        match reply {
            Ok(payload) => Ok(Done { slot, payload }),
            Err(error) => {
                tracing::warn!(
                    slot = slot.number(),
                    %error,
                    "applied a command, but cannot send its reply"
                );
                event.check(Err(ClientError::ReplyNotKept { slot }))
            }
        }
    }

    async fn read(&self, client: &Client<M>, consistency: Consistency, query: &[u8]) -> Outcome {
        let event = client.begin(Kind::Read(consistency));
        let Some(queries) = &self.queries else {
            return event
                .check(Err(ClientError::Rejected(Rejection::Answer(NO_QUERIES.to_owned()))));
        };

        let nesting_max = self.codec.nesting_max();
        let query = (queries.decode)(query, Limits::request(nesting_max));
        let query = event.check(query.map_err(codec_rejection))?;
        let answer = event.lend(client.read(consistency, query)).await?;
        match (queries.encode)(&answer, Limits::response(nesting_max)) {
            Ok(payload) => Ok(Done { slot: Slot::ZERO, payload }),
            Err(error) => {
                event.check(Err(ClientError::Rejected(Rejection::Answer(error.to_string()))))
            }
        }
    }
}

pub(super) fn codec_rejection(error: CodecError) -> ClientError {
    ClientError::Rejected(Rejection::Codec(error.0))
}

/// Maps a session id into the range of remote clients, whose upper 16 bits are zero. A node's own
/// sessions have its nonzero replica id there, so clients cannot use them (rule C1).
fn remote_session_id(session: SessionId) -> SessionId {
    SessionId::new(session.bits() & SESSION_ID_MASK)
}
