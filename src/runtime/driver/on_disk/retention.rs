//! Decides how much log, and which full images, a node whose state is on disk keeps for its peers.

use paxos_core::ids::{Slot, Time};

use super::OnDisk;
use crate::runtime::driver::Driver;
use crate::runtime::driver::log_budget::GRACE_TIMEOUTS;
use crate::runtime::mailbox::SnapshotJob;
use crate::types::options::NodeOptions;

/// The log after an image may grow to this many times the state, or to [`PINNED_BYTES_MIN`].
const PINNED_PER_STATE: u64 = 4;
const PINNED_BYTES_MIN: u64 = 4 << 30;
const DOUBLINGS_MAX: u32 = 4;
/// A state of unknown size counts as this many trim reserves.
const RESERVES_IF_UNKNOWN: u64 = 16;

impl OnDisk {
    /// Returns the amount of log that is as costly to send as an image.
    fn lag_bytes_max(&self, options: &NodeOptions) -> u64 {
        let reserve = options.trim_reserve_bytes;
        match self.state_bytes {
            0 => self.image_bytes.max(reserve.saturating_mul(RESERVES_IF_UNKNOWN)),
            bytes => bytes.max(reserve),
        }
    }

    fn pinned_bytes_max(&self, options: &NodeOptions) -> u64 {
        let bytes = self.lag_bytes_max(options).saturating_mul(PINNED_PER_STATE);
        bytes.max(PINNED_BYTES_MIN).saturating_mul(1 << self.releases.min(DOUBLINGS_MAX))
    }
}

impl Driver {
    /// Records the peers' progress, and releases the pins that have reached a limit. The whole log
    /// is `excess_bytes` over its budget.
    fn refresh_pins(&mut self, excess_bytes: u64, now: Time) {
        let peers = self.replica.peers().iter().copied();
        let stateless: Vec<_> = peers.filter(|peer| self.is_stateless(*peer, now)).collect();
        let snapshots = &mut self.snapshots;
        let Some(on_disk) = &mut snapshots.on_disk else { return };
        for (peer, prefix) in self.replica.peer_prefixes() {
            // A peer without a state needs its image however far its log has come.
            if !(stateless.contains(&peer) && on_disk.pins.awaits_image(peer)) {
                on_disk.pins.on_prefix(peer, prefix, self.replica.committed(), now);
            }
        }
        on_disk.pins.expire(self.replica.peers(), snapshots.trimmed, now);

        if let Some(slot) = on_disk.pinned(snapshots.trimmed)
            && snapshots.log.above(slot).max(excess_bytes)
                >= on_disk.pinned_bytes_max(&self.options)
        {
            tracing::warn!(
                replica = self.id.number(),
                slot = slot.number(),
                "cannot keep more log for a replica that catches up, so it will need another \
                 image; raise the snapshot rates, lower the load or enlarge the volume"
            );
            on_disk.pins.release();
            on_disk.releases = on_disk.releases.saturating_add(1);
        }
        snapshots.senders.retain(|peer| {
            snapshots.views.meta_for(peer).is_some()
                || on_disk.pins.images().any(|(reader, _)| reader == peer)
        });
    }

    /// Returns the lowest prefix of a member that should catch up from the log.
    fn lagging_prefix(&self, now: Time) -> Option<Slot> {
        let snapshots = &self.snapshots;
        let on_disk = snapshots.on_disk.as_ref()?;
        let lowest = snapshots.log.within(on_disk.lag_bytes_max(&self.options));
        on_disk.pins.lagging(lowest.max(snapshots.trimmed), now)
    }

    /// Removes the full images that nobody uses, and returns the last slot that may be trimmed.
    pub(in crate::runtime::driver) fn prune_on_disk(&mut self, now: Time) -> Slot {
        self.refresh_pins(0, now);
        let snapshots = &self.snapshots;
        let Some(on_disk) = &snapshots.on_disk else { return Slot::ZERO };

        let needed = [on_disk.pinned(snapshots.trimmed), self.lagging_prefix(now)];
        let through = snapshots.trimmable(self.intake.reported, None, &self.options);
        let through = needed.into_iter().flatten().fold(through, Slot::min);

        let synced = snapshots.shallow.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
        let building = on_disk.building.iter().map(|building| building.meta.slot);
        let used = on_disk.pins.images().map(|(_, slot)| slot).chain(building);
        let below = used.fold(synced, Slot::min);
        let damaged = snapshots.damaged.iter().map(|name| name.slot);
        if snapshots.known.iter().map(|meta| meta.slot).chain(damaged).any(|slot| slot < below) {
            self.submit_snapshot_job(SnapshotJob::Remove { below, spared: None });
        }
        through
    }

    /// Lowers a trim that the journal asked for, so that lagging members need no image. A member
    /// loses that protection if it does not advance while the log is well over its budget.
    pub(in crate::runtime::driver) fn spare_peers(
        &mut self,
        through: Slot,
        excess_bytes: u64,
        now: Time,
    ) -> Slot {
        self.refresh_pins(excess_bytes, now);
        let Some(prefix) = self.lagging_prefix(now) else { return through };
        let Some(on_disk) = &mut self.snapshots.on_disk else { return through };

        on_disk.blocked.take_if(|(blocked, _)| *blocked != prefix);
        let is_stuck = prefix == self.snapshots.trimmed && {
            // The request may have crossed the latest trim, so a later one must confirm it.
            let (_, since) = on_disk.blocked.get_or_insert((prefix, now));
            now.since(*since) >= self.config.election_timeout * GRACE_TIMEOUTS
        };

        let excess_max = if is_stuck { 1 } else { on_disk.pinned_bytes_max(&self.options) };
        if excess_bytes < excess_max { through.min(prefix) } else { through }
    }
}
