//! Paces a leader's retransmission of `Accept` messages. See protocol.md §8.
//!
//! # Invariants
//!
//! - Only slots that were in flight for a whole interval are retransmitted.
//! - A slot is retransmitted only to a voter that has skipped it or stopped voting (F5).
//! - Each voter has at most one retransmitted page outstanding. The next page follows when the
//!   voter acknowledges its last slot, or at the next interval.

use std::collections::BTreeMap;

use crate::ids::{ReplicaId, Slot};

/// A voter gets one more interval to answer for each this many bytes outstanding, since they take
/// time to send and to write.
const BYTES_PER_INTERVAL: usize = 256 << 10;
/// The most intervals added in that way.
const EXTRA_INTERVALS_MAX: usize = 8;

/// Retransmission progress.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Retransmits {
    /// The last in-flight slot at the previous timer tick. Slots up to it are overdue.
    old: Slot,
    /// The last in-flight slot at the latest timer tick.
    recent: Slot,
    voters: BTreeMap<ReplicaId, Voter>,
}

/// The retransmission state of one voter.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Voter {
    /// The highest slot that it had voted in at the latest tick.
    voted: Slot,
    /// Consecutive ticks at which it owed an overdue vote and had cast no new one.
    stalled: usize,
    /// The last slot that may be retransmitted to it.
    through: Slot,
    /// The last slot of its unacknowledged retransmitted page.
    page: Option<Slot>,
}

impl Retransmits {
    pub(crate) fn new() -> Self {
        Self { old: Slot::ZERO, recent: Slot::ZERO, voters: BTreeMap::new() }
    }

    /// Resets the state for a new leader, with nothing in flight beyond `committed`.
    pub(crate) fn begin(&mut self, committed: Slot) {
        self.old = committed;
        self.recent = committed;
        self.voters.clear();
    }

    /// Records a timer tick, with slots in flight up to `last`.
    pub(crate) fn interval(&mut self, last: Slot) {
        self.old = core::mem::replace(&mut self.recent, last);
    }

    /// Decides at a tick which slots a voter has probably lost. `voted` is the highest slot that it
    /// has voted in, and `bytes` its outstanding data. Rule F5.
    pub(crate) fn review(&mut self, id: ReplicaId, voted: Slot, committed: Slot, bytes: usize) {
        let state = self.voters.entry(id).or_default();
        let advanced = core::mem::replace(&mut state.voted, voted) < voted;
        let owes = self.old > voted.max(committed);
        state.stalled = if owes && !advanced { state.stalled + 1 } else { 0 };
        let gave_up = state.stalled > (bytes / BYTES_PER_INTERVAL).min(EXTRA_INTERVALS_MAX);
        let lost = if gave_up { self.old } else { self.old.min(voted) };
        state.through = state.through.max(lost);
    }

    /// Returns the last slot that may be retransmitted to a voter.
    pub(crate) fn through(&self, voter: ReplicaId) -> Slot {
        self.voters.get(&voter).map_or(Slot::ZERO, |voter| voter.through)
    }

    /// Records the last slot of a page retransmitted to a voter, or `None` if it needed none.
    pub(crate) fn sent(&mut self, voter: ReplicaId, last: Option<Slot>) {
        self.voters.entry(voter).or_default().page = last;
    }

    /// Returns whether the voter has an unacknowledged retransmitted page.
    pub(crate) fn is_unanswered(&self, voter: ReplicaId) -> bool {
        self.voters.get(&voter).is_some_and(|voter| voter.page.is_some())
    }

    /// Records a voter's acknowledgement. Returns whether the next page may be sent.
    pub(crate) fn answered(&mut self, voter: ReplicaId, first: Slot, last: Slot) -> bool {
        let Some(voter) = self.voters.get_mut(&voter) else {
            return false;
        };
        voter.page.take_if(|end| (first..=last).contains(end)).is_some()
    }
}
