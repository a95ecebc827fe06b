//! What the observer makes of disks that fail, rot, lie and forget.
//!
//! Chosen values must survive it all: a value is stable in a slot while no prepare quorum of voters
//! that may still answer could be gathered of which none holds it.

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

/// What a disk proved, beside the promise and the committed prefix, and has to give back.
#[derive(Debug, Default)]
pub(super) struct DurableState {
    /// The last vote in each slot.
    votes: SortedMap<Slot, (Ballot, Value)>,
    chosen: SortedMap<Slot, Value>,
    peers: BTreeMap<ReplicaId, Incarnation>,
    clock: LogClock,
    trimmed: Slot,
    refused: bool,
    /// What it said to be lost, and was not recorded since.
    pub(super) lost: BTreeSet<Slot>,
    /// A bit rotted since its start.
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

    /// Whether a start may call a slot lost without a new cause: it was so before; or it is empty, and may have stood in a
    /// hole that is not mended yet.
    pub(super) fn may_call_lost(&self, slot: Slot) -> bool {
        let is_empty = !self.votes.contains(slot) && !self.chosen.contains(slot);
        self.lost.contains(&slot) || is_empty && self.lost.last().is_some_and(|last| *last < slot)
    }

    fn saw(&mut self, value: &Value) {
        if let Value::Batch(batch) = value {
            self.clock = self.clock.max(batch.clock());
        }
    }

    /// What a recovery gave back is what the disk holds from here on. Below the committed prefix
    /// nobody asks for votes.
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

    /// What a recovery does not give back, and does not call lost.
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
            return Some(format!("that {slot} is chosen"));
        }
        let peer = self.peers.iter().find(|(peer, incarnation)| {
            let mut peers = recovered.peers.iter();
            !peers.any(|(id, found)| id == *peer && found.boot() >= incarnation.boot())
        });
        if let Some((peer, incarnation)) = peer {
            return Some(format!("life {incarnation} of {peer}"));
        }
        if self.refused {
            return Some("that a peer refused it".to_owned());
        }
        if recovered.clock < self.clock {
            return Some(format!("the clock {:?}", self.clock));
        }
        // Where a whole write is gone, more of the log may come back than was asked for: X1 holds of all of it then.
        let is_owed = !harms.contains(&FaultImpact::Gap);
        (is_owed && recovered.trimmed < self.trimmed)
            .then(|| format!("its trim to {}", self.trimmed))
    }

    /// Whether this disk tells what was chosen in a slot at that ballot.
    fn reveals(&self, slot: Slot, value: &Value, chosen_at: Ballot) -> bool {
        let vote = self.votes.get(slot);
        self.chosen.contains(slot)
            || vote.is_some_and(|(ballot, voted)| *ballot >= chosen_at && voted == value)
    }
}

/// Whether a recovery needs no vote to tell of a slot: it calls it lost, or says what is chosen there, having
/// lost the vote beside it.
pub(super) fn needs_no_vote(recovered: &Recovered, slot: Slot) -> bool {
    recovered.lost.binary_search(&slot).is_ok()
        || !recovered.lost.is_empty() && recovered.chosen.iter().any(|(at, _)| *at == slot)
}

