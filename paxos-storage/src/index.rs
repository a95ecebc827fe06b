//! The in-memory index: each group's state with record locations, and live counts per segment.
//!
//! A segment can be freed once no location points into it (the Low-Water Mark pattern).
//!
//! # Invariants
//!
//! - Every indexed location is counted in its segment exactly once.
//! - The promise, committed prefix, trimmed prefix and clock only advance.
//! - For a peer's incarnation, the latest record wins.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::snapshot::EffectiveMembership;

use crate::layout::{GroupCheckpoint, Progress};
use crate::locations::{Holds, Location, Locations};

/// Records at most this far apart are read together.
const RUN_GAP_MAX: u64 = 1024;

/// Up to this many committed slots without a record are listed one by one.
const LOST_SLOTS_MAX: u64 = 1 << 20;

/// One group's logged state, with locations in place of values.
#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The replica's id, unless it is that of the log's owner.
    pub(crate) returned: Option<ReplicaId>,
    pub(crate) promised: Option<Ballot>,
    pub(crate) committed: Slot,
    pub(crate) trimmed: Slot,
    /// The highest slot that ever had a value.
    top: Slot,
    pub(crate) clock: LogClock,
    pub(crate) peers: BTreeMap<ReplicaId, Incarnation>,
    /// Memberships by first effective slot, ascending. Trimming keeps the one in effect after the
    /// trimmed prefix, and its predecessor.
    pub(crate) governs: Vec<EffectiveMembership>,
    /// The peer that refused this directory, and the incarnation it remembers.
    pub(crate) refused: Option<(ReplicaId, Incarnation)>,
    /// The record to read for each slot above `trimmed`.
    locations: Locations,
    /// Votes shadowed by a chosen value in `locations`. Needed until the slot is committed.
    hidden: BTreeMap<Slot, Location>,
    /// Votes logged after their slot's chosen value. If that value were rewritten and the copy
    /// lost, recovery would mistake such a vote for it.
    later_votes: BTreeMap<Slot, Location>,
    /// The number of the group's records seen by recovery. The writer keeps its own count
    /// afterwards.
    pub(crate) records: u64,
}

impl Group {
    pub(crate) fn promise(&mut self, ballot: Ballot) {
        if self.promised < Some(ballot) {
            self.promised = Some(ballot);
        }
    }

    pub(crate) fn progress(&self) -> Progress {
        let Self { promised, committed, top, clock, records, .. } = *self;
        Progress { promised, committed, top, clock, records }
    }

    /// Records a membership and the first slot for which it is in effect.
    pub(crate) fn govern(&mut self, governs: EffectiveMembership) {
        if self.governs.last().is_none_or(|last| last.from < governs.from) {
            self.governs.push(governs);
        }
    }

    pub(crate) fn saw_clock(&mut self, clock: LogClock) {
        self.clock = self.clock.max(clock);
    }

    /// Indexes a record that holds a slot's value.
    #[expect(clippy::inline_always, reason = "the place stays in registers")]
    #[inline(always)]
    pub(crate) fn insert(&mut self, slot: Slot, location: Location, segments: &mut Segments) {
        self.top = self.top.max(slot);
        if slot <= self.trimmed {
            return;
        }

        let entry = self.locations.entry(slot);
        segments.gain(location);
        if entry.holds == Holds::Nothing {
            *entry = location;
        } else {
            self.replace_entry(slot, location, segments);
        }
    }

    /// Indexes a record for a slot that already has an entry.
    #[cold]
    fn replace_entry(&mut self, slot: Slot, location: Location, segments: &mut Segments) {
        let entry = self.locations.entry(slot);
        let old = *entry;
        if (old.holds, location.holds) == (Holds::Chosen, Holds::Accepted) {
            self.later_votes.insert(slot, location);
        } else {
            self.later_votes.remove(&slot);
        }

        match (old.holds, location.holds) {
            (Holds::Chosen, Holds::Accepted) if slot > self.committed => {
                if let Some(vote) = self.hidden.insert(slot, location) {
                    segments.lose(vote);
                }
            }
            // The chosen value stays indexed, and votes in committed slots are never read.
            (Holds::Chosen, Holds::Accepted) => segments.lose(location),
            (Holds::Accepted, Holds::Chosen) if slot > self.committed => {
                self.hidden.insert(slot, old);
                *entry = location;
            }
            (Holds::Nothing | Holds::Accepted | Holds::Chosen | Holds::Lost, _) => {
                segments.lose(old);
                *entry = location;
            }
        }
    }

