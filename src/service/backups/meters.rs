//! The metrics of scheduled backups.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::operations::admin::BackupAge;
use crate::types::metrics::{MetricKind, Page};

/// What this node knows of the scheduled backups.
#[derive(Default)]
pub(super) struct BackupMeters {
    /// Zero without a schedule.
    pub(super) interval_seconds: AtomicU64,
    pub(super) completed_seconds: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) failures: AtomicU64,
    pub(super) verify_interval_seconds: AtomicU64,
    pub(super) verified_seconds: AtomicU64,
    pub(super) verify_failures: AtomicU64,
}

impl BackupMeters {
    pub(super) fn age(&self, now: SystemTime) -> Option<BackupAge> {
        let known =
            |cell: &AtomicU64| Some(cell.load(Ordering::Relaxed)).filter(|value| *value > 0);
        let interval = Duration::from_secs(known(&self.interval_seconds)?);
        let age = known(&self.completed_seconds)
            .map(|completed| Duration::from_secs(unix_seconds(now).saturating_sub(completed)));
        Some(BackupAge { interval, age })
    }

    pub(super) fn metrics(&self) -> Page {
        let mut page = Page::with_prefix("paxos_backup_");
        if self.interval_seconds.load(Ordering::Relaxed) == 0 {
            return page;
        }

        for (name, help, value) in [
            ("interval_seconds", "The time between backups.", &self.interval_seconds),
            (
                "last_success_timestamp_seconds",
                "When the newest known backup was completed, or 0.",
                &self.completed_seconds,
            ),
            ("last_size_bytes", "The size of the newest known backup.", &self.bytes),
            ("failures_total", "Failures to list, take or delete backups.", &self.failures),
            (
                "verify_interval_seconds",
                "The time between two readings of the newest backup, or 0.",
                &self.verify_interval_seconds,
            ),
            (
                "last_verified_timestamp_seconds",
                "When this node last read a backup back intact, or 0.",
                &self.verified_seconds,
            ),
            ("verify_failures_total", "Failures to read a backup back.", &self.verify_failures),
        ] {
            let kind =
                if name.ends_with("_total") { MetricKind::Counter } else { MetricKind::Gauge };
            page.metric(name, kind, help).sample(&[], value.load(Ordering::Relaxed));
        }
        page
    }
}

pub(super) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