impl Check {
    /// Whether a disk that was told to lie gives back less than what it proved.
    pub fn forgets(&self, by: ReplicaId, recovered: &Recovered) -> bool {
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

    /// A fault was ordered for a replica's disk.
    pub fn disk_fault_injected(&mut self, id: ReplicaId, harm: FaultImpact) {
        let replica = self.replica(id);
        replica.harms.insert(harm);
        replica.held.has_rotted |= harm == FaultImpact::Loss;
    }

    /// Whether a fault was ordered for a replica's disk.
    pub fn has_disk_fault(&self, id: ReplicaId) -> bool {
        !self.replicas[usize::from(id.number()) - 1].harms.is_empty()
    }

    /// Whether another replica than this one said that it lost something, and has not recorded it since.
    pub fn does_any_lack(&self, but: ReplicaId) -> bool {
        let own = index_of(but);
        let mut replicas = self.replicas.iter().enumerate();
        replicas.any(|(index, replica)| index != own && !replica.held.lost.is_empty())
    }

    /// Whether a bit of a replica's log ever rotted.
    pub fn has_rotted(&self, id: ReplicaId) -> bool {
        self.replicas[usize::from(id.number()) - 1].harms.contains(&FaultImpact::Loss)
    }

    /// Whether one did since the replica last read all of it.
    pub fn has_rotted_unseen(&self, id: ReplicaId) -> bool {
        self.replicas[index_of(id)].held.has_rotted
    }

    /// Whether a replica lost its memory in a way that its peers notice.
    pub(super) fn is_wiped(&self, id: ReplicaId) -> bool {
        self.replicas[usize::from(id.number()) - 1].wiped
    }

    /// Whether a replica remembers another's last life durably, and so refuses an older one.
    pub fn remembers(&self, by: ReplicaId, id: ReplicaId) -> bool {
        let of = |id: ReplicaId| &self.replicas[usize::from(id.number()) - 1];
        let incarnation = of(id).incarnation;
        incarnation.is_some() && of(by).held.peers.get(&id).copied() == incarnation
    }

    /// An old copy was put in the place of a replica's directory: what came after it cannot be
    /// expected back, and its peers are expected to refuse it.
    pub fn rolled_back(&mut self, id: ReplicaId) {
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

    /// A storage failed, at a start or later: there is a cause, and the error names it.
    pub fn storage_failed(&mut self, id: ReplicaId, error: &StorageError, starts: bool) {
        let replica = self.replica(id);
        let explained = match error {
            StorageError::Io { .. } => replica.harms.contains(&FaultImpact::Passing),
            // A flipped bit stops no replica for good.
            StorageError::Corrupt { .. } if starts => {
                replica.harms.iter().any(|harm| *harm != FaultImpact::Loss)
            }
            // What goes astray on its way to the reader looks like damage.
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
            // The next start finds out what is lost.
            StorageError::Corrupt { .. } => starts,
            StorageError::NotFormatted { .. }
            | StorageError::AlreadyFormatted { .. }
            | StorageError::AlreadyOpen { .. }
            | StorageError::Mismatch { .. }
            | StorageError::Refused { .. } => true,
        };
        self.require(explained, Invariant::DamageNamed, || {
            format!("the storage of {id} fails without a cause, or with the wrong name: {error}")
        });
        self.require_stable("a disk failed");
    }

    /// A replica whose disk lied is left off by whoever runs it.
    pub fn left_off(&mut self, id: ReplicaId) {
        self.replica(id).gone = true;
        self.require_stable("a disk lied");
    }

    /// Committed values were read from a log.
    pub fn loaded(&mut self, by: ReplicaId, from: Slot, values: &[Value]) {
        let mut slot = from;
        for value in values {
            let chosen = self.chosen(slot) == Some(value);
            self.require(chosen, Invariant::DamageNamed, || {
                format!("the log of {by} gives a value in {slot} that is not chosen there")
            });
            slot = slot.next();
        }
    }

    /// All of the committed prefix that is not trimmed was read from a log that was just recovered.
    pub fn audited(&mut self, by: ReplicaId, from: Slot, through: Slot, values: &[Value]) {
        let expected = through.number() - from.number() + 1;
        let found = values.len() as u64;
        self.require(found == expected, Invariant::ChosenStable, || {
            format!("the log of {by} holds {found} of the {expected} values from {from} on")
        });
        self.loaded(by, from, values);
    }

    /// Whoever may still answer a Prepare tells of every chosen value.
    pub(super) fn require_stable(&mut self, when: &str) {
        let lost = self.slots.iter().find_map(|(slot, history)| {
            let others = self.voters_without(*slot, history)?;
            self.governing(*slot).quorums().is_prepare_quorum(others).then_some(*slot)
        });
        self.require(lost.is_none(), Invariant::ChosenStable, || {
            format!("{when}: a prepare quorum can be had that tells nothing of {lost:?}")
        });
    }

    /// The voters that may answer and do not hold what is chosen in a slot, if anything is.
    fn voters_without(&self, slot: Slot, history: &SlotHistory) -> Option<VoterSet> {
        let (chosen, chosen_at) = (history.chosen.as_ref()?, history.chosen_at?);
        let (mut others, mut copies, mut losses) = (VoterSet::EMPTY, 0, 0);
        for (voter, member) in self.governing(slot).voters().iter().enumerate() {
            let replica = &self.replicas[usize::from(member.id.number()) - 1];
            // Who lost it says so, or says nothing; it is no copy.
            if replica.held.lost.contains(&slot) && replica.snapshot < slot {
                losses += 1;
                continue;
            }
            let holds = replica.durable_committed.max(replica.snapshot) >= slot
                || replica.held.reveals(slot, chosen, chosen_at);
            copies += usize::from(holds);
            // Who was wiped or rolled back is refused by those who know; who is gone stays so.
            if !holds && !replica.gone && !replica.wiped {
                others.insert(voter);
            }
        }
        // Those who came later hold it as chosen, or behind a snapshot.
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
