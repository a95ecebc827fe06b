//! Tells replies and reads whether most voters have had the tables that they come from. Rule H28.

use paxos_core::ids::Slot;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slots {
    pub(crate) agreed: Slot,
    /// A copy has replaced the tables of this slot before they were agreed.
    pub(crate) discarded: Slot,
}

#[derive(Debug, Default)]
pub(crate) struct Agreed(watch::Sender<Slots>);

impl Agreed {
    pub(crate) fn get(&self) -> Slots {
        *self.0.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Slots> {
        self.0.subscribe()
    }

    /// Returns whether the slot is later than the last agreed one.
    pub(crate) fn advance(&self, slot: Slot) -> bool {
        self.0.send_if_modified(|slots| {
            let is_later = slot > slots.agreed;
            slots.agreed = slots.agreed.max(slot);
            is_later
        })
    }

    pub(crate) fn discard_through(&self, slot: Slot) {
        self.0.send_modify(|slots| slots.discarded = slot);
    }
}
