//! Proposes queued commands on the leader, and forwards them from a follower.
//!
//! # Invariants
//!
//! - A command is proposed once, or forwarded to one leader that proposes it at most once. The
//!   driver retries it only if it was certainly not proposed.
//! - A command's waiter is registered with the apply task before the command can be applied.
//! - A forwarded frame that passes the replay window is either proposed or refused, once. A
//!   duplicate gets no reply.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::ids::{Incarnation, LogClock, ReplicaId, Slot, Time};
use paxos_core::output::NotProposed;
use paxos_core::pacing::Backoff;
use paxos_core::port::{DiskSpace, Lane, Sent};
use paxos_core::replica::Replica;
use paxos_core::trace::Event;
use paxos_core::value::Batch;

use super::{Deps, Requests, Round};
use crate::runtime::driver::env::ELSEWHERE;
use crate::runtime::driver::{Approvals, Env, Links, Log, client_id};
use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::pipeline::queue::{Forwarded, PendingBatch};
use crate::runtime::pipeline::waiters::Numbers;
use crate::runtime::wire::frame::{HostFrame, Refusal};
use crate::runtime::wire::in_transit::{LARGE_BYTES, Numbered};
use crate::runtime::wire::payload;
use crate::types::error::{ClientError, Rejection, Uncertainty};

/// A batch forwarded to the leader, kept in case the leader refuses it.
#[derive(Debug)]
pub(crate) struct ForwardedBatch {
    batch: Batch,
    numbers: Numbers,
    deadline: Time,
    attempts: u32,
}

/// Why a leader has stopped proposing.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Proposing {
    /// No batch is ready, or the next must wait.
    Done,
    /// The proposals so far must be sent before the next.
    SendFirst,
    /// The replica no longer leads.
    NotLeader,
}

impl Requests {
    /// Returns whether commands are ready to be proposed or forwarded. Call [`Self::end_dispatch`] then.
    pub(crate) fn begin_dispatch(&mut self, deps: &mut Deps<'_>, now: Time) -> bool {
        let is_ready = !self.queue.is_empty() && !self.awaits_reads(deps.env, now);
        if is_ready {
            self.check_links(deps, now);
        }
        is_ready
    }

    /// Forwards the commands of a node that does not lead.
    pub(crate) fn end_dispatch(
        &mut self,
        deps: &mut Deps<'_>,
        is_history_verified: bool,
        now: Time,
    ) {
        if !deps.env.leads {
            self.refuse_forwarded(deps.env, deps.links, Refusal::NotLeader);
            // The results would come from a state that may differ from the cluster's (H5).
            if is_history_verified {
                self.forward_all(deps, now);
            }
        }
        self.queue.drain.leave_link(now);

        // A reply that came before the queue asked for a wake-up gives none.
        if self.queue.pending() > 0 && deps.env.shared.applied() != self.queue.drain.applied() {
            deps.env.shared.wake();
        }
    }

    /// Returns whether to hold a small batch of local commands, whose replies would wait behind this
    /// node's reads anyway. The replies to forwarded commands would not.
    fn awaits_reads(&self, env: &Env, now: Time) -> bool {
        let may_wait = || self.queue.is_small() && self.queue.forwarded_bytes() == 0;
        env.shared.read_pass.holds(now, may_wait)
    }

