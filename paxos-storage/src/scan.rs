//! Reading the records of a segment in order, and what is concluded where some cannot be read.
//!
//! Owns: [`Scan`], [`Damage`], and what each kind of record does to the state of its group. Decides nothing
//! about a segment as a whole; that is `verdict`'s.
//! Invariants: a record that something vouches for is never taken for one that was not written; of each
//! slot in which a lost record may have left something, and no later record did, it is noted that it is
//! lost; the promise, the committed prefix and the highest clock come from the record of the same group after
//! the loss; what one group lost is not held against another.
//! Source: docs/formats/log.md, section "Damage"; protocol.md §19; Protocol-Aware Recovery (FAST '18).

use core::ops::RangeInclusive;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Buf;
use paxos_core::codec::decode_membership;
use paxos_core::ids::{GroupId, LogClock, Slot};
use paxos_core::port::StorageError;
use paxos_core::snapshot::Governs;

use crate::error::{corrupt, other_version};
use crate::fs::FileSystem;
use crate::index::{Group, Segments};
use crate::layout::{
    Checkpoint, End, Joint, Kind, Owner, Progress, RECORD_HEADER_LEN, Record, RecordHead,
    RecordTag, SEGMENT_HEADER_LEN, SegmentHead, claimed_len, foreign_version, segment_name,
    take_peer, take_record,
};
use crate::locations::{Holds, Location};
use crate::verdict::Ending;

/// The Checkpoint that begins a segment, and its copy.
const CHECKPOINTS: u64 = 2;

/// What was found by reading the records of a segment in order.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The last record that was read, or that is known to be lost after it.
    pub(crate) end: End,
    pub(crate) ending: Ending,
    /// The highest record that something says was durable.
    pub(crate) vouched: u64,
    /// Some record that was vouched for could not be read.
    pub(crate) is_damaged: bool,
    /// The last of those with a record after them.
    pub(crate) lost: Option<End>,
    /// No record follows the last of those.
    pub(crate) ends_with_loss: bool,
    /// How many bytes after the end belong to a write that was cut short.
    pub(crate) torn: usize,
}

/// Records that were durable and cannot be read.
#[derive(Debug)]
struct Gap {
    /// Where the first of them should stand.
    location: Location,
    /// The last of them.
    through: u64,
    /// What it was, if it is the only one.
    only: Option<RecordTag>,
    /// They were copies of what older segments hold, or held.
    are_copies: bool,
    /// The copy of a vote that stands right before them, if nothing else is known of its slot. If a chosen value
    /// belongs to it, that is the first of them.
    parted: Option<(GroupId, Slot)>,
    /// The groups of which no record was read since. What they lost is of slots above these: they were on
    /// record as committed before.
    silent: BTreeMap<GroupId, Slot>,
}

impl Gap {
    /// A group lost some of these copies. They say nothing that is not known of a slot that has a value.
    fn take_copies(
        &self,
        (id, above): (GroupId, Slot),
        group: &mut Group,
        segments: &mut Segments,
    ) {
        let parted = self.parted.filter(|(of, _)| *of == id).map(|(_, slot)| slot);
        let (slots, parted) = match self.only {
            Some(RecordTag { kind, slot }) => {
                let slot = Slot::new(slot);
                let parted = parted.filter(|vote| kind == Kind::Chosen && *vote == slot);
                ((slot, slot), parted)
            }
            None => ((above.next(), group.progress().top), parted),
        };
        group.lose_copies(slots, parted, self.location, segments);
    }
}

/// What is missing of a log that is being read.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// Since the last checkpoint, which speaks of all groups.
    gaps: Vec<Gap>,
    /// How many records are missing since then, but for those that later ones of their group count.
    missing: u64,
    /// The last record that was read, and its group.
    lsn: u64,
    group: Option<GroupId>,
    /// It was a Watermark: the next one may be of another group.
    turns: bool,
    /// It was the first of a fact, whose copy follows.
    awaits_copy: bool,
    /// It was the copy of a vote, and nothing else is known of that slot.
    parted: Option<(GroupId, Slot)>,
    /// The group to which one of those missing last was counted, a Watermark, because of the record after them.
    pub(crate) turned: Option<GroupId>,
    /// The group of the segment's checkpoint. The writer comes back to it after what a segment is born with.
    home: Option<GroupId>,
    /// How many facts of the segment were read.
    facts: u32,
    /// A record before which a fact is missing, and no checkpoint since.
    lost_fact: Option<u64>,
    /// The prefixes on record before the segment's checkpoint, which may speak of what was moved behind it.
    before: BTreeMap<GroupId, Slot>,
}

