//! Checks for disks that fail, get corrupted or lose acknowledged writes.
//!
//! Chosen values must survive all of these. A value is stable in its slot as long as every prepare
//! quorum of the voters that can still answer includes one that holds it.

use std::collections::{BTreeMap, BTreeSet};

use super::snapshot::newest_of;
use super::{Check, Invariant, SlotHistory, index_of};
use crate::ballot::Ballot;
use crate::durable::Write;
use crate::ids::{Incarnation, LogClock, ReplicaId, Slot};
use crate::port::{Recovered, StorageError};
use crate::quorum::VoterSet;
use crate::sim::check::sorted_map::SortedMap;
use crate::sim::env::disk::FaultImpact;
use crate::value::Value;

/// Durable state that a recovery must return, besides the promise and the committed prefix.
#[derive(Debug, Default)]
pub(super) struct DurableState {
    /// The last vote in each slot.
    votes: SortedMap<Slot, (Ballot, Value)>,
    chosen: SortedMap<Slot, Value>,
    peers: BTreeMap<ReplicaId, Incarnation>,
    clock: LogClock,
    trimmed: Slot,
    refused: bool,
    /// Slots that the disk reported as lost and that have not been rewritten since.
    pub(super) lost: BTreeSet<Slot>,
    /// Whether a bit was flipped since the last recovery.
    has_rotted: bool,
}

impl DurableState {
    pub(super) fn note(&mut self, write: &Write) {
        match write {
            Write::Accepted { slot, ballot, value } => {
                self.saw(value);
                self.lost.remove(slot);
                self.votes.insert(*slot, (*ballot, value.clone()));
            }
            Write::Chosen { slot, value } => {
                self.saw(value);
                self.lost.remove(slot);
                self.chosen.insert(*slot, value.clone());
            }
            Write::Trimmed(slot) => {
                self.trimmed = self.trimmed.max(*slot);
                self.lost = self.lost.split_off(&slot.next());
            }
            Write::Peer { peer, incarnation } => {
                self.peers.insert(*peer, *incarnation);
            }
            Write::Refused { .. } => self.refused = true,
            Write::Promised(_) | Write::Committed(_) | Write::Governs { .. } => {}
        }
    }

    pub(super) fn incarnation_of(&self, peer: ReplicaId) -> Option<Incarnation> {
        self.peers.get(&peer).copied()
    }

    pub(super) fn chosen(&self, slot: Slot) -> Option<&Value> {
        self.chosen.get(slot)
    }

    /// Returns whether a recovery may report `slot` as lost without a new fault: it was lost
    /// already, or it is empty and may lie in a hole that is not repaired yet.
    pub(super) fn may_call_lost(&self, slot: Slot) -> bool {
        let is_empty = !self.votes.contains(slot) && !self.chosen.contains(slot);
        self.lost.contains(&slot) || is_empty && self.lost.last().is_some_and(|last| *last < slot)
    }

    fn saw(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            self.clock = self.clock.max(batch.clock());
        }
    }

    /// Resets the state to what a recovery returned. Votes within the committed prefix are no
    /// longer needed.
    pub(super) fn begin(&mut self, recovered: &Recovered) {
        let votes = recovered.votes.iter();
        let votes = votes.map(|vote| (vote.slot, (vote.ballot, vote.value.clone())));
        *self = Self {
            votes: votes.collect(),
            chosen: recovered.chosen.iter().cloned().collect(),
            peers: recovered.peers.iter().copied().collect(),
            clock: recovered.clock,
            trimmed: recovered.trimmed,
            lost: recovered.lost.iter().copied().collect(),
            ..Self::default()
        };
    }

    /// Describes durable state that a recovery neither returned nor reported as lost, if there is
    /// any.
    pub(super) fn forgotten(
        &self,
        recovered: &Recovered,
        harms: &BTreeSet<FaultImpact>,
    ) -> Option<String> {
        let above = recovered.committed.max(recovered.trimmed).next();
        let vote = self.votes.range(above..).find(|(slot, (ballot, _))| {
            if needs_no_vote(recovered, *slot) {
                return false;
            }
            let mut votes = recovered.votes.iter();
            !votes.any(|vote| vote.slot == *slot && vote.ballot >= *ballot)
        });
        if let Some((slot, (ballot, _))) = vote {
            return Some(format!("its vote in {slot} at ballot {ballot}"));
        }

        let chosen = self.chosen.range(above..).find(|(slot, value)| {
            if recovered.lost.binary_search(slot).is_ok() {
                return false;
            }
            let mut chosen = recovered.chosen.iter();
            !chosen.any(|(at, found)| at == slot && found == value)
        });
        if let Some((slot, _)) = chosen {
            return Some(format!("the chosen value of {slot}"));
        }

        let peer = self.peers.iter().find(|(peer, incarnation)| {
            let mut peers = recovered.peers.iter();
            !peers.any(|(id, found)| id == *peer && found.boot() >= incarnation.boot())
        });
        if let Some((peer, incarnation)) = peer {
            return Some(format!("incarnation {incarnation} of {peer}"));
        }

        if self.refused {
            return Some("its refusal by a peer".to_owned());
        }
        if recovered.clock < self.clock {
            return Some(format!("the clock {:?}", self.clock));
        }

        // If a whole write is missing, the trim may be missing too. Rule X1 then applies to the
        // whole recovered log.
        let is_owed = !harms.contains(&FaultImpact::Gap);
        (is_owed && recovered.trimmed < self.trimmed)
            .then(|| format!("its trim to {}", self.trimmed))
    }

    /// Returns whether this disk would reveal the value that was chosen in `slot` at `chosen_at`.
    fn reveals(&self, slot: Slot, value: &Value, chosen_at: Ballot) -> bool {
        let vote = self.votes.get(slot);
        self.chosen.contains(slot)
            || vote.is_some_and(|(ballot, voted)| *ballot >= chosen_at && voted == value)
    }
}

