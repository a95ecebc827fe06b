//! Queues, sends and retries a remote client's calls, as a sans-IO state machine.
//!
//! # Invariants
//!
//! - Each call completes once.
//! - A command that may have been proposed is retried only in its session and with the same number
//!   (rule C3). Any call that certainly had no effect may be retried until its deadline.
//! - A command is reported as rejected only if no attempt can have been proposed (rule C4).
//! - No request is sent before the node's greeting arrives.
//! - Commands and reads cannot starve each other.
//! - The client leaves a node that is silent or turns a request away, never one that is only slow.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use paxos_core::ids::{GroupId, SessionTtl};

use crate::low_level::node::retry::after_rejection;
use crate::low_level::remote::after;
use crate::low_level::remote::client::call::{Call, CallKind, note_sent};
use crate::low_level::remote::client::numbered::Numbered;
use crate::low_level::remote::client::options::{ATTEMPT_TIMEOUT, RemoteOptions};
use crate::low_level::remote::client::session::Session;
use crate::low_level::remote::wire::{
    self, Answer, Assembler, Frame, GREETING_BYTES_MAX, HEAD_BYTES, Hello, Operation, Outcome,
    ProtocolError, Request, Welcome,
};
use crate::runtime::pipeline::timeline::Stage;
use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::options::timeouts::STRETCH_MAX;
use crate::types::request::Consistency;

/// The output buffer size at which no more calls are encoded. A buffered call counts as sent, even
/// if the link fails before it is written.
const OUT_BYTES_MAX: usize = 64 * 1024;

/// How long after a request's patience, or else its timeout, its answer becomes overdue.
const LATE_MAX: Duration = Duration::from_millis(500);

/// How long after the last answer only the last success determines the limit of an attempt.
const STRETCH_LIFETIME: Duration = Duration::from_secs(30);

/// An unanswered request.
#[derive(Debug)]
struct InFlight {
    sent: Sent,
    sent_at: Instant,
    /// The time by which a healthy node has answered, or has begun to say that it is working.
    due: Instant,
}

#[derive(Debug)]
enum Sent {
    Call(Call),
    /// A request to open the session.
    Opening,
}

/// The state of a link.
#[derive(Debug)]
pub(crate) struct Link {
    /// The node's greeting, once it has arrived.
    welcome: Option<Welcome>,
    hello: Hello,
    assembler: Assembler,
    sent: Numbered<InFlight>,
    /// The number of long polls in `sent`.
    waits: usize,
    /// The number of answers in the bytes that were received last.
    answered_together: usize,
    out: BytesMut,
    /// Set when the client decides to try another node. It sends no more requests here, and waits
    /// for answers until this time.
    leaves_at: Option<Instant>,
    /// The last time that bytes were transferred. A large answer in transit is not overdue.
    last_io_at: Option<Instant>,
    /// When the node greeted, or last showed by an answer that it reaches the quorum of some group.
    served_at: Option<Instant>,
    /// When the node last said that it is working.
    working_at: Option<Instant>,
}

impl Link {
    pub(super) fn out(&mut self) -> &mut BytesMut {
        &mut self.out
    }

    /// Returns whether a request is unanswered, apart from long polls.
    fn is_awaited(&self) -> bool {
        self.sent.len() > self.waits
    }

    fn first_due(&self) -> Option<Instant> {
        self.sent.values().map(|in_flight| in_flight.due).min()
    }

    /// Returns when an answer is late and no bytes have been transferred for `attempt`.
    pub(super) fn overdue_at(&self, attempt: Duration) -> Option<Instant> {
        let still = self.last_io_at.map(|at| after(at, attempt));
        self.first_due().map(|due| still.map_or(due, |still| still.max(due)))
    }
}

