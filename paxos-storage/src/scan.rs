//! Replays a segment's records in order and works out what unreadable ones contained.
//!
//! A record is *vouched for* if a later record or a segment header says it was durable. `verdict`
//! judges the segment as a whole. See docs/formats/log.md, section "Damage", protocol.md §19, and
//! "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).
//!
//! # Invariants
//!
//! - A record that is vouched for is never mistaken for one that was not written.
//! - Every slot that a lost record may have written, and no later record did, is marked lost.
//! - The promise, committed prefix and clock are taken from the group's first record after a loss.
//! - One group's loss does not affect another group.

use core::ops::RangeInclusive;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Buf;
use paxos_core::codec::decode_membership;
use paxos_core::ids::{GroupId, LogClock, Slot};
use paxos_core::port::StorageError;
use paxos_core::snapshot::EffectiveMembership;

use crate::error::{corrupt, other_version};
use crate::fs::FileSystem;
use crate::index::{Group, Segments};
use crate::layout::{
    Checkpoint, End, Joint, Kind, Owner, Progress, RECORD_HEADER_LEN, Record, RecordHead,
    RecordTag, SEGMENT_HEADER_LEN, SegmentHead, claimed_len, foreign_version, segment_name,
    take_peer, take_record,
};
use crate::locations::{Holds, Location};
use crate::retired::Retired;
use crate::returns::EarlierReplicas;
use crate::verdict::Ending;

/// A segment starts with a checkpoint and its copy.
const CHECKPOINTS: u64 = 2;

/// The result of scanning one segment.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The last record read, or the last one known to be lost after it.
    pub(crate) end: End,
    pub(crate) ending: Ending,
    /// The highest record that is vouched for.
    pub(crate) vouched: u64,
    /// Whether a record that is vouched for could not be read.
    pub(crate) is_damaged: bool,
    /// The last lost record that has a readable record after it.
    pub(crate) lost: Option<End>,
    /// Whether the segment ends with lost records.
    pub(crate) ends_with_loss: bool,
    /// The length of the torn write after `end`.
    pub(crate) torn: usize,
}

/// A run of records that were durable and cannot be read.
#[derive(Debug)]
struct Gap {
    /// The expected location of the first one.
    location: Location,
    /// The number of the last one.
    through: u64,
    /// The record's kind and slot, if the gap is a single record.
    only: Option<RecordTag>,
    /// Whether they were copies of records from older segments.
    are_copies: bool,
    /// The slot of a copied vote directly before the gap, if nothing else is known about that slot.
    /// Its chosen value, if any, was the gap's first record.
    parted: Option<(GroupId, Slot)>,
    /// The groups with no record read since the gap, each with its committed prefix before it. Only
    /// higher slots can be lost.
    silent: BTreeMap<GroupId, Slot>,
}

impl Gap {
    /// Applies the loss of these copies to a group. A slot that already has a value loses nothing.
    fn take_copies(&self, id: GroupId, above: Slot, group: &mut Group, segments: &mut Segments) {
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

/// Tracks missing records during a scan.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The gaps since the last checkpoint, which covers all groups.
    gaps: Vec<Gap>,
    /// The number of records missing since then that are not yet attributed to a group.
    missing: u64,
    /// The number and group of the last record read.
    lsn: u64,
    group: Option<GroupId>,
    /// Whether that record was a Watermark, so the next may belong to another group.
    turns: bool,
    /// Whether that record was the first copy of a fact.
    awaits_copy: bool,
    /// That record's slot, if it was a copied vote and nothing else is known about the slot.
    parted: Option<(GroupId, Slot)>,
    /// The group credited with a Watermark in the latest gap, inferred from the record after the
    /// gap.
    pub(crate) turned: Option<GroupId>,
    /// The group of the segment's checkpoint. The writer returns to it after the moved records.
    home: Option<GroupId>,
    /// The number of facts read in this segment.
    facts: u32,
    /// The record before which a fact is missing, unless a checkpoint has followed.
    lost_fact: Option<u64>,
    /// The committed prefixes before this segment's checkpoint, which may already reflect the
    /// records moved in after it.
    before: BTreeMap<GroupId, Slot>,
}

impl Damage {
    /// Returns the record before which an irreplaceable fact is missing.
    pub(crate) fn lost_fact(&self) -> Option<u64> {
        self.lost_fact
    }

