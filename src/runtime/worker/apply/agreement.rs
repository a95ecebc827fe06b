//! Tells which slots of tables no answer may show yet, because a repair could undo them. Rule H28.

use paxos_core::ids::Slot;

use super::Untyped;
use crate::runtime::mailbox::AuditEvent;

/// Present while the last build list has another build than this replica's.
#[derive(Clone, Copy, Default)]
pub(super) struct MixedBuilds {
    /// The last slot that has changed the tables since then.
    changed: Slot,
}

impl Untyped {
    /// Call it before each slot of audited tables.
    pub(super) fn note_builds(&mut self, slot: Slot) {
        let Some(skips) = self.inbox.shared.skips.get() else { return };
        let differ = skips.rules().builds_differ_at(slot);
        match differ {
            Some(true) => self.mixed = self.mixed.or(Some(MixedBuilds::default())),
            Some(false) if self.mixed.is_some() && !self.inbox.shared.is_diverged() => {
                self.mixed = None;
                self.inbox.shared.agreed.advance(self.applied);
            }
            Some(false) | None => {}
        }
    }

    pub(super) fn note_unagreed(&mut self, slot: Slot) {
        // The comparison at the start covers the earlier slots. Rule H18.
        if let Some(mixed) = &mut self.mixed
            && slot > self.inbox.shared.committed_at_start
        {
            mixed.changed = slot;
        }
    }

    /// Returns the slot that must be agreed before an answer from the current tables may leave.
    pub(super) fn unagreed(&self) -> Option<Slot> {
        self.mixed
            .map(|mixed| mixed.changed)
            .filter(|slot| *slot > self.inbox.shared.agreed.get().agreed)
    }

    /// Returns the last slot whose replies may leave, if later ones must wait. Rules H22 and H28.
    pub(super) fn held_after(&self) -> Option<Slot> {
        let shared = &self.inbox.shared;
        let panic = shared.unconfirmed_panic().map(|slot| Slot::new(slot.number() - 1));
        let agreed = self.unagreed().map(|_| shared.agreed.get().agreed);
        panic.into_iter().chain(agreed).min()
    }

    /// Gives the driver the digest of the slot that was just applied.
    pub(super) fn send_opinion(&self) {
        let shared = &self.inbox.shared;
        let slot = self.applied;
        if slot >= self.included
            && slot > shared.committed_at_start
            && shared.replay_objection().is_none()
        {
            self.notify_driver(AuditEvent::Opinion(
                slot,
                self.machine.digest().map(|digest| digest.0),
            ));
        }
    }

    /// Fails the reads that wait for the agreement on tables which a copy has replaced.
    pub(super) fn discard_unagreed(&mut self) {
        if let Some(slot) = self.unagreed() {
            self.inbox.shared.agreed.discard_through(slot);
            self.mixed = Some(MixedBuilds::default());
        }
    }
}