/// Returns whether a recovery may omit its vote in `slot`: it reports the slot as lost, or it lost
/// the vote but still has the chosen value.
pub(super) fn needs_no_vote(recovered: &Recovered, slot: Slot) -> bool {
    recovered.lost.binary_search(&slot).is_ok()
        || !recovered.lost.is_empty() && recovered.chosen.iter().any(|(at, _)| *at == slot)
}

impl Check {
    /// Returns whether a disk that was made to fake fsync recovered less than it had acknowledged.
    pub(crate) fn forgets(&self, by: ReplicaId, recovered: &Recovered) -> bool {
        let replica = &self.replicas[usize::from(by.number()) - 1];
        let older = replica
            .incarnation
            .is_some_and(|incarnation| incarnation.boot() >= recovered.incarnation.boot());
        replica.harms.contains(&FaultImpact::Amnesia)
            && (older
                || recovered.promised < replica.durable_promised
                || recovered.committed < replica.durable_committed
                || newest_of(recovered) < replica.snapshot
                || replica.held.forgotten(recovered, &replica.harms).is_some())
    }

    /// Records that a fault was injected into a replica's disk.
    pub(crate) fn disk_fault_injected(&mut self, id: ReplicaId, harm: FaultImpact) {
        let replica = self.replica(id);
        replica.harms.insert(harm);
        replica.held.has_rotted |= harm == FaultImpact::Loss;
    }

    /// Returns whether a fault was injected into a replica's disk.
    pub(crate) fn has_disk_fault(&self, id: ReplicaId) -> bool {
        !self.replicas[usize::from(id.number()) - 1].harms.is_empty()
    }

    /// Returns whether a replica other than `but` has reported a lost slot and not repaired it yet.
    pub(crate) fn does_any_lack(&self, but: ReplicaId) -> bool {
        let own = index_of(but);
        let mut replicas = self.replicas.iter().enumerate();
        replicas.any(|(index, replica)| index != own && !replica.held.lost.is_empty())
    }

    /// Returns whether a bit of a replica's log was ever flipped.
    pub(crate) fn has_rotted(&self, id: ReplicaId) -> bool {
        self.replicas[usize::from(id.number()) - 1].harms.contains(&FaultImpact::Loss)
    }

    /// Returns whether a bit of a replica's log was flipped since its last recovery.
    pub(crate) fn has_rotted_unseen(&self, id: ReplicaId) -> bool {
        self.replicas[index_of(id)].held.has_rotted
    }

    /// Returns whether a replica lost its state in a way that its peers can detect.
    pub(super) fn is_wiped(&self, id: ReplicaId) -> bool {
        self.replicas[usize::from(id.number()) - 1].wiped
    }

    /// Returns whether `by` has durably recorded the latest incarnation of `id`, and so refuses
    /// older ones.
    pub(crate) fn remembers(&self, by: ReplicaId, id: ReplicaId) -> bool {
        let of = |id: ReplicaId| &self.replicas[usize::from(id.number()) - 1];
        let incarnation = of(id).incarnation;
        incarnation.is_some() && of(by).held.peers.get(&id).copied() == incarnation
    }

    /// Records that a replica's directory was replaced by an old copy. Later writes are no longer
    /// expected at recovery, and its peers should refuse it.
    pub(crate) fn rolled_back(&mut self, id: ReplicaId) {
        let replica = self.replica(id);
        replica.pending.clear();
        replica.promised_once = replica.promised_once.max(replica.durable_promised.take());
        replica.told_once = replica.told();
        replica.durable_committed = Slot::ZERO;
        replica.durable_vote = Slot::ZERO;
        replica.held = DurableState::default();
        replica.snapshot = Slot::ZERO;
        replica.incarnation = None;
        replica.wiped = true;
    }