    /// Returns whether the only record missing before `head` is a redundant copy of a fact. Nothing
    /// is lost then, whether it was damaged or never written.
    fn misses_a_copy(&self, missing: u64, head: &RecordHead) -> bool {
        head.lsn == missing + 1
            && head.previous.is_some_and(|previous| previous.kind.is_fact())
            && head.facts <= self.expected(head)
    }

    /// Returns the fact count that `head` carries if no fact is missing.
    fn expected(&self, head: &RecordHead) -> u32 {
        self.facts + u32::from(head.kind.is_fact())
    }

    /// Resets the per-record state for a segment that starts after record `lsn`.
    fn begin_after(&mut self, lsn: u64) {
        self.lsn = lsn;
        self.home = None;
        self.parted = None;
        self.come_back();
    }

    /// Notes the end of a segment's initial records. The next record belongs to the checkpoint's
    /// group.
    fn come_back(&mut self) {
        self.group = self.home;
        self.turns = false;
        self.awaits_copy = false;
    }

    /// Returns whether the group changed since the last record read, which implies a missing
    /// Watermark.
    fn turned_to(&self, next: Option<GroupId>) -> bool {
        !self.turns && self.group.zip(next).is_some_and(|(group, next)| group != next)
    }

    /// Drops the gaps once every missing record is attributed to a group. After a lost checkpoint
    /// the count is unreliable, as an earlier recovery may have charged one loss to several groups.
    fn settle(&mut self) {
        if self.missing == 0 && self.home.is_some() {
            self.gaps.clear();
        }
    }

    /// Updates the fact count. Both copies of a fact carry the same count.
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

/// Returns the position after a record.
pub(crate) fn end_of((offset, record): &(u64, Record<'_>)) -> End {
    End {
        offset: offset + record.len() as u64,
        lsn: record.head.lsn,
        crc: record.crc,
        last: Some(RecordTag { kind: record.head.kind, slot: record.head.slot }),
    }
}

/// The state of a recovery in progress.
pub(crate) struct Reading<'a, F> {
    pub(crate) fs: &'a F,
    pub(crate) dir: &'a Path,
    pub(crate) owner: Owner,
    pub(crate) boot: u32,
    /// The groups in META, and the retired ones that have appeared in the log so far.
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) retired: &'a Retired,
    pub(crate) earlier: &'a EarlierReplicas,
    pub(crate) segments: Segments,
    pub(crate) runs: Vec<(SegmentHead, End)>,
    /// The oldest segment still needed, according to the log.
    pub(crate) oldest: u64,
    pub(crate) damage: Damage,
}

impl<F: FileSystem> Reading<'_, F> {
    pub(crate) fn path(&self, sequence: u64) -> PathBuf {
        self.dir.join(segment_name(sequence))
    }

