//! Requests and replies between hosts, over the links that their groups use.
//!
//! # Invariants
//!
//! - A request is sent once. If the transport duplicates it, the copy is dropped.
//! - A frame names the incarnations of both hosts, and any other incarnation drops it.
//! - Calls use the log lane, where they take turns like one more group, so they delay no heartbeat.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Time};
use paxos_core::port::Sent;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::runtime::switch::Switch;
use crate::runtime::switch::duplicates::SeenRequests;
use crate::runtime::switch::state::State;
use crate::runtime::wire::call_frame::{CallFrame, CallKind, HEADER_BYTES};
use crate::runtime::wire::liveness::Liveness;

/// The size limit of a request, and of a reply, in a call between hosts.
pub const CALL_BYTES_MAX: usize = 2 << 20;

/// A request is refused while this many bytes of calls wait for the peer's lane.
const REQUEST_BACKLOG_MAX: usize = 32 << 20;
/// An answer is dropped while this many do.
const ANSWER_BACKLOG_MAX: usize = 96 << 20;
/// The total size of the requests that are being handled. Long polls have as much again.
const SERVING_BYTES_MAX: usize = 128 << 20;
/// The least that a request counts for, which limits the running handlers to 32,768.
const REQUEST_BYTES_MIN: usize = 4 << 10;
/// The id under which calls wait for a lane. A group with this id shares their turn.
const TURN: GroupId = GroupId::new(u64::MAX);

/// A call to another host returned no reply.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The host has no link to this one, or does not answer heartbeats. Nothing was sent.
    #[error("host {0} is unreachable; the request was not sent")]
    Unreachable(ReplicaId),
    /// The request, of this size, exceeds [`CALL_BYTES_MAX`] or a link's frame limit.
    #[error("a request of {0} bytes is too large for a call; split it")]
    TooLarge(usize),
    /// Too many calls wait for the link or are running on the host. The handler did not run.
    #[error("host {0} is overloaded and did not run the request; retry later")]
    Overloaded(ReplicaId),
    /// The host has no handler.
    #[error("host {0} does not serve calls yet; retry later")]
    NotServed(ReplicaId),
    /// The link ended, or the host stopped answering heartbeats, before the reply arrived.
    #[error("lost contact with host {0}; it may have run the request")]
    Disconnected(ReplicaId),
    /// The reply did not arrive in time.
    #[error("no reply from host {0} within {1:?}; it may still run the request")]
    TimedOut(ReplicaId, Duration),
    /// The handler panicked, or its reply was too large.
    #[error("the handler on host {0} panicked or returned too large a reply; see that host's log")]
    Failed(ReplicaId),
}

impl CallError {
    /// Returns whether the handler may have run, or may yet run. If not, a retry is always safe.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Disconnected(_) | Self::TimedOut(..) | Self::Failed(_))
    }
}

/// The kind and the body of an answer.
type Answer = (CallKind, Bytes);

/// A call that waits for its answer.
#[derive(Debug)]
struct Caller {
    answer: oneshot::Sender<Answer>,
    /// When the handler last said that it is running.
    working_at: Option<Time>,
}

/// A request for this host. Pass it to [`Switch::answer`].
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) from: ReplicaId,
    pub(crate) request: CallFrame,
    permit: OwnedSemaphorePermit,
}

/// The switch's state of calls.
#[derive(Debug)]
pub(super) struct Calls {
    last_number: u64,
    /// The calls that wait for an answer, by the host that was called.
    pending: BTreeMap<ReplicaId, BTreeMap<u64, Caller>>,
    /// The frames that wait for each peer's lane, and their total size.
    backlogs: BTreeMap<ReplicaId, (VecDeque<CallFrame>, usize)>,
    /// The recent requests of each peer's latest incarnation.
    seen: BTreeMap<ReplicaId, (Incarnation, SeenRequests)>,
    server: Option<mpsc::UnboundedSender<Incoming>>,
    serving: Arc<Semaphore>,
    polling: Arc<Semaphore>,
}

impl Calls {
    pub(super) fn new() -> Self {
        Self {
            last_number: 0,
            pending: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            seen: BTreeMap::new(),
            server: None,
            serving: Arc::new(Semaphore::new(SERVING_BYTES_MAX)),
            polling: Arc::new(Semaphore::new(SERVING_BYTES_MAX)),
        }
    }

    /// Fails the calls to a peer that has stopped answering. Their requests leave the backlog, so
    /// that retries do not pile up behind them.
    pub(super) fn fail(&mut self, peer: ReplicaId) {
        self.pending.remove(&peer);
        if let Some((frames, bytes)) = self.backlogs.get_mut(&peer) {
            frames.retain(|frame| frame.kind != CallKind::Request);
            *bytes = frames.iter().map(CallFrame::size).sum();
        }
    }

    /// Fails the calls to a peer whose link has ended, and drops the frames for it.
    pub(super) fn on_down(&mut self, peer: ReplicaId) {
        self.fail(peer);
        self.backlogs.remove(&peer);
    }

