//! Where the values stand: the state of each group in memory, and how much of each segment lives.
//!
//! Owns: [`Group`] (all that a group's log says, with places instead of values) and [`Segments`]
//! (the living records of each segment). Opens no file.
//! Invariants: a place in an index is counted in its segment exactly once; facts only move
//! forward (promise, committed, trimmed, clock), and of peers the last word counts.
//! Source: Low-Water Mark: a segment is free when no record in it lives.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, Incarnation, LogClock, ReplicaId, Slot};
use paxos_core::snapshot::Governs;

use crate::layout::{GroupCheckpoint, Progress};
use crate::locations::{Holds, Location, Locations};

/// What the log says of one group.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) promised: Option<Ballot>,
    pub(crate) committed: Slot,
    pub(crate) trimmed: Slot,
    /// The highest slot of which a value was ever recorded.
    top: Slot,
    pub(crate) clock: LogClock,
    pub(crate) peers: BTreeMap<ReplicaId, Incarnation>,
    /// Who governs from which slot on, in rising order. Of those that later ones replaced, by the slot
    /// after the trimmed prefix, the last is kept.
    pub(crate) governs: Vec<Governs>,
    /// The peer that refused this directory, and the life that it remembers.
    pub(crate) refused: Option<(ReplicaId, Incarnation)>,
    /// What is read back for each slot above `trimmed`.
    locations: Locations,
    /// Votes that a chosen value hides in `places`. Needed until the slot is committed.
    hidden: BTreeMap<Slot, Location>,
    /// Votes that stand behind the chosen value of their slot, in the log. If that value were written again and
    /// its copy lost, such a vote would be taken for it.
    later_votes: BTreeMap<Slot, Location>,
    /// How many records of the group were read. Whoever writes counts on by itself.
    pub(crate) records: u64,
}

impl Group {
    pub(crate) fn promise(&mut self, ballot: Ballot) {
        if self.promised < Some(ballot) {
            self.promised = Some(ballot);
        }
    }

    /// What the log has come to.
    pub(crate) fn progress(&self) -> Progress {
        let Self { promised, committed, top, clock, records, .. } = *self;
        Progress { promised, committed, top, clock, records }
    }

    /// A membership governs from a slot on.
    pub(crate) fn govern(&mut self, governs: Governs) {
        if self.governs.last().is_none_or(|last| last.from < governs.from) {
            self.governs.push(governs);
        }
    }

    pub(crate) fn saw_clock(&mut self, clock: LogClock) {
        self.clock = self.clock.max(clock);
    }

    /// Takes note of a record with the value of a slot.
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

    /// The same where something was noted of the slot before.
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
            // The chosen value stays what is read, and nobody asks for votes down there.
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

    /// The values up to this segment that are still needed, as far as they can be read.
    pub(crate) fn values_through(&self, sequence: u64) -> impl Iterator<Item = (Slot, Location)> {
        let hidden = self.hidden.iter().map(|(slot, location)| (*slot, *location));
        let held = self.locations.from(Slot::ZERO).chain(hidden);
        held.filter(move |(_, location)| location.holds.is_value() && location.sequence <= sequence)
    }

    /// What is needed of a slot, in the order in which it is to be read again: a vote before the chosen value.
    pub(crate) fn needed(&self, slot: Slot) -> Vec<Location> {
        self.hidden.get(&slot).copied().into_iter().chain(self.find(slot)).collect()
    }

    /// The vote that stands behind the chosen value of a slot, if there is one.
    pub(crate) fn later_vote(&self, slot: Slot) -> Option<Location> {
        self.later_votes.get(&slot).copied()
    }

