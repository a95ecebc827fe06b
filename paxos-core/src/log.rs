//! The in-memory tail of the committed log, and its delivery to the state machine.
//!
//! Everything here is committed, so there are no ballots. See protocol.md §9 and §14.
//!
//! # Invariants
//!
//! - trimmed <= applied <= delivered <= committed.
//! - Values are delivered once, in slot order (L5), and only when they are durable here (D6).
//! - The tail is contiguous and limited in bytes.
//! - Installing a snapshot moves all four positions to its slot at once.

use std::collections::VecDeque;

use crate::codec::VALUE_HEADER_LEN;
use crate::durable::WriteSequence;
use crate::ids::Slot;
use crate::learner::Chosen;
use crate::value::Value;

/// Limits on values that are delivered and not yet applied.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct ApplyWindow {
    pub(crate) slots_max: usize,
    pub(crate) bytes_max: usize,
}

/// Committed values.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Log {
    /// The slot of `tail[0]`.
    first: Slot,
    tail: VecDeque<Chosen>,
    /// Runs of slots evicted from the tail before they were durable, in slot order: each run's last
    /// slot and the batch that makes it durable. There is at most one run per pending batch.
    evicted: VecDeque<(Slot, WriteSequence)>,
    /// Evicted slots up to this one are durable and can be read back.
    loadable: Slot,
    tail_bytes: usize,
    tail_bytes_max: usize,
    window: ApplyWindow,
    delivered: Slot,
    /// The sizes of the values that are delivered and not yet applied.
    delivered_sizes: VecDeque<usize>,
    delivered_bytes: usize,
    applied: Slot,
    trimmed: Slot,
}

/// The next value for the state machine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum NextApply {
    /// A value in memory.
    Value(Slot, Value),
    /// The slots `from..=through` were evicted and must be read back.
    Load { from: Slot, through: Slot },
    /// No value is ready, or the apply window is full.
    Nothing,
}

impl Log {
    pub(crate) fn recovered(
        committed: Slot,
        applied: Slot,
        trimmed: Slot,
        tail_bytes_max: usize,
        window: ApplyWindow,
    ) -> Self {
        assert!(trimmed <= applied && applied <= committed, "trimmed <= applied <= committed");
        Self {
            first: committed.next(),
            tail: VecDeque::new(),
            evicted: VecDeque::new(),
            loadable: committed,
            tail_bytes: 0,
            tail_bytes_max,
            window,
            delivered: applied,
            delivered_sizes: VecDeque::new(),
            delivered_bytes: 0,
            applied,
            trimmed,
        }
    }

    /// Returns a copy for state comparison, with write sequences relative to `proved`.
    #[must_use]
    pub(crate) fn normalized(&self, proved: WriteSequence) -> Self {
        let mut log = self.clone();
        for chosen in &mut log.tail {
            chosen.written = chosen.written.since(proved);
        }
        for (_, written) in &mut log.evicted {
            *written = written.since(proved);
        }
        log
    }

    pub(crate) fn applied(&self) -> Slot {
        self.applied
    }

    /// Returns the last slot delivered to the state machine.
    pub(crate) fn delivered(&self) -> Slot {
        self.delivered
    }

    pub(crate) fn trimmed(&self) -> Slot {
        self.trimmed
    }

    /// Returns the first slot in memory, or the slot after the committed prefix if there is none.
    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    /// Returns the last evicted slot that can be read back.
    pub(crate) fn loadable(&self) -> Slot {
        self.loadable
    }

    fn committed(&self) -> Slot {
        self.first.plus(self.tail.len() as u64).previous()
    }

    /// Appends the next committed value.
    pub(crate) fn push(&mut self, slot: Slot, chosen: Chosen) {
        assert!(slot == self.committed().next(), "the committed prefix is contiguous");
        self.tail_bytes += chosen.value.encoded_len();
        self.tail.push_back(chosen);
        while self.tail_bytes > self.tail_bytes_max && self.tail.len() > 1 {
            self.pop_first();
        }
    }

    /// Changes the limit on the tail, and evicts the values above it.
    pub(crate) fn limit_tail(&mut self, bytes_max: usize) {
        self.tail_bytes_max = bytes_max;
        while self.tail_bytes > bytes_max && !self.tail.is_empty() {
            self.pop_first();
        }
        if self.tail.is_empty() {
            self.tail.shrink_to_fit();
        }
    }

    fn pop_first(&mut self) {
        if let Some(chosen) = self.tail.pop_front() {
            self.tail_bytes -= chosen.value.encoded_len();
            match self.evicted.back_mut() {
                Some((last, written)) if *written >= chosen.written => *last = self.first,
                Some(_) | None => self.evicted.push_back((self.first, chosen.written)),
            }
            self.first = self.first.next();
        }
    }