    /// Checks that an injected fault explains a storage error. `starts` is true if the error
    /// occurred during recovery.
    pub(crate) fn storage_failed(&mut self, id: ReplicaId, error: &StorageError, starts: bool) {
        let replica = self.replica(id);
        let explained = match error {
            StorageError::Io { .. } => replica.harms.contains(&FaultImpact::Passing),
            // A flipped bit must not prevent recovery.
            StorageError::Corrupt { .. } if starts => {
                replica.harms.iter().any(|harm| *harm != FaultImpact::Loss)
            }
            // A misdirected read looks like corruption.
            StorageError::Corrupt { .. } | StorageError::Mismatch { .. } => {
                !replica.harms.is_empty()
            }
            StorageError::Refused { .. } => replica.wiped,
            StorageError::NotFormatted { .. } => replica.harms.contains(&FaultImpact::Amnesia),
            StorageError::AlreadyFormatted { .. }
            | StorageError::AlreadyOpen { .. }
            | StorageError::Poisoned => false,
        };

        replica.gone |= match error {
            StorageError::Io { .. } | StorageError::Poisoned => false,
            // The next recovery determines what is lost.
            StorageError::Corrupt { .. } => starts,
            StorageError::NotFormatted { .. }
            | StorageError::AlreadyFormatted { .. }
            | StorageError::AlreadyOpen { .. }
            | StorageError::Mismatch { .. }
            | StorageError::Refused { .. } => true,
        };

        self.require(explained, Invariant::DamageNamed, || {
            format!(
                "the storage of {id} fails with an error that no injected fault explains: {error}"
            )
        });
        self.require_stable("a disk failed");
    }

    /// Records that the operator keeps a replica down because its disk faked an fsync.
    pub(crate) fn left_off(&mut self, id: ReplicaId) {
        self.replica(id).gone = true;
        self.require_stable("a disk faked an fsync");
    }

    /// Checks that values read from a log are the chosen ones.
    pub(crate) fn loaded(&mut self, by: ReplicaId, from: Slot, values: &[Value]) {
        let mut slot = from;
        for value in values {
            let chosen = self.chosen(slot) == Some(value);
            self.require(chosen, Invariant::DamageNamed, || {
                format!("the log of {by} returns a value in {slot} that is not chosen there")
            });
            slot = slot.next();
        }
    }

    /// Checks that a freshly recovered log returned every committed value from `from` to `through`.
    pub(crate) fn audited(&mut self, by: ReplicaId, from: Slot, through: Slot, values: &[Value]) {
        let expected = through.number() - from.number() + 1;
        let found = values.len() as u64;
        self.require(found == expected, Invariant::ChosenStable, || {
            format!("the log of {by} holds {found} of the {expected} values from {from} on")
        });
        self.loaded(by, from, values);
    }

    /// Checks that every prepare quorum that can still answer would reveal every chosen value.
    pub(super) fn require_stable(&mut self, when: &str) {
        let lost = self.slots.iter().find_map(|(slot, history)| {
            let others = self.voters_without(*slot, history)?;
            self.governing(*slot).quorums().is_prepare_quorum(others).then_some(*slot)
        });
        self.require(lost.is_none(), Invariant::ChosenStable, || {
            format!("{when}: a prepare quorum could miss the value chosen in {lost:?}")
        });
    }

    /// Returns the voters that can still answer and lack the value chosen in `slot`, or `None` if
    /// no value is chosen.
    fn voters_without(&self, slot: Slot, history: &SlotHistory) -> Option<VoterSet> {
        let chosen = history.chosen.as_ref()?;
        let chosen_at = history.chosen_at?;
        let mut others = VoterSet::EMPTY;
        let mut copies = 0;
        let mut losses = 0;

        for (voter, member) in self.governing(slot).voters().iter().enumerate() {
            let replica = &self.replicas[usize::from(member.id.number()) - 1];
            // A voter that lost the slot reports the loss or stays silent, and holds no copy.
            if replica.held.lost.contains(&slot) && replica.snapshot < slot {
                losses += 1;
                continue;
            }

            let holds = replica.durable_committed.max(replica.snapshot) >= slot
                || replica.held.reveals(slot, chosen, chosen_at);
            copies += usize::from(holds);

            // Peers refuse a wiped or rolled-back replica, and a permanently failed one never
            // answers.
            if !holds && !replica.gone && !replica.wiped {
                others.insert(voter);
            }
        }

        // Replicas that joined later hold the value as chosen, or in a snapshot.
        let is_learned = || {
            let mut left = self.replicas.iter().filter(|r| !r.gone && !r.held.lost.contains(&slot));
            left.any(|replica| replica.durable_committed.max(replica.snapshot) >= slot)
        };
        if losses > 0 && copies == 0 && !is_learned() {
            // The last copy is gone.
            return Some(self.governing(slot).all_voters());
        }
        Some(others)
    }
}
