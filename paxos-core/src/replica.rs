//! The replica: routes inputs to the protocol roles and collects their outputs.
//!
//! The acceptor, proposer and learner implement the Paxos rules, the pacemaker keeps time, and the
//! outbox enforces the write barrier. The submodules add methods to [`Replica`] by topic and hold
//! no state. See protocol.md.
//!
//! # Invariants
//!
//! - Inputs are handled one at a time.
//! - Handling a message never fails. An invalid message only increments a counter.
//! - Evidence that agreement is broken halts the replica.

mod election;
mod follow;
mod lead;
mod learn;
mod members;
mod model_view;
mod page;
mod quiescence;
mod quorum_read;
mod read;
mod reconfigure;
mod repair;
mod shared_votes;
mod snapshot;
mod timeouts;
mod transfer;

pub use model_view::{ModelScope, SafetyState};
pub use page::LogPage;

use core::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::acceptor::Acceptor;
use crate::agreement::Disagreement;
use crate::ballot::Ballot;
use crate::catchup::{Catchup, Loads};
use crate::config::Config;
use crate::durable::{Durable, Write, WriteSequence};
use crate::flow::Flows;
use crate::ids::{Incarnation, LogClock, ReplicaId, Slot, Time};
use crate::incarnations::{PeerIncarnations, Verdict};
use crate::learner::Learner;
use crate::log::{ApplyWindow, Log};
use crate::membership::{Membership, OBSERVERS_MAX};
use crate::membership_history::MembershipHistory;
use crate::message::{Body, Message, Origin, Refused};
use crate::outbox::Outbox;
use crate::output::{
    Counters, Halt, NotProposed, Output, ProposeError, Proposed, ReadError, ReadTicket, Recipients,
    RecoverError, Role, Status, StatusSummary,
};
use crate::pacemaker::{Pacemaker, Timer};
use crate::proposer::Proposer;
use crate::quorum::VOTERS_MAX;
use crate::quorum_read::QuorumReads;
use crate::read::Reads;
use crate::replica::snapshot::StartState;
use crate::retransmit::Retransmits;
use crate::shared_votes::SharedVotes;
use crate::stored::Recovered;
use crate::value::{Batch, Command, Value};

/// One participant in the protocol, as a sans-IO state machine.
///
/// Feed it any number of inputs, then call [`Replica::poll_output`] until it returns
/// [`Output::Idle`]. Clone it only in models and tests: two live replicas with the same identity
/// are unsafe.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Replica {
    config: Config,
    history: MembershipHistory,
    /// The other members of all retained memberships.
    peers: Vec<ReplicaId>,
    /// Whether this replica votes in one of those memberships.
    is_voter: bool,
    acceptor: Acceptor,
    learner: Learner,
    proposer: Proposer,
    log: Log,
    incarnations: PeerIncarnations,
    catchup: Catchup,
    loads: Loads,
    reads: Reads,
    quorum_reads: QuorumReads,
    shared_votes: SharedVotes,
    pacemaker: Pacemaker,
    outbox: Outbox,
    /// The highest clock of any known batch. The next batch's clock is at least this (V1).
    clock: LogClock,
    /// The highest commit watermark from a leader, kept for `Accept`s that arrive after it.
    watermark: Option<(Ballot, Slot)>,
    /// The committed prefix written to the log, though perhaps not yet durable.
    recorded: Slot,
    /// Slots in that prefix whose values the disk lost and that are not yet repaired.
    missing: BTreeSet<Slot>,
    /// Records of the committed prefix that are not yet durable, and the highest one that is. A
    /// lost slot counts again once it has been rewritten.
    recording: VecDeque<(WriteSequence, Slot)>,
    durable_committed: Slot,
    /// The slot of the newest snapshot that is durable here.
    snapshot: Slot,
    /// The committed prefix that this leader has announced to its peers.
    announced: Slot,
    retransmits: Retransmits,
    flows: Flows,
    counters: Counters,
    /// Replicas with a different initial membership, and the difference (Q4).
    disagreeing: BTreeMap<ReplicaId, Disagreement>,
    now: Time,
    /// The joining observers that the host does not want promoted yet.
    held_promotions: Vec<ReplicaId>,
    halted: bool,
}