impl InFlight {
    /// Returns whether the time to this outcome shows how slow the network and the disks are. It does
    /// not if the node has kept the request beyond its patience, and to the end.
    fn measures_delay(&self, outcome: &Outcome, working_at: Option<Instant>, now: Instant) -> bool {
        let is_wait = matches!(&self.sent, Sent::Call(call) if call.kind.is_wait());
        let is_over = || matches!(&self.sent, Sent::Call(call) if call.deadline <= now + LATE_MAX);
        let was_kept = working_at.is_some_and(|at| at + LATE_MAX >= self.due);
        !is_wait && took_its_time(outcome) && !(was_kept && (outcome.is_ok() || is_over()))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// How long to wait for a node that makes no headway, if the request can be retried on another.
    pub(crate) attempt: Duration,
    /// The setting for `attempt`, if that follows the time that answers take.
    pub(crate) attempt_min: Option<Duration>,
    /// How long an unused session lives.
    pub(crate) session_ttl: Duration,
}

impl Timeouts {
    pub(crate) fn of(options: &RemoteOptions) -> Self {
        let attempt = options.attempt_timeout;
        let attempt_min = (attempt == ATTEMPT_TIMEOUT).then_some(attempt);
        Self { attempt, attempt_min, session_ttl: options.session_ttl }
    }

    /// Gives the next attempts twice as long as this one took. Otherwise every attempt would end
    /// just before a slow cluster answers.
    fn on_answer(&mut self, took: Duration) {
        let Some(shortest) = self.attempt_min else { return };
        let shortened = self.attempt.saturating_sub(self.attempt / 4);
        self.attempt = shortened.max(took * 2).clamp(shortest, shortest * STRETCH_MAX);
    }

    /// Forgets all answers but one that took this long.
    fn reset(&mut self, took: Duration) {
        self.attempt = self.attempt_min.unwrap_or(self.attempt);
        self.on_answer(took);
    }
}

/// Returns whether the node worked on a request until it answered, or ran out of time for it.
fn took_its_time(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Ok(_)
            | Err(ClientError::Unknown(Uncertainty::Timeout)
                | ClientError::Rejected(Rejection::TimedOut))
    )
}

/// All calls of one client.
#[derive(Debug)]
pub(crate) struct Calls {
    /// Queued calls that need no session.
    waiting: VecDeque<Call>,
    /// Queued calls that need the session.
    session_queue: VecDeque<Call>,
    /// Whether the session queue goes next when both queues have calls.
    session_is_next: bool,
    session: Session,
    link: Option<Link>,
    next_number: u64,
    timeouts: Timeouts,
    /// When an answer last adjusted `timeouts`.
    adjusted_at: Option<Instant>,
    /// The time that the last successful request took.
    succeeded_in: Duration,
}

impl Calls {
    pub(crate) fn new(timeouts: Timeouts) -> Self {
        Self {
            waiting: VecDeque::new(),
            session_queue: VecDeque::new(),
            session_is_next: true,
            session: Session::new(),
            link: None,
            next_number: 1,
            timeouts,
            adjusted_at: None,
            succeeded_in: Duration::ZERO,
        }
    }

    pub(crate) fn push(&mut self, call: Call) {
        if call.is_exactly_once() {
            self.session_queue.push_back(call);
        } else {
            self.waiting.push_back(call);
        }
    }

    fn requeue(&mut self, call: Call) {
        call.timeline.enter(Stage::Queued);
        if call.is_exactly_once() {
            self.session_queue.push_front(call);
        } else {
            self.waiting.push_front(call);
        }
    }