    /// Replays records, skipping lost ones, until a seal, the end given by the next segment, or the
    /// end of what is vouched for.
    pub(crate) fn scan<'b>(
        &mut self,
        bytes: &'b [u8],
        head: &SegmentHead,
        next: Option<&SegmentHead>,
        records: &mut Vec<(u64, Record<'b>)>,
    ) -> Result<Scan, StorageError> {
        let salt = head.salt();
        let successor = next.map(|next| next.previous);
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
            let offset = scan.end.offset;
            let missing = scan.end.lsn + 1;
            let rest = bytes.get(offset as usize..).unwrap_or_default();
            let record = take_record(rest, salt).filter(|record| record.head.lsn == missing);
            let found = if let Some(record) = record {
                (offset, self.earlier.relabel(head.sequence, record))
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

    /// Returns the committed prefix of each group that can lose something.
    fn prefixes(&self) -> BTreeMap<GroupId, Slot> {
        let live = self.groups.iter().filter(|(id, _)| !self.retired.contains(**id));
        live.map(|(id, group)| (*id, group.committed)).collect()
    }

    /// Follows a retired group like any other, because its record numbers explain gaps.
    fn track_if_retired(&mut self, id: GroupId) {
        if self.retired.contains(id) {
            self.groups.entry(id).or_default();
        }
    }

    /// Handles a missing record. Returns the first record after it, or `None` if the segment ends
    /// here.
    fn look_beyond<'b>(
        &mut self,
        head: &SegmentHead,
        rest: &'b [u8],
        successor: Option<End>,
        scan: &mut Scan,
        looked_ahead: &mut bool,
    ) -> Option<(u64, Record<'b>)> {
        let salt = head.salt();
        let missing = scan.end.lsn + 1;
        let first = find_record(rest, salt, &plausible(rest, missing));
        let first = first.map(|(at, record)| (at, self.earlier.relabel(head.sequence, record)));
        if first.is_some() && !*looked_ahead {
            *looked_ahead = true;
            scan.vouched = scan.vouched.max(look_ahead(rest, salt, missing).vouched);
        }

        if let Some((_, record)) = &first
            && missing <= scan.vouched
        {
            // Damage may extend from one write into the last. An intact record beyond it may have
            // been acknowledged, and so may everything before that record.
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

    /// Records a loss and returns the first record after it, or `None` if the segment ends with the
    /// loss.
    fn step_over<'b>(
        &mut self,
        head: &SegmentHead,
        successor: Option<End>,
        scan: &mut Scan,
        first: Option<(usize, Record<'b>)>,
    ) -> Option<(u64, Record<'b>)> {
        let offset = scan.end.offset;
        let missing = scan.end.lsn + 1;
        scan.is_damaged = true;

        if let Some((at, record)) = first {
            let through = record.head.lsn - 1;
            let last = record.head.previous;
            let next = GroupId::new(record.head.group);
            self.miss(head, offset, missing, through, last, Some(next));
            scan.lost = Some(End { offset, lsn: through, crc: 0, last });
            return Some((offset + at as u64, record));
        }

        scan.ends_with_loss = true;
        let last = successor.and_then(|end| end.last);
        self.miss(head, offset, missing, scan.vouched, last, None);

        let end = End { offset, lsn: scan.vouched, crc: 0, last };
        scan.end = successor.filter(|end| end.lsn == scan.vouched).unwrap_or(end);
        None
    }

    /// Applies a record, and its evidence about lost records before it.
    fn read(
        &mut self,
        head: &SegmentHead,
        offset: u64,
        record: &Record<'_>,
    ) -> Result<(), StorageError> {
        let id = GroupId::new(record.head.group);
        self.track_if_retired(id);
        self.damage.count(&record.head);
        self.damage.group = Some(id);

        // A checkpoint reports on all groups in its payload, as of before its first copy.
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

    /// Records the loss of records `from..=through`. If known, `last` identifies the last of them
    /// and `next` is the group of the record after them.
    fn miss(
        &mut self,
        head: &SegmentHead,
        offset: u64,
        from: u64,
        through: u64,
        last: Option<RecordTag>,
        next: Option<GroupId>,
    ) {
        let born = head.born_lsn;
        if from <= born && born < through {
            self.miss(head, offset, from, born, None, None);
            self.damage.come_back();
            self.miss(head, offset, born + 1, through, last, next);
            return;
        }

        let home = self.damage.home.filter(|_| through == born);
        let next = home.or(next);
        // Zero if the next record has the expected number but lies further on.
        let count = through.saturating_add(1).saturating_sub(from);
        // The second copy of a fact and a Watermark between groups carry no information.
        let copies = count.min(u64::from(self.damage.awaits_copy));
        let known = copies + (count - copies).min(u64::from(self.damage.turned_to(next)));
        self.damage.turned = self.damage.group.filter(|_| known > copies && home.is_none());

        if let Some(group) = self.damage.group.and_then(|id| self.groups.get_mut(&id)) {
            group.records = group.records.saturating_add(known);
        }

        self.damage.missing = self.damage.missing.saturating_add(count - known);
        let from = (from + copies).max(head.first_lsn() + CHECKPOINTS);
        if known < count && from <= through {
            let gap = self.gap(head, offset, from, through, last, next);
            self.damage.gaps.push(gap);
        }
    }

    /// Builds the [`Gap`] for missing records.
    fn gap(
        &self,
        head: &SegmentHead,
        offset: u64,
        from: u64,
        through: u64,
        last: Option<RecordTag>,
        next: Option<GroupId>,
    ) -> Gap {
        let is_single = from == through;
        let is_roll = head.joint == Joint::Roll;
        let is_moved = from <= head.born_lsn && !is_roll;
        let mut silent = if is_moved { self.damage.before.clone() } else { self.prefixes() };
        // A single record belongs to the same group as its neighbours, unless a Watermark lies
        // between.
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

    /// Compares the progress reported by a record or checkpoint with the group's state, and marks
    /// what the group lost in between. `own` is 1 for a record, which counts itself, and 0 for a
    /// checkpoint.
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
                    gap.take_copies(id, above, group, &mut self.segments);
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
            // Other kinds of record are repeated in every later header, or have a copy.
            [] | [(_, Some(_), _)] => {}
            [(location, _, above), ..] => {
                group.lose(above.next(), progress.top, location, &mut self.segments);
            }
        }
    }

    /// Charges the records still unattributed at the end of the log to every group with no record
    /// after the gap. The checkpoint covers a gap in the segment's initial records; a later gap may
    /// hide a fact.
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
                    gap.take_copies(*id, *above, group, &mut self.segments);
                } else {
                    let top = group.progress().top;
                    group.lose(above.next(), top, gap.location, &mut self.segments);
                }
                // Makes the next start detect the same loss.
                group.records = group.records.saturating_add(missing);
            }
        }
    }

    /// Applies a record to the state. Returns `None` if its contents are invalid.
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
                    let id = self.earlier.group_at(state.group, sequence, head.lsn);
                    self.track_if_retired(id);
                    self.observe(id, state.progress, 0);
                    let group = self.groups.get_mut(&id)?;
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
                group.govern(EffectiveMembership { from: slot, membership });
            }
            Kind::Refused => group.refused = Some(take_peer(record.payload)?),
            Kind::Checkpoint | Kind::Freed | Kind::Seal | Kind::Watermark => {}
        }
        Some(())
    }
}