impl Damage {
    /// The record before which something is lost that stands nowhere else.
    pub(crate) fn lost_fact(&self) -> Option<u64> {
        self.lost_fact
    }

    /// Whether one record is missing before this one, and is a copy of a fact that is known or that this one
    /// tells: it takes nothing away, whether it was damaged or never written.
    fn misses_a_copy(&self, missing: u64, head: &RecordHead) -> bool {
        head.lsn == missing + 1
            && head.previous.is_some_and(|previous| previous.kind.is_fact())
            && head.facts <= self.expected(head)
    }

    /// How many facts there are with this record, if none is missing.
    fn expected(&self, head: &RecordHead) -> u32 {
        self.facts + u32::from(head.kind.is_fact())
    }

    /// A segment begins after this record. What was read last says nothing of what is missing there.
    fn begin_after(&mut self, lsn: u64) {
        (self.lsn, self.home, self.parted) = (lsn, None, None);
        self.come_back();
    }

    /// The log is at the end of what the segment is born with: the next record is of the checkpoint's group,
    /// whatever was read last.
    fn come_back(&mut self) {
        (self.group, self.turns, self.awaits_copy) = (self.home, false, false);
    }

    /// Whether the log turned to this group since the last record that was read: then a Watermark stood between.
    fn turned_to(&self, next: Option<GroupId>) -> bool {
        !self.turns && self.group.zip(next).is_some_and(|(group, next)| group != next)
    }

    /// Each missing record is counted by its group: nobody else lost any. Behind a lost checkpoint the sum says
    /// nothing, as a start that was in doubt counted a loss for each group that may have had it.
    fn settle(&mut self) {
        if self.missing == 0 && self.home.is_some() {
            self.gaps.clear();
        }
    }

    /// Counts what this record says of facts. Each is written twice, under one number.
    fn count(&mut self, head: &RecordHead) {
        let follows = head.lsn == self.lsn + 1;
        self.awaits_copy = follows && head.kind.is_fact() && head.facts > self.facts;
        self.turns = head.kind == Kind::Watermark;
        self.lsn = head.lsn;
        if head.kind == Kind::Checkpoint {
            self.lost_fact = None;
        } else if head.facts > self.expected(head) {
            self.lost_fact.get_or_insert(head.lsn);
        }
        self.facts = self.facts.max(head.facts);
    }
}

/// Where a record ends.
pub(crate) fn end_of((offset, record): &(u64, Record<'_>)) -> End {
    End {
        offset: offset + record.len() as u64,
        lsn: record.head.lsn,
        crc: record.crc,
        last: Some(RecordTag { kind: record.head.kind, slot: record.head.slot }),
    }
}

/// A log being read.
pub(crate) struct Reading<'a, F> {
    pub(crate) fs: &'a F,
    pub(crate) dir: &'a Path,
    pub(crate) owner: Owner,
    pub(crate) boot: u32,
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) segments: Segments,
    pub(crate) runs: Vec<(SegmentHead, End)>,
    /// The oldest segment that the log says it needs.
    pub(crate) oldest: u64,
    pub(crate) damage: Damage,
}

