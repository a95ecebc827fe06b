//! Queues client commands and batches them for proposal or forwarding (the Request Batch pattern).
//!
//! # Invariants
//!
//! - A request is numbered once, in order, when it leaves `pending`.
//! - In a batch, local commands come first and are numbered consecutively.
//! - Nothing in the queue has been proposed, so rejecting it is safe.
//! - A command that needs the session waits until it is open.
//! - Joining commands into a run changes neither their order nor how many fit in a batch.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use paxos_core::codec::{BATCH_HEADER_LEN, COMMAND_HEADER_LEN, IN_SESSION_LEN};
use paxos_core::ids::{ClientId, Incarnation, ReplicaId, RequestNumber, Time};
use paxos_core::value::{Batch, Command, CommandKind};

use crate::runtime::pipeline::admission::{Admission, ClientBucket, Load};
use crate::runtime::pipeline::drain::{Amount, Drain};
use crate::runtime::pipeline::fair_queue::FairQueue;
use crate::runtime::pipeline::reply::Waiter;
use crate::runtime::pipeline::run::{
    self, Callers, MEMBER_BYTES_MAX, Member, RUN_COMMANDS_MAX, Run,
};
use crate::runtime::pipeline::session::{OwnSession, RequestPosition, opens};
use crate::runtime::pipeline::variants::{Variant, Variants};
use crate::runtime::pipeline::waiters::{Numbers, Waiting};
use crate::runtime::pipeline::window::{InflightWindow, Owner, SMALL_BATCH_BYTES};
use crate::runtime::wire::payload::{self, Payload};
use crate::types::machine::founding;
use crate::types::request::Consistency;

/// Bytes per client in a forwarded frame, unless a single command is larger.
const FORWARD_BYTES: usize = 16 << 10;

/// The session that a command belongs to.
#[derive(Debug)]
pub(crate) enum SessionTag {
    /// No session.
    Single,
    /// The node's session, with the next request number. `lost` names a session that the caller
    /// found to be unknown.
    Next { lost: Option<u32> },
    /// A retry in the node's session: its original number, and the acknowledged prefix.
    Own(RequestPosition, RequestNumber),
    /// A retry of a command that was sent in a run.
    Run(Member),
    /// An explicit command kind and acknowledged prefix.
    Explicit(CommandKind, RequestNumber),
}

impl SessionTag {
    pub(crate) fn is_for_machine(&self) -> bool {
        !matches!(self, Self::Explicit(kind, _) if !founding::is_for_machine(*kind))
    }

    /// Returns the bytes that the tag adds between the command's header and its payload.
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::Single => 0,
            Self::Next { .. } | Self::Own(..) | Self::Run(_) => IN_SESSION_LEN,
            Self::Explicit(kind, _) => kind.encoded_len(),
        }
    }

    /// Returns the original position of a retry in the node's session.
    fn retried(&self) -> Option<RequestPosition> {
        match self {
            Self::Own(position, _) => Some(*position),
            Self::Run(member) => Some(member.run.ticket.position),
            Self::Single | Self::Next { .. } | Self::Explicit(..) => None,
        }
    }
}

/// The operation that a client requests.
#[derive(Debug)]
pub(crate) enum RequestKind {
    /// Replicate a command.
    Command(SessionTag, Payload),
    /// Read with this consistency.
    Read(Consistency),
}

/// A client's request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) kind: RequestKind,
    pub(crate) deadline: Time,
    /// See [`Waiting::patience`].
    pub(crate) patience: Time,
    pub(crate) waiter: Waiter,
    /// The client's bucket, for fair queueing.
    pub(crate) bucket: ClientBucket,
}

impl Request {
    /// Splits the request into its operation and its waiter.
    pub(crate) fn into_waiting(self) -> (RequestKind, Waiting) {
        let bytes = match &self.kind {
            RequestKind::Command(tag, payload) => {
                COMMAND_HEADER_LEN + tag.encoded_len() + payload.bytes.len()
            }
            RequestKind::Read(_) => 0,
        };

        // The client rejects commands larger than a batch, which is far below 4 GiB.
        let load = Load { bucket: self.bucket, bytes: u32::try_from(bytes).unwrap_or(u32::MAX) };
        let Self { waiter, deadline, patience, .. } = self;
        (self.kind, Waiting { waiter, deadline, patience, load, position: None })
    }
}