    /// Proposes batches until one must wait. `memory_bytes` is a hosted group's share of memory.
    pub(crate) fn propose_all(
        &mut self,
        deps: &mut Deps<'_>,
        memory_bytes: Option<usize>,
        now: Time,
    ) -> Proposing {
        let mut unsent_bytes = 0;
        while !deps.links.is_quorum_blocked(deps.env, deps.replica)
            && !self.awaits_fuller_batch(deps.replica, deps.log)
            && !self.exceeds_memory_share(memory_bytes)
            && let Some(mut proposal) = self.queue.next(now)
        {
            if deps.log.disk_space() == DiskSpace::Full {
                self.refuse_forwards(deps, &mut proposal, Refusal::StorageFull);
                self.fail(deps.env, proposal, Rejection::StorageFull);
                continue;
            }

            let commands = core::mem::take(&mut proposal.commands);
            let count =
                commands.iter().map(|c| payload::count(&c.payload, c.is_group) as u64).sum();
            match deps.clocks.propose_stamped(
                deps.env,
                deps.replica,
                commands,
                LogClock::default(),
                now,
            ) {
                Ok(proposed) => {
                    let slot = proposed.slot;

                    let meters = &deps.env.shared.meters;
                    meters.batches_proposed.add(1);
                    meters.commands_proposed.add(count);
                    meters.batch_commands.record(count);
                    meters.batch_bytes.record(proposal.bytes as u64);
                    deps.timing.on_proposed(slot, now);
                    self.rounds.push_back(Round::of(&proposal, slot, now));
                    Self::register(deps.env, &mut proposal);
                    self.report_slot(deps.env, proposal.numbers, proposed.slot, proposed.ballot);

                    for forwarded in proposal.forwards {
                        // With this vote the follower may commit by itself, and answer its client
                        // half a round trip sooner (L7).
                        deps.replica.share_vote(slot, forwarded.from);
                        let taken = HostFrame::Taken {
                            origin: forwarded.origin,
                            sequence: forwarded.sequence,
                            slot: proposed.slot,
                            ballot: proposed.ballot,
                        };
                        deps.links.reply(deps.env, forwarded.from, &taken);
                    }
                    unsent_bytes += proposal.bytes;
                }
                Err(error) => {
                    deps.env.trace(now, || Event::NotProposed { reason: error.reason });
                    proposal.commands = error.commands;
                    if let Some(end) = self.on_not_proposed(deps, proposal, error.reason) {
                        return end;
                    }
                }
            }

            // Send large batches one by one, so that a full lane stops the next.
            if unsent_bytes >= deps.env.config.batch_bytes_max / 2 {
                return Proposing::SendFirst;
            }
        }
        Proposing::Done
    }

    /// Returns whether to hold a small batch: an earlier slot is in flight, and the disks are still
    /// writing it, as far as this node's disk tells. The batch would only queue behind that write.
    /// The wait never exceeds a write, so a long round trip still carries many slots.
    fn awaits_fuller_batch(&self, replica: &Replica, log: &Log) -> bool {
        // Without peers a slot costs no frames, and the journal merges writes by itself.
        let is_replicating = !self.rounds.is_empty() && !replica.peers().is_empty();
        is_replicating && log.disk().is_writing() && self.queue.is_small()
    }

    /// Handles a batch that the replica did not propose. Returns `None` to try the next one.
    fn on_not_proposed(
        &mut self,
        deps: &mut Deps<'_>,
        mut proposal: PendingBatch,
        reason: NotProposed,
    ) -> Option<Proposing> {
        match reason {
            NotProposed::TooLarge { bytes, bytes_max } => {
                self.refuse_forwards(deps, &mut proposal, Refusal::TooLarge);
                self.fail(deps.env, proposal, Rejection::TooLarge { bytes, bytes_max });
                None
            }
            NotProposed::NotLeader { .. } => {
                self.requeue(deps.env, proposal);
                Some(Proposing::NotLeader)
            }
            // Retry later, also for reasons that a newer core may add. During a leadership transfer
            // the batch waits until the transfer completes or is aborted.
            NotProposed::Transferring { .. }
            | NotProposed::Busy
            | NotProposed::Empty
            | NotProposed::Halted
            | _ => {
                self.requeue(deps.env, proposal);
                Some(Proposing::Done)
            }
        }
    }

    /// Requeues a batch whose commands are already numbered.
    fn requeue(&mut self, env: &Env, mut proposal: PendingBatch) {
        Self::register(env, &mut proposal);
        self.queue.put_back(proposal);
    }

    fn register(env: &Env, proposal: &mut PendingBatch) {
        if !proposal.waiting.is_empty() {
            let waiting = core::mem::take(&mut proposal.waiting);
            env.apply_tx.send(ApplyMsg::Register(proposal.numbers.first, waiting));
        }
    }

    fn report_slot(&mut self, env: &Env, numbers: Numbers, slot: Slot, ballot: Ballot) {
        if numbers.count > 0 {
            self.queue.drain.on_proposed(numbers.first, slot);
            env.apply_tx.send(ApplyMsg::Proposed(numbers, slot, ballot));
        }
    }