    /// Returns the live, readable values in the segments up to `sequence`.
    pub(crate) fn values_through(&self, sequence: u64) -> impl Iterator<Item = (Slot, Location)> {
        let hidden = self.hidden.iter().map(|(slot, location)| (*slot, *location));
        let held = self.locations.from(Slot::ZERO).chain(hidden);
        held.filter(move |(_, location)| location.holds.is_value() && location.sequence <= sequence)
    }

    /// Returns the locations that keep their segments from being freed.
    fn live(&self) -> impl Iterator<Item = Location> {
        let indexed = self.locations.from(Slot::ZERO).map(|(_, location)| location);
        indexed.chain(self.hidden.values().copied())
    }

    /// Returns whether the group needs one of the segments up to `sequence`.
    pub(crate) fn pins(&self, sequence: u64) -> bool {
        self.live().any(|location| location.sequence <= sequence)
    }

    /// Gives up all records, because the group is retired.
    pub(crate) fn release(self, segments: &mut Segments) {
        self.live().for_each(|location| segments.lose(location));
    }

    /// Estimates the bytes from `location` to the end of the last of the following slots' records
    /// that lie close behind it, up to `bytes_max`.
    pub(crate) fn run_len(&self, slot: Slot, location: Location, bytes_max: u64) -> u64 {
        let start = location.offset();
        let mut end = location.offset() + location.bytes();
        for (_, next) in self.locations.from(slot).filter(|(next, _)| *next > slot) {
            let is_close = (start..=end + RUN_GAP_MAX).contains(&next.offset());
            if next.sequence != location.sequence || !is_close || end - start >= bytes_max {
                break;
            }
            end = end.max(next.offset() + next.bytes());
        }
        (end - start).min(bytes_max)
    }

    /// Returns a slot's live records in replay order: the vote, then the chosen value.
    pub(crate) fn needed(&self, slot: Slot) -> Vec<Location> {
        self.hidden.get(&slot).copied().into_iter().chain(self.find(slot)).collect()
    }

    /// Returns the vote logged after a slot's chosen value, if any.
    pub(crate) fn later_vote(&self, slot: Slot) -> Option<Location> {
        self.later_votes.get(&slot).copied()
    }

    /// Points the index at the new copy of a live record.
    pub(crate) fn relocate(
        &mut self,
        slot: Slot,
        from: Location,
        to: Location,
        segments: &mut Segments,
    ) {
        let mut entries =
            [self.locations.entry(slot)].into_iter().chain(self.hidden.get_mut(&slot));
        let entry = entries.find(|entry| **entry == from);
        *entry.expect("the index does not change during a roll") = to;

        if to.holds == Holds::Chosen {
            self.later_votes.remove(&slot);
        }

        segments.gain(to);
        segments.lose(from);
    }

    /// Marks slots as lost to the damage at `location`. A known chosen value is kept. Committed
    /// slots without an entry get none, because they already count as lost.
    pub(crate) fn lose(
        &mut self,
        first: Slot,
        last: Slot,
        location: Location,
        segments: &mut Segments,
    ) {
        let end = last.min(self.committed);
        let noted = self.locations.from(first).map(|(slot, _)| slot);
        let noted: Vec<_> = noted.take_while(|slot| *slot <= end).collect();
        let above = first.max(self.committed.next()).number()..=last.number();
        for slot in noted.into_iter().chain(above.map(Slot::new)) {
            if let Some(vote) = self.hidden.remove(&slot) {
                segments.lose(vote);
            } else if self.find(slot).is_none_or(|known| known.holds != Holds::Chosen) {
                self.insert(slot, location, segments);
            }
        }
    }

