//! Executes encoded requests on a local replica.
//!
//! # Invariants
//!
//! - Requests go through [`Client`], like local ones, but in sessions that no node uses.
//! - A command is proposed only after the codec has decoded it.

use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use paxos_core::ids::{ReplicaId, SessionId, Slot};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::low_level::node::Node;
use crate::low_level::node::client::{Client, ReplyTo};
use crate::low_level::remote::server::future_set::FutureSet;
use crate::low_level::remote::server::together::{self, Step};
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
    /// Tells a remote client's link from the others. Several may have the same bucket.
    #[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only hosts serve feeds"))]
    pub(crate) link: u64,
    /// See [`crate::low_level::remote::wire::Hello::removes_defaults`].
    pub(crate) removes_defaults: bool,
}

/// Executes requests without exposing the type of the state machine.
pub(crate) trait Executor: Send + Sync {
    /// Makes one attempt of a request.
    fn execute(&self, request: Request, requester: Requester) -> BoxFuture<'_, Outcome>;

    /// Returns a link's runner for requests that name no group, unless they need [`Executor::execute`].
    fn runner(&self) -> Option<Box<dyn Runner + '_>>;

    /// Returns whether requests may name a group, and ask for its version.
    fn can_route(&self) -> bool {
        false
    }
}

/// Makes many attempts at once, in the memory of those that have ended.
pub(crate) trait Runner: Send {
    /// Like [`Executor::execute`]. The attempt runs during the calls of [`Runner::poll_next`].
    fn push(&mut self, request: Request, requester: Requester);

    /// Returns the number and the outcome of the next request to end.
    fn poll_next(&mut self, cx: &Context<'_>) -> Poll<(u64, Outcome)>;
}

/// The [`Runner`] of the futures that `start` returns.
struct InPlace<'a, M: StateMachine, S, F> {
    executor: &'a NodeExecutor<M>,
    start: S,
    running: FutureSet<F>,
    /// The clients of ended attempts. A new one would write to counts that all links share.
    spares: Vec<Client<M>>,
    /// The sender of the last request. All are from one link.
    requester: Option<Requester>,
    /// The reads that have arrived since the last poll, and will share a request.
    gathered: Vec<Request>,
    together: FutureSet<BoxFuture<'a, Vec<Step<'a>>>>,
    answered: VecDeque<(u64, Outcome)>,
}

impl<M: StateMachine, S, F> InPlace<'_, M, S, F>
where
    S: Fn(Option<Client<M>>, Request, Requester) -> F + Send,
    F: Future<Output = (Client<M>, u64, Outcome)> + Send,
{
    fn start_alone(&mut self, request: Request) {
        let requester = self.requester.expect("a request has been pushed");
        self.running.push((self.start)(self.spares.pop(), request, requester));
    }

    fn start_gathered(&mut self) {
        if let (Some(requester), 2..) = (self.requester, self.gathered.len()) {
            let requests = core::mem::take(&mut self.gathered);
            self.together.push(self.executor.read_together(requests, requester).boxed());
        } else if let Some(request) = self.gathered.pop() {
            self.start_alone(request);
        }
    }
}

impl<M: StateMachine, S, F> Runner for InPlace<'_, M, S, F>
where
    S: Fn(Option<Client<M>>, Request, Requester) -> F + Send,
    F: Future<Output = (Client<M>, u64, Outcome)> + Send,
{
    fn push(&mut self, request: Request, requester: Requester) {
        self.requester = Some(requester);
        if !self.executor.may_gather(&request) {
            return self.start_alone(request);
        }
        if !together::joins(&self.gathered, &request) {
            self.start_gathered();
        }
        self.gathered.push(request);
    }

    fn poll_next(&mut self, cx: &Context<'_>) -> Poll<(u64, Outcome)> {
        self.start_gathered();
        while self.answered.is_empty()
            && let Poll::Ready(steps) = self.together.poll_next(cx)
        {
            for step in steps {
                match step {
                    Step::Answered(number, outcome) => self.answered.push_back((number, outcome)),
                    Step::Alone(request) => self.start_alone(request),
                    Step::Later(running) => self.together.push(running),
                }
            }
        }
        if let Some(answered) = self.answered.pop_front() {
            return Poll::Ready(answered);
        }

        self.running.poll_next(cx).map(|(client, number, outcome)| {
            self.spares.push(client);
            (number, outcome)
        })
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
        Box::pin(self.start(None, request, requester).map(|(_, _, outcome)| outcome))
    }

    fn runner(&self) -> Option<Box<dyn Runner + '_>> {
        let start = move |spare: Option<Client<M>>, request: Request, requester: Requester| {
            self.start(spare, request, requester)
        };
        Some(Box::new(InPlace {
            executor: self,
            start,
            running: FutureSet::new(),
            spares: Vec::new(),
            requester: None,
            gathered: Vec::new(),
            together: FutureSet::new(),
            answered: VecDeque::new(),
        }))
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

    /// Returns an attempt, which gives its client back with the request's number and outcome.
    fn start(
        &self,
        spare: Option<Client<M>>,
        request: Request,
        requester: Requester,
    ) -> impl Future<Output = (Client<M>, u64, Outcome)> + Send {
        let Requester { bucket, removes_defaults, .. } = requester;
        let Request { number, timeout, patience, mut operation, .. } = request;
        let mut client = spare.unwrap_or_else(|| self.client.clone());
        client.set_request(bucket, timeout, patience);

        async move {
            let outcome = self.attempt(&client, &mut operation, removes_defaults).await;
            (client, number, outcome)
        }
    }

    /// Takes the payload of `operation`. By value, the future would hold two more copies of that.
    async fn attempt(
        &self,
        client: &Client<M>,
        operation: &mut Operation,
        removes_defaults: bool,
    ) -> Outcome {
        let done = |slot| Done { slot, payload: Bytes::new() };
        match *operation {
            Operation::Command(name, ref mut payload) => {
                match self.propose(client, name, core::mem::take(payload), removes_defaults).await {
                    // A client that has not announced the feature may not know this error.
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
            Operation::Read(consistency, ref query) => self.read(client, consistency, query).await,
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
        let query = event.check(self.decode_query(query))?;
        let answer = event.lend(client.read(consistency, query)).await?;
        event.check(self.encode_answer(&answer))
    }

    fn queries(&self) -> Result<&QueryCodec<M>, ClientError> {
        let refusal = || ClientError::Rejected(Rejection::Answer(NO_QUERIES.to_owned()));
        self.queries.as_deref().ok_or_else(refusal)
    }

    pub(super) fn decode_query(&self, query: &[u8]) -> Result<M::Query, ClientError> {
        let limits = Limits::request(self.codec.nesting_max());
        (self.queries()?.decode)(query, limits).map_err(codec_rejection)
    }

    pub(super) fn encode_answer(&self, answer: &M::Answer) -> Outcome {
        match (self.queries()?.encode)(answer, Limits::response(self.codec.nesting_max())) {
            Ok(payload) => Ok(Done { slot: Slot::ZERO, payload }),
            Err(error) => Err(ClientError::Rejected(Rejection::Answer(error.to_string()))),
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
