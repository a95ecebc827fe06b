//! The promises collected for one ballot (Paxos phase 1).
//!
//! Tracks which promises are complete, the best report for each slot, and the longest reported
//! committed prefix. Quorums are evaluated per slot, because the membership can change within the
//! window. See protocol.md §8 and §4 (M2).
//!
//! # Invariants
//!
//! - A promise counts only once its pages cover every slot (P1).
//! - A promise that reports a slot as `Unknown` counts for that slot only if a chosen value, or a
//!   vote at least as high as the lost one, was reported (P5).
//! - Every reported vote is considered, whichever replica reported it (P2).

use std::collections::{BTreeMap, BTreeSet};

use super::{AdoptedFrom, Adoption};
use crate::ballot::Ballot;
use crate::ids::{ReplicaId, Slot};
use crate::membership::Membership;
use crate::message::{Promise, SlotState};
use crate::value::Value;

/// The result of handling a promise page.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Page {
    /// The page is a duplicate or out of order.
    Stale,
    /// The sender has more pages, from this slot on.
    Next(Slot),
    /// The sender's promise is complete.
    Last,
    /// The page contradicts itself or another promise.
    Invalid,
}

/// The best report for a slot. `Chosen` beats `Accepted`, and a higher ballot beats a lower one.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Best {
    Accepted(Ballot, Value),
    Chosen(Value),
}

/// Promises gathered for one ballot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Promises {
    ballot: Ballot,
    /// The furthest that an acceptor may vote above its committed prefix (A6).
    reach: u64,
    /// For each replica that answered, the first slot that its pages do not cover yet.
    uncovered: BTreeMap<ReplicaId, Slot>,
    /// The replicas whose promises are complete.
    complete: BTreeSet<ReplicaId>,
    /// The longest reported committed prefix, including this replica's own.
    reported: Slot,
    /// The highest slot with an entry in any promise.
    named: Slot,
    best: BTreeMap<Slot, Best>,
    /// For each slot, the replicas that may have lost a vote, with its highest possible ballot.
    unknown: BTreeMap<Slot, BTreeMap<ReplicaId, Ballot>>,
}

