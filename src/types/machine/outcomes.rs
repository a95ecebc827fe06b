//! What the log does not show about the slots that tables have applied: which commands failed, and
//! which steps of a migration changed rows.
//!
//! Tables replay nothing that they have stored. So they store this with their rows, and a change feed
//! can go on after a restart. See docs/formats/tables.md for the layout.
//!
//! # Invariants
//!
//! - It is complete for the slots after `known_after`, up to the slot of its tables.
#![cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only for tables"))]

use std::collections::VecDeque;
use std::sync::Arc;

use paxos_core::ids::Slot;

/// Every commit of the tables writes all failures, at two or three bytes each.
const FAILURES_MAX: usize = 4096;

/// The recent outcomes of one replica's tables. A clone is cheap.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Outcomes {
    /// `None` if no slot is known: the tables are a copy, or a release without this record wrote them.
    pub(crate) known_after: Option<Slot>,
    /// The last step that changed rows. A feed cannot pass it, so earlier ones do not matter.
    pub(crate) migrated: Slot,
    /// The slot and the index of each failed command, in order.
    pub(crate) failures: Arc<VecDeque<(Slot, usize)>>,
}

/// As [`Outcomes`], but each failure has the distance from the previous one in place of its slot.
type Stored = (u64, u64, Vec<(u64, usize)>);

impl Outcomes {
    /// Call it before the tables apply the slot that follows `applied`.
    pub(crate) fn begin(&mut self, applied: Slot) {
        self.known_after.get_or_insert(applied);
    }

    pub(crate) fn add_failure(&mut self, slot: Slot, index: usize) {
        let failures = Arc::make_mut(&mut self.failures);
        if failures.len() >= FAILURES_MAX
            && let Some((oldest, _)) = failures.pop_front()
        {
            self.known_after = self.known_after.max(Some(oldest));
        }
        failures.push_back((slot, index));
    }

    /// Returns no bytes if no slot is known.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Some(known_after) = self.known_after else { return Vec::new() };
        let mut last = Slot::ZERO;
        let with_distance = |&(slot, index): &(Slot, usize)| {
            (slot.distance_from(core::mem::replace(&mut last, slot)), index)
        };
        let failures = self.failures.iter().map(with_distance).collect();
        let stored: Stored = (known_after.number(), self.migrated.number(), failures);
        postcard::to_vec(&stored).expect("numbers encode")
    }

    /// Knows no slot if the bytes are absent.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let Ok((known_after, migrated, failures)) = postcard::from_bytes::<Stored>(bytes) else {
            return Self::default();
        };
        let mut last = 0_u64;
        let with_slot = |(distance, index): (u64, usize)| {
            last = last.saturating_add(distance);
            (Slot::new(last), index)
        };
        Self {
            known_after: Some(Slot::new(known_after)),
            migrated: Slot::new(migrated),
            failures: Arc::new(failures.into_iter().map(with_slot).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::sim::Rng;

    use super::*;

    #[test]
    fn golden_bytes_decode_only_when_complete() {
        let mut outcomes = Outcomes { migrated: Slot::new(6), ..Outcomes::default() };
        outcomes.begin(Slot::new(5));
        for (slot, index) in [(7, 0), (7, 3), (9, 1)] {
            outcomes.add_failure(Slot::new(slot), index);
        }

        let golden = [5, 6, 3, 7, 0, 0, 3, 2, 1];
        assert_eq!(outcomes.encode(), golden);
        assert_eq!(Outcomes::decode(&golden), outcomes);
        for end in 0..golden.len() {
            assert_eq!(Outcomes::decode(&golden[..end]), Outcomes::default());
        }
    }

    #[test]
    fn stored_record_is_limited_and_has_every_failure_of_the_slots_that_it_knows() {
        for seed in 0..10 {
            let mut rng = Rng::new(seed);
            let mut outcomes = Outcomes::default();
            let mut all = Vec::new();
            for slot in (1..seed * 300 + 2).map(Slot::new) {
                outcomes.begin(slot.previous());
                for index in (0..10).filter(|_| rng.chance(400)) {
                    outcomes.add_failure(slot, index);
                    all.push((slot, index));
                }
            }

            let stored = Outcomes::decode(&outcomes.encode());
            assert_eq!(stored.failures.len(), all.len().min(FAILURES_MAX));
            let is_known = |(slot, _): &&(Slot, usize)| Some(*slot) > stored.known_after;
            let known = stored.failures.iter().filter(is_known);
            assert!(known.eq(all.iter().filter(is_known)), "seed {seed}");
        }
    }
}