/// Maximum entries in `disagreeing`: the size of a full membership.
const DISAGREEING_MAX: usize = VOTERS_MAX + OBSERVERS_MAX;

/// Checks that the membership a replica was formatted with includes it and belongs to a cluster.
fn check_member(own: ReplicaId, membership: &Membership) -> Result<(), RecoverError> {
    if !membership.contains(own) {
        return Err(RecoverError::NotAMember(own));
    }
    membership.has_initial_digest().then_some(()).ok_or(RecoverError::Unfounded(membership.epoch()))
}

impl Replica {
    /// Creates a replica from its stored state.
    ///
    /// `applied` is the last slot in the state machine's own durable state. Pass [`Slot::ZERO`] for
    /// an in-memory state machine, which is then rebuilt from the log. If `applied` is below the
    /// newest snapshot, the host must restore that snapshot first, and delivery starts after it.
    ///
    /// `seed` determines every random choice, so the same inputs produce the same outputs.
    pub fn recover(
        config: Config,
        mut recovered: Recovered,
        applied: Slot,
        seed: u64,
        now: Time,
    ) -> Result<Self, RecoverError> {
        config.check_for(&recovered.format.membership).map_err(RecoverError::Config)?;
        let own = recovered.format.replica;
        check_member(own, &recovered.format.membership)?;

        let start = StartState::after(&recovered, applied)?;
        let (acceptor, learner) = start.roles(&mut recovered);
        let StartState { committed, applied, trimmed, snapshot, reach, clock, history, .. } = start;
        let recorded = recovered.committed;
        let Recovered { format, incarnation, peers, .. } = recovered;
        let origin = Origin {
            cluster: format.cluster,
            group: format.group,
            epoch: history.newest().epoch(),
            membership: history.newest().initial_digest(),
            replica: own,
            incarnation,
        };

        let window = ApplyWindow {
            slots_max: config.apply_slots_max as usize,
            bytes_max: config.apply_bytes_max,
        };

        let mut replica = Self {
            acceptor,
            learner,
            proposer: Proposer::Idle,
            log: Log::recovered(committed, applied, trimmed, config.tail_bytes_max, window),
            incarnations: PeerIncarnations::recovered(peers),
            catchup: Catchup::new(),
            loads: Loads::new(),
            reads: Reads::default(),
            quorum_reads: QuorumReads::default(),
            shared_votes: SharedVotes::default(),
            pacemaker: Pacemaker::new(&config, &history, own, incarnation, seed, now),
            outbox: Outbox::new(origin, reach),
            clock,
            watermark: None,
            recorded,
            missing: start.missing,
            recording: VecDeque::new(),
            durable_committed: recorded.min(committed),
            snapshot,
            announced: Slot::ZERO,
            retransmits: Retransmits::new(),
            flows: Flows::new(&history.peers(own), history.window(), config.window_bytes_max),
            counters: Counters::default(),
            disagreeing: BTreeMap::new(),
            now,
            held_promotions: Vec::new(),
            halted: false,
            peers: history.peers(own),
            is_voter: history.is_voter(own),
            history,
            config,
        };
        replica.record_memberships(start.learned);

        if start.skips {
            replica.record_skip(snapshot);
        }

        replica.extend_committed();
        replica.settle();
        Ok(replica)
    }

    // --- inputs

    /// Handles a decoded message from the authenticated peer `from`. An invalid message only
    /// increments a counter. The message may be borrowed; its values are never copied.
    pub fn handle_message(&mut self, from: ReplicaId, message: impl Borrow<Message>, now: Time) {
        self.receive(from, message.borrow(), now);
    }

