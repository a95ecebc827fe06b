//! The invariant checker, which sees every event and keeps the true history of a run.
//!
//! [`Check`] tracks which votes are durable on which disk, which ballots were used and what clients
//! submitted. It does not trust a replica's own status: a value is chosen only when an accept
//! quorum has durably voted for it at one ballot. The invariants are those of protocol.md, and the
//! design follows the state checker of `TigerBeetle`'s simulator.

mod damage;
mod disk;
mod grant;
mod incarnations;
mod log;
mod members;
pub(super) mod observe;
mod read;
mod round;
mod sent;
mod snapshot;
pub(super) mod sorted_map;
mod violation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use read::ReadKind;
pub use violation::{Invariant, Violation};

use self::damage::DurableState;
use self::grant::Grants;
use self::sorted_map::SortedMap;
use crate::ballot::Ballot;
use crate::durable::{Write, WriteSequence};
use crate::ids::{ClientId, Epoch, Incarnation, LogClock, ReplicaId, RequestNumber, Slot};
use crate::membership::Membership;
use crate::quorum::VoterSet;
use crate::sim::env::disk::FaultImpact;
use crate::snapshot::SnapshotMeta;
use crate::value::Value;

/// The durable votes in one slot at one ballot.
#[derive(Debug)]
struct Vote {
    ballot: Ballot,
    value: Value,
    /// Replica indices, see [`index_of`].
    voters: VoterSet,
}

/// The complete history of a slot.
#[derive(Debug, Default)]
struct SlotHistory {
    /// The value that each ballot proposed, as seen in an Accept or a vote.
    proposed: Vec<(Ballot, Value)>,
    votes: Vec<Vote>,
    chosen: Option<Value>,
    /// The ballot at which the value was first chosen.
    chosen_at: Option<Ballot>,
    /// The highest log clock up to this slot. Set once the slot is in the chosen prefix.
    clock: LogClock,
    /// The state hash after this slot, once a replica has applied it.
    state: Option<u64>,
}

/// The history of a replica's disk and incarnations.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
struct ReplicaHistory {
    incarnation: Option<Incarnation>,
    /// The highest ballot in any write issued so far, durable or not.
    promised: Option<Ballot>,
    durable_promised: Option<Ballot>,
    durable_committed: Slot,
    /// The longest prefix that earlier incarnations may have announced. A wiped disk, or one that
    /// faked fsync, may hold less.
    told_once: Slot,
    /// The highest slot with a durable vote.
    durable_vote: Slot,
    /// Writes that were issued and are not durable yet.
    pending: VecDeque<(WriteSequence, Write)>,
    committed: Slot,
    applied: Slot,
    state: u64,
    /// The slot of its newest durable snapshot.
    snapshot: Slot,
    /// Pending leader reads of this incarnation.
    reads: VecDeque<read::Read>,
    /// Pending quorum reads of this incarnation.
    quorum_reads: VecDeque<read::Read>,
    rounds: round::Rounds,
    grants: Grants,
    /// The epoch that its directory was formatted with.
    formatted: Option<Epoch>,
    /// The durable committed prefix and the applied slot at the start of this incarnation.
    began: (Slot, Slot),
    /// Whether a peer has refused this incarnation for having lost state.
    is_refused: bool,
    window_bytes_max: usize,
    /// Whether its directory, with its votes, was wiped or rolled back.
    wiped: bool,
    /// The highest promise that was lost that way.
    promised_once: Option<Ballot>,
    held: DurableState,
    /// Every slot it ever reported as lost. The votes stay lost even after the chosen values are
    /// repaired.
    lost_once: BTreeSet<Slot>,
    /// Possible impacts of the faults injected into its disk. A faked fsync counts until the next
    /// start.
    harms: BTreeSet<FaultImpact>,
    /// Whether it failed permanently or is kept down, and so never answers again.
    gone: bool,
}

impl ReplicaHistory {
    /// Returns the longest committed prefix it ever held durably, and so may have announced.
    fn told(&self) -> Slot {
        self.told_once.max(self.durable_committed).max(self.snapshot)
    }
}

/// Returns a replica's index in voter sets: its number minus one.
fn index_of(id: ReplicaId) -> usize {
    usize::from(id.number()) - 1
}

/// The history of one command.
#[derive(Debug, Default)]
struct CommandHistory {
    /// A client's command has one. Each leader that proposes a timer in a slot makes its own.
    payloads: Vec<Bytes>,
    proposed: Vec<Slot>,
    chosen: Option<Slot>,
    rejected: bool,
}

/// Command histories by client and request number.
#[derive(Debug, Default)]
struct Commands(SortedMap<ClientId, SortedMap<RequestNumber, CommandHistory>>);

impl Commands {
    fn get(&self, client: ClientId, request: RequestNumber) -> Option<&CommandHistory> {
        self.0.get(client)?.get(request)
    }