    /// A record that is needed stands elsewhere from here on.
    pub(crate) fn relocate(
        &mut self,
        slot: Slot,
        (from, to): (Location, Location),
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

    /// Damage took the records of these slots, or may have; `place` is where. What is known to be chosen
    /// stays so. Committed slots of which nothing is known are not noted: they are lost as they are.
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

    /// Damage took copies of what older segments held of these slots, or may have. What was read of a slot says
    /// the same as its copy did; but for a vote that is `parted` from the chosen value behind it.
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

    /// Takes in what a later record says that the log had come to, where records before it are lost.
    pub(crate) fn observe(&mut self, progress: Progress, segments: &mut Segments) {
        self.promised = self.promised.max(progress.promised);
        self.top = self.top.max(progress.top);
        self.saw_clock(progress.clock);
        self.commit(progress.committed, segments);
    }

    /// Whether what was recorded of a slot is lost. Of a committed slot something was recorded.
    pub(crate) fn is_lost(&self, slot: Slot) -> bool {
        match self.locations.get(slot).holds {
            Holds::Lost => true,
            Holds::Nothing => self.trimmed < slot && slot <= self.committed,
            Holds::Accepted | Holds::Chosen => false,
        }
    }

    /// The slots of which something is lost, in rising order.
    pub(crate) fn lost(&self) -> Vec<Slot> {
        let mut noted = self.locations.from(self.trimmed.next()).peekable();
        // Of a committed slot something was recorded.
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
        // What may be forgotten was chosen.
        self.commit(through, segments);
        self.locations.forget(through, |location| segments.lose(location));
    }

    /// The first and the last slot that a value is read back for.
    pub(crate) fn kept(&self) -> Option<(Slot, Slot)> {
        let held =
            self.locations.from(Slot::ZERO).filter(|(_, location)| location.holds.is_value());
        let mut slots = held.map(|(slot, _)| slot);
        let first = slots.next()?;
        Some((first, slots.next_back().unwrap_or(first)))
    }

    /// Roughly how much of the log the committed slots above `trimmed` take: slots, and the bytes up to
    /// each, by where their records stand. What stands among them counts too.
    pub(crate) fn bytes(&self, segments: &Segments, step: u64) -> Vec<(Slot, u64)> {
        let mut marks: Vec<(Slot, u64)> = Vec::new();
        let mut begin = None;
        let mut last = None;
        let committed = |(slot, _): &(Slot, Location)| *slot <= self.committed;
        for (slot, location) in self.locations.from(Slot::ZERO).take_while(committed) {
            let position = segments.before(location.sequence) + location.offset();
            let begin = *begin.get_or_insert(position);
            // What was fetched late stands behind what follows it.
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

    /// What is read back for a slot.
    pub(crate) fn find(&self, slot: Slot) -> Option<Location> {
        Some(self.locations.get(slot)).filter(|location| location.holds.is_value())
    }

    /// The vote of a slot above the committed prefix.
    pub(crate) fn find_vote(&self, slot: Slot) -> Option<Location> {
        self.hidden
            .get(&slot)
            .copied()
            .or_else(|| self.find(slot).filter(|location| location.holds == Holds::Accepted))
    }

    /// The slots above the committed prefix that the log says something of, in rising order.
    pub(crate) fn undecided(&self) -> Vec<Slot> {
        let noted = self.locations.from(self.committed.next());
        noted.filter(|(_, location)| location.holds.is_value()).map(|(slot, _)| slot).collect()
    }

    /// All that the log says but for values, with the number of the group's records.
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

    /// Takes in what a checkpoint says. It was true when it was written, so it only moves forward.
    pub(crate) fn restore(&mut self, checkpoint: &GroupCheckpoint, segments: &mut Segments) {
        let progress = checkpoint.progress;
        self.promised = self.promised.max(progress.promised);
        self.top = self.top.max(progress.top);
        self.saw_clock(progress.clock);
        self.peers.extend(checkpoint.peers.iter().copied());
        self.refused = checkpoint.refused.or(self.refused);
        // Of what was recorded before it, something may be lost.
        self.governs.clone_from(&checkpoint.governs);
        self.trim(checkpoint.trimmed, segments);
        self.commit(progress.committed, segments);
    }
}

/// A segment on disk.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SegmentInfo {
    pub(crate) sequence: u64,
    /// How many places point into it.
    pub(crate) live: u64,
    /// Roughly how many bytes the records there take.
    live_bytes: u64,
    /// The size of its file.
    pub(crate) size: u64,
}

/// So many segments before the newest may stand there for little: the next trim may free them.
const SEGMENTS_LEFT_ALONE: usize = 3;

/// The segments of a log, oldest first, without gaps.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    list: VecDeque<SegmentInfo>,
}

impl Segments {
    /// The newest segment is this one from here on.
    pub(crate) fn push(&mut self, sequence: u64, size: u64) {
        if let Some(last) = self.list.back() {
            assert_eq!(last.sequence + 1, sequence, "segments are numbered without gaps");
        }
        self.list.push_back(SegmentInfo { sequence, live: 0, live_bytes: 0, size });
    }

    /// All of them, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &SegmentInfo> {
        self.list.iter()
    }

    /// The oldest segment.
    pub(crate) fn oldest(&self) -> u64 {
        self.list.front().map_or(0, |segment| segment.sequence)
    }

    /// The bytes of the segments before this one.
    fn before(&self, sequence: u64) -> u64 {
        let older = self.list.iter().take_while(|segment| segment.sequence < sequence);
        older.map(|segment| segment.size).sum()
    }

    /// Whether less than so much of the segments before the newest is needed. A few are never too many.
    pub(crate) fn are_sparse(&self, percent: u8) -> bool {
        let closed = self.list.len().saturating_sub(1);
        let sum =
            |(live, size), segment: &SegmentInfo| (live + segment.live_bytes, size + segment.size);
        let (live, size) = self.list.iter().take(closed).fold((0, 0), sum);
        closed > SEGMENTS_LEFT_ALONE && live * 100 < size * u64::from(percent)
    }

    /// The second segment, or the oldest if that alone holds so many bytes of what is needed.
    pub(crate) fn oldest_with(&self, bytes: u64) -> u64 {
        let oldest = self.list.front().filter(|segment| segment.live_bytes >= bytes);
        oldest.map_or(self.oldest() + 1, |segment| segment.sequence)
    }

    /// How many places point into a segment.
    pub(crate) fn live_in(&self, sequence: u64) -> u64 {
        let mut segments = self.list.iter();
        segments.find(|segment| segment.sequence == sequence).map_or(0, |segment| segment.live)
    }

    /// The size of a segment's file changed.
    pub(crate) fn resize(&mut self, sequence: u64, size: u64) {
        self.get(sequence).size = size;
    }

    /// Removes and returns the segments at the old end in which nothing lives; never the newest.
    pub(crate) fn take_free(&mut self) -> Vec<SegmentInfo> {
        let mut free = Vec::new();
        while self.list.len() > 1 && self.list[0].live == 0 {
            free.extend(self.list.pop_front());
        }
        free
    }

    /// Whether [`Segments::take_free`] would find one.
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
    fn same_round_the_promise_to_the_higher_leader_is_kept_from_every_source() {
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