    fn receive(&mut self, from: ReplicaId, message: &Message, now: Time) {
        self.advance_time(now);
        if self.halted {
            return;
        }

        let own = self.outbox.origin();
        let theirs = message.origin;
        if !self.agrees(from, theirs) {
            self.counters.dropped_disagreeing += 1;
            return;
        }

        if theirs.cluster != own.cluster
            || theirs.group != own.group
            || theirs.replica != from
            || !self.listens_to(from, theirs)
        {
            self.counters.dropped_foreign += 1;
            return;
        }

        if !message.body.is_plausible() {
            self.counters.dropped_absurd += 1;
            return;
        }

        match self.incarnations.classify(from, message) {
            Verdict::Known => self.route(from, message),
            Verdict::New => {
                self.outbox.write(Write::Peer { peer: from, incarnation: theirs.incarnation });
                let after = self.outbox.after_writes();
                self.incarnations.remember(from, theirs.incarnation, after);
                self.catchup.on_restart(from);
                self.incarnations.hold(from, message);
            }
            Verdict::Waiting => {
                if !self.incarnations.hold(from, message) {
                    self.counters.dropped_stale_life += 1;
                }
            }
            // A peer that removed this replica sends it no heartbeats. Its notice is about a chosen
            // membership, so it is true even if the peer has lost data.
            Verdict::Unverified if matches!(message.body, Body::Removed(_)) => {
                self.route(from, message);
            }
            // Wait for a heartbeat, which shows the state of its disk.
            Verdict::Unverified => self.counters.dropped_stale_life += 1,
            Verdict::Regressed(remembered) => {
                self.counters.dropped_stale_life += 1;
                // Never answer a refusal with a refusal, or two wiped replicas loop forever.
                if !matches!(message.body, Body::Refused(_)) {
                    let refused = theirs.incarnation;
                    self.outbox.send(Recipients::One(from), Refused { refused, remembered });
                }
            }
        }
        self.settle();
    }

    /// Handles the proof that writes reached stable storage.
    ///
    /// # Panics
    ///
    /// Panics if the proof is not for a batch from this replica's current incarnation.
    #[expect(clippy::needless_pass_by_value, reason = "a proof is used once")]
    pub fn handle_durable(&mut self, durable: Durable, now: Time) {
        self.advance_time(now);
        self.outbox.release(&durable);
        self.note_durable_committed();

        if self.halted {
            return;
        }

        self.continue_fetch();
        self.settle();
    }

    /// Runs the timers that are due. Calling it early is harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        self.advance_time(now);
        if self.halted {
            return;
        }

        let now = self.now;
        if self.pacemaker.was_paused(now) && !matches!(self.proposer, Proposer::Leading(_)) {
            self.pacemaker.arm_election(now);
        }
        if self.pacemaker.take_due(Timer::Transfer, now) {
            self.on_transfer_due();
        }

        if self.pacemaker.take_due(Timer::Heartbeat, now) {
            self.on_heartbeat_due();
        }
        if self.pacemaker.take_due(Timer::Election, now) {
            self.on_election_due();
        }
        if self.pacemaker.take_due(Timer::Retransmit, now) {
            self.on_retransmit_due();
        }