    pub(crate) fn get(&self, slot: Slot) -> Option<&Value> {
        self.find(slot).map(|chosen| &chosen.value)
    }

    /// Returns a value in memory that is not durable yet.
    pub(crate) fn unwritten(&self, slot: Slot, proved: WriteSequence) -> Option<&Value> {
        self.find(slot).filter(|chosen| chosen.written > proved).map(|chosen| &chosen.value)
    }

    fn find(&self, slot: Slot) -> Option<&Chosen> {
        if slot < self.first {
            return None;
        }
        self.tail.get(slot.distance_from(self.first) as usize)
    }

    /// Returns consecutive values from memory, up to `bytes_max`. The first value may exceed it.
    pub(crate) fn run(&self, from: Slot, through: Slot, bytes_max: usize) -> Vec<Value> {
        let mut values = Vec::new();
        let mut bytes = 0;
        let mut slot = from;
        while slot <= through
            && let Some(value) = self.get(slot)
        {
            bytes += VALUE_HEADER_LEN + value.encoded_len();
            if bytes > bytes_max && !values.is_empty() {
                break;
            }
            values.push(value.clone());
            slot = slot.next();
        }
        values
    }

    /// Returns whether [`Log::next_apply`] has nothing to do.
    #[inline]
    pub(crate) fn is_delivered(&self) -> bool {
        self.delivered >= self.committed() && self.evicted.is_empty()
    }

    /// Returns the next durable value to deliver, if the apply window has space. Rule D6.
    #[inline]
    pub(crate) fn next_apply(&mut self, proved: WriteSequence) -> NextApply {
        while let Some((last, written)) = self.evicted.front()
            && *written <= proved
        {
            self.loadable = *last;
            self.evicted.pop_front();
        }

        let slot = self.delivered.next();
        if slot > self.committed() || !self.has_capacity() {
            return NextApply::Nothing;
        }

        match self.find(slot) {
            Some(chosen) if chosen.written > proved => NextApply::Nothing,
            Some(chosen) => {
                let value = chosen.value.clone();
                self.mark_delivered(slot, &value);
                NextApply::Value(slot, value)
            }
            None if slot > self.loadable => NextApply::Nothing,
            None => NextApply::Load { from: slot, through: self.loadable },
        }
    }

    fn has_capacity(&self) -> bool {
        self.delivered_sizes.len() < self.window.slots_max
            && self.delivered_bytes < self.window.bytes_max
    }

    /// Marks a value as delivered. Returns false if it is not the next slot.
    pub(crate) fn mark_delivered(&mut self, slot: Slot, value: &Value) -> bool {
        if slot != self.delivered.next() {
            return false;
        }
        self.delivered = slot;
        self.delivered_sizes.push_back(value.encoded_len());
        self.delivered_bytes += value.encoded_len();
        true
    }

    /// Records that the state machine has applied every slot up to `through`.
    pub(crate) fn on_applied(&mut self, through: Slot) {
        assert!(through <= self.delivered, "only a delivered slot can be applied");
        while self.applied < through {
            self.applied = self.applied.next();
            self.delivered_bytes -=
                self.delivered_sizes.pop_front().expect("each delivered slot has a size");
        }
    }

    /// Drops the slots up to `through`.
    pub(crate) fn trim(&mut self, through: Slot) {
        assert!(through <= self.applied, "only applied slots can be trimmed");
        self.trimmed = self.trimmed.max(through);
        while self.first <= self.trimmed && !self.tail.is_empty() {
            self.pop_first();
        }
    }

    /// Moves every position to the slot of an installed snapshot and clears the tail.
    pub(crate) fn skip_to(&mut self, through: Slot) {
        assert!(through > self.committed(), "a snapshot must be ahead of the committed prefix");
        self.first = through.next();
        self.tail.clear();
        self.evicted.clear();
        self.loadable = through;
        self.tail_bytes = 0;
        self.delivered = through;
        self.delivered_sizes.clear();
        self.delivered_bytes = 0;
        self.applied = through;
        self.trimmed = through;
    }