impl Promises {
    pub(super) fn new(ballot: Ballot, committed: Slot, window: u64) -> Self {
        Self {
            ballot,
            reach: 2 * window,
            uncovered: BTreeMap::new(),
            complete: BTreeSet::new(),
            reported: committed,
            named: Slot::ZERO,
            best: BTreeMap::new(),
            unknown: BTreeMap::new(),
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Returns the longest reported committed prefix.
    pub(super) fn reported(&self) -> Slot {
        self.reported
    }

    /// Returns the highest slot with an entry in any promise.
    pub(crate) fn named(&self) -> Slot {
        self.named
    }

    /// Returns the next slot to request from a replica, initially `from`, or `None` if its promise
    /// is complete.
    pub(crate) fn missing(&self, replica: ReplicaId, from: Slot) -> Option<Slot> {
        let uncovered = || self.uncovered.get(&replica).copied().unwrap_or(from);
        (!self.complete.contains(&replica)).then(uncovered)
    }

    /// Returns the replicas whose promises are complete.
    pub(crate) fn complete(&self) -> impl Iterator<Item = ReplicaId> {
        self.complete.iter().copied()
    }

    /// Handles one page of a promise, ignoring entries below `from`, the first slot requested.
    /// Rules P1, P5 and Q2.
    pub(super) fn on_page(&mut self, replica: ReplicaId, from: Slot, promise: Promise) -> Page {
        assert!(promise.ballot == self.ballot, "a promise counts for its own ballot");
        let Some(uncovered) = self.missing(replica, from) else {
            return Page::Stale;
        };
        if promise.from > uncovered || promise.through < uncovered {
            return Page::Stale;
        }

        let reach = promise.committed.plus(self.reach);
        if promise.entries.last().is_some_and(|entry| entry.slot > reach) {
            return Page::Invalid;
        }

        self.reported = self.reported.max(promise.committed);
        for entry in promise.entries {
            if entry.slot < from {
                continue;
            }
            if !self.merge(replica, entry.slot, entry.state) {
                return Page::Invalid;
            }
        }

        if promise.through < Slot::MAX {
            let next = promise.through.next();
            self.uncovered.insert(replica, next);
            return Page::Next(next);
        }

        self.uncovered.remove(&replica);
        self.complete.insert(replica);
        Page::Last
    }

    /// Keeps the better of two reports about a slot. Returns false if they contradict each other.
    fn merge(&mut self, replica: ReplicaId, slot: Slot, state: SlotState) -> bool {
        self.named = self.named.max(slot);
        let new = match state {
            SlotState::Accepted(ballot, value) => Best::Accepted(ballot, value),
            SlotState::Chosen(value) => Best::Chosen(value),
            SlotState::Unknown(up_to) => {
                self.unknown.entry(slot).or_default().insert(replica, up_to);
                return true;
            }
        };
        let Some(old) = self.best.get(&slot) else {
            self.best.insert(slot, new);
            return true;
        };

        match (old, &new) {
            (Best::Chosen(old), Best::Chosen(new)) => old == new,
            (Best::Chosen(_), Best::Accepted(..)) => true,
            (Best::Accepted(old, _), Best::Accepted(new, _)) if old > new => true,
            (Best::Accepted(old, old_value), Best::Accepted(new, new_value)) if old == new => {
                old_value == new_value
            }
            (Best::Accepted(..), Best::Accepted(..) | Best::Chosen(_)) => {
                self.best.insert(slot, new);
                true
            }
        }
    }

    /// Returns whether a prepare quorum of this membership has promised.
    pub(crate) fn is_quorum_of(&self, membership: &Membership) -> bool {
        let promised = membership.voters_where(|id| self.complete.contains(&id));
        membership.quorums().is_prepare_quorum(promised)
    }

    /// Returns whether the promises determine what may be proposed in `slot` under `membership`.
    /// Rule P5.
    pub(super) fn cover(&self, slot: Slot, membership: &Membership) -> bool {
        let lost = self.unknown.get(&slot);
        let is_named = |up_to: &Ballot| match self.best.get(&slot) {
            Some(Best::Chosen(_)) => true,
            Some(Best::Accepted(named, _)) => named >= up_to,
            None => false,
        };
        let tells = |id| lost.and_then(|lost| lost.get(&id)).is_none_or(is_named);
        let known = membership.voters_where(|id| self.complete.contains(&id) && tells(id));
        membership.quorums().is_prepare_quorum(known)
    }

    /// Returns the slots in which some replica may have lost a vote.
    pub(super) fn lost_slots(&self) -> impl Iterator<Item = Slot> {
        self.unknown.keys().copied()
    }

    /// Returns the value to propose in `slot`. Rule P2.
    pub(super) fn adoption(&self, slot: Slot) -> Adoption {
        match self.best.get(&slot) {
            Some(Best::Chosen(value) | Best::Accepted(_, value)) => {
                Adoption { slot, value: value.clone(), origin: AdoptedFrom::Promise }
            }
            None => Adoption { slot, value: Value::Noop, origin: AdoptedFrom::Gap },
        }
    }

    /// Forgets which replicas promised, for state comparison.
    pub(super) fn forget_promisers(&mut self) {
        self.uncovered.clear();
        self.complete.clear();
    }

    /// Drops the reports for slots below `slot`.
    pub(super) fn forget_below(&mut self, slot: Slot) {
        while self.best.first_entry().is_some_and(|entry| *entry.key() < slot) {
            self.best.pop_first();
        }
        while self.unknown.first_entry().is_some_and(|entry| *entry.key() < slot) {
            self.unknown.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::learner::tests::value;
    use crate::message::PromiseEntry;

    const OWN: Ballot = Ballot::new(9, ReplicaId::new(1));

    fn entry(slot: u64, state: SlotState) -> PromiseEntry {
        PromiseEntry { slot: Slot::new(slot), state }
    }

    fn voted(round: u64, number: u64) -> SlotState {
        SlotState::Accepted(Ballot::new(round, ReplicaId::new(2)), value(number))
    }

    fn page(from: u64, through: u64, entries: Vec<PromiseEntry>) -> Promise {
        let from = Slot::new(from);
        let through = Slot::new(through);
        Promise { ballot: OWN, committed: Slot::ZERO, from, through, entries }
    }

    /// Rule P1: pages must be contiguous and may overlap. The last one ends at `Slot::MAX`.
    #[test]
    fn page_counts_only_if_it_covers_the_first_missing_slot() {
        let mut promises = Promises::new(OWN, Slot::ZERO, 8);
        let peer = ReplicaId::new(2);
        let mut on = |from, through| {
            let page = promises.on_page(peer, Slot::new(3), page(from, through, Vec::new()));
            (page, promises.missing(peer, Slot::new(3)).map(Slot::number))
        };
        assert_eq!(on(4, 9), (Page::Stale, Some(3)), "slot 3 is missing");
        assert_eq!(on(1, 2), (Page::Stale, Some(3)), "these slots were not requested");
        assert_eq!(on(1, 3), (Page::Next(Slot::new(4)), Some(4)));
        assert_eq!(on(4, 6), (Page::Next(Slot::new(7)), Some(7)));

        let end = Slot::MAX.number();
        assert_eq!(on(8, end), (Page::Stale, Some(7)));
        assert_eq!(on(7, end), (Page::Last, None));
        assert_eq!(on(7, end), (Page::Stale, None), "a promise is counted once");
    }

    /// Rule P2, for every pair of reports about one slot.
    #[test]
    fn keeps_best_report_and_detects_contradictions() {
        let chosen = |number| SlotState::Chosen(value(number));
        for (first, second, kept) in [
            (voted(1, 1), voted(2, 2), Some(2)),
            (voted(2, 2), voted(1, 1), Some(2)),
            (voted(1, 1), voted(1, 1), Some(1)),
            (voted(1, 1), voted(1, 2), None),
            (voted(2, 1), chosen(2), Some(2)),
            (chosen(2), voted(3, 1), Some(2)),
            (chosen(2), chosen(2), Some(2)),
            (chosen(2), chosen(1), None),
        ] {
            let mut promises = Promises::new(OWN, Slot::ZERO, 8);
            let end = Slot::MAX.number();
            let mut says = |peer, state| {
                let page = page(1, end, vec![entry(2, state)]);
                promises.on_page(ReplicaId::new(peer), Slot::FIRST, page)
            };
            assert_eq!(says(2, first.clone()), Page::Last);

            let answer = says(3, second.clone());
            let Some(kept) = kept else {
                assert_eq!(answer, Page::Invalid, "{first:?}, then {second:?}");
                continue;
            };
            assert_eq!(answer, Page::Last);

            let adoption = promises.adoption(Slot::new(2));
            assert_eq!(adoption.value, value(kept), "{first:?}, then {second:?}");
            assert_eq!(promises.adoption(Slot::FIRST).origin, AdoptedFrom::Gap);
        }
    }

    /// Rule A6, as checked by the candidate.
    #[test]
    fn vote_beyond_twice_the_window_is_invalid() {
        for (slot, answer) in [(16, Page::Last), (17, Page::Invalid)] {
            let mut promises = Promises::new(OWN, Slot::ZERO, 8);
            let told = page(1, Slot::MAX.number(), vec![entry(slot, voted(1, slot))]);
            assert_eq!(promises.on_page(ReplicaId::new(2), Slot::FIRST, told), answer);
        }
    }

    /// Entries below the first requested slot, and entries already proposed, are dropped.
    #[test]
    fn drops_reports_for_unrequested_and_proposed_slots() {
        let mut promises = Promises::new(OWN, Slot::ZERO, 8);
        let entries = [2, 3, 4, 5].map(|slot| entry(slot, voted(1, slot)));
        let told = page(1, Slot::MAX.number(), entries.to_vec());
        assert_eq!(promises.on_page(ReplicaId::new(2), Slot::new(3), told), Page::Last);

        let kept = |promises: &Promises| -> Vec<u64> {
            promises.best.keys().map(|slot| slot.number()).collect()
        };
        assert_eq!((kept(&promises), promises.named()), (vec![3, 4, 5], Slot::new(5)));
        promises.forget_below(Slot::new(4));
        assert_eq!(kept(&promises), [4, 5]);
    }
}