    /// Records a request, and returns whether it is new.
    fn note_request(&mut self, peer: ReplicaId, request: &CallFrame) -> bool {
        let none_seen = || (request.sender, SeenRequests::default());
        let (incarnation, seen) = self.seen.entry(peer).or_insert_with(none_seen);
        if *incarnation < request.sender {
            (*incarnation, *seen) = none_seen();
        }
        *incarnation == request.sender && seen.insert(request.number)
    }

    fn backlog_bytes(&self, peer: ReplicaId) -> usize {
        self.backlogs.get(&peer).map_or(0, |(_, bytes)| *bytes)
    }

    fn take(&mut self, peer: ReplicaId, number: u64) -> Option<Caller> {
        self.pending.get_mut(&peer)?.remove(&number)
    }

    fn caller(&mut self, peer: ReplicaId, number: u64) -> Option<&mut Caller> {
        self.pending.get_mut(&peer)?.get_mut(&number)
    }
}

/// Forgets a call when its future is dropped.
struct Pending<'a>(&'a Switch, ReplicaId, u64);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.lock().calls.take(self.1, self.2);
    }
}

fn into_reply(host: ReplicaId, answer: Option<Answer>) -> Result<Bytes, CallError> {
    match answer.ok_or(CallError::Disconnected(host))? {
        (CallKind::Reply, body) => Ok(body),
        (CallKind::NotServed, _) => Err(CallError::NotServed(host)),
        (CallKind::Overloaded, _) => Err(CallError::Overloaded(host)),
        (CallKind::Failed | CallKind::Request | CallKind::Working, _) => {
            Err(CallError::Failed(host))
        }
    }
}

impl Switch {
    /// Returns the queue of requests for this host. Until then, they are refused.
    pub(crate) fn accept_calls(&self) -> mpsc::UnboundedReceiver<Incoming> {
        let (server, requests) = mpsc::unbounded_channel();
        self.lock().calls.server = Some(server);
        requests
    }

    /// Counts a request among the long polls, which may be many and must leave room for commands.
    /// Returns false if there are too many.
    pub(crate) fn count_as_poll(&self, call: &mut Incoming) -> bool {
        let polling = Arc::clone(&self.lock().calls.polling);
        let permit = polling.try_acquire_many_owned(call.permit.num_permits() as u32);
        permit.map(|permit| call.permit = permit).is_ok()
    }

    /// Calls a host, which may be this one, and waits for as long as it stays reachable.
    pub(crate) async fn call(
        &self,
        host: ReplicaId,
        service: u64,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        let (sender, answer) = oneshot::channel();
        let number = self.lock().start_call(host, service, body, sender)?;
        let _pending = Pending(self, host, number);
        into_reply(host, answer.await.ok())
    }

    /// Like [`Switch::call`], but waits for at most `limit`, and for at most `silence` after the
    /// request or the last [`Switch::report_working`].
    pub(crate) async fn call_while_working(
        &self,
        host: ReplicaId,
        service: u64,
        body: Bytes,
        limit: Duration,
        silence: Duration,
    ) -> Result<Bytes, CallError> {
        let (sender, mut answer) = oneshot::channel();
        let number = self.lock().start_call(host, service, body, sender)?;
        let _pending = Pending(self, host, number);

        let mut left = limit;
        let mut pause = silence.min(left);
        loop {
            if let Ok(answer) = timeout(pause, &mut answer).await {
                return into_reply(host, answer.ok());
            }

            left = left.saturating_sub(pause);
            pause = silence.saturating_sub(self.lock().silence_of(host, number)).min(left);
            if pause.is_zero() {
                // The answer may have arrived since the timeout.
                let timed_out = |_| Err(CallError::TimedOut(host, limit.saturating_sub(left)));
                return answer.try_recv().map_or_else(timed_out, |it| into_reply(host, Some(it)));
            }
        }
    }

    /// Tells the caller that the handler is still running. The caller must have asked for that.
    pub(crate) fn report_working(&self, call: &Incoming) {
        self.lock().answer(call.from, &call.request, (CallKind::Working, Bytes::new()));
    }

    /// Sends a reply, or the reason why there is none.
    pub(crate) fn answer(&self, call: &Incoming, outcome: Result<Bytes, CallKind>) {
        let mut state = self.lock();
        let answer = match outcome {
            Ok(body) if state.fits(&body) => (CallKind::Reply, body),
            Ok(body) => {
                tracing::error!(bytes = body.len(), "the reply to a call is too large to send");
                (CallKind::Failed, Bytes::new())
            }
            Err(kind) => (kind, Bytes::new()),
        };
        state.answer(call.from, &call.request, answer);
    }

    /// Returns whether a call to this host would be sent.
    pub(crate) fn is_reachable(&self, host: ReplicaId) -> bool {
        self.lock().reachable(host).is_some()
    }

    /// Returns the other hosts to which a call would be sent.
    pub(crate) fn reachable_peers(&self) -> Vec<ReplicaId> {
        let state = self.lock();
        state.peers.keys().copied().filter(|host| state.reachable(*host).is_some()).collect()
    }