#[derive(Debug)]
struct Pending {
    tag: SessionTag,
    payload: Payload,
    waiting: Waiting,
    /// The number of its commands for the state machine.
    commands: u32,
    variant: Variant,
    arrived: Time,
}

/// The sum of the pending requests.
#[derive(Debug, Default)]
struct PendingSum {
    bytes: u64,
    /// The number of those that have no command for the state machine.
    entries: usize,
}

impl PendingSum {
    #[inline]
    fn add(&mut self, pending: &Pending) {
        self.bytes += pending.amount().bytes;
        self.entries += usize::from(pending.commands == 0);
    }

    #[inline]
    fn remove(&mut self, pending: &Pending) {
        self.bytes -= pending.amount().bytes;
        self.entries -= usize::from(pending.commands == 0);
    }
}

impl Pending {
    /// Returns the size of a log command that carries this request and no new one besides.
    fn encoded_len(&self) -> usize {
        let payload = if let SessionTag::Run(member) = &self.tag {
            &member.run.payload
        } else {
            &self.payload
        };
        COMMAND_HEADER_LEN + self.tag.encoded_len() + payload.bytes.len()
    }

    #[inline]
    fn amount(&self) -> Amount {
        Amount { bytes: self.waiting.load.bytes.into(), commands: self.commands.into() }
    }

    fn may_join_run(&self) -> bool {
        matches!(self.tag, SessionTag::Next { .. })
            && !self.payload.is_group
            && self.payload.bytes.len() <= MEMBER_BYTES_MAX
    }
}

/// The state of assembling one batch.
struct Assembly {
    now: Time,
    /// The bytes left. A new command is charged its own header even if it joins a run.
    bytes_left: usize,
    /// The bytes left in the current run, charged in the same way.
    run_bytes_left: usize,
    /// The latest deadline so far.
    deadline: Time,
    /// Whether the driver has asked to be woken by the next reply.
    awaits_reply: bool,
}

/// Identifies a frame of commands forwarded by a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Forwarded {
    pub(crate) from: ReplicaId,
    pub(crate) origin: Incarnation,
    pub(crate) sequence: u64,
    /// The size of its commands.
    pub(crate) bytes: usize,
}

/// Commands that will share a slot.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    pub(crate) commands: Vec<Command>,
    /// The request numbers of the local commands.
    pub(crate) numbers: Numbers,
    /// Their callers; empty once they are registered with the apply task.
    pub(crate) waiting: Vec<Callers>,
    /// The latest deadline of the local commands.
    pub(crate) deadline: Time,
    pub(crate) forwards: Vec<Forwarded>,
    pub(crate) bytes: usize,
    /// The number of refusals so far; `retry_at` is the end of the backoff.
    pub(crate) attempts: u32,
    pub(crate) retry_at: Time,
}

impl PendingBatch {
    /// Rebuilds a batch of local commands that the leader refused.
    pub(crate) fn returned(batch: &Batch, numbers: Numbers, deadline: Time, attempts: u32) -> Self {
        Self {
            commands: batch.commands().to_vec(),
            numbers,
            waiting: Vec::new(),
            deadline,
            forwards: Vec::new(),
            bytes: batch.encoded_len(),
            attempts,
            retry_at: Time::ZERO,
        }
    }

    /// Removes the forwarded commands and returns their frames.
    pub(crate) fn without_forwards(&mut self) -> Vec<Forwarded> {
        if !self.forwards.is_empty() {
            self.commands.truncate(self.numbers.count as usize);
            self.bytes =
                BATCH_HEADER_LEN + self.commands.iter().map(Command::encoded_len).sum::<usize>();
        }
        core::mem::take(&mut self.forwards)
    }
}

