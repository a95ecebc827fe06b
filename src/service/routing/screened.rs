//! Holds a remote client to its rights (docs/formats/client.md, rules C7 and C8).
//!
//! Only the host that has the client's link knows who it is. So each request is judged there, before
//! it is routed, and the host with the replica needs to know nothing, whatever its release.
//!
//! # Invariants
//!
//! - Nothing reaches the gateway unless it was judged. What cannot be decoded is refused.
//! - With a function, no session id of one name is that of another name, or of a client without one.

use core::task::{Context, Poll};
use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::BoxFuture;
use paxos_core::ids::{GroupId, SessionId, Slot};
use paxos_env::time;
use ring::digest::{SHA256, digest};

use super::gateway::MAIN_NOT_SERVED;
use super::versions::LogId;
use super::{MAIN_GROUP, NO_MAIN_GROUP, Routing};
use crate::low_level::remote::after;
use crate::low_level::remote::server::executor::{Executor, NO_QUERIES, Requester, Runner};
use crate::low_level::remote::wire::{Done, Operation, Outcome, Request, SESSION_ID_MASK};
use crate::runtime::compat::without_defaults;
use crate::service::screen::decode::{CommandScreen, QueryDecoder, Rewritten, Stop};
use crate::service::screen::{self, Caller};
use crate::types::error::{ClientError, Incompatibility, Rejection};
use crate::types::machine::watch::WatchRequest;

/// The session ids of named clients have these upper bits, and then [`HASH_BITS`] of a hash. The value
/// is arbitrary, so that no program's own ids have it. Sessions outlive releases, so it must not change.
const NAMED_SESSIONS: u128 = 0x9d3a_71c6;
const HASH_BITS: u32 = 80;
const RESERVED_SESSION: &str = "this session id is reserved for named clients; use another";

/// The executor of one client's link.
pub(super) struct Screened {
    gateway: Arc<dyn Executor>,
    routing: Arc<Routing>,
    caller: Caller,
}

/// A group, and how to decode its requests.
struct Subject<'a> {
    /// Its id before any recovery. A client could otherwise evade a rule by naming the successor.
    group: GroupId,
    commands: CommandScreen,
    queries: Option<&'a QueryDecoder>,
}

impl Screened {
    /// Returns the executor for `caller`. One who may do everything gets the gateway itself, and so
    /// pays nothing per request.
    pub(super) fn wrap(
        gateway: Arc<dyn Executor>,
        routing: &Arc<Routing>,
        caller: Caller,
    ) -> Arc<dyn Executor> {
        if !routing.screen.restricts(&caller) {
            return gateway;
        }
        Arc::new(Self { gateway, routing: Arc::clone(routing), caller })
    }

    /// Applies the rights of the caller's secret. Returns whether the function must see the request.
    fn check_rights(&self, request: &Request) -> Result<bool, Rejection> {
        let screen = &self.routing.screen;
        if !request.operation.is_read() {
            screen.check_write(&self.caller, request.group.unwrap_or(MAIN_GROUP))?;
        }
        Ok(screen.function.get().is_some())
    }