    /// Returns the number of values that are delivered and not yet applied.
    pub(crate) fn being_applied(&self) -> usize {
        self.delivered_sizes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::learner::tests::value;

    fn sequence(number: u64) -> WriteSequence {
        (0..number).fold(WriteSequence::default(), |sequence, _| sequence.next())
    }

    /// Returns a log that keeps `values` values in memory and has an apply window of three slots.
    /// Slot n is durable with batch n / 2, rounded up.
    fn log(values: usize, through: u64) -> Log {
        let window = ApplyWindow { slots_max: 3, bytes_max: usize::MAX };
        let bytes = values * value(0).encoded_len();
        let mut log = Log::recovered(Slot::ZERO, Slot::ZERO, Slot::ZERO, bytes, window);
        for slot in 1..=through {
            let chosen = Chosen { value: value(slot), written: sequence(slot.div_ceil(2)) };
            log.push(Slot::new(slot), chosen);
        }
        log
    }

    fn delivered(slot: u64) -> NextApply {
        NextApply::Value(Slot::new(slot), value(slot))
    }

    /// A state machine gets each slot once, in order (L5), and none that a crash could take back
    /// (D6).
    #[test]
    fn delivers_in_order_and_reloads_evicted_values_once_durable() {
        let mut log = log(2, 5);
        assert_eq!(log.first(), Slot::new(4), "two values are left in memory");
        assert_eq!(log.evicted.len(), 2, "slots of one batch form one run");
        assert_eq!(log.next_apply(sequence(0)), NextApply::Nothing, "slot 1 is not durable");

        let load =
            |from, through| NextApply::Load { from: Slot::new(from), through: Slot::new(through) };
        assert_eq!(log.next_apply(sequence(1)), load(1, 2));
        assert!(!log.mark_delivered(Slot::new(2), &value(2)), "slot 1 comes first");
        assert!(log.mark_delivered(Slot::new(1), &value(1)));
        assert!(!log.mark_delivered(Slot::new(1), &value(1)), "each slot is delivered once");
        assert!(log.mark_delivered(Slot::new(2), &value(2)));
        assert_eq!(log.next_apply(sequence(1)), NextApply::Nothing, "slot 3 is not durable");
        assert_eq!(log.next_apply(sequence(2)), load(3, 3));
        assert!(log.mark_delivered(Slot::new(3), &value(3)));
        assert_eq!(log.next_apply(sequence(2)), NextApply::Nothing, "three wait to be applied");

        log.on_applied(Slot::new(1));
        assert_eq!((log.applied(), log.being_applied()), (Slot::new(1), 2));
        assert_eq!(log.next_apply(sequence(2)), delivered(4));

        log.on_applied(Slot::new(4));
        assert_eq!(log.next_apply(sequence(2)), NextApply::Nothing, "slot 5 is not durable");
        assert_eq!(log.next_apply(sequence(3)), delivered(5));
        assert_eq!(log.next_apply(sequence(3)), NextApply::Nothing, "nothing more is committed");
    }

    /// Delivery stops once the delivered bytes reach the limit.
    #[test]
    fn delivery_stops_at_the_apply_byte_limit() {
        let mut log = log(9, 4);
        log.window.bytes_max = value(0).encoded_len() + 1;
        assert_eq!(log.next_apply(sequence(9)), delivered(1));
        assert_eq!(log.next_apply(sequence(9)), delivered(2), "one byte was free");
        assert_eq!(log.next_apply(sequence(9)), NextApply::Nothing);
        log.on_applied(Slot::new(1));
        assert_eq!(log.next_apply(sequence(9)), delivered(3));

        log.window.bytes_max -= 1;
        log.on_applied(Slot::new(2));
        assert_eq!(log.next_apply(sequence(9)), NextApply::Nothing, "no byte is free");
    }

    #[test]
    fn page_has_at_least_one_value_and_respects_limits() {
        let log = log(3, 5);
        let page = |from, through, bytes_max| {
            log.run(Slot::new(from), Slot::new(through), bytes_max).len()
        };
        let one = VALUE_HEADER_LEN + value(0).encoded_len();
        assert_eq!([page(3, 5, 0), page(3, 5, one), page(3, 5, 2 * one - 1)], [1; 3]);
        assert_eq!([page(3, 5, 2 * one), page(3, 4, 9 * one), page(4, 9, 9 * one)], [2; 3]);
        assert_eq!(page(2, 5, 9 * one), 0, "slot 2 has left memory");
    }

    #[test]
    fn trim_drops_values_and_never_moves_back() {
        let mut log = log(9, 5);
        for _ in 0..3 {
            log.next_apply(sequence(9));
        }

        log.on_applied(Slot::new(3));
        log.trim(Slot::new(2));
        log.trim(Slot::new(1));
        assert_eq!((log.trimmed(), log.first()), (Slot::new(2), Slot::new(3)));
        assert_eq!((log.get(Slot::new(2)), log.get(Slot::new(3))), (None, Some(&value(3))));
        log.skip_to(Slot::new(8));
        assert_eq!(log.get(Slot::new(5)), None);

        let ends = (log.first(), log.delivered(), log.applied(), log.trimmed());
        assert_eq!(ends, (Slot::new(9), Slot::new(8), Slot::new(8), Slot::new(8)));
        log.push(Slot::new(9), Chosen { value: value(9), written: sequence(1) });
        assert_eq!(log.next_apply(sequence(1)), delivered(9));
    }
}