    /// Returns the history of a request, creating it if necessary.
    fn of(&mut self, client: ClientId, request: RequestNumber) -> &mut CommandHistory {
        self.0.entry(client, SortedMap::default).entry(request, CommandHistory::default)
    }
}

/// The invariant checker of one cluster. It keeps the first violation.
#[derive(Debug)]
pub struct Check {
    /// Each membership with the slot at which it takes effect, derived from the chosen values.
    governs: Vec<(Slot, Arc<Membership>)>,
    /// The window α, which never changes.
    window: u64,
    /// Number of chosen memberships that never take effect.
    voids: u64,
    slots: SortedMap<Slot, SlotHistory>,
    /// Every slot up to this one is chosen.
    chosen_prefix: Slot,
    /// The highest first-chosen ballot and the highest log clock within the chosen prefix.
    chosen_at: (Option<Ballot>, LogClock),
    /// The longest committed prefix that any replica has reported.
    known: Slot,
    replicas: Vec<ReplicaHistory>,
    ballots: BTreeMap<Ballot, Incarnation>,
    /// Metadata of the first snapshot seen for each slot.
    /// `None` if the fleet compares them.
    pub(crate) images: Option<BTreeMap<Slot, SnapshotMeta>>,
    commands: Commands,
    /// Slots chosen since the last [`Check::take_chosen`], with their ballots.
    fresh: Vec<(Slot, Ballot)>,
    violation: Option<Violation>,
}

impl Check {
    /// Creates a checker for `replicas` current or future members, numbered from 1.
    pub fn new(first: Membership, replicas: usize) -> Self {
        Self {
            window: u64::from(first.window()),
            governs: vec![(Slot::FIRST, Arc::new(first))],
            voids: 0,
            slots: SortedMap::default(),
            chosen_prefix: Slot::ZERO,
            chosen_at: (None, LogClock::default()),
            known: Slot::ZERO,
            replicas: (0..replicas).map(|_| ReplicaHistory::default()).collect(),
            ballots: BTreeMap::new(),
            images: Some(BTreeMap::new()),
            commands: Commands::default(),
            fresh: Vec::new(),
            violation: None,
        }
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a violation, unless one is recorded already.
    pub fn fail(&mut self, invariant: Invariant, detail: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some(Violation { invariant, detail: detail() });
        }
    }

    fn require(&mut self, holds: bool, invariant: Invariant, detail: impl FnOnce() -> String) {
        if !holds {
            self.fail(invariant, detail);
        }
    }

    /// Returns the highest slot with a proposal or a vote.
    pub fn last_slot(&self) -> Slot {
        self.slots.last_key().unwrap_or(Slot::ZERO)
    }

    /// Returns the slot up to which every slot is chosen.
    pub fn chosen_prefix(&self) -> Slot {
        self.chosen_prefix
    }

    /// Returns the value chosen in `slot`.
    pub fn chosen(&self, slot: Slot) -> Option<&Value> {
        self.slots.get(slot)?.chosen.as_ref()
    }

    /// Returns the highest slot with a chosen value.
    pub(crate) fn chosen_last(&self) -> Slot {
        let mut slots = self.slots.iter().rev();
        slots.find(|(_, history)| history.chosen.is_some()).map_or(Slot::ZERO, |(slot, _)| *slot)
    }

    /// Returns the slots chosen since the last call, each with the ballot that first chose it.
    pub(crate) fn take_chosen(&mut self) -> Vec<(Slot, Ballot)> {
        core::mem::take(&mut self.fresh)
    }

    /// Returns a replica's highest durable promise.
    pub(crate) fn durable_promised(&self, id: ReplicaId) -> Option<Ballot> {
        self.replicas[usize::from(id.number()) - 1].durable_promised
    }

    /// Returns the highest slot in which a replica has a durable vote.
    pub(crate) fn durable_vote(&self, id: ReplicaId) -> Slot {
        self.replicas[usize::from(id.number()) - 1].durable_vote
    }

    fn replica(&mut self, id: ReplicaId) -> &mut ReplicaHistory {
        &mut self.replicas[usize::from(id.number()) - 1]
    }

    /// Checks a ballot used in a Prepare, an Accept or a leader's own vote.
    fn use_ballot(&mut self, ballot: Ballot, by: ReplicaId) {
        let incarnation = self.replica(by).incarnation;
        let Some(incarnation) = incarnation else { return };
        self.require(ballot.leader() == by, Invariant::BallotUnique, || {
            format!("{by} used ballot {ballot}")
        });

        let owner = *self.ballots.entry(ballot).or_insert(incarnation);
        self.require(owner == incarnation, Invariant::BallotUnique, || {
            format!("{by} used ballot {ballot} in incarnations {incarnation} and {owner}")
        });
    }