    /// Returns whether this host has just made a link, and has had no time to answer a heartbeat.
    pub(crate) fn is_connecting(&self, host: ReplicaId) -> bool {
        let state = self.lock();
        let linked = state.peers.get(&host).filter(|peer| peer.link.is_some());
        linked.is_some_and(|peer| peer.liveness.as_ref().is_none_or(Liveness::awaits_first_echo))
    }
}

impl State {
    /// Returns the incarnation of this host, or of a peer that answers heartbeats.
    fn reachable(&self, host: ReplicaId) -> Option<Incarnation> {
        self.transport.as_ref()?;
        if host == self.replica {
            return Some(self.incarnation);
        }
        let peer = self.peers.get(&host).filter(|peer| peer.link.is_some())?;
        peer.liveness.as_ref()?.epoch(self.clock.now()).map(|_| peer.incarnation)
    }

    /// Returns the time since a call's handler last said that it is running.
    fn silence_of(&mut self, host: ReplicaId, number: u64) -> Duration {
        let working_at = self.calls.caller(host, number).and_then(|caller| caller.working_at);
        working_at.map_or(Duration::MAX, |at| self.clock.now().since(at))
    }

    fn fits(&self, body: &Bytes) -> bool {
        let limit = self.transport.as_ref().map_or(usize::MAX, |links| links.frame_bytes_max());
        body.len() <= CALL_BYTES_MAX && body.len() + HEADER_BYTES <= limit
    }

    fn start_call(
        &mut self,
        host: ReplicaId,
        service: u64,
        body: Bytes,
        answer: oneshot::Sender<Answer>,
    ) -> Result<u64, CallError> {
        if !self.fits(&body) {
            return Err(CallError::TooLarge(body.len()));
        }

        let receiver = self.reachable(host).ok_or(CallError::Unreachable(host))?;
        if self.calls.backlog_bytes(host) >= REQUEST_BACKLOG_MAX {
            return Err(CallError::Overloaded(host));
        }

        self.calls.last_number += 1;
        let kind = CallKind::Request;
        let sender = self.incarnation;
        let number = self.calls.last_number;
        self.calls
            .pending
            .entry(host)
            .or_default()
            .insert(number, Caller { answer, working_at: None });
        self.send_call(host, CallFrame { kind, service, sender, number, receiver, body });
        Ok(number)
    }

    fn answer(&mut self, to: ReplicaId, request: &CallFrame, (kind, body): Answer) {
        let CallFrame { sender: receiver, number, receiver: sender, .. } = *request;
        if self.is_linked(to, receiver) && self.calls.backlog_bytes(to) < ANSWER_BACKLOG_MAX {
            self.send_call(to, CallFrame { kind, service: 0, sender, number, receiver, body });
        }
    }

    fn is_linked(&self, host: ReplicaId, incarnation: Incarnation) -> bool {
        let peer = self.peers.get(&host).filter(|peer| peer.link.is_some());
        host == self.replica || peer.is_some_and(|peer| peer.incarnation == incarnation)
    }

    fn send_call(&mut self, to: ReplicaId, frame: CallFrame) {
        if to == self.replica {
            return self.on_call(to, frame);
        }

        let (frames, bytes) = self.calls.backlogs.entry(to).or_default();
        *bytes += frame.size();
        frames.push_back(frame);

        if frames.len() == 1 {
            self.flush_calls(to);
        }
    }

    /// Sends the call frames that wait for a peer, until its lane is full.
    pub(super) fn flush_calls(&mut self, to: ReplicaId) {
        let (Some(transport), Some(peer), Some((frames, bytes))) =
            (&mut self.transport, self.peers.get_mut(&to), self.calls.backlogs.get_mut(&to))
        else {
            return;
        };

        while let Some(frame) = frames.front() {
            if peer.lanes.send(transport.as_mut(), (TURN, to), frame.encode()) == Sent::Full {
                return;
            }
            *bytes -= frame.size();
            frames.pop_front();
        }
    }

    pub(super) fn on_call(&mut self, from: ReplicaId, frame: CallFrame) {
        if frame.receiver != self.incarnation || !self.is_linked(from, frame.sender) {
            return;
        }
        if frame.kind == CallKind::Working {
            if let Some(caller) = self.calls.caller(from, frame.number) {
                caller.working_at = Some(self.clock.now());
            }
            return;
        }
        if frame.kind != CallKind::Request {
            if let Some(caller) = self.calls.take(from, frame.number) {
                drop(caller.answer.send((frame.kind, frame.body)));
            }
            return;
        }
        if !self.calls.note_request(from, &frame) {
            return;
        }

        let weight = u32::try_from(frame.body.len().max(REQUEST_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.calls.serving).try_acquire_many_owned(weight);
        let (refusal, request) = match (&self.calls.server, permit) {
            (Some(server), Ok(permit)) => {
                match server.send(Incoming { from, request: frame, permit }) {
                    Ok(()) => return,
                    Err(unsent) => (CallKind::NotServed, unsent.0.request),
                }
            }
            (Some(_), Err(_)) => (CallKind::Overloaded, frame),
            (None, _) => (CallKind::NotServed, frame),
        };
        self.answer(from, &request, (refusal, Bytes::new()));
    }
}
