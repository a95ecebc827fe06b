//! Serves one client link and executes its requests.
//!
//! # Invariants
//!
//! - Requests go through [`Client`], like local ones, but in sessions that no node uses.
//! - A command is proposed only after the codec has decoded it.

use core::future::{pending, poll_fn};
use core::time::Duration;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use paxos_core::ballot::Ballot;
use paxos_core::ids::{SessionId, Slot};
use paxos_core::membership::KeyPin;
use paxos_core::port::ClientLink;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep_until;

use crate::codec::{CodecError, CommandCodec, Limits, checked};
use crate::error::{ClientError, Rejection};
use crate::machine::StateMachine;
use crate::node;
use crate::node::client::Client;
use crate::remote::server::connection::{LinkLimits, ServerConn};
use crate::remote::server::options::ServeOptions;
use crate::remote::server::quota::{Counts, Quota};
use crate::remote::wire::{Done, HEAD_BYTES, Operation, Request, SESSION_ID_MASK, Welcome};
use crate::remote::{LinkIo, READ_BYTES, after, poll_link};
use crate::request::{Consistency, SessionRequest};
use crate::shared::Shared;
use crate::wire::payload::Payload;
use crate::worker::apply::ReplyTo;

/// The state shared by all links of one server.
pub(crate) struct Server<M: StateMachine> {
    pub(crate) place: node::Place,
    pub(crate) client: Client<M>,
    pub(crate) codec: Arc<dyn CommandCodec<M::Command>>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) options: ServeOptions,
}

/// The reason why a link ends.
enum End {
    /// The client disconnected, or the link failed.
    Gone,
    /// The node has stopped.
    Stopped,
    /// The client broke the protocol or timed out.
    Cut(String),
}

/// Serves one link until it ends, then closes it.
pub(crate) async fn serve_link<M>(
    mut link: Box<dyn ClientLink>,
    quota: Quota,
    server: Arc<Server<M>>,
) where
    M: StateMachine,
    M::Query: DeserializeOwned,
    M::Answer: Serialize,
{
    match run_link(&mut *link, &server).await {
        End::Gone => {}
        End::Stopped => link.close("the node has stopped"),
        End::Cut(reason) => {
            server.counts.cut.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(remote = %link.remote(), %reason, "disconnecting a client");
            link.close(&reason);
        }
    }
    drop(quota);
}

type Outcome = Result<Done, ClientError>;

enum Event {
    LinkIo(io::Result<LinkIo>),
    Answered(u64, Outcome),
    NodeStopped,
    TimedOut,
}

/// Runs the event loop of one link.
async fn run_link<M>(link: &mut dyn ClientLink, server: &Server<M>) -> End
where
    M: StateMachine,
    M::Query: DeserializeOwned,
    M::Answer: Serialize,
{
    // Each link gets its own fair share of the node's queue, so it cannot starve the others.
    let client = server.client.another();
    let mut conn = ServerConn::new(server.welcome(), server.limits());
    let mut running = FuturesUnordered::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut stopped = server.shared.stopped.subscribe();
    let (mut has_stopped, key) = (false, link.key());
    let greeting_deadline = after(Instant::now(), server.options.greeting_timeout);
    // The time by which the client must read some of its pending answers.
    let mut stall_deadline = None;
    loop {
        while !has_stopped && let Some(next) = conn.next().transpose() {
            match next {
                Ok(request) => {
                    server.counts.requests.fetch_add(1, Ordering::Relaxed);
                    running.push(server.answer(
                        client.clone(),
                        request,
                        key,
                        conn.removes_defaults,
                    ));
                }
                Err(error) => return End::Cut(error.to_string()),
            }
        }
        if has_stopped && conn.leave() {
            return End::Stopped;
        }
        let has_output = !conn.out().is_empty();
        let stall = after(Instant::now(), server.options.stall_timeout);
        stall_deadline = has_output.then(|| stall_deadline.unwrap_or(stall));
        let limit = stall_deadline.or((!conn.is_greeted()).then_some(greeting_deadline));
        let mut into = (!has_stopped && conn.wants_bytes()).then_some(&mut buffer[..]);
        let (is_due, out) = (has_output || into.is_some(), conn.out());
        let event = tokio::select! {
            result = poll_fn(|cx| poll_link(link, cx, out, into.as_deref_mut())), if is_due => {
                Event::LinkIo(result)
            }
            Some((number, outcome)) = running.next() => Event::Answered(number, outcome),
            _ = stopped.wait_for(Option::is_some), if !has_stopped => Event::NodeStopped,
            () = wait_until(limit) => Event::TimedOut,
        };
        match event {
            Event::LinkIo(Ok(LinkIo::Wrote)) => stall_deadline = None,
            Event::LinkIo(Ok(LinkIo::Read(0)) | Err(_)) => return End::Gone,
            Event::LinkIo(Ok(LinkIo::Read(count))) => conn.feed(&buffer[..count]),
            Event::Answered(number, outcome) => conn.answer(number, outcome),
            Event::NodeStopped => has_stopped = true,
            Event::TimedOut if has_output => {
                return End::Cut("the client is not reading its answers".to_owned());
            }
            Event::TimedOut => return End::Cut("timed out waiting for the greeting".to_owned()),
        }
    }
}

