//! Makes a snapshot that is requested of a leader include the writes that its followers have answered.
//!
//! A follower can commit a slot before the leader does (rule L7). The wait for such a slot is limited,
//! because a snapshot must also be possible without a quorum.

use paxos_core::ids::{Slot, Time};
use paxos_core::replica::Replica;
use paxos_core::snapshot::SnapshotMeta;

use super::{Deps, Snapshots};
use crate::runtime::driver::Env;
use crate::runtime::mailbox::SnapshotRequest;

/// A request that waits until `slot` is committed, or for its deadline.
pub(super) struct HeldSnapshotRequest {
    request: SnapshotRequest,
    slot: Slot,
    deadline: Time,
}

impl Snapshots {
    /// Returns the durable snapshot of exactly this slot, full or shallow.
    pub(crate) fn snapshot_of(&self, slot: Slot) -> Option<SnapshotMeta> {
        self.held(slot).filter(|meta| meta.slot == slot).cloned()
    }

    pub(crate) fn on_snapshot_request(
        &mut self,
        deps: &Deps<'_>,
        request: SnapshotRequest,
        now: Time,
    ) {
        let slot = deps.replica.shared_through();
        let deadline = now.after(deps.env.config.election_timeout);
        self.held_requests.push(HeldSnapshotRequest { request, slot, deadline });
        self.release_snapshot_requests(deps.env, deps.replica, now);
    }

    #[inline]
    pub(crate) fn release_snapshot_requests(&mut self, env: &Env, replica: &Replica, now: Time) {
        // A leader with open slots has a timer running, so the deadline needs none of its own.
        while let Some(held) = self.held_requests.first()
            && (held.slot.min(replica.shared_through()) <= replica.committed()
                || held.deadline <= now)
        {
            let held = self.held_requests.remove(0);
            self.queue_snapshot(env, replica, held.request);
        }
    }
}
