//! Trims the log, and removes the snapshots that nobody needs.
//!
//! The log is trimmed only after a snapshot is durable, and keeps a tail.

use paxos_core::ids::{Slot, Time};
use paxos_core::snapshot::SnapshotMeta;

use super::{Deps, Snapshots};
use crate::runtime::mailbox::SnapshotJob;
use crate::types::error::TrimLogError;

impl Snapshots {
    /// Trims through the given slot, or through the newest snapshot. Rule N1.
    pub(crate) fn trim_on_request(
        &mut self,
        deps: &mut Deps<'_>,
        through: Option<Slot>,
    ) -> Result<Slot, TrimLogError> {
        if self.jobs_tx.is_none() {
            return Err(TrimLogError::NotSupported);
        }

        // A peer's snapshot counts only once the state machine has restored it.
        let snapshot = self.newest_held(deps.log.reported()).unwrap_or(Slot::ZERO);
        let asked = through.unwrap_or(snapshot);
        let refused = TrimLogError::NotIncluded { asked, snapshot };
        if asked > snapshot || deps.replica.trim(asked).is_err() {
            return Err(refused);
        }

        if asked > self.trimmed {
            // A host asks a group whose state is on disk every few seconds.
            if self.on_disk.is_none() {
                tracing::info!(
                    replica = deps.env.id.number(),
                    through = %asked,
                    "trimmed the log on request"
                );
            }
            self.trimmed = asked;
            self.log.forget(asked);
        }
        Ok(self.trimmed)
    }

    /// Removes the snapshots that no peer is reading, below the `newest` that the state machine includes.
    pub(super) fn remove_older(&mut self, deps: &Deps<'_>, newest: Slot, now: Time) {
        self.senders.forget_silent(now);

        // Removing an image that a peer is reading would restart its download, perhaps forever.
        let below = self.senders.lowest().map_or(newest, |slot| slot.min(newest));
        let shallow = self.shallow.take_if(|meta| meta.slot < below);
        let spared = self.spared(deps, newest);
        let is_unused = |meta: &SnapshotMeta| meta.slot < below && Some(meta.slot) != spared;
        // The store counts the space of an older image as free until it hears that the image stays.
        let is_news = core::mem::replace(&mut self.pruned_for, newest) != newest;
        if is_news && self.known.len() > 1 || shallow.is_some() || self.known.iter().any(is_unused)
        {
            self.submit_snapshot_job(SnapshotJob::Remove { below, spared });
        }
    }

    /// Removes old snapshots, and returns the last slot that may be trimmed.
    fn prune(&mut self, deps: &Deps<'_>, now: Time) -> Slot {
        let Some(newest) = self.newest_held(deps.log.reported()) else { return Slot::ZERO };
        self.remove_older(deps, newest, now);

        let lowest_peer_prefix = deps.replica.peer_prefixes().map(|(_, prefix)| prefix).min();
        self.trimmable(deps.log.reported(), lowest_peer_prefix, &deps.env.options)
    }

    /// Removes unused snapshots and trims the log, keeping a tail and the slots that peers need.
    pub(super) fn trim_and_prune(&mut self, deps: &mut Deps<'_>, now: Time) {
        self.checked_at = now;
        let is_on_disk = self.on_disk.is_some();
        let through =
            if is_on_disk { self.prune_on_disk(deps, now) } else { self.prune(deps, now) };
        if through <= self.trimmed {
            return;
        }

        match deps.replica.trim(through) {
            Ok(()) => {
                tracing::debug!(replica = deps.env.id.number(), %through, "trimmed the log");
                self.trimmed = through;
                self.log.forget(through);
            }
            Err(error) => {
                tracing::warn!(replica = deps.env.id.number(), %through, %error, "cannot trim the log");
            }
        }
    }
}