/// Sleeps until the given time, or forever if there is none.
async fn wait_until(limit: Option<Instant>) {
    match limit {
        Some(limit) => sleep_until(limit.into()).await,
        None => pending().await,
    }
}

impl<M> Server<M>
where
    M: StateMachine,
    M::Query: DeserializeOwned,
    M::Answer: Serialize,
{
    fn welcome(&self) -> Welcome {
        let leader = self.shared.events.borrow().leader.map(Ballot::leader);
        let frame_max = self.shared.command_bytes_max.saturating_add(HEAD_BYTES);
        Welcome {
            cluster: self.place.cluster,
            group: self.place.group,
            frame_max: u32::try_from(frame_max).unwrap_or(u32::MAX),
            requests_max: u32::try_from(self.options.requests_max).unwrap_or(u32::MAX),
            replica: self.place.replica,
            leader,
            can_close: true,
        }
    }

    fn limits(&self) -> LinkLimits {
        LinkLimits {
            requests: self.options.requests_max,
            request_bytes: self.options.request_bytes_max,
            answer_bytes: self.options.answer_bytes_max,
        }
    }

    async fn answer(
        &self,
        client: Client<M>,
        request: Request,
        key: Option<KeyPin>,
        removes_defaults: bool,
    ) -> (u64, Outcome) {
        let client = client.with_timeout(request.timeout.min(self.options.timeout_max));
        let outcome = match request.operation {
            Operation::Command(name, payload) => match self
                .execute(&client, name, payload, removes_defaults)
                .await
            {
                // An older client would close the link at an error that it does not know.
                Err(ClientError::Rejected(Rejection::Unsupported(why))) if !removes_defaults => {
                    Err(codec_rejection(CodecError(why.to_string())))
                }
                outcome => outcome,
            },
            Operation::Open(session, ttl) => {
                let ttl = Duration::from_millis(ttl.millis());
                self.open(&client, key, session, ttl).await
            }
            Operation::Close(session) => {
                let closed = client.close_session(remote_session_id(session)).await;
                closed.map(|slot| Done { slot, payload: Bytes::new() })
            }
            Operation::Read(consistency, query) => self.read(&client, consistency, &query).await,
        };
        (request.number, outcome)
    }

    /// Validates and executes a command. One that does not decode would stop every node at its slot
    /// (rule C2).
    async fn execute(
        &self,
        client: &Client<M>,
        name: Option<SessionRequest>,
        payload: Payload,
        removes_defaults: bool,
    ) -> Outcome {
        client.wait_for_level().await?;
        let payload = self.validate(payload, removes_defaults)?;
        let limits = Limits::response(self.codec.nesting_max());
        let name =
            name.map(|name| SessionRequest { session: remote_session_id(name.session), ..name });
        let (slot, reply) = if payload.is_group {
            let applied = client.attempt_encoded(name, payload, ReplyTo::Group).await?;
            (applied.slot, checked::encode_to_bytes(&applied.reply, limits))
        } else {
            let applied = client.attempt_encoded(name, payload, ReplyTo::Command).await?;
            (applied.slot, checked::encode_to_bytes(&applied.reply, limits))
        };
        match reply {
            Ok(payload) => Ok(Done { slot, payload }),
            Err(error) => {
                tracing::warn!(%slot, %error, "applied a command, but cannot send its reply");
                Err(ClientError::ReplyNotKept { slot })
            }
        }
    }

    /// Opens a session, unless the key has exceeded its rate limit.
    async fn open(
        &self,
        client: &Client<M>,
        key: Option<KeyPin>,
        session: SessionId,
        ttl: Duration,
    ) -> Outcome {
        if !self.counts.may_open(key, self.options.sessions_per_minute_max, Instant::now()) {
            return Err(ClientError::Rejected(Rejection::Busy));
        }
        let slot = client.open_session(remote_session_id(session), ttl).await?;
        Ok(Done { slot, payload: Bytes::new() })
    }

    async fn read(&self, client: &Client<M>, consistency: Consistency, query: &[u8]) -> Outcome {
        let nesting_max = self.codec.nesting_max();
        let query = checked::decode(query, Some(Limits::request(nesting_max)));
        let answer = client.read(consistency, query.map_err(codec_rejection)?).await?;
        match checked::encode_one_way(&answer, Limits::response(nesting_max)) {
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