    /// Forwards local commands to the leader, if it is known and connected.
    fn forward_all(&mut self, deps: &mut Deps<'_>, now: Time) {
        let Some(ballot) = deps.env.leader else { return };
        let Some(target) = deps.links.incarnation_of(ballot.leader()) else {
            return;
        };

        while self.forwarder.has_room(ballot) && !deps.links.is_blocked(ballot.leader()) {
            let bytes_max = Self::command_bytes_max_of(deps.env, deps.links, ballot.leader());
            let eighths = self.forwarder.eighths();
            let Some(mut proposal) = self.queue.next_forward(eighths, bytes_max, now) else {
                return;
            };
            Self::register(deps.env, &mut proposal);

            let batch = Batch::new(LogClock::default(), core::mem::take(&mut proposal.commands));
            match self.forward(deps, ballot, target, &batch, &proposal, now) {
                Sent::Queued => {
                    deps.env.apply_tx.send(ApplyMsg::SentTo(proposal.numbers, Some(ballot)));
                }
                Sent::TooLarge => {
                    let bytes = batch.encoded_len();
                    let bytes_max = deps.env.shared.command_bytes_max;
                    self.fail(deps.env, proposal, Rejection::TooLarge { bytes, bytes_max });
                }
                Sent::Full | Sent::Down => {
                    proposal.commands = batch.commands().to_vec();
                    proposal.retry_at = now.after(self.backoff(deps.env, proposal.attempts));
                    self.queue.put_back(proposal);
                    return;
                }
            }
        }
    }

    /// Returns the largest command that both this node and the leader accept.
    fn command_bytes_max_of(env: &Env, links: &Links, leader: ReplicaId) -> usize {
        let leader_bytes_max = links.peer_configs().batch_bytes_of(leader);
        let leader_bytes_max =
            leader_bytes_max.map_or(usize::MAX, |bytes| bytes.saturating_sub(BATCH_HEADER_LEN));
        leader_bytes_max.min(env.shared.command_bytes_max)
    }

    fn forward(
        &mut self,
        deps: &mut Deps<'_>,
        ballot: Ballot,
        target: Incarnation,
        batch: &Batch,
        proposal: &PendingBatch,
        now: Time,
    ) -> Sent {
        let sequence = self.forwarder.next_sequence();
        let frame = HostFrame::Forward {
            origin: deps.env.incarnation,
            target,
            sequence,
            batch: batch.clone(),
        };
        let sent = deps.links.send_frame(deps.env, ballot.leader(), Lane::Log, &frame);
        if sent == Sent::Queued {
            deps.env.shared.meters.forwards_sent.add(1);
            self.queue.drain.on_forwarded(proposal.numbers.first, sequence);
            if proposal.bytes >= LARGE_BYTES {
                let frame = Numbered::Forward(sequence);
                deps.links.on_large_frame(
                    deps.env,
                    deps.replica,
                    ballot.leader(),
                    frame,
                    proposal.bytes,
                    now,
                );
            }

            let forwarded_batch = ForwardedBatch {
                batch: batch.clone(),
                numbers: proposal.numbers,
                deadline: proposal.deadline,
                attempts: proposal.attempts,
            };
            self.forwarder.sent(sequence, ballot, proposal.deadline, forwarded_batch);
        }
        sent
    }

    pub(crate) fn on_taken(
        &mut self,
        deps: &mut Deps<'_>,
        leader: ReplicaId,
        sequence: u64,
        slot: Slot,
        ballot: Ballot,
        now: Time,
    ) {
        deps.links.on_link_answer(deps.timing, leader, Numbered::Forward(sequence), now);
        self.queue.drain.on_taken(sequence, slot);
        if let Some(forwarded_batch) = self.forwarder.answered(leader, sequence) {
            deps.env.shared.meters.forwards_taken.add(1);
            self.report_slot(deps.env, forwarded_batch.numbers, slot, ballot);
        }
    }

