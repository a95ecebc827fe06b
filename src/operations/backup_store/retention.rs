//! Chooses the backups to delete, without I/O.
//!
//! # Invariants
//!
//! - A backup that an operator took is kept, and takes no other's place.
//! - The newest intact one of the others is kept, and so is the last before each raise of a level.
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
        let scheduled = || backups.iter().filter(|backup| !backup.is_manual);
        let all: Vec<_> = scheduled().rev().collect();
        let intact: Vec<_> = scheduled().rev().filter(|backup| backup.fault().is_none()).collect();
        if intact.is_empty() {
            return Vec::new();
        }

        // A damaged backup stays for its time, but takes no intact one's place.
        let mut kept = self.kept(&all);
        kept.extend(self.kept(&intact));

        // The release from before a raise refuses every later backup.
        for (later, earlier) in intact.iter().zip(&intact[1..]) {
            if earlier.levels.is_below(&later.levels) {
                kept.insert(&earlier.prefix);
            }
        }

        // Where only clocks give the order, the newest by name stay too: copying changes the times.
        let mut by_name = all;
        by_name.sort_by(|left, right| right.prefix.cmp(&left.prefix));
        for backup in by_name.into_iter().take(self.newest) {
            if backup.position.is_none() && !backups.iter().any(|other| other.follows(backup)) {
                kept.insert(&backup.prefix);
            }
        }

        let readable = scheduled().filter(|backup| !backup.is_unreadable());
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::operations::backup_store::listing::Condition;
    use crate::operations::backup_store::{Manifest, Position};

    /// A backup with the levels of group 0 and of a partition. Release 0.1.8 recorded only the first.
    fn backup(slot: u64, main: u32, partition: Option<u32>) -> ListedBackup {
        let layout = json!({"level": main, "groups": [{"kind": "partition"}]});
        let mut manifest = Manifest { layout, ..Manifest::default() };
        if let Some(level) = partition {
            manifest.levels.add_kind("partition", level);
        }
        ListedBackup {
            completed: UNIX_EPOCH,
            taken: UNIX_EPOCH,
            bytes: 0,
            prefix: slot.to_string(),
            position: Some(Position { slot, ..Position::default() }),
            is_manual: false,
            levels: manifest.known_levels(),
            condition: Condition::Intact,
        }
    }

    fn expired(backups: &[ListedBackup]) -> Vec<String> {
        Retention { newest: 1, daily: 0, weekly: 0 }.expired(backups)
    }

    #[test]
    fn last_intact_backup_before_each_raise_is_kept() {
        let mut backups = [
            backup(1, 0, None),
            backup(2, 0, None),
            backup(3, 0, Some(1)),
            backup(4, 0, Some(1)),
            backup(5, 1, Some(1)),
            backup(6, 1, Some(1)),
        ];
        assert_eq!(expired(&backups), ["1", "3", "5"]);

        backups[3].mark_unverified();
        assert_eq!(expired(&backups), ["1", "4", "5"]);
    }

    #[test]
    fn manual_backups_stay_and_displace_nothing() {
        let mut backups = [1, 2, 3, 4].map(|slot| backup(slot, 0, Some(0)));
        backups[0].is_manual = true;
        backups[3].is_manual = true;
        assert_eq!(expired(&backups), ["2"]);
    }
}
