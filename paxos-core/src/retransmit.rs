//! Paces a leader's retransmission of `Accept` messages. See protocol.md §8.
//!
//! # Invariants
//!
//! - Only slots that were in flight for a whole interval are retransmitted.
//! - Each voter has at most one retransmitted page outstanding. The next page follows when the
//!   voter acknowledges its last slot, or at the next interval.

use std::collections::BTreeMap;

use crate::ids::{ReplicaId, Slot};

/// Retransmission progress.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Retransmits {
    /// The last in-flight slot at the previous timer tick. Slots up to it may be retransmitted.
    old: Slot,
    /// The last in-flight slot at the latest timer tick.
    recent: Slot,
    /// For each voter, the last slot of its unacknowledged retransmitted page.
    pages: BTreeMap<ReplicaId, Slot>,
}

impl Retransmits {
    pub(crate) fn new() -> Self {
        Self { old: Slot::ZERO, recent: Slot::ZERO, pages: BTreeMap::new() }
    }

    /// Resets the state for a new leader, with nothing in flight beyond `committed`.
    pub(crate) fn begin(&mut self, committed: Slot) {
        (self.old, self.recent) = (committed, committed);
        self.pages.clear();
    }

    /// Records a timer tick, with slots in flight up to `last`.
    pub(crate) fn interval(&mut self, last: Slot) {
        self.old = core::mem::replace(&mut self.recent, last);
    }

    /// Returns the last slot that may be retransmitted.
    pub(crate) fn through(&self) -> Slot {
        self.old
    }

    /// Records the last slot of a page retransmitted to a voter, or `None` if it needed none.
    pub(crate) fn sent(&mut self, voter: ReplicaId, last: Option<Slot>) {
        match last {
            Some(last) => self.pages.insert(voter, last),
            None => self.pages.remove(&voter),
        };
    }

    /// Returns whether the voter has an unacknowledged retransmitted page.
    pub(crate) fn is_unanswered(&self, voter: ReplicaId) -> bool {
        self.pages.contains_key(&voter)
    }

    /// Records a voter's acknowledgement. Returns whether the next page may be sent.
    pub(crate) fn answered(&mut self, voter: ReplicaId, first: Slot, last: Slot) -> bool {
        let done = self.pages.get(&voter).is_some_and(|end| (first..=last).contains(end));
        if done {
            self.pages.remove(&voter);
        }
        done
    }
}