    /// Marks slots as lost where the damaged records were copies from older segments. A slot whose
    /// original was read loses nothing, except `parted`: a vote whose chosen value was among the
    /// lost copies.
    pub(crate) fn lose_copies(
        &mut self,
        (first, last): (Slot, Slot),
        parted: Option<Slot>,
        location: Location,
        segments: &mut Segments,
    ) {
        let above = first.max(self.committed.next()).number()..=last.number();
        let unknown = above.map(Slot::new).filter(|slot| self.find(*slot).is_none());
        let doubtful: Vec<_> = unknown.chain(parted).collect();
        for slot in doubtful {
            self.insert(slot, location, segments);
        }
    }

    /// Adopts the progress reported by a record that follows lost ones.
    pub(crate) fn observe(&mut self, progress: Progress, segments: &mut Segments) {
        self.promised = self.promised.max(progress.promised);
        self.top = self.top.max(progress.top);
        self.saw_clock(progress.clock);
        self.commit(progress.committed, segments);
    }

    /// Returns whether a slot's records are lost. A committed slot without an entry counts as lost.
    pub(crate) fn is_lost(&self, slot: Slot) -> bool {
        match self.locations.get(slot).holds {
            Holds::Lost => true,
            Holds::Nothing => self.trimmed < slot && slot <= self.committed,
            Holds::Accepted | Holds::Chosen => false,
        }
    }

    /// Returns the lost slots in ascending order.
    pub(crate) fn lost(&self) -> Vec<Slot> {
        let mut noted = self.locations.from(self.trimmed.next()).peekable();
        // A committed slot must have had a record.
        let is_lost = |slot: &Slot| {
            let noted = noted.next_if(|(at, _)| at == slot);
            noted.is_none_or(|(_, location)| location.holds == Holds::Lost)
        };

        let committed = self.trimmed.next().number()..=self.committed.number();
        let mut lost: Vec<_> = committed.map(Slot::new).filter(is_lost).collect();
        let above = noted.filter(|(_, location)| location.holds == Holds::Lost);
        lost.extend(above.map(|(slot, _)| slot));
        lost
    }

    pub(crate) fn commit(&mut self, through: Slot, segments: &mut Segments) {
        self.committed = self.committed.max(through);
        while let Some(entry) = self.hidden.first_entry() {
            if *entry.key() > self.committed {
                break;
            }
            segments.lose(entry.remove());
        }
    }

    pub(crate) fn trim(&mut self, through: Slot, segments: &mut Segments) {
        if through <= self.trimmed {
            return;
        }

        self.trimmed = through;
        while self.governs.get(2).is_some_and(|governs| governs.from <= through.next()) {
            self.governs.remove(0);
        }

        self.later_votes = self.later_votes.split_off(&through.next());
        // Only chosen slots are trimmed.
        self.commit(through, segments);
        self.locations.forget(through, |location| segments.lose(location));
    }

    /// Makes up for a lost record of a trim, as far as the count of records proves it: each untrimmed
    /// slot has had one. Otherwise all the slots that a snapshot has skipped would be listed as lost.
    pub(crate) fn infer_trim(&mut self, segments: &mut Segments) {
        let proven = self.committed.number().saturating_sub(self.records);
        if proven.saturating_sub(self.trimmed.number()) > LOST_SLOTS_MAX {
            self.trim(Slot::new(proven), segments);
        }
    }

    /// Returns the first and last slot that have a value.
    pub(crate) fn kept(&self) -> Option<(Slot, Slot)> {
        let held =
            self.locations.from(Slot::ZERO).filter(|(_, location)| location.holds.is_value());
        let mut slots = held.map(|(slot, _)| slot);
        let first = slots.next()?;
        Some((first, slots.next_back().unwrap_or(first)))
    }