/// Commands waiting to be proposed here or forwarded to the leader.
#[derive(Debug)]
pub(crate) struct Queue {
    client: ClientId,
    bytes_max: usize,
    /// The lowest batch limit of any peer, since a retry may take a run to any leader.
    peers_bytes_max: usize,
    next_number: u64,
    session: OwnSession,
    pending: FairQueue<Pending>,
    sum: PendingSum,
    /// Commands that could not finish by their deadline.
    late: Vec<Waiting>,
    pub(crate) drain: Drain,
    variants: Variants,
    /// Retries whose session has been lost.
    orphaned: Vec<Waiting>,
    returned: VecDeque<PendingBatch>,
    forwarded: FairQueue<(Forwarded, Batch)>,
    forwarded_bytes: usize,
    /// The last batch had no room for forwarded commands, so the next one must.
    owes_forwarded: bool,
    window: InflightWindow,
}

impl Queue {
    pub(crate) fn new(
        client: ClientId,
        bytes_max: usize,
        session: OwnSession,
        admission: Arc<Admission>,
    ) -> Self {
        Self {
            client,
            bytes_max,
            peers_bytes_max: usize::MAX,
            next_number: 1,
            session,
            pending: FairQueue::new(),
            sum: PendingSum::default(),
            late: Vec::new(),
            drain: Drain::new(),
            variants: Variants::default(),
            orphaned: Vec::new(),
            returned: VecDeque::new(),
            forwarded: FairQueue::new(),
            forwarded_bytes: 0,
            owes_forwarded: false,
            window: InflightWindow::new(admission),
        }
    }

    /// Keeps later runs small enough for a batch of `bytes_max`.
    pub(crate) fn limit_runs(&mut self, bytes_max: usize) {
        self.peers_bytes_max = bytes_max;
    }

