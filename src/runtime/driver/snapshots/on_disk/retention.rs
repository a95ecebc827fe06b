//! Decides how much log, and which full images, a node whose state is on disk keeps for its peers.

use paxos_core::ids::{Slot, Time};

use super::OnDisk;
use crate::runtime::driver::Env;
use crate::runtime::driver::snapshots::log_budget::GRACE_TIMEOUTS;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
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
    pub(in super::super) fn lag_bytes_max(&self, options: &NodeOptions) -> u64 {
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

impl Snapshots {
    /// Records the peers' progress, and releases the pins that have reached a limit. The whole log
    /// is `excess_bytes` over its budget.
    fn refresh_pins(&mut self, deps: &Deps<'_>, excess_bytes: u64, now: Time) {
        let peers = deps.replica.peers().iter().copied();
        let stateless: Vec<_> =
            peers.filter(|peer| self.is_stateless(deps.leadership, *peer, now)).collect();
        let Some(on_disk) = &mut self.on_disk else { return };
        for (peer, prefix) in deps.replica.peer_prefixes() {
            // A peer without a state needs its image however far its log has come.
            if !(stateless.contains(&peer) && on_disk.pins.awaits_image(peer)) {
                on_disk.pins.on_prefix(peer, prefix, deps.replica.committed(), now);
            }
        }
        on_disk.pins.expire(deps.replica.peers(), self.trimmed, now);

        if let Some(slot) = on_disk.pinned(self.trimmed)
            && self.log.above(slot).max(excess_bytes) >= on_disk.pinned_bytes_max(&deps.env.options)
        {
            tracing::warn!(
                replica = deps.env.id.number(),
                slot = slot.number(),
                "cannot keep more log for a replica that catches up, so it will need another \
                 image; raise the snapshot rates, lower the load or enlarge the volume"
            );
            on_disk.pins.release();
            on_disk.releases = on_disk.releases.saturating_add(1);
        }
        self.senders.retain(|peer| {
            self.views.meta_for(peer).is_some()
                || on_disk.pins.images().any(|(reader, _)| reader == peer)
        });
    }

    /// Returns the lowest prefix of a member that should catch up from the log.
    fn lagging_prefix(&self, env: &Env, now: Time) -> Option<Slot> {
        let on_disk = self.on_disk.as_ref()?;
        let lowest = self.log.within(on_disk.lag_bytes_max(&env.options));
        on_disk.pins.lagging(lowest.max(self.trimmed), now)
    }

    /// Removes the full images that nobody uses, and returns the last slot that may be trimmed.
    pub(in super::super) fn prune_on_disk(&mut self, deps: &Deps<'_>, now: Time) -> Slot {
        self.refresh_pins(deps, 0, now);
        let Some(on_disk) = &self.on_disk else { return Slot::ZERO };

        let needed = [on_disk.pinned(self.trimmed), self.lagging_prefix(deps.env, now)];
        let through = self.trimmable(deps.log.reported(), None, &deps.env.options);
        let through = needed.into_iter().flatten().fold(through, Slot::min);

        let synced = self.shallow.as_ref().map_or(Slot::ZERO, |meta| meta.slot);
        let building = on_disk.building.iter().map(|building| building.meta.slot);
        let used = on_disk.pins.images().map(|(_, slot)| slot).chain(building);
        let below = used.fold(synced, Slot::min);
        let damaged = self.damaged.iter().map(|name| name.slot);
        if self.known.iter().map(|meta| meta.slot).chain(damaged).any(|slot| slot < below) {
            self.submit_snapshot_job(SnapshotJob::Remove { below, spared: None });
        }
        through
    }

    /// Lowers a trim that the journal asked for, so that lagging members need no image. A member
    /// loses that protection if it does not advance while the log is well over its budget.
    pub(in super::super) fn spare_peers(
        &mut self,
        deps: &Deps<'_>,
        through: Slot,
        excess_bytes: u64,
        now: Time,
    ) -> Slot {
        self.refresh_pins(deps, excess_bytes, now);
        let Some(prefix) = self.lagging_prefix(deps.env, now) else { return through };
        let Some(on_disk) = &mut self.on_disk else { return through };

        on_disk.blocked.take_if(|(blocked, _)| *blocked != prefix);
        let is_stuck = prefix == self.trimmed && {
            // The request may have crossed the latest trim, so a later one must confirm it.
            let (_, since) = on_disk.blocked.get_or_insert((prefix, now));
            now.since(*since) >= deps.env.config.election_timeout * GRACE_TIMEOUTS
        };

        let excess_max = if is_stuck { 1 } else { on_disk.pinned_bytes_max(&deps.env.options) };
        if excess_bytes < excess_max { through.min(prefix) } else { through }
    }
}
