//! Drives one production [`Replica`] and its disk through one input.
//!
//! The model provides the network, the disk and the clock (see `timing`). It follows the run loop
//! documented in paxos-core and protocol.md §6.
//!
//! # Invariants
//!
//! A violation is reported in the outcome, never as a panic.
//!
//! - Everything that a sent message claims is already durable.
//! - The promise and the committed prefix never decrease within an incarnation.
//! - A value is durable locally before it is applied.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{ClientId, Incarnation, LogClock, ReplicaId, RequestNumber, Slot, Time};
use paxos_core::membership::LeaseTerms;
use paxos_core::message::{Body, Connectivity, Message, Origin, SlotState};
use paxos_core::output::{Halt, NotProposed, Output, Recipients, ReconfigureError};
use paxos_core::port::Format;
use paxos_core::replica::{ModelScope, Replica, SafetyState};
use paxos_core::value::{Command, Value};

use crate::disk::Disk;
use crate::marks::{Mark, Marks};
use crate::members::ChangeRequest;
use crate::reads::{Point, Ticket};
use crate::scope::Scope;
use crate::table::Facts;
use crate::timing::{MOMENT, config};

/// An event at one replica.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Input<M> {
    /// A message arrives.
    Deliver(M),
    /// The oldest write batch becomes durable, and the replica gets the proof.
    Sync,
    /// The replica loses all writes not proved durable, and restarts.
    Crash,
    /// The election timer fires while the peers are reachable.
    Campaign,
    /// Every short timer fires.
    Moment,
    /// A client submits the request with this number.
    Propose(u8),
    /// An operator requests the membership change with this index in the scope.
    Change(u8),
    /// A client requests a read index from the leader.
    Read,
    /// A client requests a quorum read.
    ReadQuorum,
    /// An operator requests a leadership transfer to the replica with this index.
    Transfer(u8),
    /// The replica's clock advances by this many seconds.
    Tick(u8),
}

/// A write batch that is not yet durable.
#[derive(Clone, Debug)]
struct Pending {
    /// The replica just before it emitted the batch. Batches cannot be cloned, so each world polls
    /// a copy of this replica to get its own.
    before: Arc<Replica>,
    writes: Vec<Write>,
}

/// One replica and its disk.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) replica: Replica,
    pub(crate) disk: Disk,
    /// The last slot applied in this incarnation.
    pub(crate) applied: Slot,
    pending: VecDeque<Pending>,
    pub(super) format: Format,
    pub(super) now: Time,
    /// The sequence numbers of the last heartbeat sent by the replica, and to it by the model.
    pub(super) pulse: u64,
    pub(super) peer_pulse: u64,
    /// The ballot of the lease that the replica holds.
    pub(crate) lease: Option<Ballot>,
    /// Whether the membership may change.
    changes: bool,
    /// The replica that may crash.
    victim: Option<ReplicaId>,
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.safety_state() == other.safety_state()
            && self.disk == other.disk
            && self.writes().eq(other.writes())
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.safety_state().hash(state);
        self.disk.hash(state);
        self.pending.len().hash(state);
        for writes in self.writes() {
            writes.hash(state);
        }
    }
}

/// The effects of one input.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Each message, with a bitmask of its recipients.
    pub(crate) sent: Vec<(u8, Message)>,
    /// The first heartbeat of a new incarnation.
    pub(crate) first_heartbeat: Option<(u8, Message)>,
    pub(crate) facts: Facts,
    pub(crate) fault: Option<String>,
    pub(crate) marks: Marks,
}

impl Outcome {
    fn fault(&mut self, text: String) {
        self.fault.get_or_insert(text);
    }
}

impl Node {
    /// Creates a long-formatted replica that already knows its peers' incarnations.
    pub(crate) fn new(format: Format, changes: bool, victim: Option<ReplicaId>) -> Self {
        let own = format.replica;
        let peers = format.membership.members().map(|member| member.id).filter(|id| *id != own);
        let disk = Disk::new(peers.collect::<Vec<_>>());
        let replica = Self::recover(&disk, &format, Time::ZERO);
        let pending = VecDeque::new();
        let mut node = Self {
            replica,
            disk,
            applied: Slot::ZERO,
            pending,
            format,
            now: Time::ZERO,
            pulse: 0,
            peer_pulse: 0,
            lease: None,
            changes,
            victim,
        };
        // Wait out any lease granted by an earlier incarnation.
        let lease = node.format.membership.lease();
        node.pass(lease.map_or(MOMENT, LeaseTerms::duration));
        node.drain(&mut Outcome::default());
        node
    }

