//! The parts of a driver that the simulator inspects or intercepts.

use paxos_core::ids::Slot;
use paxos_core::replica::Replica;

use crate::runtime::driver::Driver;
use crate::runtime::mailbox::ApplySender;

impl Driver {
    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(crate) fn campaign_now(&mut self) {
        self.replica.campaign_now(self.shared.clock.now());
    }

    /// Redirects the messages for the apply task to `tap`, and returns the original sender.
    pub(crate) fn tap_applier(&mut self, tap: ApplySender) -> ApplySender {
        core::mem::replace(&mut self.apply_tx, tap)
    }

    /// Returns the last slot delivered to the apply task.
    pub(crate) fn delivered(&self) -> Slot {
        self.intake.delivered
    }

    /// Returns the lowest slot that this node proposed and still counts as in flight.
    pub(crate) fn oldest_in_flight(&self) -> Option<Slot> {
        self.rounds.front().map(|round| round.slot)
    }

    /// Returns whether no command or read is queued or forwarded.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
            && self.reads.is_empty()
            && self.quorum_reads.is_empty()
            && self.queue.forwarded_bytes() == 0
            && self.forwarder.unanswered() == 0
    }
}