impl<F: FileSystem> Reading<'_, F> {
    pub(crate) fn path(&self, sequence: u64) -> PathBuf {
        self.dir.join(segment_name(sequence))
    }

    /// Takes record after record, over those that are lost, until the segment is sealed, the next segment
    /// says that it took over, or nothing is there that anything vouches for.
    pub(crate) fn scan<'b>(
        &mut self,
        bytes: &'b [u8],
        head: &SegmentHead,
        next: Option<&SegmentHead>,
        records: &mut Vec<(u64, Record<'b>)>,
    ) -> Result<Scan, StorageError> {
        let (salt, successor) = (head.salt(), next.map(|next| next.previous));
        let limit = successor.map_or(bytes.len(), |end| bytes.len().min(end.offset as usize));
        let bytes = &bytes[..limit];
        let mut scan = Scan {
            end: End { offset: SEGMENT_HEADER_LEN, ..head.previous },
            ending: Ending::Open,
            vouched: successor.map_or(head.born_lsn, |end| end.lsn.max(head.born_lsn)),
            is_damaged: false,
            lost: None,
            ends_with_loss: false,
            torn: 0,
        };
        self.damage.facts = 0;
        self.damage.begin_after(scan.end.lsn);
        self.damage.before = self.prefixes();
        let mut looked_ahead = false;
        loop {
            let (offset, missing) = (scan.end.offset, scan.end.lsn + 1);
            let rest = bytes.get(offset as usize..).unwrap_or_default();
            let record = take_record(rest, salt).filter(|record| record.head.lsn == missing);
            let found = if let Some(record) = record {
                (offset, record)
            } else if let Some(version) = foreign_version(rest, salt) {
                let path = self.path(head.sequence);
                let what = format!("{}, offset {offset}: record {missing}", path.display());
                return Err(other_version(what, version));
            } else {
                match self.look_beyond(head, rest, successor, &mut scan, &mut looked_ahead) {
                    Some(found) => found,
                    None => break,
                }
            };
            self.read(head, found.0, &found.1)?;
            scan.vouched = scan.vouched.max(found.1.head.synced_lsn);
            scan.end = end_of(&found);
            let is_seal = found.1.head.kind == Kind::Seal;
            if next.is_none() {
                records.push(found);
            }
            if is_seal {
                scan.ending = Ending::Sealed;
                break;
            }
        }
        if next.is_none() {
            self.mark_silent_groups_lost(head);
        }
        if self.damage.facts == 0 {
            self.damage.lost_fact.get_or_insert(head.first_lsn());
        }
        Ok(scan)
    }

    /// The committed prefix of each group.
    fn prefixes(&self) -> BTreeMap<GroupId, Slot> {
        self.groups.iter().map(|(id, group)| (*id, group.committed)).collect()
    }

    /// The next record is not there: returns the first one after it, if the log goes on.
    fn look_beyond<'b>(
        &mut self,
        head: &SegmentHead,
        rest: &'b [u8],
        successor: Option<End>,
        scan: &mut Scan,
        looked_ahead: &mut bool,
    ) -> Option<(u64, Record<'b>)> {
        let (salt, missing) = (head.salt(), scan.end.lsn + 1);
        let first = find_record(rest, salt, &plausible(rest, missing));
        if first.is_some() && !*looked_ahead {
            *looked_ahead = true;
            scan.vouched = scan.vouched.max(look_ahead(rest, salt, missing).vouched);
        }
        if let Some((_, record)) = &first
            && missing <= scan.vouched
        {
            // One bad place may reach from the end of a call into the last one. What is whole beyond it counts: it
            // may have been acknowledged, and what is missing before it too.
            scan.vouched = scan.vouched.max(record.head.lsn - 1);
        }
        match first {
            first if missing <= scan.vouched => self.step_over(head, successor, scan, first),
            Some((at, record)) if self.damage.misses_a_copy(missing, &record.head) => {
                self.damage.missing = self.damage.missing.saturating_add(1);
                Some((scan.end.offset + at as u64, record))
            }
            Some(_) => {
                scan.torn = look_ahead(rest, salt, missing).len;
                None
            }
            None => {
                scan.torn = begun_len(rest, missing);
                None
            }
        }
    }

    /// The next record is lost: goes on with the first one after it. If there is none, the segment ends with
    /// what is lost.
    fn step_over<'b>(
        &mut self,
        head: &SegmentHead,
        successor: Option<End>,
        scan: &mut Scan,
        first: Option<(usize, Record<'b>)>,
    ) -> Option<(u64, Record<'b>)> {
        let (offset, missing) = (scan.end.offset, scan.end.lsn + 1);
        scan.is_damaged = true;
        if let Some((at, record)) = first {
            let (through, last) = (record.head.lsn - 1, record.head.previous);
            let next = GroupId::new(record.head.group);
            self.miss(head, offset, (missing, through), (last, Some(next)));
            scan.lost = Some(End { offset, lsn: through, crc: 0, last });
            return Some((offset + at as u64, record));
        }
        scan.ends_with_loss = true;
        let last = successor.and_then(|end| end.last);
        self.miss(head, offset, (missing, scan.vouched), (last, None));
        let end = End { offset, lsn: scan.vouched, crc: 0, last };
        scan.end = successor.filter(|end| end.lsn == scan.vouched).unwrap_or(end);
        None
    }

    /// Takes in a record, and what it tells of those that are lost before it.
    fn read(
        &mut self,
        head: &SegmentHead,
        offset: u64,
        record: &Record<'_>,
    ) -> Result<(), StorageError> {
        let id = GroupId::new(record.head.group);
        self.damage.count(&record.head);
        self.damage.group = Some(id);
        // A checkpoint speaks of all groups, and of its own as it was before the first copy.
        if record.head.kind == Kind::Checkpoint {
            self.damage.home = Some(id);
        } else {
            self.observe(id, record.head.progress, 1);
            self.damage.settle();
        }
        if record.head.lsn == head.born_lsn {
            self.damage.come_back();
        }
        let is_copy = head.joint == Joint::Roll && record.head.lsn <= head.born_lsn;
        let vote =
            (is_copy && record.head.kind == Kind::Accepted).then(|| Slot::new(record.head.slot));
        let group = self.groups.get(&id);
        let is_new = |slot: &Slot| {
            group.is_some_and(|group| *slot > group.committed && group.find(*slot).is_none())
        };
        self.damage.parted = vote.filter(is_new).map(|slot| (id, slot));
        if self.take(head.sequence, offset, record).is_none() {
            let path = self.path(head.sequence);
            return Err(corrupt(
                format!("{}, offset {offset}, record {}", path.display(), record.head.lsn),
                "its checksum matches but its contents are invalid",
            ));
        }
        Ok(())
    }

    /// Records are lost, from the first to the last. It may be known what the last one was, and of which group the one
    /// after it is.
    fn miss(
        &mut self,
        head: &SegmentHead,
        offset: u64,
        (from, through): (u64, u64),
        (last, next): (Option<RecordTag>, Option<GroupId>),
    ) {
        let born = head.born_lsn;
        if from <= born && born < through {
            self.miss(head, offset, (from, born), (None, None));
            self.damage.come_back();
            self.miss(head, offset, (born + 1, through), (last, next));
            return;
        }
        let home = self.damage.home.filter(|_| through == born);
        let next = home.or(next);
        // None, where the next one stands further on than it should.
        let count = through.saturating_add(1).saturating_sub(from);
        // The copy of a fact that was read, and the Watermark behind the last record of its group, say nothing new.
        let copies = count.min(u64::from(self.damage.awaits_copy));
        let known = copies + (count - copies).min(u64::from(self.damage.turned_to(next)));
        self.damage.turned = self.damage.group.filter(|_| known > copies && home.is_none());
        if let Some(group) = self.damage.group.and_then(|id| self.groups.get_mut(&id)) {
            group.records = group.records.saturating_add(known);
        }
        self.damage.missing = self.damage.missing.saturating_add(count - known);
        let from = (from + copies).max(head.first_lsn() + CHECKPOINTS);
        if known < count && from <= through {
            let gap = self.gap(head, offset, (from, through), (last, next));
            self.damage.gaps.push(gap);
        }
    }

    /// What is to be remembered of missing records.
    fn gap(
        &self,
        head: &SegmentHead,
        offset: u64,
        (from, through): (u64, u64),
        (last, next): (Option<RecordTag>, Option<GroupId>),
    ) -> Gap {
        let (is_single, is_roll) = (from == through, head.joint == Joint::Roll);
        let is_moved = from <= head.born_lsn && !is_roll;
        let mut silent = if is_moved { self.damage.before.clone() } else { self.prefixes() };
        // A single record is of the group of the next one, and of that of the one before it, unless either is a
        // Watermark.
        let group = next.or(self.damage.group.filter(|_| !self.damage.turns));
        if let Some(group) = group.filter(|_| is_single) {
            silent.retain(|id, _| *id == group);
        }
        Gap {
            location: Location::new(head.sequence, (offset, 0), Holds::Lost),
            through,
            only: last.filter(|_| is_single),
            are_copies: is_roll && through <= head.born_lsn,
            parted: self.damage.parted,
            silent,
        }
    }

    /// A record tells what the log of its group had come to before it, or a checkpoint does: so it is known
    /// what is lost of the group since it was last read of. `own` is 1 for a record, which is the next one.
    fn observe(&mut self, id: GroupId, progress: Progress, own: u64) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        let lost = progress.records.saturating_sub(group.records);
        group.records = progress.records.saturating_add(own);
        self.damage.missing = self.damage.missing.saturating_sub(lost);
        if self.damage.gaps.is_empty() {
            return;
        }
        group.observe(progress, &mut self.segments);
        let mut records = Vec::new();
        for gap in &mut self.damage.gaps {
            match gap.silent.remove(&id) {
                Some(above) if lost > 0 && gap.are_copies => {
                    gap.take_copies((id, above), group, &mut self.segments);
                }
                Some(above) if lost > 0 => records.push((gap.location, gap.only, above)),
                Some(_) | None => {}
            }
        }
        match records[..] {
            [(location, Some(RecordTag { kind: Kind::Accepted | Kind::Chosen, slot }), _)] => {
                let slot = Slot::new(slot);
                group.lose(slot, slot, location, &mut self.segments);
            }
            [(_, Some(RecordTag { kind: Kind::Trimmed, slot }), _)] => {
                group.trim(Slot::new(slot), &mut self.segments);
            }
            // What these said is told by each record after them, or has a copy.
            [] | [(_, Some(_), _)] => {}
            [(location, _, above), ..] => {
                group.lose(above.next(), progress.top, location, &mut self.segments);
            }
        }
    }

    /// The newest segment was read, and something is missing that no group counts of which a record was read
    /// since. Of what was there when the segment was made its checkpoint speaks, too; of what came later nobody
    /// does.
    fn mark_silent_groups_lost(&mut self, head: &SegmentHead) {
        let missing = core::mem::take(&mut self.damage.missing);
        if missing == 0 {
            return;
        }
        for gap in core::mem::take(&mut self.damage.gaps) {
            if gap.through > head.born_lsn && !gap.silent.is_empty() {
                self.damage.lost_fact.get_or_insert(gap.through);
            }
            for (id, above) in &gap.silent {
                let Some(group) = self.groups.get_mut(id) else { continue };
                if gap.are_copies {
                    gap.take_copies((*id, *above), group, &mut self.segments);
                } else {
                    let top = group.progress().top;
                    group.lose(above.next(), top, gap.location, &mut self.segments);
                }
                // So that the next start misses as much.
                group.records = group.records.saturating_add(missing);
            }
        }
    }

    /// Takes a record into the state; `None` if it makes no sense.
    fn take(&mut self, sequence: u64, offset: u64, record: &Record<'_>) -> Option<()> {
        let head = &record.head;
        match head.kind {
            Kind::Seal | Kind::Watermark => return Some(()),
            Kind::Freed => {
                self.oldest = self.oldest.max(head.slot);
                return Some(());
            }
            Kind::Checkpoint => {
                let checkpoint = Checkpoint::decode(record.payload)?;
                self.oldest = self.oldest.max(checkpoint.oldest);
                for state in &checkpoint.groups {
                    self.observe(state.group, state.progress, 0);
                    let group = self.groups.get_mut(&state.group)?;
                    group.restore(state, &mut self.segments);
                }
                let group = self.groups.get_mut(&GroupId::new(head.group))?;
                group.records = head.progress.records.saturating_add(1);
                self.damage.gaps.clear();
                self.damage.missing = 0;
                return Some(());
            }
            Kind::Promised
            | Kind::Accepted
            | Kind::Chosen
            | Kind::Committed
            | Kind::Trimmed
            | Kind::Peer
            | Kind::Governs
            | Kind::Refused => {}
        }
        let group = self.groups.get_mut(&GroupId::new(head.group))?;
        let slot = Slot::new(head.slot);
        match head.kind {
            Kind::Promised => group.promise(head.progress.promised?),
            Kind::Accepted => {
                group.promise(head.progress.promised?);
                group.saw_clock(clock_of(record));
                let location = Location::new(sequence, (offset, record.len()), Holds::Accepted);
                group.insert(slot, location, &mut self.segments);
            }
            Kind::Chosen => {
                group.saw_clock(clock_of(record));
                let location = Location::new(sequence, (offset, record.len()), Holds::Chosen);
                group.insert(slot, location, &mut self.segments);
            }
            Kind::Committed => group.commit(slot, &mut self.segments),
            Kind::Trimmed => group.trim(slot, &mut self.segments),
            Kind::Peer => {
                let (peer, incarnation) = take_peer(record.payload)?;
                group.peers.insert(peer, incarnation);
            }
            Kind::Governs => {
                let membership = decode_membership(record.payload).ok()?;
                group.govern(Governs { from: slot, membership });
            }
            Kind::Refused => group.refused = Some(take_peer(record.payload)?),
            Kind::Checkpoint | Kind::Freed | Kind::Seal | Kind::Watermark => {}
        }
        Some(())
    }
}

