//! Divides a disk between the log and the snapshots that allow it to be trimmed
//! (docs/formats/log.md, "Disk space").
//!
//! # Invariants
//!
//! - With ample space, the disk is measured only when a segment is added or freed, or the images have
//!   grown by as much.
//! - Waiting for a trim is limited in time, so the reserve alone never stops a log for good.

use std::time::{Duration, Instant};

use paxos_core::port::{DiskSpace, Headroom};
use paxos_env::time;

use super::Log;
use crate::fs::FileSystem;
use crate::index::Group;
use crate::snapshots::Snapshots;

/// Segments are made smaller until a disk holds this many, but not below [`FITTED_BYTES_MIN`].
const SEGMENTS_PER_DISK: u64 = 32;
const FITTED_BYTES_MIN: u64 = 1 << 20;
/// The log may take one of this many parts of the unclaimed space. If all its commands add data, the
/// next two snapshots take two more.
const LOG_SHARE: u64 = 4;
/// The disk is low with fewer segments' worth of unclaimed space.
const LOW_SEGMENTS: u64 = 6;
/// It is also low this close to the reserve, so that applications hold back before the log pauses.
const WARNING_SEGMENTS: u64 = 3;
/// The reserve allows for a state that grew by this many segments, or by a quarter if that is more.
const GROWTH_SEGMENTS: u64 = 8;
/// How long commands are refused in the hope of a trim, for each segment taken from the reserve.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The time between measurements of a disk that is low or full.
const MEASURE_INTERVAL: Duration = Duration::from_millis(40);

/// Returns the segment size for a disk of `total_bytes`.
pub(crate) fn fit_segment(configured: u64, total_bytes: Option<u64>) -> u64 {
    let fitted = total_bytes.map(|total| (total / SEGMENTS_PER_DISK).max(FITTED_BYTES_MIN));
    fitted.map_or(configured, |fitted| configured.min(1 << fitted.ilog2()))
}

/// The disk usage of the snapshot store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SnapshotUsage {
    /// The size of the two largest groups' snapshots, which may be replaced at the same time.
    pub(crate) largest: u64,
    /// The space that is free again once the images in progress have replaced the old ones.
    pub(crate) transient: u64,
}

/// The latest measurement of a disk of known size.
#[derive(Debug, Default)]
pub(super) struct Space {
    total_bytes: u64,
    headroom: Option<Headroom>,
    snapshots: SnapshotUsage,
    /// Whether `snapshots` is out of date, because the store was busy.
    is_partial: bool,
    /// The store's activity at the last measurement.
    activity: u64,
    /// The oldest and the newest segment.
    segments: (u64, u64),
    measured_at: Option<Instant>,
    shortage: Shortage,
}

/// Whether the log has grown into the reserve.
#[derive(Clone, Copy, Debug, Default)]
enum Shortage {
    #[default]
    None,
    PausedUntil(Instant),
    /// The pause has ended without a trim, and the log may fill its open segment.
    Resumed,
}

impl Space {
    pub(super) fn new(total_bytes: u64) -> Self {
        Self { total_bytes, ..Self::default() }
    }

    fn note_shortage(&mut self, is_short: bool, has_grown: bool, now: Instant) {
        self.shortage = match self.shortage {
            _ if !is_short => Shortage::None,
            Shortage::PausedUntil(end) if now < end => Shortage::PausedUntil(end),
            Shortage::PausedUntil(_) => Shortage::Resumed,
            Shortage::Resumed if !has_grown => Shortage::Resumed,
            Shortage::None | Shortage::Resumed => Shortage::PausedUntil(now + PAUSE_MAX),
        };
    }

    fn is_paused(&self) -> bool {
        matches!(self.shortage, Shortage::PausedUntil(_))
    }
}

impl<F: FileSystem> Log<F> {
    pub(crate) fn room(&self) -> DiskSpace {
        let is_paused = self.space.as_ref().is_some_and(Space::is_paused);
        if is_paused || self.spares.is_full() { DiskSpace::Full } else { DiskSpace::Ample }
    }

    pub(crate) fn headroom(&self) -> Option<Headroom> {
        self.space.as_ref()?.headroom
    }

    /// Measures the disk if that is due.
    pub(crate) fn measure_space(&mut self, snapshots: &Snapshots<F>) {
        let is_full = self.room() == DiskSpace::Full;
        let Some(space) = &mut self.space else { return };
        let is_tight = is_full || space.headroom.is_some_and(|headroom| headroom.is_low);
        let is_due = space.segments != (self.segments.oldest(), self.current.sequence)
            || (is_tight && space.measured_at.is_none_or(|at| time::since(at) >= MEASURE_INTERVAL));
        let activity = snapshots.activity();
        if !is_due && !space.is_partial && activity - space.activity < self.spares.size() {
            return;
        }

        let usage = snapshots.usage();
        space.activity = activity;
        space.is_partial = usage.is_none();
        space.snapshots = usage.unwrap_or(space.snapshots);
        if (is_due || usage.is_some())
            && let Some(free) = self.fs.free_bytes(&self.dir)
        {
            self.divide_space(free, time::now());
        }
    }

    fn divide_space(&mut self, free: u64, now: Instant) {
        let Some(space) = &mut self.space else { return };
        let SnapshotUsage { largest, transient } = space.snapshots;
        let segment = self.spares.size();
        let log: u64 = self.segments.iter().map(|segment| segment.size).sum();

        let reserve = largest + log.min((GROWTH_SEGMENTS * segment).max(largest / 4)) + segment;
        if free < 2 * reserve {
            self.spares.release_recycled();
        }

        // The space for snapshots once the spares are complete and obsolete files are gone.
        let usable = free.saturating_add(transient + self.spares.bytes());
        let usable = usable.saturating_sub(self.spares.wanted_bytes());
        // A paused log takes no votes, so it cannot count on undecided slots being committed.
        let can_trim = || {
            let undecided = self.groups.values().filter_map(Group::oldest_undecided_segment).min();
            self.segments.before(undecided.unwrap_or(self.current.sequence)) >= 2 * segment
        };
        // If a snapshot is far from fitting, a pause would only delay the commands that delete.
        let is_worth_pausing = usable >= largest || usable < GROWTH_SEGMENTS * segment;
        let has_grown = self.current.sequence > space.segments.1;
        space.note_shortage(usable < reserve && can_trim() && is_worth_pausing, has_grown, now);

        let unclaimed = usable.saturating_add(log).saturating_sub(largest + 2 * segment);
        let is_low = unclaimed < (LOW_SEGMENTS * segment).min(space.total_bytes / 5)
            || usable < reserve + (WARNING_SEGMENTS * segment).min(space.total_bytes / 16);
        let log_bytes_max = (unclaimed / LOG_SHARE).max(2 * segment);

        space.headroom = Some(Headroom { log_bytes_max, snapshot_bytes: largest, is_low });
        space.segments = (self.segments.oldest(), self.current.sequence);
        space.measured_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_ends_without_a_trim_and_recurs_with_each_segment() {
        let start = time::now();
        let mut space = Space::default();
        let mut step = |is_short, has_grown, seconds| {
            space.note_shortage(is_short, has_grown, start + Duration::from_secs(seconds));
            space.is_paused()
        };

        assert!(step(true, true, 0));
        assert!(step(true, true, 9));
        assert!(!step(true, false, 10));
        assert!(!step(true, false, 30));
        assert!(step(true, true, 31));
        assert!(!step(false, false, 32));
    }
}