    /// Estimates the log size of the committed slots above `trimmed` from their record offsets.
    /// Returns slots with cumulative bytes, about `step` bytes apart. Interleaved records count
    /// too.
    pub(crate) fn bytes(&self, segments: &Segments, step: u64) -> Vec<(Slot, u64)> {
        let mut marks: Vec<(Slot, u64)> = Vec::new();
        let mut begin = None;
        let mut last = None;
        let committed = |(slot, _): &(Slot, Location)| *slot <= self.committed;
        for (slot, location) in self.locations.from(Slot::ZERO).take_while(committed) {
            let position = segments.before(location.sequence) + location.offset();
            let begin = *begin.get_or_insert(position);
            // A slot fetched late is stored after its successors.
            let bytes = position.saturating_sub(begin);
            let progress = marks.last().map_or(0, |(_, progress)| *progress);
            if bytes >= progress + step {
                marks.push((slot.previous(), bytes));
            }
            last = Some((slot, bytes.max(progress)));
        }

        marks.extend(last);
        marks
    }

    /// Returns the location of a slot's value.
    pub(crate) fn find(&self, slot: Slot) -> Option<Location> {
        Some(self.locations.get(slot)).filter(|location| location.holds.is_value())
    }

    /// Returns the location of the vote in an uncommitted slot.
    pub(crate) fn find_vote(&self, slot: Slot) -> Option<Location> {
        self.hidden
            .get(&slot)
            .copied()
            .or_else(|| self.find(slot).filter(|location| location.holds == Holds::Accepted))
    }

    /// Returns the uncommitted slots that have a value, in ascending order.
    pub(crate) fn undecided(&self) -> Vec<Slot> {
        let noted = self.locations.from(self.committed.next());
        noted.filter(|(_, location)| location.holds.is_value()).map(|(slot, _)| slot).collect()
    }

    /// Returns the oldest segment that an uncommitted slot needs.
    pub(crate) fn oldest_undecided_segment(&self) -> Option<u64> {
        self.locations.from(self.committed.next()).map(|(_, location)| location.sequence).min()
    }

    /// Returns the group's state without its values.
    pub(crate) fn checkpoint(&self, group: GroupId, records: u64) -> GroupCheckpoint {
        GroupCheckpoint {
            group,
            progress: Progress { records, ..self.progress() },
            trimmed: self.trimmed,
            refused: self.refused,
            peers: self.peers.iter().map(|(peer, incarnation)| (*peer, *incarnation)).collect(),
            governs: self.governs.clone(),
        }
    }

    /// Merges a checkpoint. It was true when written, so it can only advance the state.
    pub(crate) fn restore(&mut self, checkpoint: &GroupCheckpoint, segments: &mut Segments) {
        let progress = checkpoint.progress;
        self.promised = self.promised.max(progress.promised);
        self.top = self.top.max(progress.top);
        self.saw_clock(progress.clock);
        self.peers.extend(checkpoint.peers.iter().copied());
        self.refused = checkpoint.refused.or(self.refused);
        // Replaced, because earlier membership records may be lost.
        self.governs.clone_from(&checkpoint.governs);
        self.trim(checkpoint.trimmed, segments);
        self.commit(progress.committed, segments);
    }
}

/// A segment on disk.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SegmentInfo {
    pub(crate) sequence: u64,
    /// The number of indexed locations that point into it.
    pub(crate) live: u64,
    /// The approximate size of the live records.
    live_bytes: u64,
    /// The size of its file.
    pub(crate) size: u64,
}

/// Up to this many closed segments never count as sparse, as the next trim may free them.
const SEGMENTS_LEFT_ALONE: usize = 3;

/// The segments of a log, oldest first, without gaps.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    list: VecDeque<SegmentInfo>,
}