    /// Handles a follower's batch. Returns whether it was queued.
    pub(crate) fn on_forward(
        &mut self,
        deps: &mut Deps<'_>,
        forwarded: Forwarded,
        target: Incarnation,
        batch: Batch,
        now: Time,
    ) -> bool {
        deps.env.shared.meters.forwards_received.add(1);
        deps.links.on_peer_request(now);

        let Forwarded { from, origin, sequence, .. } = forwarded;
        let client = client_id(from, origin);
        let is_from_sender = batch.commands().iter().all(|command| command.client == client);
        // A batch for an earlier incarnation, or a repeated one, may be in the log already.
        if target != deps.env.incarnation
            || !is_from_sender
            || !self.replay_window.pass(from, origin, sequence)
        {
            deps.env.shared.meters.forwards_ignored.add(1);
            return false;
        }

        // An empty queue takes any frame, or one above the limit would be refused forever.
        let queued_bytes = self.queue.forwarded_bytes();
        let is_full = queued_bytes > 0
            && queued_bytes + batch.encoded_len() > deps.env.options.forwarded_bytes_max;
        let refusal = if !deps.env.leads {
            Refusal::NotLeader
        } else if batch.encoded_len() > deps.env.config.batch_bytes_max {
            Refusal::TooLarge
        } else if is_full {
            Refusal::Busy
        } else {
            self.queue.push_forwarded(forwarded, batch, now);
            return true;
        };
        Self::refuse_all(deps.env, deps.links, &[forwarded], refusal);
        false
    }

    /// Retries a batch that the leader refused, or fails it if a retry cannot help.
    pub(crate) fn on_refused(
        &mut self,
        deps: &mut Deps<'_>,
        leader: ReplicaId,
        sequence: u64,
        reason: Refusal,
        now: Time,
    ) {
        let Some(forwarded_batch) = self.forwarder.answered(leader, sequence) else { return };
        deps.links.on_link_answer(deps.timing, leader, Numbered::Forward(sequence), now);
        deps.env.shared.meters.forwards_refused.add(1);
        let attempts = forwarded_batch.attempts + 1;
        let deadline = forwarded_batch.deadline;
        // A refused batch is certainly not in the log. If it still counted as sent, the next change
        // of leader would report its commands as unknown.
        deps.env.apply_tx.send(ApplyMsg::SentTo(forwarded_batch.numbers, None));

        let mut proposal = PendingBatch::returned(
            &forwarded_batch.batch,
            forwarded_batch.numbers,
            deadline,
            attempts,
        );

        match reason {
            Refusal::NotLeader | Refusal::Busy => {
                proposal.retry_at = now.after(self.backoff(deps.env, attempts));
                self.queue.put_back(proposal);
            }
            Refusal::TooLarge => {
                let bytes = proposal.bytes;
                let bytes_max = Self::command_bytes_max_of(deps.env, deps.links, leader);
                self.fail(deps.env, proposal, Rejection::TooLarge { bytes, bytes_max });
            }
            Refusal::StorageFull => self.fail(deps.env, proposal, Rejection::StorageFull),
        }
    }

    /// Reports commands forwarded over a lost link as unknown: the peer may have proposed them, and
    /// the frames are never resent.
    pub(crate) fn fail_forwarded_to(&mut self, env: &Env, peer: ReplicaId) {
        self.reads.abandon_request_if(|leader| leader == peer);
        self.queue.open_again();

        for forwarded_batch in self.forwarder.on_down(peer) {
            let error = ClientError::Unknown(Uncertainty::LinkLost);
            env.apply_tx.send(ApplyMsg::Fail(forwarded_batch.numbers, error));
        }
    }

    /// Refuses all forwarded commands that are still queued.
    pub(crate) fn refuse_forwarded(&mut self, env: &Env, links: &mut Links, reason: Refusal) {
        let forwards = self.queue.drain_forwarded();
        Self::refuse_all(env, links, &forwards, reason);
    }

    /// Refuses the forwarded commands in a batch.
    fn refuse_forwards(
        &mut self,
        deps: &mut Deps<'_>,
        proposal: &mut PendingBatch,
        reason: Refusal,
    ) {
        let forwards = proposal.without_forwards();
        for forwarded in &forwards {
            self.queue.complete_bytes(forwarded.from, forwarded.bytes);
        }
        Self::refuse_all(deps.env, deps.links, &forwards, reason);
    }