        if self.pacemaker.take_due(Timer::Fetch, now) {
            self.on_fetch_due();
        }
        if self.pacemaker.take_due(Timer::Survey, now) {
            self.on_survey_due();
        }
        self.settle();
    }

    /// Records that the state machine has applied every slot up to `through`.
    ///
    /// # Panics
    ///
    /// Panics if `through` has not been delivered yet.
    pub fn handle_applied(&mut self, through: Slot, now: Time) {
        self.advance_time(now);
        if self.halted {
            return;
        }
        self.log.on_applied(through);
        self.deliver();
    }

    /// Proposes one batch of commands in the next slot.
    ///
    /// `clock` is the host's wall clock, and is raised to [`Replica::log_clock`] if lower. The host
    /// should keep it advancing while the wall clock is behind.
    ///
    /// # Errors
    ///
    /// Returns the commands with the reason. They were definitely not proposed.
    pub fn propose(
        &mut self,
        commands: Vec<Command>,
        clock: LogClock,
        now: Time,
    ) -> Result<Proposed, ProposeError> {
        self.advance_time(now);
        match self.may_propose(&commands) {
            Err(reason) => Err(ProposeError { commands, reason }),
            Ok((slot, ballot)) => {
                self.clock = self.clock.max(clock);
                let batch = Batch::new(self.clock, commands);
                self.propose_next(slot, ballot, Value::Batch(batch));
                Ok(Proposed { slot, ballot })
            }
        }
    }

    /// Returns the slot that [`Replica::propose`] would use now, if this replica leads and has room.
    pub fn next_slot(&self) -> Option<Slot> {
        let Proposer::Leading(leadership) = &self.proposer else { return None };
        leadership.peek_next(&self.history, self.learner.committed())
    }

    /// Returns the highest clock of any batch that this replica knows. Its next batch gets at least
    /// this.
    pub fn log_clock(&self) -> LogClock {
        self.clock
    }

    /// Requests a read index: the slot that the state machine must apply to include every write
    /// completed before this call. The result arrives as [`Output::ReadsReady`] or
    /// [`Output::ReadsLost`].
    ///
    /// Reads requested before the outputs are drained share one round trip to the voters, and reads
    /// requested during that round share the next. A leader with a lease needs no round. If the
    /// membership has leases, take `now` after the read arrived; otherwise a pause in between could
    /// make the answer stale.
    pub fn read(&mut self, now: Time) -> Result<ReadTicket, ReadError> {
        self.advance_time(now);
        if self.halted {
            return Err(ReadError::Halted);
        }
        if !matches!(self.proposer, Proposer::Leading(_)) {
            return Err(ReadError::NotLeader { hint: self.leader().map(Ballot::leader) });
        }

        self.counters.reads_asked += 1;
        Ok(self.reads.ask())
    }

    // --- outputs

    /// Returns the next effect. Call it until [`Output::Idle`] after each input or group of inputs.
    pub fn poll_output(&mut self) -> Output {
        // Send queued messages first, so that reads and commit notices are batched.
        if !self.halted && !self.outbox.has_message() {
            if self.reads.waiting() > 0 || self.pacemaker.has_leases() {
                self.serve_reads();
            }
            self.serve_quorum_reads();
            self.announce_committed();
            if self.outbox.has_writes() {
                self.record_committed();
            }
        }
        self.outbox.poll(self.now, || self.pacemaker.wake_at())
    }

    /// Returns the part of the status that any step may change, without allocating.
    #[inline]
    pub fn summary(&self) -> StatusSummary {
        StatusSummary {
            incarnation: self.incarnation(),
            role: self.role(),
            promised: self.acceptor.promised(),
            leader: self.leader(),
            committed: self.learner.committed(),
            applied: self.log.applied(),
            slots_in_flight: self.learner.slots_in_flight(),
            messages_waiting: self.outbox.messages_waiting() + self.incarnations.messages_held(),
            votes_held: self.acceptor.votes_held(),
            slots_being_applied: self.log.being_applied(),
        }
    }

    /// Returns the replica's full status.
    pub fn status(&self) -> Status {
        let summary = self.summary();
        Status {
            replica: self.outbox.replica(),
            incarnation: summary.incarnation,
            role: summary.role,
            promised: summary.promised,
            leader: summary.leader,
            epoch: self.history.newest().epoch(),
            committed: summary.committed,
            applied: summary.applied,
            trimmed: self.log.trimmed(),
            connectivity: self.connectivity(),
            connected_peers: self.pacemaker.connected_peers(self.now),
            slots_in_flight: summary.slots_in_flight,
            bytes_in_flight: self.learner.bytes_in_flight(),
            writes_pending: self.outbox.writes_pending(),
            messages_waiting: summary.messages_waiting,
            votes_held: summary.votes_held,
            values_ahead: self.learner.values_ahead(),
            slots_being_applied: summary.slots_being_applied,
            reads_waiting: self.reads_waiting(),
            quorum_reads_waiting: self.quorum_reads.waiting(),
            lease_until: self.lease_until(),
            transferring: self.transferring(),
            disagreeing: self.disagreeing.iter().map(|(peer, what)| (*peer, *what)).collect(),
            flows: match self.proposer {
                Proposer::Leading(_) => self.flows.status(),
                Proposer::Idle | Proposer::Preparing(_) => Vec::new(),
            },
            joining: self.joining(),
            repairing: self.repairing(),
        }
    }

    /// Returns the replica's current role.
    pub fn role(&self) -> Role {
        match self.proposer {
            Proposer::Preparing(_) => Role::Candidate,
            Proposer::Leading(_) => Role::Leader,
            Proposer::Idle if !self.is_voter() => Role::Observer,
            Proposer::Idle => Role::Follower,
        }
    }

    /// Returns the ballot of the current leader: this replica, or the one it hears and follows.
    pub fn leader(&self) -> Option<Ballot> {
        self.leader_ballot().or_else(|| {
            let heard = self.pacemaker.heard_leader(self.now);
            // A leader ignores an observer's higher promise, so the observer still follows it.
            let observes = || !self.history.is_voter(self.outbox.replica());
            heard.filter(|ballot| Some(*ballot) >= self.acceptor.promised() || observes())
        })
    }

    /// Returns this replica's ballot if it is the leader.
    pub(crate) fn leader_ballot(&self) -> Option<Ballot> {
        match &self.proposer {
            Proposer::Leading(leadership) => Some(leadership.ballot()),
            Proposer::Idle | Proposer::Preparing(_) => None,
        }
    }

    /// Returns the number of reads waiting for a read index from this leader.
    pub(crate) fn reads_waiting(&self) -> u64 {
        self.reads.waiting()
    }

    /// Returns the last slot of the committed prefix.
    pub fn committed(&self) -> Slot {
        self.learner.committed()
    }

    /// Returns the counters of this incarnation.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns the other members of all retained memberships.
    pub fn peers(&self) -> &[ReplicaId] {
        &self.peers
    }

    /// Returns the newest known membership.
    pub fn membership(&self) -> &Membership {
        self.history.newest()
    }

    /// Returns the current incarnation.
    pub fn incarnation(&self) -> Incarnation {
        self.outbox.origin().incarnation
    }

    // --- routing

    /// Returns false if a replica of this cluster has a different initial membership. Rule Q4.
    fn agrees(&mut self, from: ReplicaId, theirs: Origin) -> bool {
        let own = self.outbox.origin();
        if (theirs.cluster, theirs.group, theirs.replica) != (own.cluster, own.group, from) {
            return true;
        }

        let Some(what) = own.membership.disagreement(theirs.membership) else {
            self.disagreeing.remove(&from);
            return true;
        };

        // List non-members too, up to a limit: they may have been intended as members.
        if self.disagreeing.len() < DISAGREEING_MAX || self.disagreeing.contains_key(&from) {
            self.disagreeing.insert(from, what);
        }
        false
    }

    fn advance_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    fn route(&mut self, from: ReplicaId, message: &Message) {
        self.incarnations.note_disk_report(from, &message.body);
        match message.body {
            Body::Prepare(prepare) => self.on_prepare(from, prepare),
            Body::Promise(ref promise) => self.on_promise(from, promise),
            Body::Accept(ref accept) => self.on_accept(from, accept),
            Body::Accepted(accepted) => self.on_accepted(from, accepted),
            Body::Reject(reject) => self.on_reject(from, reject),
            Body::Commit(commit) => self.on_commit(from, commit),
            Body::Heartbeat(ref heartbeat) => {
                self.on_heartbeat(from, message.origin.incarnation, heartbeat);
            }
            Body::Fetch(fetch) => self.on_fetch(from, fetch),
            Body::Fetched(ref fetched) => self.on_fetched(from, fetched),
            Body::Refused(refused) => self.on_refused(from, refused),
            Body::Confirm(confirm) => self.on_confirm(from, confirm),
            Body::Confirmed(confirmed) => self.on_confirmed(from, confirmed),
            Body::Transfer(transfer) => self.on_transfer(from, transfer),
            Body::Survey(survey) => self.on_survey(from, message.origin.incarnation, survey),
            Body::Surveyed(surveyed) => self.on_surveyed(from, surveyed),
            Body::Removed(removed) => self.on_removed(removed),
        }
    }

    /// Runs all work that has become possible: this replica's own votes, held messages from new
    /// incarnations, adoptions and deliveries.
    fn settle(&mut self) {
        loop {
            if self.halted {
                return;
            }

            if let Some(body) = self.outbox.next_to_self() {
                let origin = self.outbox.origin();
                self.route(origin.replica, &Message { origin, body });
            } else if let Some((peer, held)) =
                self.incarnations.take_ready(|sequence| self.outbox.is_durable(sequence))
            {
                self.route_held(peer, held);
            } else if !self.may_owe_proposals() || !self.propose_adopted() && !self.fill_window() {
                break;
            }
        }

        if let Some(accepted) = self.shared_votes.received() {
            self.learn_from_shared_votes(accepted);
        }

        self.notify_transfer_target();
        if self.is_incomplete() || !self.missing.is_empty() {
            self.read_back();
        }
        self.deliver();
    }

    #[cold]
    fn route_held(&mut self, from: ReplicaId, held: Vec<Message>) {
        for message in held {
            self.route(from, &message);
        }
    }

    /// Returns whether this replica leads and has values to adopt, or slots to fill before a new
    /// membership takes effect. Both are rare, and this check is made after every input.
    fn may_owe_proposals(&self) -> bool {
        matches!(&self.proposer, Proposer::Leading(leadership)
            if leadership.has_slots_to_adopt() || leadership.next() < self.history.newest_from())
    }

    fn on_refused(&mut self, from: ReplicaId, refused: Refused) {
        let own = self.incarnation();
        let remembered = refused.remembered;
        if refused.refused == own && remembered != own {
            // Persist the refusal. Otherwise enough restarts, or enough new slots, would make this
            // directory look valid to the peer again.
            let last = Write::Refused { by: from, remembered };
            self.stop(Halt::Refused { by: from, remembered, own }, Some(last));
        }
    }

    fn halt(&mut self, halt: Halt) {
        self.stop(halt, None);
    }

    fn stop(&mut self, halt: Halt, last: Option<Write>) {
        self.halted = true;
        self.proposer = Proposer::Idle;
        self.reads.abandon();
        self.quorum_reads.abandon();
        self.outbox.halt(halt, last);
    }

    /// Returns the slot and ballot for these commands, or the reason they cannot be proposed.
    fn may_propose(&self, commands: &[Command]) -> Result<(Slot, Ballot), NotProposed> {
        if self.halted {
            return Err(NotProposed::Halted);
        }

        let Proposer::Leading(leadership) = &self.proposer else {
            let hint = self.leader().map(Ballot::leader);
            return Err(NotProposed::NotLeader { hint });
        };
        if commands.is_empty() {
            return Err(NotProposed::Empty);
        }
        if let Some(to) = leadership.transfer_target() {
            return Err(NotProposed::Transferring { to });
        }

        let bytes = crate::codec::BATCH_HEADER_LEN
            + commands.iter().map(Command::encoded_len).sum::<usize>();
        let bytes_max = self.config.batch_bytes_max;
        if bytes > bytes_max {
            return Err(NotProposed::TooLarge { bytes, bytes_max });
        }

        let in_flight = self.learner.bytes_in_flight().max(self.outbox.bytes_waiting());
        if in_flight + bytes > self.config.window_bytes_max {
            return Err(NotProposed::Busy);
        }

        match leadership.peek_next(&self.history, self.learner.committed()) {
            Some(slot) => Ok((slot, leadership.ballot())),
            None => Err(NotProposed::Busy),
        }
    }

    /// Returns the last slot of the proposal window. Rule Q3.
    fn window_end(&self) -> Slot {
        self.learner.committed().plus(self.history.window())
    }
}