impl Segments {
    /// Appends a new segment.
    pub(crate) fn push(&mut self, sequence: u64, size: u64) {
        if let Some(last) = self.list.back() {
            assert_eq!(last.sequence + 1, sequence, "segments are numbered without gaps");
        }
        self.list.push_back(SegmentInfo { sequence, live: 0, live_bytes: 0, size });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SegmentInfo> {
        self.list.iter()
    }

    /// Returns the sequence of the oldest segment.
    pub(crate) fn oldest(&self) -> u64 {
        self.list.front().map_or(0, |segment| segment.sequence)
    }

    /// Returns the total size of the segments before `sequence`.
    pub(crate) fn before(&self, sequence: u64) -> u64 {
        let older = self.list.iter().take_while(|segment| segment.sequence < sequence);
        older.map(|segment| segment.size).sum()
    }

    /// Returns whether less than `percent` of the closed segments is live, and there are more than
    /// a few of them.
    pub(crate) fn are_sparse(&self, percent: u8) -> bool {
        let closed = self.list.len().saturating_sub(1);
        let sum =
            |(live, size), segment: &SegmentInfo| (live + segment.live_bytes, size + segment.size);
        let (live, size) = self.list.iter().take(closed).fold((0, 0), sum);
        closed > SEGMENTS_LEFT_ALONE && live * 100 < size * u64::from(percent)
    }

    /// Returns the oldest segment if it has at least `bytes` live bytes, otherwise the second
    /// oldest.
    pub(crate) fn oldest_with(&self, bytes: u64) -> u64 {
        let oldest = self.list.front().filter(|segment| segment.live_bytes >= bytes);
        oldest.map_or(self.oldest() + 1, |segment| segment.sequence)
    }

    /// Returns the newest closed segment that must be freed for the log to fit in `bytes_max`.
    pub(crate) fn last_excess(&self, bytes_max: u64) -> Option<u64> {
        let mut newest_first = self.list.iter().rev();
        let mut bytes = newest_first.next()?.size;
        newest_first.find_map(|segment| {
            bytes += segment.size;
            (bytes > bytes_max).then_some(segment.sequence)
        })
    }

    /// Returns the number of live locations in a segment.
    pub(crate) fn live_in(&self, sequence: u64) -> u64 {
        let mut segments = self.list.iter();
        segments.find(|segment| segment.sequence == sequence).map_or(0, |segment| segment.live)
    }

    /// Updates a segment's file size.
    pub(crate) fn resize(&mut self, sequence: u64, size: u64) {
        self.get(sequence).size = size;
    }

    /// Removes and returns the oldest segments that have no live records, but never the newest.
    pub(crate) fn take_free(&mut self) -> Vec<SegmentInfo> {
        let mut free = Vec::new();
        while self.list.len() > 1 && self.list[0].live == 0 {
            free.extend(self.list.pop_front());
        }
        free
    }

    /// Returns whether [`Segments::take_free`] would return a segment.
    pub(crate) fn any_free(&self) -> bool {
        self.list.len() > 1 && self.list[0].live == 0
    }

    #[inline]
    fn gain(&mut self, location: Location) {
        let segment = self.get(location.sequence);
        segment.live += 1;
        segment.live_bytes += location.bytes();
    }

    fn lose(&mut self, location: Location) {
        if location.holds == Holds::Nothing {
            return;
        }
        let segment = self.get(location.sequence);
        segment.live = segment.live.checked_sub(1).expect("a location is counted once");
        segment.live_bytes -= location.bytes();
    }

    fn get(&mut self, sequence: u64) -> &mut SegmentInfo {
        let at = sequence.checked_sub(self.oldest()).expect("a location is in a retained segment");
        &mut self.list[at as usize]
    }
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::GroupId;

    use super::*;

    fn progress(ballot: Ballot) -> Progress {
        Progress { promised: Some(ballot), ..Progress::default() }
    }

    #[test]
    fn same_round_higher_leader_promise_wins_from_every_source() {
        let [low, high] = [2, 3].map(|leader| Ballot::new(1, ReplicaId::new(leader)));
        for ballots in [[low, high], [high, low]] {
            let [mut written, mut heard, mut restored] = [(); 3].map(|()| Group::default());
            for ballot in ballots {
                written.promise(ballot);
                heard.observe(progress(ballot), &mut Segments::default());

                let checkpoint = GroupCheckpoint {
                    group: GroupId::default(),
                    progress: progress(ballot),
                    trimmed: Slot::ZERO,
                    refused: None,
                    peers: Vec::new(),
                    governs: Vec::new(),
                };
                restored.restore(&checkpoint, &mut Segments::default());
            }
            assert_eq!([written.promised, heard.promised, restored.promised], [Some(high); 3]);
        }
    }
}