    /// Returns whether any call is queued.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.session_queue.is_empty()
    }

    /// Returns whether more calls are likely to follow a new one at once: others are in flight, or
    /// several have just been answered.
    pub(crate) fn has_other_callers(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_awaited() || link.answered_together > 1)
    }

    /// Drops queued calls that have expired or whose caller is gone.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.waiting.retain(|call| !call.is_over(now));
        for call in core::mem::take(&mut self.session_queue) {
            if call.is_over(now) {
                self.forget(&call);
            } else {
                self.session_queue.push_back(call);
            }
        }
    }

    /// Releases the request number of a call that will not be sent again.
    fn forget(&mut self, call: &Call) {
        if let Some(number) = call.number {
            self.session.release(number);
        }
    }

    fn finish(&mut self, call: Call, outcome: Outcome) {
        self.forget(&call);
        call.progress.finish(outcome);
    }

    /// Starts a new link by queuing the greeting.
    pub(crate) fn begin(&mut self, hello: Hello) {
        assert!(self.link.is_none(), "there is one link at a time");
        let mut out = BytesMut::new();
        wire::encode(&mut out, &Frame::Hello(hello));
        self.link = Some(Link {
            welcome: None,
            hello,
            assembler: Assembler::new(GREETING_BYTES_MAX),
            sent: Numbered::new(),
            waits: 0,
            answered_together: 0,
            out,
            leaves_at: None,
            last_io_at: None,
            served_at: None,
            working_at: None,
        });
    }

    /// Records that bytes were transferred.
    pub(crate) fn record_io(&mut self, now: Instant) {
        if let Some(link) = &mut self.link {
            link.last_io_at = Some(now);
        }
    }

    /// Ends the link. Requeues its unanswered calls, except at-most-once commands, which end as
    /// unknown.
    pub(crate) fn end(&mut self) {
        let Some(link) = self.link.take() else { return };
        for in_flight in link.sent.into_values().rev() {
            match in_flight.sent {
                Sent::Opening => self.session.answered(false),
                Sent::Call(call) if call.is_at_most_once() => {
                    self.finish(call, Err(ClientError::Unknown(Uncertainty::LinkLost)));
                }
                Sent::Call(mut call) => {
                    if call.is_idempotent_write() {
                        call.uncertainty = Some(Uncertainty::LinkLost);
                    } else {
                        call.progress.refused(Rejection::Unreachable);
                    }
                    self.requeue(call);
                }
            }
        }
    }

    /// Takes the link that the client is leaving, if its node is still working on a request.
    pub(crate) fn detach(&mut self, now: Instant) -> Option<Link> {
        let attempt = self.timeouts.attempt;
        self.link.take_if(|link| link.is_awaited() && link.overdue_at(attempt) > Some(now))
    }

    /// Processes bytes from a detached link, or with `None` its end. Returns it unless it is done.
    pub(crate) fn feed_former(
        &mut self,
        former: Link,
        bytes: Option<&[u8]>,
        now: Instant,
    ) -> Option<Link> {
        let current = self.link.replace(former);
        let is_up = bytes.is_some_and(|bytes| self.feed(bytes, now).is_ok());
        let former = self.link.take_if(|link| is_up && link.is_awaited());

        self.end();
        self.link = current;
        former
    }

    pub(super) fn attempt_timeout(&self) -> Duration {
        self.timeouts.attempt
    }

    /// Returns the link's output buffer. The caller removes the bytes that it sends.
    pub(crate) fn out(&mut self) -> Option<&mut BytesMut> {
        self.link.as_mut().map(Link::out)
    }

    /// Returns the node's greeting, once it has arrived.
    pub(crate) fn welcome(&self) -> Option<Welcome> {
        self.link.as_ref()?.welcome
    }

    /// Returns when to move to another node.
    ///
    /// Once the client has decided to leave, it waits for the answers that are about to arrive. It
    /// leaves any link on which an answer is overdue and no bytes are being transferred.
    pub(crate) fn leaves_at(&self, now: Instant) -> Option<Instant> {
        let link = self.link.as_ref()?;
        let leaves = link.leaves_at.map(|limit| match link.first_due() {
            _ if !link.is_awaited() => now,
            // A request that is slow can be answered after the link is detached.
            Some(due) => limit.min(due),
            None => limit,
        });
        link.overdue_at(self.timeouts.attempt).into_iter().chain(leaves).min()
    }

    /// Returns the time since which the node has owed an answer and no bytes were transferred.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        let link = self.link.as_ref()?;
        let is_wait = |sent: &Sent| matches!(sent, Sent::Call(call) if call.kind.is_wait());
        let oldest = link.sent.values().find(|in_flight| !is_wait(&in_flight.sent))?;
        link.last_io_at.max(Some(oldest.sent_at))
    }

    /// Returns whether every unanswered request can be sent again on another link.
    pub(crate) fn are_repeatable(&self) -> bool {
        let mut sent = self.link.iter().flat_map(|link| link.sent.values());
        sent.all(|in_flight| match &in_flight.sent {
            Sent::Call(call) => call.is_repeatable(),
            Sent::Opening => true,
        })
    }

    /// Encodes as many queued calls as the node accepts.
    pub(crate) fn fill(&mut self, now: Instant) {
        if self.adjusted_at.take_if(|at| *at + STRETCH_LIFETIME <= now).is_some() {
            self.timeouts.reset(self.succeeded_in);
        }

        while let Some(frame_max) = self.sendable_frame_max() {
            if !self.session_queue.is_empty()
                && let Some(session) = self.session.start_open()
            {
                let ttl = SessionTtl::from_duration(self.timeouts.session_ttl);
                let attempt = self.timeouts.attempt;
                let last = self.session_queue.iter().map(|call| call.deadline).max();
                let left = last.map_or(attempt, |last| last.duration_since(now).max(attempt));
                self.send(Operation::Open(session, ttl), left, Some(attempt), Sent::Opening, now);
                continue;
            }

            let session_is_ready = self.session.is_open() && !self.session_queue.is_empty();
            let is_exactly_once =
                session_is_ready && (self.session_is_next || self.waiting.is_empty());
            let queue = if is_exactly_once { &mut self.session_queue } else { &mut self.waiting };
            let Some(call) = queue.pop_front() else { return };
            self.session_is_next = !is_exactly_once;
            self.send_call(call, frame_max, now);
        }
    }

    /// Returns the node's frame size limit if another request can be sent now.
    fn sendable_frame_max(&self) -> Option<usize> {
        let link = self.link.as_ref()?;
        let welcome = link.welcome.filter(|_| link.leaves_at.is_none())?;
        let has_capacity = link.sent.len() - link.waits < (welcome.requests_max as usize).max(1)
            && link.out.len() < OUT_BYTES_MAX;
        has_capacity.then_some(welcome.frame_max as usize)
    }

    fn send_call(&mut self, mut call: Call, frame_max: usize, now: Instant) {
        let bytes = call.payload_len() + HEAD_BYTES;
        if bytes > frame_max {
            let too_large = Rejection::TooLarge { bytes, bytes_max: frame_max };
            // A node with a higher limit may already have proposed it.
            let error = after_rejection(too_large, call.uncertainty);
            return self.finish(call, Err(error));
        }

        if call.deadline <= now || !call.progress.send() {
            return self.forget(&call);
        }

        let left = call.deadline - now;
        let attempt = Some(self.timeouts.attempt);
        let (operation, patience) = match &call.kind {
            CallKind::AtMostOnce(payload) => (Operation::Command(None, payload.clone()), None),
            CallKind::Read(level, query) => (Operation::Read(*level, query.clone()), attempt),
            CallKind::InSession(name, payload) => {
                (Operation::Command(Some(*name), payload.clone()), attempt)
            }
            CallKind::Open(session, ttl) => (Operation::Open(*session, *ttl), None),
            CallKind::Close(session) => (Operation::Close(*session), attempt),
            CallKind::Attempt(_, operation, patience)
                if self.welcome().is_some_and(|node| node.routes(operation)) =>
            {
                (operation.clone(), *patience)
            }
            CallKind::Attempt(..) => {
                return self.finish(call, Err(ClientError::Rejected(Rejection::NotRouted)));
            }
            CallKind::ExactlyOnce(payload) => {
                let known = call.number.and_then(|number| self.session.header(number));
                let name = match (known, call.uncertainty) {
                    (Some(name), _) => name,
                    // It may have been applied in the lost session, so a retry could apply it
                    // twice.
                    (None, Some(_)) => {
                        let lost = ClientError::Unknown(Uncertainty::SessionLost);
                        return self.finish(call, Err(lost));
                    }
                    (None, None) => {
                        let number = self.session.allocate();
                        call.number = Some(number);
                        self.session.header(number).expect("the session is open")
                    }
                };
                (Operation::Command(Some(name), payload.clone()), attempt)
            }
        };
        self.send(operation, left, patience, Sent::Call(call), now);
    }

    /// A request with a `patience` can go to another node after that long.
    fn send(
        &mut self,
        operation: Operation,
        left: Duration,
        patience: Option<Duration>,
        sent: Sent,
        now: Instant,
    ) {
        let link = self.link.as_mut().expect("the caller checked that the link has capacity");
        let number = self.next_number;
        self.next_number += 1;

        let group = if let Sent::Call(call) = &sent { call.group() } else { None };
        if let Sent::Call(call) = &sent
            && call.timeline.is_on()
            && let Some(welcome) = link.welcome
        {
            note_sent(&call.timeline, group.unwrap_or(welcome.group), welcome.replica, &operation);
        }

        let first_limit = patience.map_or(left, |patience| patience.min(left));
        let patience = patience.map(|_| first_limit);
        let request = Request { number, timeout: left, patience, group, operation };
        wire::encode(&mut link.out, &Frame::Request(request));

        let due = after(now, first_limit.saturating_add(LATE_MAX));
        link.waits += usize::from(matches!(&sent, Sent::Call(call) if call.kind.is_wait()));
        link.sent.push(number, InFlight { sent, sent_at: now, due });
    }

    /// Processes bytes received from the link.
    pub(crate) fn feed(&mut self, mut bytes: &[u8], now: Instant) -> Result<(), ProtocolError> {
        self.record_io(now);
        let mut answered = 0;
        while let Some(link) = &mut self.link
            && let Some(body) = link.assembler.next(&mut bytes)?
        {
            match wire::decode(body)? {
                Frame::Welcome(welcome) if link.welcome.is_none() => {
                    if (welcome.cluster, welcome.group) != (link.hello.cluster, link.hello.group) {
                        return Err(ProtocolError::WrongCluster);
                    }
                    if welcome.is_outdated {
                        return Err(ProtocolError::Outdated(welcome.replica));
                    }
                    link.assembler.set_frame_max(link.hello.frame_max as usize);
                    link.welcome = Some(welcome);
                    link.served_at = Some(now);
                }
                Frame::Answer(Answer { number, outcome }) => {
                    answered += 1;
                    link.answered_together = answered;

                    let in_flight =
                        link.sent.remove(number).ok_or(ProtocolError::Number(number))?;
                    if in_flight.measures_delay(&outcome, link.working_at, now) {
                        let took = now.saturating_duration_since(in_flight.sent_at);
                        self.timeouts.on_answer(took);
                        self.adjusted_at = Some(now);
                        if outcome.is_ok() {
                            self.succeeded_in = took;
                        }
                    }

                    match in_flight.sent {
                        Sent::Opening => self.opened(outcome, now),
                        Sent::Call(call) if call.group().is_some() => {
                            self.on_routed_answer(call, outcome, now);
                        }
                        Sent::Call(call) if call.is_idempotent_write() => {
                            self.on_session_answer(call, outcome, now);
                        }
                        Sent::Call(call) => self.answered(call, outcome, now),
                    }
                }
                Frame::Goodbye if link.welcome.is_some() => {
                    link.leaves_at = Some(now);
                    let sent = core::mem::replace(&mut link.sent, Numbered::new());
                    link.waits = 0;
                    self.requeue_unaccepted(sent);
                }
                Frame::Working if link.welcome.is_some() => link.working_at = Some(now),
                Frame::Welcome(_)
                | Frame::Hello(_)
                | Frame::Request(_)
                | Frame::Goodbye
                | Frame::Working => {
                    return Err(ProtocolError::UnexpectedFrame);
                }
            }
        }
        Ok(())
    }

    /// Requeues the requests that the node did not accept before its `Goodbye`.
    fn requeue_unaccepted(&mut self, sent: Numbered<InFlight>) {
        for in_flight in sent.into_values().rev() {
            match in_flight.sent {
                Sent::Opening => self.session.answered(false),
                Sent::Call(call) => {
                    if call.uncertainty.is_none() {
                        call.progress.refused(Rejection::Stopped);
                    }
                    self.requeue(call);
                }
            }
        }
    }

    /// Stops sending on this link, in order to try another node.
    fn leave(&mut self, now: Instant) {
        if let Some(link) = &mut self.link {
            link.leaves_at.get_or_insert(after(now, self.timeouts.attempt));
        }
    }

    /// Handles the answer to an open request. After an unknown outcome, the next attempt uses a new
    /// id.
    fn opened(&mut self, outcome: Outcome, now: Instant) {
        self.session.answered(outcome.is_ok());
        let why = match outcome {
            Err(
                ClientError::Rejected(Rejection::NoLeader | Rejection::Stopped)
                | ClientError::Unknown(Uncertainty::Timeout | Uncertainty::Stopped),
            ) => return self.leave(now),
            Ok(_)
            | Err(
                ClientError::Rejected(Rejection::Superseded)
                | ClientError::Unknown(_)
                | ClientError::ReplyNotKept { .. }
                | ClientError::PartlyApplied { .. },
            ) => return,
            Err(ClientError::Rejected(why)) => why,
        };

        // Another attempt would be rejected too, so fail the commands that need the session.
        let calls = core::mem::take(&mut self.session_queue);
        self.reject(calls, &why);
    }

    /// Fails every queued call.
    pub(crate) fn reject_waiting(&mut self, why: &Rejection) {
        let mut calls = core::mem::take(&mut self.session_queue);
        calls.append(&mut self.waiting);
        self.reject(calls, why);
    }

    /// Fails calls, as unknown if an earlier attempt may have been proposed.
    fn reject(&mut self, calls: VecDeque<Call>, why: &Rejection) {
        for call in calls {
            let error = after_rejection(why.clone(), call.uncertainty);
            self.finish(call, Err(error));
        }
    }

    /// Handles the answer to a routed attempt. All groups share the link, so the client leaves it
    /// only if none of them is being served.
    fn on_routed_answer(&mut self, call: Call, outcome: Outcome, now: Instant) {
        let link = self.link.as_mut().expect("an answer arrives on a link");
        link.waits -= usize::from(call.kind.is_wait());

        let needs_quorum = call.kind.is_wait()
            || !matches!(
                call.kind,
                CallKind::Attempt(
                    _,
                    Operation::Describe
                        | Operation::Read(Consistency::AtLeast(_), _)
                        | Operation::VersionedRead(Some(_), _)
                        | Operation::Wait(_),
                    _
                )
            );
        if outcome.is_ok() && needs_quorum {
            link.served_at = Some(now);
        }

        // The node passes no request for the main group to another.
        let is_stalled = call.group() == Some(GroupId::default())
            || link.served_at.is_none_or(|at| after(at, self.timeouts.attempt) <= now);
        let should_leave = match &outcome {
            Err(ClientError::Rejected(Rejection::Stopped)) => true,
            Err(ClientError::Rejected(rejection)) => is_stalled && rejection.is_unavailable(),
            Err(ClientError::Unknown(Uncertainty::Timeout)) => is_stalled,
            Ok(_) | Err(_) => false,
        };
        if should_leave {
            self.leave(now);
        }
        self.finish(call, outcome);
    }

    /// Handles the answer to a read or an at-most-once call.
    fn answered(&mut self, call: Call, outcome: Outcome, now: Instant) {
        // Retry only the rejections that another node may not give.
        let again = match &outcome {
            Err(ClientError::Rejected(why @ (Rejection::NoLeader | Rejection::Stopped))) => {
                why.clone()
            }
            Err(ClientError::Rejected(Rejection::TimedOut)) if !call.is_at_most_once() => {
                Rejection::TimedOut
            }
            Ok(_) | Err(_) => return self.finish(call, outcome),
        };
        self.leave(now);

        if call.is_over(now) {
            return self.finish(call, outcome);
        }

        call.progress.refused(again);
        self.requeue(call);
    }

    /// Handles the answer to a command in a session, or to a request to close one.
    fn on_session_answer(&mut self, mut call: Call, outcome: Outcome, now: Instant) {
        let (error, may_retry) = match outcome {
            Ok(_)
            | Err(
                ClientError::ReplyNotKept { .. }
                | ClientError::PartlyApplied { .. }
                | ClientError::Unknown(Uncertainty::SessionLost),
            ) => return self.finish(call, outcome),
            Err(ClientError::Unknown(why)) => {
                call.uncertainty = Some(why);
                if matches!(why, Uncertainty::Timeout | Uncertainty::Stopped) {
                    self.leave(now);
                }
                (ClientError::Unknown(why), true)
            }
            Err(ClientError::Rejected(why)) => {
                let may_retry = self.prepare_retry(&mut call, &why, now);
                (after_rejection(why, call.uncertainty), may_retry)
            }
        };

        if !may_retry || call.is_over(now) {
            return self.finish(call, Err(error));
        }
        self.requeue(call);
    }

    /// Changes the session or the node if a rejection asks for that. Returns whether to retry.
    fn prepare_retry(&mut self, call: &mut Call, why: &Rejection, now: Instant) -> bool {
        // Only an answer can settle an earlier attempt, so such a call outlasts more rejections.
        let is_in_doubt = call.uncertainty.is_some();
        let may_retry = if *why == Rejection::SessionUnknown {
            if let Some(number) = call.number.take() {
                self.session.lost(number);
            }
            // Only the client's own session is replaced automatically.
            !is_in_doubt && call.is_exactly_once()
        } else if matches!(why, Rejection::NoLeader | Rejection::Stopped)
            || (is_in_doubt && matches!(why, Rejection::Busy | Rejection::StorageFull))
        {
            self.leave(now);
            true
        } else {
            is_in_doubt && *why == Rejection::Superseded
        };

        if may_retry && !is_in_doubt {
            call.progress.refused(why.clone());
        }
        may_retry
    }
}