/// Finds the first valid record with a number in `lsns`, and returns it with its offset.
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

/// The evidence found beyond a missing record.
struct Ahead {
    /// The highest record vouched for by the records there.
    vouched: u64,
    /// The length of the torn write.
    len: usize,
}

/// Scans for records beyond a missing one. Devices reorder writes, so a torn write may leave some,
/// but one that vouches for the missing record proves damage.
fn look_ahead(rest: &[u8], salt: u32, missing: u64) -> Ahead {
    let mut ahead = Ahead { vouched: 0, len: begun_len(rest, missing) };
    // Computed once for all of `rest`, as a record near the end has a high number.
    let lsns = plausible(rest, missing);
    let mut at = 0;
    while let Some((ahead_of, record)) = find_record(&rest[at..], salt, &lsns) {
        at += ahead_of + record.len();
        ahead.vouched = ahead.vouched.max(record.head.synced_lsn);
        ahead.len = ahead.len.max(at);
    }
    ahead
}

/// Returns the length of the incomplete record at the start of `rest`.
fn begun_len(rest: &[u8], missing: u64) -> usize {
    let begun = claimed_len(rest).filter(|_| lsn_at(rest) == missing);
    begun.unwrap_or_default().min(rest.len())
}

/// Returns the record numbers that can occur in `rest`.
fn plausible(rest: &[u8], missing: u64) -> RangeInclusive<u64> {
    missing..=missing + (rest.len() / RECORD_HEADER_LEN) as u64
}

fn lsn_at(bytes: &[u8]) -> u64 {
    (&bytes[16..]).get_u64_le()
}

fn clock_of(record: &Record<'_>) -> LogClock {
    // An encoded batch starts with its clock.
    match (record.head.value_kind, record.payload.first_chunk::<8>()) {
        (2, Some(millis)) => LogClock::from_millis(u64::from_le_bytes(*millis)),
        _ => LogClock::default(),
    }
}