/// The first record of this segment with one of these numbers, and how many bytes ahead it stands.
fn find_record<'a>(
    rest: &'a [u8],
    salt: u32,
    lsns: &RangeInclusive<u64>,
) -> Option<(usize, Record<'a>)> {
    (0..rest.len()).step_by(8).find_map(|at| {
        let bytes = &rest[at..];
        claimed_len(bytes).filter(|_| lsns.contains(&lsn_at(bytes)))?;
        take_record(bytes, salt).map(|record| (at, record))
    })
}

/// What stands beyond a record that is not there.
struct Ahead {
    /// The highest record that something there says was durable.
    vouched: u64,
    /// How many bytes belong to a write that was cut short.
    len: usize,
}

/// Looks for records of this segment beyond the first one that is not there. Devices write in any
/// order, so a torn write may leave some; one that vouches for the missing record accuses.
fn look_ahead(rest: &[u8], salt: u32, missing: u64) -> Ahead {
    let mut ahead = Ahead { vouched: 0, len: begun_len(rest, missing) };
    // Of all that follows: what stands far ahead has a high number, however little is left after it.
    let lsns = plausible(rest, missing);
    let mut at = 0;
    while let Some((ahead_of, record)) = find_record(&rest[at..], salt, &lsns) {
        at += ahead_of + record.len();
        ahead.vouched = ahead.vouched.max(record.head.synced_lsn);
        ahead.len = ahead.len.max(at);
    }
    ahead
}

/// How many bytes belong to a record that begins here, and is not whole.
fn begun_len(rest: &[u8], missing: u64) -> usize {
    let begun = claimed_len(rest).filter(|_| lsn_at(rest) == missing);
    begun.unwrap_or_default().min(rest.len())
}

/// The numbers that records in these bytes may have.
fn plausible(rest: &[u8], missing: u64) -> RangeInclusive<u64> {
    missing..=missing + (rest.len() / RECORD_HEADER_LEN) as u64
}

fn lsn_at(bytes: &[u8]) -> u64 {
    (&bytes[16..]).get_u64_le()
}

fn clock_of(record: &Record<'_>) -> LogClock {
    // A batch begins with its clock.
    match (record.head.value_kind, record.payload.first_chunk::<8>()) {
        (2, Some(millis)) => LogClock::from_millis(u64::from_le_bytes(*millis)),
        _ => LogClock::default(),
    }
}
