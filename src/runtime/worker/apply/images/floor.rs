//! Moves the state of a restored or recovered group to its floor. Rule B13.

use std::panic::{AssertUnwindSafe, catch_unwind};

use paxos_core::ids::Slot;

use super::Untyped;
use crate::base::floor::next_slot_floor;
use crate::equal_states::visibility::{Refusal, Use};
use crate::runtime::mailbox::WorkerEvent;
use crate::types::error::{StopReason, panic_message};

impl Untyped {
    /// Skips the slots up to the floor, unless no snapshot may be made, and tells the driver.
    pub(in super::super) fn move_to_floor(&mut self) -> Result<(), StopReason> {
        // An interrupted attempt may have left the state at an earlier floor.
        let floor = next_slot_floor(self.applied.max(self.included), self.inbox.clock.wall());
        // Such a state would ignore the commands below that floor, so there is no way back.
        let may_stay = self.included <= self.applied;
        // The record of a state machine may be of such a floor, which no replay reaches.
        self.skip_machine_record();
        let reached = match self.inbox.shared.visibility.refusal(Use::Snapshot) {
            Some(refusal) if may_stay || refusal == Refusal::Incomplete => Err(refusal),
            _ => match self.skip_to_floor(floor) {
                Ok(()) => Ok(floor),
                Err(_) if self.inbox.shared.is_damaged() => Err(Refusal::Damaged),
                Err(reason) => return Err(reason),
            },
        };

        // The driver may have stopped already.
        let _ = self.events_tx.send(WorkerEvent::Floor(reached));
        Ok(())
    }

    fn skip_to_floor(&mut self, floor: Slot) -> Result<(), StopReason> {
        self.report_skipped();
        let mut machine = AssertUnwindSafe(&mut *self.machine);
        catch_unwind(move || machine.raise_floor(floor.number())).map_err(|panic| {
            let what = format!("as its floor was raised: {}", panic_message(panic.as_ref()));
            StopReason::Apply { slot: floor, what }
        })?;

        self.skip(floor);
        self.report_skipped();
        self.applied = floor;
        self.inbox.shared.unapplied.forget_through(floor);
        self.note_state_change(floor);
        // The driver must find the slot applied when it asks for the snapshot.
        self.inbox.shared.set_applied(floor);
        Ok(())
    }
}
