//! Copies the live records of the oldest segments into a new segment, so that the old ones can be
//! freed.
//!
//! See docs/formats/log.md, section "Several groups", and "The Design and Implementation of a
//! Log-Structured File System" (SOSP 1991).
//!
//! # Invariants
//!
//! - Only indexed records are copied, unchanged and after their checksum is verified.
//! - Copies directly follow a checkpoint, so after damage an old vote is never the first source of
//!   the promise.
//! - A vote and the chosen value that shadows it are adjacent, the vote first.
//! - No vote left in an older segment has a different value than the copy.
//! - The index points at a copy only once it is durable.

use std::collections::BTreeSet;

use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::StorageError;

use super::{Chunk, Log, Moved, read_record};
use crate::fs::FileSystem;
use crate::index::Group;
use crate::layout::record_len;
use crate::locations::Location;

/// Rewrites take at most `1 / SHARE` of a regular segment, to keep a roll short.
const SHARE: u64 = 4;

/// The records to rewrite, with their old locations.
#[derive(Debug, Default)]
pub(super) struct Rewrites {
    locations: Vec<(GroupId, Slot, Location)>,
    pub(super) records: Vec<Moved>,
}

impl<F: FileSystem> Log<F> {
    /// Selects the records to copy into the next segment. Selects none unless the log is sparse and
    /// has several groups, as a single group frees segments by trimming.
    ///
    /// The amount does not depend on the size of the write that caused the roll; the segment grows
    /// if necessary. Otherwise large writes would add segments faster than rewriting frees them.
    ///
    /// Fails like [`Log::load`] on a record damaged since recovery. The next start repairs it, and
    /// until then the log could only grow.
    pub(super) fn select_rewrites(&mut self) -> Result<Rewrites, StorageError> {
        let mut left = Rewrites::default();
        if self.groups.len() < 2 || !self.segments.are_sparse(self.rewrite_below_percent) {
            return Ok(left);
        }

        let share = self.spares.size() / SHARE;
        // Each group switch costs a record, including the switch back.
        let mut bytes = record_len(0) as u64;
        let mut groups = BTreeSet::new();
        let mut slots = BTreeSet::new();
        let mut chunk = Chunk::default();

        for (group, slot, _) in self.oldest_values(share) {
            if !slots.insert((group, slot)) {
                continue;
            }

            // A slot that cannot move pins its segment and all later ones.
            let Some(records) = self.needed_of(group, slot, &mut chunk)? else { break };
            let turn = if groups.insert(group) { record_len(0) } else { 0 };
            let len = records.iter().map(|(_, record)| record_len(record.payload.len()));
            bytes += (len.sum::<usize>() + turn) as u64;

            // The first slot is always taken, or a large one would pin its segment forever.
            if bytes > share && !left.records.is_empty() {
                break;
            }

            for (location, record) in records {
                left.locations.push((group, slot, location));
                left.records.push(record);
            }
        }

        // Sorted by group to minimize group switches.
        left.locations.sort_by_key(|(group, ..)| *group);
        left.records.sort_by_key(Moved::group);
        Ok(left)
    }

    /// Reads all live records of a slot. Returns `None` if a vote logged after the chosen value
    /// differs from it or is unreadable: if the copy were lost, that vote would be mistaken for the
    /// chosen value.
    fn needed_of(
        &mut self,
        group: GroupId,
        slot: Slot,
        chunk: &mut Chunk,
    ) -> Result<Option<Vec<(Location, Moved)>>, StorageError> {
        let known = &self.groups[&group];
        let locations = known.needed(slot);
        let later = known.later_vote(slot);
        let mut records = Vec::with_capacity(locations.len());
        for location in locations {
            records.push((location, self.read_raw(group, slot, location, chunk)?));
        }

        let Some(later) = later else {
            return Ok(Some(records));
        };

        let vote = self.read_raw(group, slot, later, chunk).ok();
        let value = |of: &Moved| (of.head.value_kind, of.payload.clone());
        let agree = vote.as_ref().map(value) == records.last().map(|(_, chosen)| value(chosen));
        Ok(agree.then_some(records))
    }

    /// Returns the live values of the oldest segment in log order, plus those of the second if the
    /// oldest has fewer than `bytes`.
    ///
    /// Two segments let the log shrink although each roll adds one, and limit how much is read
    /// while a write waits. Returns nothing if a lost slot pins the oldest segment anyway.
    fn oldest_values(&self, bytes: u64) -> Vec<(GroupId, Slot, Location)> {
        let through = self.segments.oldest_with(bytes);
        let of_group = |(id, group): (&GroupId, &Group)| {
            let id = *id;
            let values = group.values_through(through);
            values.map(|(slot, location)| (id, slot, location)).collect::<Vec<_>>()
        };
        let mut values: Vec<_> = self.groups.iter().flat_map(of_group).collect();
        values.sort_unstable_by_key(|(.., location)| (location.sequence, location.offset()));

        let oldest = self.segments.oldest();
        let readable =
            values.iter().take_while(|(.., location)| location.sequence == oldest).count();
        if self.segments.live_in(oldest) > readable as u64 { Vec::new() } else { values }
    }

    fn read_raw(
        &mut self,
        group: GroupId,
        slot: Slot,
        location: Location,
        chunk: &mut Chunk,
    ) -> Result<Moved, StorageError> {
        self.read_or_repair(location, chunk, |file, chunk| {
            read_record(file, group, slot, location, chunk)
        })
    }

    /// Points the index at the durable copies at `offsets` in the newest segment.
    pub(super) fn relocate(&mut self, left: &Rewrites, offsets: &[u64]) {
        let records = left.records.iter().zip(offsets);
        for ((group, slot, from), (record, offset)) in left.locations.iter().zip(records) {
            let len = record_len(record.payload.len());
            let to = Location::new(self.current.sequence, (*offset, len), from.holds);
            if let Some(group) = self.groups.get_mut(group) {
                group.relocate(*slot, *from, to, &mut self.segments);
            }
        }
    }
}