    fn main(&self) -> Result<Subject<'_>, Rejection> {
        let reason = if self.routing.state.is_host { NO_MAIN_GROUP } else { MAIN_NOT_SERVED };
        let main = self.routing.main.get().ok_or_else(|| Rejection::GroupRefused(reason.into()))?;
        let queries = self.routing.main_queries.get();
        Ok(Subject { group: MAIN_GROUP, commands: main.screen_commands, queries })
    }

    async fn subject(&self, request: &Request) -> Result<Subject<'_>, Rejection> {
        let Some(group) = request.group.filter(|group| *group != MAIN_GROUP) else {
            return self.main();
        };

        let groups = self.routing.state.groups.get().ok_or(Rejection::Stopped)?;
        let group = groups.current_id(group);
        if groups.kind_of(group).is_err() {
            // This host's catalog may be behind. The router's errors also say why there is no group.
            let limit = request.patience.unwrap_or(request.timeout).min(request.timeout);
            let deadline = after(time::now(), limit);
            if matches!(request.operation, Operation::Feed(_)) {
                self.routing.hosts_for_page(groups, group, deadline).await?;
            } else {
                self.routing.hosts(groups, group, deadline).await?;
            }
        }

        let kind = groups.kind_of(group).map_err(|why| Rejection::GroupRefused(why.to_string()))?;
        Ok(Subject {
            group: LogId::of(groups, group).original,
            commands: kind.screen_commands,
            queries: groups.kinds.query_decoders.get(&kind.node_type),
        })
    }

    /// Shows the operation to the function, and makes it the one to execute.
    fn show(&self, subject: &Subject<'_>, operation: &mut Operation) -> Result<Rewritten, Stop> {
        let group = subject.group;
        let ask =
            |request: screen::Request<'_>| self.routing.screen.ask(&self.caller, group, request);

        match operation {
            Operation::Command(name, payload) => {
                if let Some(name) = name {
                    name.session = self.own_session(group, name.session)?;
                }
                return (subject.commands)(self.routing.codec, payload, &ask);
            }
            Operation::Open(session, _) | Operation::Close(session) => {
                *session = self.own_session(group, *session)?;
                ask(screen::Request::Session)?;
            }
            Operation::Read(_, query) | Operation::VersionedRead(_, query) => {
                let decoder =
                    subject.queries.ok_or_else(|| Rejection::Answer(NO_QUERIES.into()))?;
                ask(screen::Request::Query(&*decoder.decode(query)?))?;
            }
            Operation::Feed(request) => match WatchRequest::decode(request)? {
                Some(watch) => ask(screen::Request::Watch(&watch.scope))?,
                None => ask(screen::Request::Feed)?,
            },
            // These show a type's name and a slot, and nothing of the state.
            Operation::Describe | Operation::Wait(_) => {}
        }
        Ok(None)
    }

    /// Returns the id that the caller's session has in the log. Whoever could name another's session
    /// would get its cached replies, and could use up its numbers or close it.
    fn own_session(&self, group: GroupId, session: SessionId) -> Result<SessionId, Rejection> {
        let bits = session.bits() & SESSION_ID_MASK;
        match self.caller.name() {
            Some(name) => {
                let hash = digest(&SHA256, &[&bits.to_le_bytes(), name.as_bytes()].concat());
                let hash = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
                let hash = u128::from_le_bytes(*hash) >> (u128::BITS - HASH_BITS);
                Ok(SessionId::new(NAMED_SESSIONS << HASH_BITS | hash))
            }
            None if bits >> HASH_BITS == NAMED_SESSIONS => {
                Err(self.routing.screen.refuse(&self.caller, group, RESERVED_SESSION))
            }
            None => Ok(session),
        }
    }

    async fn judge(&self, request: &mut Request) -> Result<Rewritten, Stop> {
        if !self.check_rights(request)? {
            return Ok(None);
        }
        self.show(&self.subject(request).await?, &mut request.operation)
    }

    /// Like [`Screened::judge`], for a request that names no group, and so never waits.
    fn judge_unrouted(&self, request: &mut Request) -> Result<Rewritten, Stop> {
        if !self.check_rights(request)? {
            return Ok(None);
        }
        self.show(&self.main()?, &mut request.operation)
    }

    /// Executes a request that the function has let pass.
    async fn pass(&self, mut request: Request, from: Requester, rewritten: Rewritten) -> Outcome {
        let Some(schema) = rewritten else { return self.gateway.execute(request, from).await };
        // The command has gained this release's new fields, which a replica on another host may not
        // know. The client cannot remove what it has not sent.
        loop {
            let outcome = self.gateway.execute(request.clone(), from).await;
            if let Err(ClientError::Rejected(Rejection::Unsupported(why))) = &outcome
                && let Operation::Command(_, payload) = &mut request.operation
                && let Some(stripped) = without_defaults(schema, payload, &why.what)
            {
                *payload = stripped;
            } else {
                return outcome;
            }
        }
    }

    fn outcome_of(&self, stop: Stop, requester: Requester) -> Outcome {
        Err(ClientError::Rejected(match stop {
            Stop::Unread(payload) => return Ok(Done { slot: Slot::ZERO, payload }),
            Stop::Rejected(rejection) => rejection,
            // A client that has not announced the feature may not know the other error.
            Stop::Unsupported(what) if !requester.removes_defaults => Rejection::Codec(what),
            Stop::Unsupported(what) => {
                let own = self.routing.state.node().map(|node| node.identity.replica);
                let members = own.into_iter().collect();
                Rejection::Unsupported(Box::new(Incompatibility { what, members }))
            }
        }))
    }
}

impl Executor for Screened {
    fn execute(&self, mut request: Request, requester: Requester) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let stop = match self.judge(&mut request).await {
                Ok(rewritten) => return self.pass(request, requester, rewritten).await,
                Err(stop) => stop,
            };

            let unread = self.outcome_of(stop, requester)?;
            let Operation::VersionedRead(floor, _) = request.operation else { return Ok(unread) };
            // The answer must follow a version, and a wait gets one without showing any state.
            let wait = Request { operation: Operation::Wait(floor.unwrap_or_default()), ..request };
            let Done { slot, payload } = self.gateway.execute(wait, requester).await?;
            Ok(Done { slot, payload: [payload, unread.payload].concat().into() })
        })
    }

    fn runner(&self) -> Option<Box<dyn Runner + '_>> {
        let gateway = self.gateway.runner()?;
        Some(Box::new(ScreenedRunner { screened: self, gateway, stopped: VecDeque::new() }))
    }

    fn can_route(&self) -> bool {
        true
    }
}

struct ScreenedRunner<'a> {
    screened: &'a Screened,
    gateway: Box<dyn Runner + 'a>,
    /// The outcomes of requests that went no further. The link's limit on requests bounds them.
    stopped: VecDeque<(u64, Outcome)>,
}

impl Runner for ScreenedRunner<'_> {
    fn push(&mut self, mut request: Request, requester: Requester) {
        match self.screened.judge_unrouted(&mut request) {
            // This host's replica removes the defaults that other members do not know.
            Ok(_) => self.gateway.push(request, requester),
            Err(stop) => {
                self.stopped.push_back((request.number, self.screened.outcome_of(stop, requester)));
            }
        }
    }

    fn poll_next(&mut self, cx: &Context<'_>) -> Poll<(u64, Outcome)> {
        self.stopped.pop_front().map_or_else(|| self.gateway.poll_next(cx), Poll::Ready)
    }
}
