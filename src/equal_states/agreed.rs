//! Tells replies and reads whether most voters have had the tables that they come from. Rule H28.

use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use paxos_core::ids::Slot;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slots {
    pub(crate) agreed: Slot,
    /// A copy has replaced the tables of this slot before they were agreed.
    pub(crate) discarded: Slot,
}

#[derive(Debug, Default)]
pub(crate) struct Agreed {
    slots: watch::Sender<Slots>,
    has_hint: AtomicBool,
    /// The last slot that has changed the tables while builds differed.
    changed: AtomicU64,
}

impl Agreed {
    pub(crate) fn get(&self) -> Slots {
        *self.slots.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Slots> {
        self.slots.subscribe()
    }

    /// Returns whether the slot is later than the last agreed one.
    pub(crate) fn advance(&self, slot: Slot) -> bool {
        self.slots.send_if_modified(|slots| {
            let is_later = slot > slots.agreed;
            slots.agreed = slots.agreed.max(slot);
            is_later
        })
    }

    /// Call it before the slot is published as applied.
    pub(crate) fn note_changed(&self, slot: Slot) {
        self.changed.store(slot.number(), Ordering::Release);
    }

    /// Returns whether the outcomes of an applied slot still wait for the agreement.
    pub(crate) fn is_awaited(&self, slot: Slot) -> bool {
        slot.number() <= self.changed.load(Ordering::Acquire) && slot > self.get().agreed
    }

    pub(crate) fn discard_through(&self, slot: Slot) {
        self.slots.send_modify(|slots| slots.discarded = slot);
    }

    /// Notes a sign that builds have differed, for a replica that may have missed that build list.
    pub(crate) fn hint(&self) {
        self.has_hint.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_hint(&self) -> bool {
        self.has_hint.swap(false, Ordering::Relaxed)
    }
}
