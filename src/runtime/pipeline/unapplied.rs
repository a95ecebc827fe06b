//! What a reader of the log cannot tell from a slot's value: the commands that deduplication kept from
//! the state machine, those that returned an error, the steps that changed rows, and the level.
//!
//! The apply task records them, and [`crate::CommandStream`] leaves them out or marks them. They are rare: most
//! slots have no entry and cost the apply task nothing. A start replays only a part of the log, and
//! recalls the rest from the snapshots' note and from the tables. What those lack, an `excerpt` from a peer adds.
//!
//! # Invariants
//!
//! - A slot is recorded before it is published as applied.
//! - The record has the unapplied commands of every applied slot after `forgotten`, and answers for no other.
//! - It never reports an outcome or a level that it does not know.

#[cfg(feature = "service")]
mod excerpt;

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Slot;

use crate::runtime::history::PastSlots;
use crate::types::error::StreamEnd;
use crate::types::machine::outcomes::Outcomes;

/// The positions of unapplied commands within their batches, by slot.
#[derive(Debug)]
pub(crate) struct Unapplied(Mutex<Record>);

#[derive(Debug, Default)]
struct Record {
    /// The last slot that was trimmed from the log or restored from a snapshot.
    forgotten: Slot,
    /// The same, but only since the start. No excerpt brings these slots back: a stream may have read
    /// their outcomes from a state that was then replaced, and must find them gone.
    dropped: Slot,
    positions: BTreeMap<Slot, Vec<usize>>,
    /// `errors` and `migrated` are complete after this slot.
    outcomes_after: Slot,
    /// The positions of errors among the replies of each slot.
    errors: BTreeMap<Slot, Vec<usize>>,
    /// The last step of a migration that changed rows.
    migrated: Slot,
    /// Each level of the state machine, by the first slot that is known to have it.
    levels: BTreeMap<Slot, u32>,
}

/// What is known about one applied slot.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct SlotRecord {
    /// The ascending positions of its unapplied commands.
    pub(crate) omitted: Vec<usize>,
    /// The ascending positions of the errors among its replies.
    pub(crate) errors: Option<Vec<usize>>,
    /// Whether a step in this slot or a later one may have changed rows.
    pub(crate) may_migrate: bool,
    pub(crate) level: Option<u32>,
}

impl Unapplied {
    /// Creates the record of a node that replays its log after `restored`.
    pub(crate) fn new(restored: Slot) -> Self {
        Self(Mutex::new(Record { forgotten: restored, ..Record::default() }))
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

    /// Records the last step that has changed rows.
    pub(crate) fn record_migrated(&self, slot: Slot) {
        let mut record = self.lock();
        record.migrated = record.migrated.max(slot);
    }

    /// Records that the commands of `slot` get this level.
    pub(crate) fn record_level(&self, slot: Slot, level: u32) {
        let mut record = self.lock();
        if record.levels.last_key_value().is_none_or(|(_, last)| *last != level) {
            // A level never falls, so the first has been in effect from the start.
            record.levels.insert(if level == 0 { Slot::ZERO } else { slot }, level);
        }
    }

    /// Drops the entries up to and including `slot`.
    pub(crate) fn forget_through(&self, slot: Slot) {
        let mut record = self.lock();
        record.dropped = record.dropped.max(slot);
        if slot > record.forgotten {
            record.forgotten = slot;
            record.positions = record.positions.split_off(&slot.next());
            record.errors = record.errors.split_off(&slot.next());
        }
    }

    /// Returns the lowest slot after which every command up to `through` is known to have been applied.
    fn none_after(&self, through: Slot) -> Slot {
        let record = self.lock();
        record.positions.range(..=through).next_back().map_or(record.forgotten, |(slot, _)| *slot)
    }

    /// Returns what a start from the snapshot of `through` must recall.
    pub(crate) fn past(&self, through: Slot) -> PastSlots {
        let streams_after = self.none_after(through);
        let raised = self.lock().levels.range(..=through).next_back().map(|(slot, _)| *slot);
        PastSlots { streams_after, level_since: raised.unwrap_or(through), through }
    }

    /// Takes the outcomes of tables that start with the slots through `included`.
    pub(crate) fn recall_outcomes(&self, included: Slot, outcomes: &Outcomes) {
        let mut record = self.lock();
        record.outcomes_after = outcomes.known_after.unwrap_or(included);
        record.migrated = outcomes.migrated;
        for &(slot, index) in &*outcomes.failures {
            if slot > record.forgotten {
                record.errors.entry(slot).or_default().push(index);
            }
        }
    }

    /// Extends the record of a node that has just started, given an earlier incarnation's
    /// [`PastSlots::streams_after`].
    pub(crate) fn recall(&self, none_after: Slot) {
        let mut record = self.lock();
        record.forgotten = record.forgotten.min(none_after);
    }

    /// Returns the first slot that the record covers.
    pub(crate) fn first(&self) -> Slot {
        self.lock().forgotten.next()
    }

    /// Returns what is known about an applied slot.
    pub(crate) fn of(&self, slot: Slot) -> Result<SlotRecord, StreamEnd> {
        let record = self.lock();
        if slot <= record.forgotten {
            return Err(StreamEnd::Trimmed { first: record.forgotten.next() });
        }

        let has_outcomes = slot > record.outcomes_after;
        Ok(SlotRecord {
            omitted: record.positions.get(&slot).cloned().unwrap_or_default(),
            errors: has_outcomes.then(|| record.errors.get(&slot).cloned().unwrap_or_default()),
            may_migrate: !has_outcomes || slot <= record.migrated,
            level: record.levels.range(..=slot).next_back().map(|(_, level)| *level),
        })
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
        let found = [4, 5, 6].map(|slot| unapplied.of(Slot::new(slot)).map(|it| it.omitted));
        assert_eq!(found, [Err(trimmed), Ok(vec![1, 3]), Ok(vec![])]);
    }

    #[test]
    fn tables_without_stored_outcomes_leave_their_slots_unknown() {
        let unapplied = Unapplied::new(Slot::ZERO);
        unapplied.recall_outcomes(Slot::new(2), &Outcomes::default());

        let found = [2, 3].map(|slot| unapplied.of(Slot::new(slot)).expect("it is not trimmed"));
        let found = found.map(|record| (record.errors, record.may_migrate));
        assert_eq!(found, [(None, true), (Some(vec![]), false)]);
    }
}
