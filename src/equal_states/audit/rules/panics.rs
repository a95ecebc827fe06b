//! Asks for the comparison that tables wait for after a command has panicked. Rule H22.
//!
//! # Invariants
//!
//! - Time never ends this wait. It only makes the replica unready.

use paxos_core::ids::{Slot, Time};

use super::{Audit, Group};

#[derive(Debug)]
pub(super) struct PanicWait {
    slot: Slot,
    began: Time,
    pub(super) ask_at: Time,
    is_overdue: bool,
}

impl Audit {
    /// Returns whether a missing comparison makes the replica unready.
    pub(crate) fn is_unready(&self) -> bool {
        self.status.is_unverified() || self.panic_wait.as_ref().is_some_and(|wait| wait.is_overdue)
    }

    pub(super) fn tend_panic(&mut self, group: &impl Group, now: Time) {
        let wait = self.panic_wait.take();
        // A verdict decides when a diverged replica serves.
        let Some(slot) = self.status.unconfirmed_panic().filter(|_| !self.status.is_diverged())
        else {
            return;
        };

        let new = PanicWait { slot, began: now, ask_at: now, is_overdue: false };
        let mut wait = wait.filter(|wait| wait.slot == slot).unwrap_or(new);
        wait.is_overdue = now.since(wait.began) >= group.timeouts().request / 2;
        if wait.ask_at <= now {
            wait.ask_at = now.after(group.timeouts().heartbeat);
            // With the applied slot, it would restart a check whose report is on its way.
            self.request_check(group, slot);
        }
        self.panic_wait = Some(wait);
    }
}
