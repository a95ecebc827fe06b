//! Adds groups to the running log, removes them, and finds those that pin its oldest segments.
//!
//! # Invariants
//!
//! - The log's own records, such as checkpoints, never belong to a group that has been removed.

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::port::StorageError;

use super::Log;
use crate::fs::FileSystem;
use crate::index::Group;
use crate::layout::record_len;
use crate::returns::Position;

impl<F: FileSystem> Log<F> {
    /// Adds an empty group, which must already be durable in META.
    pub(crate) fn add_group(&mut self, group: GroupId, replica: ReplicaId) {
        let mut added = Group::default();
        added.returned = (replica != self.owner.replica).then_some(replica);
        self.groups.insert(group, added);
        self.writer.add_group(group);
    }

    /// Returns a position above every record so far, and not above any later one.
    pub(crate) fn next_position(&self) -> Position {
        Position { sequence: self.current.sequence, lsn: self.writer.end.lsn + 1 }
    }

    /// Removes groups that META lists as retired, and frees the segments that only they needed. At
    /// least one group must be left.
    pub(crate) fn remove_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        let result = self.try_remove_groups(groups);
        self.healthy = result.is_ok();
        result
    }

    fn try_remove_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        let is_current = groups.contains(&self.writer.group());
        if is_current {
            self.make_room(record_len(0) as u64)?;
        }
        for group in groups.iter().filter_map(|id| self.groups.remove(id)) {
            group.release(&mut self.segments);
        }

        if is_current {
            let next = self.groups.keys().next().expect("a log keeps at least one group");
            self.writer.turn_to(*next);
            self.flush()?;
        }

        for group in groups {
            self.writer.remove_group(*group);
        }

        self.free_segments()?;
        self.refill()
    }

    /// Returns the groups with live records in the segments that must be freed for the log to fit
    /// in `bytes_max`. The open segment cannot be freed, and counts only if that is 0.
    pub(crate) fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        let open = (bytes_max == 0).then_some(self.current.sequence);
        let Some(through) = open.or_else(|| self.segments.last_excess(bytes_max)) else {
            return Vec::new();
        };
        self.groups.iter().filter(|(_, group)| group.pins(through)).map(|(id, _)| *id).collect()
    }
}
