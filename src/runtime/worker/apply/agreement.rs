//! Tells which slots of tables no answer may show yet, because a repair could undo them. Rule H28.
//!
//! # Invariants
//!
//! - A digest leaves only once the tables are durable, so no other build computes its slot again.

use paxos_core::ids::Slot;

use super::Untyped;
use crate::equal_states::agreement::Opinion;
use crate::runtime::mailbox::AuditEvent;
use crate::types::error::StopReason;

/// In a backlog, so many slots share one sync.
const UNSENT_MAX: usize = 64;

/// Present from a build list whose voters have several builds, until one has all voters with one
/// build. An observer may run a program of its own for ever, so its build does not count.
#[derive(Default)]
pub(super) struct MixedBuilds {
    /// The last slot that has changed the tables since then.
    changed: Slot,
    /// The digests that wait for the next sync.
    unsent: Vec<(Slot, Opinion)>,
}

impl Untyped {
    /// Call it before each slot of audited tables.
    pub(super) fn note_builds(&mut self, slot: Slot) {
        let shared = &self.inbox.shared;
        let Some(skips) = shared.skips.get() else { return };
        let differ = skips.rules().builds_differ_at(slot, |id| shared.is_voter(id));
        let Some(differ) = differ else { return };

        // A list omits a voter that is down, and which may return with the other build.
        let were_mixed = shared.agreed.take_hint() || self.mixed.is_some();
        let omits_voter = || {
            let membership = shared.membership();
            membership.voters().iter().any(|voter| !skips.rules().is_listed_at(slot, voter.id))
        };
        if differ || were_mixed && omits_voter() {
            self.mixed.get_or_insert_default();
        } else if self.mixed.is_some() && !shared.is_diverged() {
            self.mixed = None;
            shared.agreed.advance(self.applied);
        }
    }

    pub(super) fn note_unagreed(&mut self, slot: Slot) {
        // The comparison at the start covers the earlier slots. Rule H18.
        if let Some(mixed) = &mut self.mixed
            && slot > self.inbox.shared.committed_at_start
        {
            mixed.changed = slot;
            self.inbox.shared.agreed.note_changed(slot);
        }
    }

    /// Returns the slot that must be agreed before an answer from the current tables may leave.
    pub(super) fn unagreed(&self) -> Option<Slot> {
        self.mixed
            .as_ref()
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

    /// Keeps the digest of the slot that was just applied.
    pub(super) fn note_opinion(&mut self) {
        let shared = &self.inbox.shared;
        let slot = self.applied;
        if slot >= self.included
            && slot > shared.committed_at_start
            && shared.replay_objection().is_none()
            && shared.skips.get().is_some_and(|skips| !skips.awaits_digest())
            && let Some(mixed) = &mut self.mixed
        {
            mixed.unsent.push((slot, self.machine.digest().map(|digest| digest.0)));
        }
    }

    pub(super) fn are_opinions_due(&self) -> bool {
        let unsent = self.mixed.as_ref().map_or(0, |mixed| mixed.unsent.len());
        unsent >= UNSENT_MAX || unsent > 0 && self.inbox.work.is_empty()
    }

    /// Syncs the tables, and then gives the driver the digests that have waited for that.
    pub(super) async fn send_opinions(&mut self) -> Result<(), StopReason> {
        let Some(mixed) = &mut self.mixed else { return Ok(()) };
        let unsent = core::mem::take(&mut mixed.unsent);
        let shared = &self.inbox.shared;
        if unsent.is_empty() || shared.is_incomplete() || shared.replay_objection().is_some() {
            return Ok(());
        }

        // Tables sync through their last command, so a slot without one costs no write.
        let slot = self.applied;
        let sync = self.machine.sync_state(Slot::ZERO).expect("tables can be synced");
        let synced =
            self.inbox.drive(sync).await.map_err(|what| StopReason::Apply { slot, what })?;
        if let Err(error) = synced {
            let reason = StopReason::SyncState { slot, error: error.into() };
            return self.after_failed_sync(reason).await;
        }

        for (slot, opinion) in unsent {
            self.notify_driver(AuditEvent::Opinion(slot, opinion));
        }
        Ok(())
    }

    /// Fails the reads that wait for the agreement on tables which a copy has replaced.
    pub(super) fn discard_unagreed(&mut self) {
        if let Some(slot) = self.unagreed() {
            self.inbox.shared.agreed.discard_through(slot);
            self.mixed = Some(MixedBuilds::default());
        }
    }
}