    /// Returns the size of the local commands that wait for a batch.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.sum.bytes as usize
    }

    /// Sets the time after which the session is requested again.
    pub(crate) fn set_open_timeout(&mut self, timeout: Duration) {
        self.session.open_timeout = timeout;
    }

    /// Removes a command that was dropped because it could not finish by its deadline.
    pub(crate) fn pop_late(&mut self) -> Option<Waiting> {
        self.late.pop()
    }

    /// Returns the number of requests not yet numbered.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn forwarded_bytes(&self) -> usize {
        self.forwarded_bytes
    }

    /// Returns the peer whose forwarded commands are next.
    pub(crate) fn next_forwarder(&self) -> Option<ReplicaId> {
        self.forwarded.front().map(|(forwarded, _)| forwarded.from)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.returned.is_empty() && self.forwarded.is_empty()
    }

    /// Returns whether the queued commands would make a small batch, taking the next local one as
    /// typical of them.
    pub(crate) fn is_small(&self) -> bool {
        let local = self.pending.front().map_or(0, Pending::encoded_len) * self.pending.len();
        self.returned.is_empty() && local + self.forwarded_bytes < SMALL_BATCH_BYTES
    }

    /// Queues a local command.
    pub(crate) fn push(&mut self, tag: SessionTag, payload: Payload, waiting: Waiting, now: Time) {
        let bucket = waiting.load.bucket.index();
        self.window.on_request(Owner::client(bucket), now);

        let count = self.session.count();
        if tag.retried().is_some_and(|position| position.session != count) {
            self.orphaned.push(waiting);
            return;
        }

        if matches!(tag, SessionTag::Next { lost: Some(lost) } if lost == count) {
            self.session.abandon();
            let retries = self.take_if(|tag| tag.retried().is_some());
            self.orphaned.extend(retries);
        }

        let ahead = self.ahead_of(waiting.load.bucket);
        let deadline = waiting.deadline;
        let count = payload::count(&payload.bytes, payload.is_group);
        let commands = if tag.is_for_machine() { count as u32 } else { 0 };
        let variant = self.variants.of(payload.start_of_first());
        let pending = Pending { tag, payload, waiting, commands, variant, arrived: now };
        self.drain.on_arrival(deadline, now);
        if pending.tag.retried().is_none()
            && self.drain.is_too_late(ahead + pending.amount().bytes, deadline, now)
        {
            self.late.push(pending.waiting);
            return;
        }

        self.sum.add(&pending);
        self.pending.push(bucket as u64, pending);
    }

    /// Estimates the bytes that are queued before a client's next command. Clients take turns, so one
    /// with nothing queued waits for one command of each other.
    #[inline]
    fn ahead_of(&self, bucket: ClientBucket) -> u64 {
        if !self.drain.is_saturated() || self.pending.has(bucket.index() as u64) {
            return self.sum.bytes;
        }
        self.sum.bytes / self.pending.len().max(1) as u64 * self.pending.owners() as u64
    }

    /// Removes the retries whose session has been lost.
    pub(crate) fn take_orphaned(&mut self) -> Vec<Waiting> {
        core::mem::take(&mut self.orphaned)
    }

    /// Records that the log opened the own session with this number.
    pub(crate) fn session_opened(&mut self, number: u64) {
        self.session.opened(number);
    }

    /// Requests the session again if it is not open, since the earlier request may be lost.
    pub(crate) fn open_again(&mut self) {
        self.session.retry_open();
    }

    /// Returns whether a batch opens this node's session.
    pub(crate) fn is_opening(&self, proposal: &PendingBatch) -> bool {
        proposal.commands.first().is_some_and(|first| opens(first, self.client).is_some())
    }

    /// Removes the commands that wait for the session to open.
    pub(crate) fn drain_unopened(&mut self) -> Vec<Waiting> {
        if self.session.id().is_some() {
            return Vec::new();
        }
        self.session.retry_open();
        self.take_if(|tag| matches!(tag, SessionTag::Next { .. }) || tag.retried().is_some())
    }

    fn take_if(&mut self, is_selected: impl Fn(&SessionTag) -> bool) -> Vec<Waiting> {
        self.remove_if(|pending| is_selected(&pending.tag))
    }

    fn remove_if(&mut self, is_selected: impl Fn(&Pending) -> bool) -> Vec<Waiting> {
        let taken = self.pending.take_if(is_selected);
        for pending in &taken {
            self.sum.remove(pending);
        }
        taken.into_iter().map(|pending| pending.waiting).collect()
    }

    pub(crate) fn push_forwarded(&mut self, forwarded: Forwarded, batch: Batch, now: Time) {
        self.window.on_request(Owner::peer(forwarded.from), now);
        self.forwarded_bytes += batch.encoded_len();
        self.forwarded.push(u64::from(forwarded.from.number()), (forwarded, batch));
    }

    /// Requeues a batch that was not proposed. Its waiters must already be registered.
    pub(crate) fn put_back(&mut self, proposal: PendingBatch) {
        assert!(proposal.waiting.is_empty(), "the waiters of a requeued batch are registered");
        self.returned.push_front(proposal);
    }

    /// Cancels all backoffs, because there is a new leader.
    pub(crate) fn cancel_backoff(&mut self) {
        self.session.retry_open();
        for proposal in &mut self.returned {
            proposal.retry_at = Time::ZERO;
        }
    }

    /// Returns the earliest retry time of the requeued batches.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        self.returned.iter().map(|proposal| proposal.retry_at).min()
    }

    /// Returns the next batch of local commands.
    fn next_own(&mut self, now: Time) -> Option<PendingBatch> {
        self.next_up_to(self.bytes_max, now)
    }

    fn next_up_to(&mut self, bytes_max: usize, now: Time) -> Option<PendingBatch> {
        let due = self.returned.iter().position(|proposal| proposal.retry_at <= now);
        if let Some(due) = due {
            return self.returned.remove(due);
        }
        let proposal = self.assemble(now, bytes_max, true);
        (!proposal.commands.is_empty()).then_some(proposal)
    }

    /// Returns the next batch to forward. `eighths` is how full the forwarding window is, and
    /// `bytes_max` the leader's size limit.
    ///
    /// Batches are small, so that other nodes' commands interleave at the leader. They grow once
    /// the window is half full, which indicates a long round trip.
    pub(crate) fn next_forward(
        &mut self,
        eighths: usize,
        bytes_max: usize,
        now: Time,
    ) -> Option<PendingBatch> {
        let doublings = 2 * eighths.clamp(4, 8) - 8;
        let clients = self.pending.owners().max(1);
        let bytes = (clients * FORWARD_BYTES) << doublings;
        self.next_up_to(bytes.min(bytes_max).min(self.bytes_max), now)
    }

    /// Adapts the limits on in-flight bytes if a measured round has ended.
    pub(crate) fn measure(&mut self, now: Time) {
        self.drain.on_answered(self.window.admission().all_completed_bytes(), now);
        self.window.measure(now);
        if self.pending.is_empty() {
            self.drain.on_queue_empty(now);
        }
    }

    /// Releases a peer's in-flight bytes once they are committed or refused.
    pub(crate) fn complete_bytes(&mut self, peer: ReplicaId, bytes: usize) {
        self.window.complete_for_peer(peer, bytes as u64);
    }

    /// Releases all peers' in-flight bytes.
    pub(crate) fn forget_peers(&mut self) {
        self.window.forget_peers();
    }

    /// Returns the next batch to propose: everything that is ready and fits. At least every second
    /// batch has room for forwarded commands, however busy the local clients are.
    pub(crate) fn next(&mut self, now: Time) -> Option<PendingBatch> {
        let reserved = self.forwarded.front().filter(|_| self.owes_forwarded);
        let reserved = reserved.map(|(_, batch)| batch.encoded_len() - BATCH_HEADER_LEN);
        let mut proposal = match reserved {
            Some(bytes) => self.assemble(now, self.bytes_max.saturating_sub(bytes), false),
            None => match self.next_own(now) {
                Some(proposal) => proposal,
                None => self.assemble(now, self.bytes_max, true),
            },
        };

        while let Some((forwarded, _)) = self.forwarded.front() {
            let peer = Owner::peer(forwarded.from);
            let bytes = forwarded.bytes;
            if !self.window.has_room(peer, bytes, now) {
                self.forwarded.pause();
                continue;
            }
            if !proposal.commands.is_empty() && proposal.bytes + bytes > self.bytes_max {
                break;
            }

            let (forwarded, batch) = self.forwarded.pop().expect("the front was just seen");
            self.window.take(peer, bytes, now);
            self.forwarded_bytes -= batch.encoded_len();
            proposal.bytes += bytes;
            proposal.commands.extend_from_slice(batch.commands());
            proposal.forwards.push(forwarded);
        }

        self.forwarded.resume_all();
        self.owes_forwarded = proposal.forwards.is_empty() && !self.forwarded.is_empty();
        (!proposal.commands.is_empty()).then_some(proposal)
    }

    /// Numbers pending requests and moves them into a batch, round-robin by client, within the
    /// windows and `bytes_max`. With `allows_oversized`, the first command is taken whatever its
    /// size.
    fn assemble(&mut self, now: Time, bytes_max: usize, allows_oversized: bool) -> PendingBatch {
        let bytes_left = bytes_max.saturating_sub(BATCH_HEADER_LEN);
        let mut assembly = Assembly {
            now,
            bytes_left,
            run_bytes_left: 0,
            deadline: Time::ZERO,
            awaits_reply: false,
        };

        // The log keeps `commands`, so a lone command should leave no spare capacity.
        let mut commands = Vec::with_capacity(self.pending.len().min(1));
        let mut waiting: Vec<Callers> = Vec::new();
        let first = self.next_number;

        while self.has_turn(&mut assembly) {
            let pending = self.pending.front().expect("the current bucket is not empty");
            // Callers that retry the same run share one copy of it.
            if let SessionTag::Run(Member { run, index }) = &pending.tag
                && let Some(callers) = waiting.iter_mut().rfind(|callers| callers.wait_for(run))
            {
                let index = *index;
                callers.rejoin(index, self.pop(&mut assembly, 0).waiting);
                continue;
            }

            let Some((kind, acknowledged_below)) = self.kind_of(&pending.tag) else {
                if commands.is_empty()
                    && let Some(opening) = self.opening(now)
                {
                    assembly.deadline = self.session.open_deadline(now);
                    commands.push(opening);
                }
                break;
            };

            let len = pending.encoded_len();
            if len > assembly.bytes_left && !(allows_oversized && commands.is_empty()) {
                break;
            }

            assembly.run_bytes_left = self.peers_bytes_max.saturating_sub(BATCH_HEADER_LEN);
            let pending = self.pop(&mut assembly, len);
            let (payload, callers) = self.fill_command(pending, &mut assembly);
            commands.push(self.command(kind, acknowledged_below, payload));
            waiting.push(callers);
            self.next_number += 1;
        }

        self.pending.resume_all();
        self.drain.on_batch(first, now);
        run::note_commands(&commands, &waiting);
        PendingBatch {
            bytes: BATCH_HEADER_LEN + commands.iter().map(Command::encoded_len).sum::<usize>(),
            commands,
            numbers: Numbers { first, count: self.next_number - first },
            waiting,
            deadline: assembly.deadline,
            forwards: Vec::new(),
            attempts: 0,
            retry_at: Time::ZERO,
        }
    }

    /// Removes the next request, and charges it to its client's window and `len` to the batch.
    fn pop(&mut self, assembly: &mut Assembly, len: usize) -> Pending {
        let pending = self.pending.pop().expect("the front was just seen");
        let Load { bucket, bytes } = pending.waiting.load;
        self.window.take(Owner::client(bucket.index()), bytes as usize, assembly.now);
        self.sum.remove(&pending);
        self.drain.on_sent(pending.amount(), pending.variant, pending.waiting.deadline);
        assembly.bytes_left = assembly.bytes_left.saturating_sub(len);
        assembly.run_bytes_left = assembly.run_bytes_left.saturating_sub(len);
        assembly.deadline = assembly.deadline.max(pending.waiting.deadline);
        pending
    }

    /// Returns the payload and the callers of the log command that begins with `first`.
    fn fill_command(&mut self, first: Pending, assembly: &mut Assembly) -> (Payload, Callers) {
        if first.may_join_run()
            && let Some(second) = self.pop_member(assembly)
        {
            return self.fill_run([first, second], assembly);
        }

        let Pending { tag, payload, mut waiting, .. } = first;
        match tag {
            SessionTag::Run(Member { run, index }) => {
                let payload = run.payload.clone();
                let mut callers = Callers::Run(run, Vec::new());
                callers.rejoin(index, waiting);
                return (payload, callers);
            }
            SessionTag::Next { .. } => waiting.position = Some(self.session.take_position()),
            SessionTag::Single | SessionTag::Own(..) | SessionTag::Explicit(..) => {}
        }
        (payload, Callers::One(waiting))
    }

    /// Makes a run of two requests and those that follow them. Rule S10.
    fn fill_run(&mut self, first_two: [Pending; 2], assembly: &mut Assembly) -> (Payload, Callers) {
        let count_max = RUN_COMMANDS_MAX.min(first_two.len() + self.pending.len());
        let mut parts = Vec::with_capacity(count_max);
        let mut members = Vec::with_capacity(count_max);
        let rest = core::iter::from_fn(|| self.pop_member(assembly));
        for Pending { payload, waiting, .. } in first_two.into_iter().chain(rest).take(count_max) {
            parts.push(payload.bytes);
            members.push(Some(waiting));
        }

        let payload = Payload::join(&parts);
        let run = Run { ticket: self.session.take_ticket(), payload: payload.clone() };
        (payload, Callers::Run(Arc::new(run), members))
    }

    /// Removes the next request if it may join a run and fits in it and in the batch.
    fn pop_member(&mut self, assembly: &mut Assembly) -> Option<Pending> {
        if !self.has_turn(assembly) {
            return None;
        }
        let len = self.pending.front().filter(|next| next.may_join_run())?.encoded_len();
        (len <= assembly.bytes_left.min(assembly.run_bytes_left)).then(|| self.pop(assembly, len))
    }

    /// Passes the turn to the next client whose window has room for its command, pausing the
    /// others. Returns whether there is one. Drops the commands on the way that are too late.
    fn has_turn(&mut self, assembly: &mut Assembly) -> bool {
        let now = assembly.now;
        loop {
            while let (Some(bucket), Some(next)) = (self.pending.turn(), self.pending.front()) {
                let amount = next.amount();
                let deadline = next.waiting.deadline;
                if !self.drain.has_room(amount.commands, next.variant, deadline, now) {
                    if self.sum.entries == 0 {
                        break;
                    }
                    // A change of the members must not wait for a state machine that is stuck.
                    self.pending.pause();
                    continue;
                }

                if deadline <= now {
                    self.drain.on_expired(now.since(next.arrived), now);
                }
                if deadline <= now
                    || next.tag.retried().is_none()
                        && self.drain.misses_deadline(amount, deadline, now)
                {
                    self.sum.remove(next);
                    self.late.extend(self.pending.pop().map(|pending| pending.waiting));
                } else if self.window.has_room(Owner::client(bucket), amount.bytes as usize, now) {
                    return true;
                } else {
                    self.pending.pause();
                }
            }

            if self.pending.is_empty() || assembly.awaits_reply {
                return false;
            }

            // From now on a reply wakes the driver. An earlier one did not, so check all clients
            // once more.
            assembly.awaits_reply = true;
            self.window.admission().wait();
            self.drain.on_answered(self.window.admission().all_completed_bytes(), now);
            self.pending.resume_all();
        }
    }

    /// Returns a command's kind and acknowledged prefix, or `None` if its session is not open yet.
    fn kind_of(&self, tag: &SessionTag) -> Option<(CommandKind, RequestNumber)> {
        match tag {
            SessionTag::Single => Some((CommandKind::Apply, RequestNumber::default())),
            SessionTag::Next { .. } => {
                let request = RequestNumber::new(self.session.next_position().number);
                let kind = CommandKind::InSession { session: self.session.id()?, request };
                Some((kind, self.session.acknowledged_below()))
            }
            SessionTag::Own(position, acknowledged_below) => {
                let session = self.session.id()?;
                let request = RequestNumber::new(position.number);
                Some((CommandKind::InSession { session, request }, *acknowledged_below))
            }
            SessionTag::Run(member) => {
                let ticket = &member.run.ticket;
                self.kind_of(&SessionTag::Own(ticket.position, ticket.acknowledged_below()))
            }
            SessionTag::Explicit(kind, acknowledged_below) => Some((*kind, *acknowledged_below)),
        }
    }

    fn command(
        &self,
        kind: CommandKind,
        acknowledged_below: RequestNumber,
        payload: Payload,
    ) -> Command {
        let request = RequestNumber::new(self.next_number);
        let is_group = payload.is_group;
        let payload = payload.into_lasting();
        Command { kind, client: self.client, request, acknowledged_below, is_group, payload }
    }

    /// Returns a numbered command that opens the session, if one is due.
    fn opening(&mut self, now: Time) -> Option<Command> {
        let (session, ttl) = self.session.begin_open(now)?;
        let kind = CommandKind::OpenSession { session, ttl };
        let command = self.command(kind, RequestNumber::default(), Payload::default());
        self.next_number += 1;
        Some(command)
    }

    /// Removes timed-out requests: unnumbered waiters, and requeued batches.
    pub(crate) fn expire(&mut self, now: Time) -> (Vec<Waiting>, Vec<PendingBatch>) {
        // Timeouts differ by client, so arrival order is not deadline order.
        let expired = self.pending.take_if(|pending| pending.waiting.deadline <= now);
        for pending in &expired {
            self.sum.remove(pending);
            self.drain.on_expired(now.since(pending.arrived), now);
        }
        let waiters = expired.into_iter().map(|pending| pending.waiting).collect();

        let mut batches = Vec::new();
        for proposal in core::mem::take(&mut self.returned) {
            // Peers still wait for a batch that holds forwarded commands.
            if proposal.deadline <= now && proposal.forwards.is_empty() {
                batches.push(proposal);
            } else {
                self.returned.push_back(proposal);
            }
        }
        (waiters, batches)
    }

    /// Removes the unnumbered requests whose callers would now rather try another node.
    pub(crate) fn remove_impatient(&mut self, now: Time) -> Vec<Waiting> {
        self.remove_if(|pending| pending.waiting.patience <= now)
    }

    /// Removes all unnumbered requests.
    pub(crate) fn drain_pending(&mut self) -> Vec<Waiting> {
        self.sum = PendingSum::default();
        let pending = self.pending.take_all().into_iter().map(|pending| pending.waiting);
        pending.chain(self.late.drain(..)).collect()
    }

    /// Removes all forwarded commands.
    pub(crate) fn drain_forwarded(&mut self) -> Vec<Forwarded> {
        self.forwarded_bytes = 0;
        let mut forwards: Vec<_> =
            self.forwarded.take_all().into_iter().map(|(from, _)| from).collect();
        for proposal in &mut self.returned {
            forwards.extend(proposal.without_forwards());
        }

        self.returned.retain(|proposal| !proposal.commands.is_empty());
        forwards
    }
}

#[cfg(test)]
mod run_tests;
#[cfg(test)]
mod tests;
