//! Makes a snapshot that is requested of a leader include the writes that its followers have answered.
//!
//! A follower can commit a slot before the leader does (rule L7). The wait for such a slot is limited,
//! because a snapshot must also be possible without a quorum.

use paxos_core::ids::{Slot, Time};

use crate::runtime::driver::Driver;
use crate::runtime::mailbox::SnapshotRequest;

/// A request that waits until `slot` is committed, or for its deadline.
pub(super) struct HeldSnapshotRequest {
    request: SnapshotRequest,
    slot: Slot,
    deadline: Time,
}

impl Driver {
    pub(super) fn on_snapshot_request(&mut self, request: SnapshotRequest, now: Time) {
        let slot = self.replica.shared_through();
        let deadline = now.after(self.config.election_timeout);
        self.snapshot_requests.push(HeldSnapshotRequest { request, slot, deadline });
        self.release_snapshot_requests(now);
    }

    pub(super) fn release_snapshot_requests(&mut self, now: Time) {
        // A leader with open slots has a timer running, so the deadline needs none of its own.
        while let Some(held) = self.snapshot_requests.first()
            && (held.slot.min(self.replica.shared_through()) <= self.replica.committed()
                || held.deadline <= now)
        {
            let held = self.snapshot_requests.remove(0);
            self.queue_snapshot(held.request);
        }
    }
}
