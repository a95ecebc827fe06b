//! Chooses the backups to delete, without I/O.
//!
//! # Invariants
//!
//! - The newest intact backup is kept.
//! - The current time plays no part, so neither a wrong clock nor a long pause expires a backup.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::{BackupOptions, ListedBackup};

const DAY_SECONDS: u64 = 24 * 3600;
/// 1970 began on a Thursday, and a week begins on Monday.
const EPOCH_WEEKDAY: u64 = 3;

/// How many backups of each kind to keep.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    pub(super) newest: usize,
    pub(super) daily: usize,
    pub(super) weekly: usize,
}

impl Retention {
    pub(super) fn of(options: &BackupOptions) -> Self {
        Self { newest: options.keep, daily: options.keep_daily, weekly: options.keep_weekly }
    }

    /// Returns the prefixes to delete among one cluster's ordered backups.
    pub(super) fn expired(self, backups: &[ListedBackup]) -> Vec<String> {
        let all: Vec<_> = backups.iter().rev().collect();
        let intact: Vec<_> =
            backups.iter().rev().filter(|backup| backup.fault().is_none()).collect();
        if intact.is_empty() {
            return Vec::new();
        }

        // A damaged backup stays for its time, but takes no intact one's place.
        let mut kept = self.kept(&all);
        kept.extend(self.kept(&intact));

        // Where only clocks give the order, the newest by name stay too: copying changes the times.
        let mut by_name = all;
        by_name.sort_by(|left, right| right.prefix.cmp(&left.prefix));
        for backup in by_name.into_iter().take(self.newest) {
            if backup.position.is_none() && !backups.iter().any(|other| other.follows(backup)) {
                kept.insert(&backup.prefix);
            }
        }

        let readable = backups.iter().filter(|backup| !backup.is_unreadable());
        readable
            .map(|backup| &backup.prefix)
            .filter(|prefix| !kept.contains(prefix))
            .cloned()
            .collect()
    }

    fn kept<'a>(self, newest_first: &[&'a ListedBackup]) -> BTreeSet<&'a String> {
        let mut kept = BTreeSet::new();
        let mut days = BTreeSet::new();
        let mut weeks = BTreeSet::new();
        for (index, backup) in newest_first.iter().enumerate() {
            let since_epoch = backup.taken.duration_since(UNIX_EPOCH).unwrap_or_default();
            let day = since_epoch.as_secs() / DAY_SECONDS;
            let ends_day = days.len() < self.daily && days.insert(day);
            let ends_week = weeks.len() < self.weekly && weeks.insert((day + EPOCH_WEEKDAY) / 7);

            if index < self.newest.max(1) || ends_day || ends_week {
                kept.insert(&backup.prefix);
            }
        }
        kept
    }
}
