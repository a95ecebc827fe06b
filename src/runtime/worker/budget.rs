//! Decides when a journal asks groups to trim: by the configured budget, and by the disk's space.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use paxos_core::durable::Write;
use paxos_core::ids::GroupId;
use paxos_core::port::{DiskSpace, Headroom, Storage};
use paxos_env::time;

use crate::types::metrics::Meters;

/// The log's size is checked this many times while a budget's worth of bytes is written.
const CHECKS_PER_BUDGET: u64 = 32;
/// The time between checks while the disk is low or full, when little or nothing is written.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// On a low disk, snapshots that only release deleted data are at least this far apart, and longer
/// if they would exceed the rate.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_BYTES_PER_SECOND: u64 = 8 << 20;
/// The approximate size of a record without its value.
const RECORD_BYTES: usize = 64;

/// Estimates the size of a record in the log.
pub(crate) fn record_bytes(write: &Write) -> usize {
    if let Write::Accepted { value, .. } | Write::Chosen { value, .. } = write {
        return RECORD_BYTES + value.encoded_len();
    }
    RECORD_BYTES
}

#[derive(Debug, Default)]
pub(crate) struct LogBudget {
    configured: u64,
    /// Bytes written since the last check.
    unchecked_bytes: u64,
    /// The storage's report at the last check.
    headroom: Option<Headroom>,
    /// The time of the next check, while the disk is low or full.
    check_at: Option<Instant>,
    /// The earliest time at which all groups are asked to trim again.
    release_at: Option<Instant>,
}

impl LogBudget {
    pub(crate) fn new(configured: u64) -> Self {
        Self { configured, ..Self::default() }
    }

    pub(crate) fn on_written(&mut self, bytes: usize) {
        self.unchecked_bytes += bytes as u64;
    }

    /// Returns how long an idle journal may wait. It then refreshes the storage's report with an
    /// empty write.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.check_at.map(|at| at.saturating_duration_since(time::now()))
    }

    fn bytes_max(&self) -> u64 {
        self.headroom.map_or(u64::MAX, |headroom| headroom.log_bytes_max).min(self.configured)
    }

    /// Returns the space for making snapshots, and that for receiving them, beside the largest of each.
    /// Together they get as much as the log.
    pub(crate) fn snapshot_bytes_max(&self) -> u64 {
        self.headroom.map_or(u64::MAX, |room| room.log_bytes_max / 2)
    }

    /// Returns by how much the log exceeds its budget, rounded down to 0 or to half the budget times
    /// a power of two. Returns `u64::MAX` if the disk allows no more.
    pub(crate) fn excess_bytes(&self, storage: &dyn Storage) -> u64 {
        let exceeds = |bytes: u64| !storage.groups_to_trim(bytes).is_empty();
        if storage.room() == DiskSpace::Full
            || self.headroom.is_some_and(|room| exceeds(room.log_bytes_max.saturating_mul(2)))
        {
            return u64::MAX;
        }

        let budget = self.bytes_max();
        let steps = core::iter::successors(Some(budget / 2 + 1), |step| step.checked_mul(2));
        steps.take_while(|step| exceeds(budget.saturating_add(*step))).last().unwrap_or(0)
    }

    pub(crate) fn is_due(&self, storage: &dyn Storage) -> bool {
        let headroom = storage.headroom();
        self.unchecked_bytes > self.bytes_max() / CHECKS_PER_BUDGET
            || headroom != self.headroom
            || self.timeout().map_or_else(
                || headroom.is_some() && storage.room() == DiskSpace::Full,
                |left| left.is_zero(),
            )
    }

    /// Returns the groups that should trim, and publishes whether the disk is low.
    pub(crate) fn check(&mut self, storage: &dyn Storage, meters: &Meters) -> Vec<GroupId> {
        self.unchecked_bytes = 0;
        self.check_at = None;
        self.headroom = storage.headroom();
        let Some(Headroom { is_low, snapshot_bytes, .. }) = self.headroom else {
            return storage.groups_to_trim(self.configured);
        };

        match (meters.is_disk_low.swap(is_low, Ordering::Relaxed), is_low) {
            (false, true) => tracing::warn!(
                "the disk is low: enlarge the volume, or delete data through the service"
            ),
            (true, false) => tracing::info!("the disk is no longer low"),
            _ => {}
        }

        let now = time::now();
        let is_full = storage.room() == DiskSpace::Full;
        self.check_at = (is_low || is_full).then(|| now + CHECK_INTERVAL);

        // Deletions hardly grow the log, and free nothing until a snapshot replaces the last.
        if is_low && self.release_at.is_none_or(|at| now >= at) {
            let writing = Duration::from_secs(snapshot_bytes / RELEASE_BYTES_PER_SECOND);
            self.release_at = Some(now + RELEASE_INTERVAL.max(writing));
            return storage.groups_to_trim(0);
        }
        storage.groups_to_trim(if is_full { 1 } else { self.bytes_max() })
    }
}
