//! Orders a destination's backups, and chooses the one to restore, without I/O.
//!
//! Backups of one cluster are ordered by their [`Position`]. Clocks place only those that have none:
//! some of release 0.1.3, and those whose manifest cannot be read.

use core::time::Duration;
use std::collections::BTreeMap;
use std::time::SystemTime;

use super::manifest::{Levels, Position};

/// How far a backup's time may be ahead of this machine's clock before one of them counts as wrong.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(300);
/// The most names in [`Position::after`].
const AFTER_MAX: usize = 64;

/// A complete backup in a listing.
#[derive(Clone, Debug, Eq, PartialEq)]
#[doc(hidden)]
pub struct ListedBackup {
    /// The time at which its manifest was written, by the destination's clock.
    pub completed: SystemTime,
    /// The same time by the clock of the node that took it, which copying the backup does not change.
    /// It is `completed` if the manifest has none.
    pub taken: SystemTime,
    /// The size of its files and its manifest.
    pub bytes: u64,
    /// The start of its keys: `CLUSTER/NAME/`, less what the destination's URL ends in.
    pub(crate) prefix: String,
    pub(super) position: Option<Position>,
    pub(super) is_manual: bool,
    pub(super) levels: Levels,
    pub(super) condition: Condition,
}

/// What is known of a backup. A fault comes with its message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Condition {
    /// Its manifest is valid, and its files have the right sizes.
    Intact,
    Damaged(String),
    /// Its manifest cannot be read now, or not by this release.
    Unreadable(String),
}

impl ListedBackup {
    /// Returns why it may not restore, as far as a listing shows.
    pub fn fault(&self) -> Option<&str> {
        match &self.condition {
            Condition::Intact => None,
            Condition::Damaged(message) | Condition::Unreadable(message) => Some(message),
        }
    }

    /// Keeps it from taking an intact backup's place in retention.
    pub(crate) fn mark_unverified(&mut self) {
        if self.fault().is_none() {
            self.condition = Condition::Damaged("it could not be read back".to_owned());
        }
    }

    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self.condition, Condition::Damaged(_))
    }

    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.condition, Condition::Unreadable(_))
    }

    /// Returns the earlier of its two times, so that one fast clock does not hide its age.
    pub(crate) fn earliest_time(&self) -> SystemTime {
        self.completed.min(self.taken)
    }

    /// Returns its position in a form that sorts.
    pub(crate) fn rank(&self) -> Option<(u64, u64)> {
        self.position.as_ref().map(|position| (position.slot, position.sequence))
    }

    /// Returns whether `other` has no position, and was complete before this one began.
    pub(super) fn follows(&self, other: &Self) -> bool {
        self.position.iter().flat_map(|position| &position.after).any(|name| name == other.name())
    }

    fn cluster(&self) -> Option<&str> {
        Some(self.prefix.trim_end_matches('/').split_once('/')?.0)
    }

    fn name(&self) -> &str {
        self.prefix.rsplit('/').nth(1).unwrap_or_default()
    }

    /// Returns text that sorts by the time of the start, on the clock of the host that took it.
    fn started(&self) -> Option<&str> {
        self.name().split('-').next()
    }
}

pub(crate) fn is_in_future(time: SystemTime, now: SystemTime) -> bool {
    time.duration_since(now).is_ok_and(|lead| lead > CLOCK_TOLERANCE)
}

/// Returns the backups oldest first, and those of each cluster together.
pub(super) fn in_order(backups: Vec<ListedBackup>) -> Vec<ListedBackup> {
    let mut by_cluster = BTreeMap::<_, Vec<_>>::new();
    for backup in backups {
        by_cluster.entry(backup.cluster().map(str::to_owned)).or_default().push(backup);
    }

    let mut histories: Vec<_> = by_cluster.into_values().map(history).collect();
    histories.sort_by_key(|history| history.last().map(|newest| newest.taken));
    histories.into_iter().flatten().collect()
}

fn history(mut backups: Vec<ListedBackup>) -> Vec<ListedBackup> {
    backups.sort_by_key(|backup| (backup.rank(), backup.taken));
    let ranked = backups.split_off(backups.partition_point(|backup| backup.position.is_none()));

    // Each of the others goes before the ranked backup with the same index.
    let mut indexed = Vec::new();
    for backup in backups {
        let end = ranked.iter().position(|other| other.follows(&backup)).unwrap_or(ranked.len());
        let previous = ranked[..end].iter().rposition(|other| other.started() <= backup.started());
        indexed.push((previous.map_or(0, |index| index + 1), backup));
    }

    indexed.extend(ranked.into_iter().enumerate());
    indexed.sort_by_key(|(index, _)| *index);
    indexed.into_iter().map(|(_, backup)| backup).collect()
}

/// Returns the position of a backup at `slot` that began after all of `earlier` were complete.
pub(crate) fn next_position(earlier: &[ListedBackup], slot: u64) -> Position {
    // A higher slot is possible if all of the cluster's disks were set back.
    let (slot, sequence) = match earlier.iter().filter_map(ListedBackup::rank).max() {
        Some((highest, sequence)) if highest >= slot => (highest, sequence.saturating_add(1)),
        Some(_) | None => (slot, 0),
    };

    let unranked = earlier.iter().filter(|backup| backup.position.is_none());
    let mut names: Vec<_> = unranked.map(ListedBackup::name).collect();
    names.sort_unstable();
    let after = names.into_iter().rev().take(AFTER_MAX).map(str::to_owned).collect();
    Position { slot, sequence, after }
}

/// Returns the newest of these ordered backups that was taken before a time, or why that is in doubt.
pub(super) fn choose(
    backups: &[ListedBackup],
    before: Option<SystemTime>,
    now: SystemTime,
) -> Result<Option<&ListedBackup>, &'static str> {
    let is_early = |backup: &ListedBackup| before.is_none_or(|before| backup.taken < before);
    let Some(index) = backups.iter().rposition(is_early) else { return Ok(None) };
    let chosen = &backups[index];

    for other in &backups[..index] {
        let is_certain = other.rank().and(chosen.rank()).is_some() || chosen.follows(other);
        if other.cluster() != chosen.cluster() {
            if is_early(other) {
                return Err("holds backups of several clusters");
            }
        } else if !is_early(other) {
            if !is_in_future(other.taken, now) {
                return Err("holds backups around that time whose clocks disagree");
            }
        } else if !is_certain {
            if other.started() > chosen.started() || other.completed > chosen.completed {
                return Err("holds backups whose names and times differ in order, as after a copy");
            }
            if is_in_future(chosen.taken, now) {
                return Err("holds a backup that is dated in the future");
            }
        }
    }
    Ok(Some(chosen))
}