    /// Records a proposal seen in an Accept or a vote. Returns whether it is new.
    fn note_proposal(&mut self, slot: Slot, ballot: Ballot, value: &Value) -> bool {
        let history = self.slots.entry(slot, SlotHistory::default);
        let known = history.proposed.iter().find(|(b, _)| *b == ballot);
        if let Some((_, other)) = known {
            let same = other == value;
            self.require(same, Invariant::OneValuePerBallot, || {
                format!("two values at ballot {ballot} in {slot}")
            });
            return false;
        }

        let is_new = history.proposed.iter().all(|(_, known)| known != value);
        history.proposed.push((ballot, value.clone()));
        self.check_valid(slot, value);

        if is_new {
            self.check_clock(slot, ballot, value);
        }
        true
    }

    /// Checks that a new batch's clock is not below that of any earlier slot chosen at this ballot
    /// or a lower one. Adopted batches keep their old clock, so the log clock at a slot is the
    /// maximum over all batches up to it.
    fn check_clock(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        let Value::Batch(batch) = value else { return };
        let mut first = Slot::ZERO;
        let mut latest = LogClock::default();
        // Fast path: the whole chosen prefix counts.
        if self.chosen_prefix < slot && self.chosen_at.0 <= Some(ballot) {
            first = self.chosen_prefix.next();
            latest = self.chosen_at.1;
        }

        let before = self.slots.range(first..slot).filter_map(|(_, history)| {
            let known = history.chosen_at.is_some_and(|chosen_at| chosen_at <= ballot);
            match &history.chosen {
                Some(Value::Batch(batch)) if known => Some(batch.clock()),
                Some(Value::Batch(_) | Value::Noop | Value::Membership(_)) | None => None,
            }
        });

        let clock = batch.clock();
        let latest = latest.max(before.max().unwrap_or_default());
        self.require(clock >= latest, Invariant::ClockMonotonic, || {
            format!("{ballot} stamps {slot} with {clock:?}, below the earlier chosen {latest:?}")
        });
    }

    fn check_valid(&mut self, slot: Slot, value: &Value) {
        let Value::Batch(batch) = value else { return };
        for command in batch.commands() {
            let known = self.commands.get(command.client, command.request);
            let valid = known.is_some_and(|known| {
                known.payloads.contains(&command.payload) && known.proposed.contains(&slot)
            });
            self.require(valid, Invariant::Validity, || {
                format!("{slot} holds a command that was never proposed there: {command:?}")
            });
        }
    }

    /// Records a durable vote.
    fn note_vote(&mut self, by: ReplicaId, slot: Slot, ballot: Ballot, value: &Value) {
        let replica = self.replica(by);
        replica.durable_vote = replica.durable_vote.max(slot);
        if self.is_wiped(by) {
            return;
        }

        let voter = index_of(by);
        let history = self.slots.entry(slot, SlotHistory::default);
        let known = history.votes.iter().position(|vote| vote.ballot == ballot);
        let index = known.unwrap_or_else(|| {
            let value = value.clone();
            let voters = VoterSet::EMPTY;
            history.votes.push(Vote { ballot, value, voters });
            history.votes.len() - 1
        });
        let vote = &mut history.votes[index];
        vote.voters.insert(voter);

        let same = vote.value == *value;
        let voters = vote.voters;
        self.require(same, Invariant::OneValuePerBallot, || {
            format!("{by} voted for another value at ballot {ballot} in {slot}")
        });

        if self.is_accept_quorum(slot, voters) {
            self.note_chosen(slot, ballot, value);
        }
    }

    fn note_chosen(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        let history = self.slots.entry(slot, SlotHistory::default);
        if let Some(chosen) = &history.chosen {
            let same = chosen == value;
            self.require(same, Invariant::Agreement, || {
                format!("a second value was chosen in {slot}, at ballot {ballot}")
            });
            return;
        }

        history.chosen = Some(value.clone());
        history.chosen_at = Some(ballot);
        self.fresh.push((slot, ballot));

        while let Some(next) = self.slots.get_mut(self.chosen_prefix.next())
            && let Some(chosen) = &next.chosen
        {
            let (ballot, clock) = self.chosen_at;
            let stamp = if let Value::Batch(batch) = chosen { batch.clock() } else { clock };
            next.clock = clock.max(stamp);
            self.chosen_at = (ballot.max(next.chosen_at), next.clock);
            self.chosen_prefix = self.chosen_prefix.next();
            self.extend_governs();
        }

        let Value::Batch(batch) = value else { return };
        for command in batch.commands() {
            let known = self.commands.of(command.client, command.request);
            let rejected = known.rejected;
            let before = known.chosen.replace(slot);
            self.require(!rejected, Invariant::RejectedStaysOut, || {
                format!("{slot} holds a command that was rejected: {command:?}")
            });
            self.require(before.is_none(), Invariant::AppliedOnce, || {
                format!("a command is in {before:?} and in {slot}: {command:?}")
            });
        }
    }
}

#[cfg(test)]
mod tests;
