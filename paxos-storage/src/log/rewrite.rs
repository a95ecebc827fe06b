//! What still lives in the oldest segments, written again at the head of a new one.
//!
//! Owns: when a log that rolls takes such records along, and which. Frees nothing: a segment in which nothing
//! lives any more is freed as any other.
//! Invariants: only what the index points at is written again, as it was, after its checksum matched; it stands
//! right behind a checkpoint, so that an old vote is never the first to tell of the promise after a loss; a vote
//! and the chosen value that hides it stand side by side, the vote first; no older vote that remains says another
//! value than a copy; the index points at the new copy only once that is durable.
//! Source: docs/formats/log.md, section "Several groups"; "The Design and Implementation of a Log-Structured File
//! System" (SOSP 1991).

use std::collections::BTreeSet;

use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::StorageError;

use super::{Chunk, Log, Moved, read_record};
use crate::fs::FileSystem;
use crate::index::Group;
use crate::layout::record_len;
use crate::locations::Location;

/// At most one part in so many of a usual segment is for what is written again: a roll must not take long.
const SHARE: u64 = 4;

/// Records to be written again, with where they stood.
#[derive(Debug, Default)]
pub(super) struct Rewrites {
    locations: Vec<(GroupId, Slot, Location)>,
    pub(super) records: Vec<Moved>,
}

impl<F: FileSystem> Log<F> {
    /// What a new segment takes along: nothing, unless most of the log is held back by little. A group alone holds
    /// nobody back, and trims its own.
    ///
    /// It is as much however long the call is that begins the segment, which is longer than others if need be. Else
    /// long calls would make segments faster than what is needed of old ones is moved.
    ///
    /// Fails as [`Log::load`] does where a record is damaged that was whole at the start: the next one repairs it,
    /// and until then the log could only grow.
    pub(super) fn select_rewrites(&mut self) -> Result<Rewrites, StorageError> {
        let mut left = Rewrites::default();
        if self.groups.len() < 2 || !self.segments.are_sparse(self.rewrite_below_percent) {
            return Ok(left);
        }
        let share = self.spares.size() / SHARE;
        // Turning to another group takes a record, and so does coming back.
        let mut bytes = record_len(0) as u64;
        let (mut groups, mut slots) = (BTreeSet::new(), BTreeSet::new());
        let mut chunk = Chunk::default();
        for (group, slot, _) in self.oldest_values(share) {
            if !slots.insert((group, slot)) {
                continue;
            }
            // What must stay where it is holds back everything after it.
            let Some(records) = self.needed_of(group, slot, &mut chunk)? else { break };
            let turn = if groups.insert(group) { record_len(0) } else { 0 };
            let len = records.iter().map(|(_, record)| record_len(record.payload.len()));
            bytes += (len.sum::<usize>() + turn) as u64;
            // The first goes along however long it is: else it would hold back everything after it for good.
            if bytes > share && !left.records.is_empty() {
                break;
            }
            for (location, record) in records {
                left.locations.push((group, slot, location));
                left.records.push(record);
            }
        }
        // Group by group.
        left.locations.sort_by_key(|(group, ..)| *group);
        left.records.sort_by_key(Moved::group);
        Ok(left)
    }

    /// The records that are needed of a slot, never one without the other. `None` if the log has a vote behind
    /// the chosen value that says another one, or cannot be read: should the copy be lost, that vote would be
    /// taken for what is chosen.
    fn needed_of(
        &mut self,
        group: GroupId,
        slot: Slot,
        chunk: &mut Chunk,
    ) -> Result<Option<Vec<(Location, Moved)>>, StorageError> {
        let known = &self.groups[&group];
        let (locations, later) = (known.needed(slot), known.later_vote(slot));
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

    /// The values that are needed in the two oldest segments, in the order in which they stand there: about so
    /// many bytes of them. More than one segment, as the log gets one; and no more than two, as they may have to
    /// be read from end to end while somebody waits. None if the oldest holds what is lost, as that keeps it in any case.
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
        let path = self.segment_path(location);
        let (file, salt) = self.segment(location.sequence)?;
        read_record((file, salt, &path), group, slot, location, chunk)
    }

    /// What was written again stands at these offsets of the newest segment, and is durable there.
    pub(super) fn relocate(&mut self, left: &Rewrites, offsets: &[u64]) {
        let records = left.records.iter().zip(offsets);
        for ((group, slot, from), (record, offset)) in left.locations.iter().zip(records) {
            let len = record_len(record.payload.len());
            let to = Location::new(self.current.sequence, (*offset, len), from.holds);
            if let Some(group) = self.groups.get_mut(group) {
                group.relocate(*slot, (*from, to), &mut self.segments);
            }
        }
    }
}
