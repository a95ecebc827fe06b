//! Tells the rule on showing state when the voters' builds differ, and gives the driver the digests
//! that the replicas then compare. Rule H28.
//!
//! # Invariants
//!
//! - A digest leaves only once the tables are durable, so no other build computes its slot again.

use paxos_core::ids::Slot;

use super::Untyped;
use crate::equal_states::visibility::Use;
use crate::runtime::mailbox::AuditEvent;
use crate::types::error::StopReason;

/// In a backlog, so many slots share one sync.
const UNSENT_MAX: usize = 64;

impl Untyped {
    /// Call it before each slot.
    #[inline]
    pub(in super::super) fn note_builds(&mut self, slot: Slot) {
        if self.inbox.shared.skips().is_some() {
            self.read_build_list(slot);
        }
    }

    fn read_build_list(&mut self, slot: Slot) {
        let shared = &self.inbox.shared;
        let Some(rules) = shared.skips().map(|skips| skips.rules()) else { return };
        // An observer may run a program of its own for ever, so its build does not count.
        let has_two_builds = rules.builds_differ_at(slot, |id| shared.is_voter(id)) == Some(true);
        if !(has_two_builds || self.guard.sends_digests || shared.visibility.is_guarded()) {
            return;
        }

        let (omits_voter, has_peer) = shared.published(|published| {
            let voters = published.membership.voters();
            (voters.iter().any(|voter| !rules.is_listed_at(slot, voter.id)), voters.len() > 1)
        });
        let is_awaited =
            shared.visibility.change(|facts| facts.on_build_list(has_two_builds, omits_voter));
        // The digests go on until the next check. When a voter is removed, the replicas find the builds
        // equal at different slots, and the last of them still needs the others' digests.
        self.guard.sends_digests = is_awaited || self.guard.sends_digests && has_peer;
    }

    #[inline]
    pub(in super::super) fn note_unagreed(&mut self, slot: Slot) {
        // The comparison at the start covers the earlier slots. Rule H18.
        let shared = &self.inbox.shared;
        if shared.visibility.is_guarded() && slot > shared.committed_at_start {
            shared.visibility.change(|facts| facts.on_changed(slot));
        }
    }

    /// Keeps the digest of the slot that was just applied.
    #[inline]
    pub(in super::super) fn note_digest(&mut self) {
        let shared = &self.inbox.shared;
        let slot = self.applied;
        if self.guard.sends_digests
            && slot >= self.included
            && slot > shared.committed_at_start
            && !shared.visibility.refuses(Use::Snapshot)
            && shared.skips().is_some_and(|skips| !skips.awaits_digest())
        {
            self.guard.unsent.push((slot, self.machine.digest().map(|digest| digest.0)));
        }
    }

    #[inline]
    pub(in super::super) fn are_digests_due(&self) -> bool {
        let unsent = self.guard.unsent.len();
        unsent >= UNSENT_MAX || unsent > 0 && self.inbox.work.is_empty()
    }

    /// Syncs the tables, and then gives the driver the digests that have waited for that.
    pub(in super::super) async fn send_digests(&mut self) -> Result<(), StopReason> {
        let unsent = core::mem::take(&mut self.guard.unsent);
        if unsent.is_empty() || self.inbox.shared.visibility.refuses(Use::Snapshot) {
            return Ok(());
        }

        // Tables sync through their last command, so a slot without one costs no write.
        let slot = self.applied;
        let sync = self.machine.sync_state(Slot::ZERO).expect("tables can be synced");
        let synced = self.inbox.drive(sync).await.map_err(|panic| panic.in_slot(slot))?;
        if let Err(error) = synced {
            let reason = StopReason::SyncState { slot, error: error.into() };
            return self.after_failed_sync(reason).await;
        }

        for (slot, digest) in unsent {
            self.notify_driver(AuditEvent::Tables(slot, digest));
        }
        Ok(())
    }
}