    fn refuse_all(env: &Env, links: &mut Links, forwards: &[Forwarded], reason: Refusal) {
        for forwarded in forwards {
            env.shared.meters.forwards_turned_away.add(1);
            let refused = HostFrame::Refused {
                origin: forwarded.origin,
                sequence: forwarded.sequence,
                reason,
            };
            links.reply(env, forwarded.from, &refused);
        }
    }

    /// Rejects the local commands in a batch.
    fn fail(&mut self, env: &Env, proposal: PendingBatch, reason: Rejection) {
        // No caller waits for the opening of a session, but the commands behind it would wait forever.
        if self.queue.is_opening(&proposal) {
            return self.fail_opening(env, &reason);
        }

        if proposal.numbers.count > 0 {
            self.queue.drain.on_rejected(proposal.numbers.first);
        }

        let error = ClientError::Rejected(reason);
        if proposal.waiting.is_empty() {
            if proposal.numbers.count > 0 {
                env.apply_tx.send(ApplyMsg::Fail(proposal.numbers, error));
            }
            return;
        }

        for callers in proposal.waiting {
            env.shared.reject_in_flight(callers, &error);
        }
    }

    /// Handles a rejected attempt to open the node's session. Commands that need the session wait
    /// for the next attempt, unless the disk is full.
    fn fail_opening(&mut self, env: &Env, reason: &Rejection) {
        self.queue.open_again();
        if *reason != Rejection::StorageFull {
            return;
        }
        for waiting in self.queue.drain_unopened() {
            env.shared.reject(waiting, ClientError::Rejected(reason.clone()));
        }
    }

    /// After a failover's grace period, reports commands held by earlier leaders as unknown.
    pub(crate) fn depose(&mut self, env: &Env, now: Time) {
        if let Some(ballot) = self.failover.take_due(now) {
            self.forwarder.depose(ballot);
            env.apply_tx.send(ApplyMsg::Deposed(ballot));
        }
    }

    /// Rejects the commands that the queue has dropped because they could not finish in time.
    pub(crate) fn reject_late(&mut self, env: &Env) {
        while let Some(waiting) = self.queue.pop_late() {
            env.shared.meters.requests_busy.add(1);
            let is_moving = self.deadlines.sends_elsewhere(&waiting);
            let reason = if is_moving { ELSEWHERE } else { Rejection::Busy };
            env.shared.reject(waiting, ClientError::Rejected(reason));
        }
    }

    /// Rejects timed-out requests that were certainly not proposed.
    pub(super) fn expire(&mut self, env: &Env, approvals: &mut Approvals, now: Time) {
        self.forwarder.expire(now);
        let reason = if env.leader.is_some() { Rejection::Busy } else { Rejection::NoLeader };
        approvals.expire_held(env, &reason, self.deadlines.limit, now);

        let (expired, batches) = self.queue.expire(now);
        for waiting in expired {
            env.shared.reject(waiting, ClientError::Rejected(reason.clone()));
        }

        for proposal in batches {
            self.fail(env, proposal, reason.clone());
        }
        self.expire_reads(env, now);
    }

    /// Returns an exponential backoff, with jitter in its upper half.
    pub(super) fn backoff(&mut self, env: &Env, attempts: u32) -> Duration {
        let backoff = Backoff::new(env.options.backoff_min, env.options.backoff_max);
        let delay = backoff.pause_after(attempts.min(10));
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let jitter = (self.random % 1024) as u32;
        delay / 2 + delay / 2 * jitter / 1024
    }

    /// Tells the queue about the links that its commands need, once they add up to a large frame.
    #[inline]
    fn check_links(&mut self, deps: &mut Deps<'_>, now: Time) {
        let is_large = deps.env.is_hosted && self.queue.pending_bytes() >= LARGE_BYTES;
        let has_precedence = is_large && self.queue.drain.has_precedence(now);
        self.queue.drain.link = if is_large {
            deps.links.link_room(deps.env, deps.replica, has_precedence, now)
        } else {
            None
        };
    }

    /// Returns whether the group's proposals in flight have used up its share of the host's memory.
    /// One proposal is always allowed.
    fn exceeds_memory_share(&self, memory_bytes: Option<usize>) -> bool {
        memory_bytes.is_some_and(|memory_bytes| {
            self.rounds.iter().map(|round| round.bytes).sum::<usize>() > memory_bytes / 2
        })
    }
}
