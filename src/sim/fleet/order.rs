//! Compares the order of the clients' history with that of the log.

use paxos_core::ids::Slot;
use paxos_core::sim::linear::Outcome;

use super::SimFleet;
use crate::types::machine::StateMachine;

impl<M: StateMachine> SimFleet<M> {
    fn place_of(&self, index: usize) -> Option<(Slot, usize)> {
        self.common.ledger.place_of(self.numbers[index]?)
    }

    /// Returns the history indexes of the applied commands, in log order.
    pub(super) fn log(&self) -> Vec<usize> {
        let place = |index| Some((self.place_of(index)?, index));
        let mut log: Vec<_> = (0..self.numbers.len()).filter_map(place).collect();
        log.sort_unstable();
        log.into_iter().map(|(_, index)| index).collect()
    }

    /// Checks that a command answered before another was sent precedes it in the log.
    pub(super) fn check_order(&self) -> Result<(), String> {
        let slot = |index: usize| Some(self.place_of(index)?.0);
        let operations = self.history.operations();
        let mut ends: Vec<(u64, Slot)> = Vec::new();
        for (index, operation) in operations.iter().enumerate() {
            if let (Outcome::Returned { at, .. }, Some(slot)) = (&operation.outcome, slot(index)) {
                ends.push((*at, slot));
            }
        }

        ends.sort_unstable();
        let mut ends = ends.into_iter().peekable();
        let mut highest = Slot::ZERO;

        // The history is ordered by invocation time.
        for (index, operation) in operations.iter().enumerate() {
            while let Some((_, slot)) = ends.next_if(|(at, _)| *at < operation.invoked) {
                highest = highest.max(slot);
            }
            if let Some(slot) = slot(index)
                && slot <= highest
            {
                return Err(format!(
                    "a command in {slot} was sent after the reply to one in {highest}"
                ));
            }
        }
        Ok(())
    }
}
