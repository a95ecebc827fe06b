//! The commands in the log that deduplication kept from the state machine, and those that returned an error.
//!
//! The apply task records them, and [`crate::CommandStream`] leaves them out or marks them. They are rare: most
//! slots have no entry and cost the apply task nothing.
//!
//! # Invariants
//!
//! - A slot is recorded before it is published as applied.
//! - The record is complete for every applied slot after `forgotten`, and answers for no other.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Slot;

use crate::types::error::StreamEnd;

/// The positions of unapplied commands within their batches, by slot.
#[derive(Debug)]
pub(crate) struct Unapplied(Mutex<Record>);

#[derive(Debug)]
struct Record {
    /// The last slot that was trimmed from the log or restored from a snapshot.
    forgotten: Slot,
    positions: BTreeMap<Slot, Vec<usize>>,
    /// The positions of errors among the replies of each slot.
    errors: BTreeMap<Slot, Vec<usize>>,
}

impl Unapplied {
    /// Creates the record of a node that replays its log after `restored`.
    pub(crate) fn new(restored: Slot) -> Self {
        Self(Mutex::new(Record {
            forgotten: restored,
            positions: BTreeMap::new(),
            errors: BTreeMap::new(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock()
    }

    /// Records the ascending positions of a slot's unapplied commands.
    pub(crate) fn record(&self, slot: Slot, positions: &[usize]) {
        if positions.is_empty() {
            return;
        }
        let mut record = self.lock();
        if slot > record.forgotten {
            record.positions.insert(slot, positions.to_vec());
        }
    }

    #[inline]
    pub(crate) fn record_errors(&self, slot: Slot, positions: Vec<usize>) {
        if !positions.is_empty() {
            self.lock().errors.insert(slot, positions);
        }
    }

    /// Drops the entries up to and including `slot`.
    pub(crate) fn forget_through(&self, slot: Slot) {
        let mut record = self.lock();
        if slot > record.forgotten {
            record.forgotten = slot;
            record.positions = record.positions.split_off(&slot.next());
            record.errors = record.errors.split_off(&slot.next());
        }
    }

    /// Returns the lowest slot after which every command up to `through` is known to have been applied.
    pub(crate) fn none_after(&self, through: Slot) -> Slot {
        let record = self.lock();
        record.positions.range(..=through).next_back().map_or(record.forgotten, |(slot, _)| *slot)
    }

    /// Extends the record of a node that has just started, given an earlier incarnation's
    /// [`Unapplied::none_after`].
    pub(crate) fn recall(&self, none_after: Slot) {
        let mut record = self.lock();
        record.forgotten = record.forgotten.min(none_after);
    }

    /// Returns the first slot that the record covers.
    pub(crate) fn first(&self) -> Slot {
        self.lock().forgotten.next()
    }

    /// Returns the ascending positions of an applied slot's unapplied commands, and of its errors.
    pub(crate) fn positions(&self, slot: Slot) -> Result<[Vec<usize>; 2], StreamEnd> {
        let record = self.lock();
        if slot <= record.forgotten {
            return Err(StreamEnd::Trimmed { first: record.forgotten.next() });
        }
        Ok([&record.positions, &record.errors].map(|of| of.get(&slot).cloned().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgotten_slots_are_freed_and_never_reported_as_fully_applied() {
        let unapplied = Unapplied::new(Slot::new(2));
        for slot in 1..=5 {
            unapplied.record(Slot::new(slot), &[1, 3]);
        }

        unapplied.record(Slot::new(6), &[]);
        assert_eq!(unapplied.lock().positions.len(), 3);
        unapplied.forget_through(Slot::new(4));
        unapplied.forget_through(Slot::new(3));
        assert_eq!(unapplied.lock().positions.len(), 1);

        let trimmed = StreamEnd::Trimmed { first: Slot::new(5) };
        let found = [4, 5, 6].map(|slot| unapplied.positions(Slot::new(slot)));
        assert_eq!(found, [Err(trimmed), Ok([vec![1, 3], vec![]]), Ok([vec![], vec![]])]);
    }
}