    /// Returns the state by which nodes are compared.
    fn safety_state(&self) -> SafetyState<'_> {
        // Only one replica crashes, once. After its second incarnation is known, no restart can
        // follow.
        let first = |id: &ReplicaId| {
            self.disk.incarnation(*id).is_some_and(|incarnation| incarnation.boot() == 1)
        };
        let prospect = ModelScope { changes: self.changes, starts: self.victim.filter(first) };
        self.replica.safety_state(prospect)
    }

    /// Returns the incarnation of `peer`, unless a write that changes it is pending.
    pub(crate) fn incarnation(&self, peer: ReplicaId) -> Option<Incarnation> {
        let mut waiting = self.pending_writes();
        let is_waiting =
            waiting.any(|write| matches!(write, Write::Peer { peer: id, .. } if *id == peer));
        self.disk.incarnation(peer).filter(|_| !is_waiting)
    }

    /// Returns whether the replica has seen this incarnation of a peer.
    pub(crate) fn has_met(&self, peer: Origin) -> bool {
        let Origin { replica, incarnation, .. } = peer;
        let mut waiting = self.pending_writes();
        self.disk.incarnation(replica) == Some(incarnation)
            || waiting.any(|write| *write == Write::Peer { peer: replica, incarnation })
    }

    fn recover(disk: &Disk, format: &Format, now: Time) -> Replica {
        let recovered = disk.recover(format.clone());
        Replica::recover(config(), recovered, Slot::ZERO, 11, now)
            .expect("the modelled disk is never corrupt")
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.format.replica
    }

    fn writes(&self) -> impl Iterator<Item = &Vec<Write>> {
        self.pending.iter().map(|pending| &pending.writes)
    }

    pub(crate) fn pending_writes(&self) -> impl Iterator<Item = &Write> {
        self.writes().flatten()
    }

    /// Returns whether the proof of the oldest write only releases messages to peers. That excludes
    /// the replica's own promise or vote, which it counts locally.
    pub(crate) fn is_proof_for_others(&self) -> bool {
        let own = self.id();
        self.pending.front().is_some_and(|pending| {
            pending.writes.iter().all(|write| match write {
                Write::Promised(ballot) | Write::Accepted { ballot, .. } => ballot.leader() != own,
                Write::Chosen { .. }
                | Write::Committed(_)
                | Write::Governs { .. }
                | Write::Trimmed(_)
                | Write::Refused { .. }
                | Write::Peer { .. } => true,
            })
        })
    }

    /// Handles one input. Returns `None` if the input is impossible in this state.
    pub(crate) fn take(&mut self, input: &Input<Message>, scope: &Scope) -> Option<Outcome> {
        let mut out = Outcome::default();
        let before = self.replica.status();
        let peers = self.replica.peers().to_vec();
        match input {
            Input::Deliver(message) => {
                self.prepare_for(message);
                let from = message.origin.replica;
                let message = self.timely(message.clone());
                self.replica.handle_message(from, message, self.now);
            }
            Input::Sync => self.sync(&mut out)?,
            Input::Crash => self.crash(),
            Input::Campaign => self.campaign(&mut out)?,
            Input::Moment => self.pass(MOMENT),
            Input::Tick(seconds) => self.tick(*seconds),
            Input::Read => {
                let ticket = self.replica.read(self.now).ok()?;
                out.facts.asked = Some(Ticket::of_leader(ticket));
            }
            Input::ReadQuorum => {
                let ticket = self.replica.read_quorum(self.now).ok()?;
                out.facts.asked = Some(Ticket::of_quorum(ticket));
            }
            Input::Transfer(to) => self.request_transfer(ReplicaId::new(u16::from(*to) + 1))?,
            Input::Propose(request) => {
                let request = RequestNumber::new(u64::from(*request));
                let client = ClientId::new(u64::from(self.id().number()));
                let command = Command::apply(client, request, Bytes::new());
                let clock = LogClock::default();
                match self.replica.propose(vec![command], clock, self.now) {
                    Ok(proposed) if !scope.fills(proposed.slot) => return None,
                    Ok(_) => {}
                    Err(error) => {
                        let busy = error.reason == NotProposed::Busy && before.slots_in_flight == 0;
                        out.marks.add_if(Mark::NewVotersAwaited, busy);
                        let hands = matches!(error.reason, NotProposed::Transferring { .. });
                        out.marks.add_if(Mark::RejectsDuringTransfer, hands);
                    }
                }
            }
            Input::Change(index) => {
                self.change(scope.change_requests[usize::from(*index)], scope, &mut out)?;
            }
        }
        self.drain(&mut out);
        while scope.prompt && self.sync(&mut out).is_some() {
            self.drain(&mut out);
        }
        let left = peers.iter().any(|peer| !self.replica.peers().contains(peer));
        if left && !matches!(input, Input::Crash) {
            let kept = self.replica.memberships();
            let oldest = kept.first().expect("every slot has a membership");
            out.facts.gave_up.get_or_insert(oldest.1.epoch());
        }
        let after = self.replica.status();
        if after.promised < before.promised && !matches!(input, Input::Crash) {
            out.fault("a promise goes back in memory".to_owned());
        }
        if after.committed < before.committed && !matches!(input, Input::Crash) {
            out.fault("a committed prefix shrinks".to_owned());
        }
        let leads = after.leader.filter(|ballot| ballot.leader() == self.id());
        self.lease = leads.filter(|_| after.lease_until.is_some_and(|until| self.now < until));
        if after.committed > before.committed {
            out.facts.claims.push((after.committed, None));
        }
        Some(out)
    }

    /// Makes the oldest batch durable and delivers its proof.
    fn sync(&mut self, out: &mut Outcome) -> Option<()> {
        let pending = self.pending.pop_front()?;
        for write in &pending.writes {
            if let Err(fault) = self.disk.write(write) {
                out.fault(fault);
            }
            if let Write::Accepted { slot, .. } = write {
                out.facts.voted.push(*slot);
            }
        }
        let mut before = Replica::clone(&pending.before);
        let Output::Persist(batch) = before.poll_output() else {
            unreachable!("a copy of the replica emits the same batch");
        };
        self.replica.handle_durable(batch.into_durable(), self.now);
        Some(())
    }

    fn crash(&mut self) {
        self.pending.clear();
        self.disk.count_start();
        self.replica = Self::recover(&self.disk, &self.format, self.now);
        self.applied = Slot::ZERO;
        self.pulse = 0;
        // A restarted replica sends a heartbeat before anything else.
        self.replica.handle_timeout(self.now);
    }

    /// Requests a membership change.
    fn change(
        &mut self,
        requested_change: ChangeRequest,
        scope: &Scope,
        out: &mut Outcome,
    ) -> Option<()> {
        let epoch = self.replica.membership().epoch();
        if epoch.number() != requested_change.epoch {
            return None;
        }
        match self.replica.reconfigure(requested_change.into.change(), self.now) {
            Ok(proposed) if proposed.slot.number() > u64::from(scope.change_slots) => return None,
            Ok(_) => {
                out.facts.changes = Some(epoch);
                out.marks.add(Mark::ChangeProposed);
            }
            Err(ReconfigureError::UnderWay { .. }) => out.marks.add(Mark::ChangeRefused),
            Err(_) => {}
        }
        Some(())
    }

    /// Returns whether, according to its disk, the replica is a voter in no open slot.
    pub(crate) fn is_voteless(&self) -> bool {
        let open = self.replica.committed().next();
        let newest = self.disk.governs().last().filter(|governs| governs.from <= open);
        newest.is_some_and(|governs| governs.membership.voter_index(self.id()).is_none())
    }

    /// Executes the replica's outputs. Writes stay pending.
    pub(crate) fn drain(&mut self, out: &mut Outcome) {
        loop {
            let before = self.replica.clone();
            match self.replica.poll_output() {
                Output::Send { to, message } => self.send(to, message, out),
                Output::Persist(batch) => {
                    let writes = batch.writes().to_vec();
                    self.pending.push_back(Pending { before: Arc::new(before), writes });
                }
                Output::Load { ticket, range } => {
                    // A load sees all earlier writes, durable or not.
                    let mut seen = self.disk.clone();
                    for write in self.pending_writes() {
                        if let Err(fault) = seen.write(write) {
                            out.fault(fault);
                        }
                    }
                    self.replica.handle_loaded(ticket, seen.load(range), self.now);
                }
                Output::Apply { slot, value } => {
                    if self.disk.value(slot) != Some(&value) {
                        out.fault(format!("{slot} is applied before its value is durable"));
                    }
                    if let Value::Membership(membership) = &value
                        && **membership == *self.replica.membership()
                        && !self.disk.governs().iter().any(|known| known.membership == **membership)
                    {
                        out.fault(format!("{slot} is applied before its membership is durable"));
                    }
                    out.facts.applied.push(slot);
                    self.applied = slot;
                    out.facts.claims.push((slot, Some(value)));
                    self.replica.handle_applied(slot, self.now);
                }
                Output::ReadsReady { through, point } => {
                    out.facts
                        .points
                        .push(Point { through: Ticket::of_leader(through), slot: Some(point) });
                }
                Output::ReadsLost { through } => {
                    out.facts
                        .points
                        .push(Point { through: Ticket::of_leader(through), slot: None });
                }
                Output::QuorumReadsReady { through, point } => {
                    if point > self.replica.committed() {
                        out.fault(format!(
                            "R10: read index {point} is returned before it is committed"
                        ));
                    }
                    out.facts
                        .points
                        .push(Point { through: Ticket::of_quorum(through), slot: Some(point) });
                }
                Output::QuorumReadsLost { .. } => {
                    out.fault("a quorum read was abandoned".to_owned());
                }
                Output::Halt(Halt::Removed { epoch, .. }) => {
                    out.facts.gave_up = Some(epoch);
                    out.marks.add(Mark::Removed);
                }
                Output::SnapshotWanted { .. } => {
                    out.fault("a snapshot was requested, but the model never trims".to_owned());
                }
                Output::Halt(reason) => out.fault(format!("{} halts: {reason}", self.id())),
                Output::Idle { .. } => return,
            }
        }
    }

    /// Converts recipients to a bitmask, using the current peers.
    fn places(&self, to: Recipients) -> u8 {
        let place = |id: ReplicaId| 1_u8 << (id.number() - 1);
        match to {
            Recipients::One(id) => place(id),
            Recipients::AllPeers => {
                self.replica.peers().iter().fold(0, |places, peer| places | place(*peer))
            }
        }
    }

    fn send(&mut self, to: Recipients, message: Message, out: &mut Outcome) {
        if let Err(fault) = self.disk.covers(&message.body) {
            out.fault(fault);
        }
        let mut message = message;
        match &mut message.body {
            // Clear the fields that would trigger actions, except disk progress and leases. The
            // model injects heartbeats when it wants a campaign, and watermarks travel in Commit.
            Body::Heartbeat(heartbeat) => {
                let greets = self.pulse == 0;
                self.pulse = heartbeat.sequence;
                (heartbeat.sequence, heartbeat.echoes) = (0, Vec::new());
                (heartbeat.leader, heartbeat.connectivity) = (None, Connectivity::Partial);
                if greets {
                    out.first_heartbeat = Some((self.places(to), message));
                    return;
                }
                // Only a later incarnation needs these, to show that it has forgotten nothing.
                if message.origin.incarnation.boot() == 1 {
                    (heartbeat.promised, heartbeat.durable) = (None, Slot::ZERO);
                }
                if self.format.membership.lease().is_some() {
                    if heartbeat.released == 0 {
                        return;
                    }
                    (heartbeat.committed, heartbeat.held) = (Slot::ZERO, Slot::ZERO);
                }
            }
            Body::Fetched(fetched) => {
                let slots = fetched.values.iter().enumerate();
                let claims = slots.map(|(offset, value)| {
                    (fetched.first.plus(offset as u64), Some(value.clone()))
                });
                out.facts.claims.extend(claims);
            }
            Body::Promise(promise) => {
                for entry in &promise.entries {
                    if let SlotState::Chosen(value) = &entry.state {
                        out.facts.claims.push((entry.slot, Some(value.clone())));
                    }
                }
            }
            Body::Prepare(_)
            | Body::Accept(_)
            | Body::Accepted(_)
            | Body::Reject(_)
            | Body::Commit(_)
            | Body::Fetch(_)
            | Body::Refused(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::Transfer(_)
            | Body::Removed(_)
            | Body::Survey(_)
            | Body::Surveyed(_) => {}
        }
        out.sent.push((self.places(to), message));
    }
}
