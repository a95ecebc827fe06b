//! Recovery: reads what earlier lives left, decides where it ends, and makes that end durable.
//!
//! Owns: the order of steps at the start of a life, and the answers that `verdict` is asked with.
//! Changes nothing on disk before the whole log was judged.
//! Invariants: the records taken are a prefix of those written; whatever was acknowledged is among
//! them, or the log is called corrupt; when a life begins, all that it was given is durable again,
//! in a segment of its own, because what a process that died left in the page cache may not be.
//! Source: docs/formats/log.md, section "Disk"; Write-Ahead Log.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Recovered, RecoveredVote, Start, StorageError};
use paxos_core::value::Value;

use crate::error::{corrupt, failed};
use crate::fs::{FileSystem, LogFile, Unreadable, read_around, read_up_to, sync, write_all};
use crate::index::{Group, Segments};
use crate::layout::{
    End, Joint, Record, RecordHead, SEGMENT_HEADER_LEN, SegmentHead, segment_name,
};
use crate::locations::{Holds, Location};
use crate::log::{Chunk, Log, LogInit, Moved, is_moved};
use crate::meta::{Meta, MetaGroup};
use crate::options::WalOptions;
use crate::scan::{Damage, Reading, Scan, end_of};
use crate::spare::Spares;
use crate::verdict::{Ending, Successor, Verdict, Vouched, judge};

/// At most so much of a torn end is saved for people to look at.
const TORN_BYTES_MAX: usize = 16 << 20;
/// At most so many torn ends are kept; the newest.
const TORN_FILES_MAX: usize = 4;

/// What earlier lives left, read and judged.
#[derive(Debug)]
pub(crate) struct Found {
    groups: BTreeMap<GroupId, Group>,
    segments: Segments,
    /// Of each segment that was read, oldest first: its header, and where its records end.
    runs: Vec<(SegmentHead, End)>,
    tail: Tail,
    /// The segments in the directory, those that are not needed included.
    sequences: Vec<u64>,
}

impl Found {
    /// The newest segment.
    pub(crate) fn newest(&self) -> u64 {
        self.tail.sequence
    }

    /// The last slot of each group that was trimmed.
    pub(crate) fn trimmed(&self) -> BTreeMap<GroupId, Slot> {
        self.groups.iter().map(|(id, group)| (*id, group.trimmed)).collect()
    }

    /// What the log says of a group.
    pub(crate) fn group(&self, group: GroupId) -> Option<&Group> {
        self.groups.get(&group)
    }

    /// The peer that refused the directory, in whichever group, and the life that it remembers.
    pub(crate) fn refused(&self) -> Option<(ReplicaId, Incarnation)> {
        self.groups.values().find_map(|group| group.refused)
    }

    pub(crate) fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Of each segment that was read, oldest first: its header, and where its records end.
    pub(crate) fn runs(&self) -> &[(SegmentHead, End)] {
        &self.runs
    }

    /// How many bytes at the end belong to a write that was cut short.
    pub(crate) fn torn_bytes(&self) -> usize {
        self.tail.torn.as_ref().map_or(0, |torn| torn.bytes.len())
    }
}

/// Reads and judges the log in `dir`, and changes nothing.
///
/// Fails with [`StorageError::Refused`] if a peer ever refused the directory.
pub(crate) fn read<F: FileSystem>(fs: &F, dir: &Path, meta: &Meta) -> Result<Found, StorageError> {
    let found = look(fs, dir, meta)?;
    if let Some((by, remembered)) = found.refused() {
        return Err(StorageError::Refused { by, remembered });
    }
    Ok(found)
}

/// As [`read`], of a directory that was refused, too: for people to look at.
pub(crate) fn look<F: FileSystem>(fs: &F, dir: &Path, meta: &Meta) -> Result<Found, StorageError> {
    let mut reading = Reading {
        fs,
        dir,
        owner: meta.owner(),
        boot: meta.last.map_or(0, Incarnation::boot),
        groups: empty(meta),
        segments: Segments::default(),
        runs: Vec::new(),
        oldest: 0,
        damage: Damage::default(),
    };
    let sequences = sequences(fs, dir)?;
    let tail = reading.read_all(&sequences, meta.newest)?;
    let Reading { groups, segments, runs, .. } = reading;
    Ok(Found { groups, segments, runs, tail, sequences })
}

/// Gives back what a segment has room for beyond the records that were read of it.
fn cut<F: FileSystem>(fs: &F, dir: &Path, tail: &Tail) -> Result<(), StorageError> {
    let path = dir.join(segment_name(tail.sequence));
    let mut file = fs.open(&path).map_err(failed("cannot open", &path))?;
    let size = file.size().map_err(failed("cannot get the size of", &path))?;
    if size > tail.end {
        file.set_size(tail.end).map_err(failed("cannot truncate", &path))?;
    }
    Ok(())
}

/// Begins a life, which is durable in META already, on what was found.
pub(crate) fn begin<F: FileSystem>(
    fs: &F,
    dir: &Path,
    meta: &Meta,
    incarnation: Incarnation,
    found: Found,
    options: &WalOptions,
) -> Result<(Log<F>, Vec<Recovered>), StorageError> {
    let Found { groups, segments, tail, sequences, .. } = found;
    if let Some(torn) = &tail.torn {
        save_torn(fs, dir, &tail, torn)?;
    }
    for leftover in sequences.iter().filter(|s| **s < tail.first) {
        let path = dir.join(segment_name(*leftover));
        fs.remove(&path).map_err(failed("cannot remove", &path))?;
    }
    let spares = open_spares(fs, dir, options)?;
    if spares.is_empty() && !tail.ends_with_loss {
        // A full disk has room for the first segment of this life where the last one ends. What tells of a
        // loss there stays until the new segment does.
        cut(fs, dir, &tail)?;
    }
    let from = LogInit {
        fs: fs.clone(),
        dir: dir.to_owned(),
        owner: meta.owner(),
        incarnation,
        groups,
        segments,
        spares,
        sequence: tail.sequence + 1,
        joint: Joint::Takeover,
        previous: tail.durable,
        rewrite_below_percent: options.rewrite_below_percent,
    };
    let (mut log, offsets) = Log::begin(from, &tail.moved)?;
    for (record, offset) in tail.moved.iter().zip(offsets) {
        log.note_moved(record, offset);
    }
    log.cut(tail.sequence, tail.durable.offset)?;
    log.free_segments()?;
    log.refill()?;
    let recovered = meta.groups.iter().map(|founded| report(&mut log, founded, incarnation));
    let recovered = recovered.collect::<Result<_, _>>()?;
    Ok((log, recovered))
}

/// Makes the first, short segment of an empty directory. Durable when it returns.
pub(crate) fn found<F: FileSystem>(fs: &F, dir: &Path, meta: &Meta) -> Result<(), StorageError> {
    let options =
        WalOptions { segment_bytes: SEGMENT_HEADER_LEN, prewrite: false, ..WalOptions::default() };
    let from = LogInit {
        fs: fs.clone(),
        dir: dir.to_owned(),
        owner: meta.owner(),
        incarnation: Incarnation::new(0, 0),
        groups: empty(meta),
        segments: Segments::default(),
        spares: open_spares(fs, dir, &options)?,
        sequence: 1,
        joint: Joint::First,
        previous: End::default(),
        rewrite_below_percent: options.rewrite_below_percent,
    };
    Log::begin(from, &[]).map(|_| ())
}

/// Logs of the groups that META names, before anything was read.
fn empty(meta: &Meta) -> BTreeMap<GroupId, Group> {
    meta.groups.iter().map(|founded| (founded.format.group, Group::default())).collect()
}

fn open_spares<F: FileSystem>(
    fs: &F,
    dir: &Path,
    options: &WalOptions,
) -> Result<Spares<F>, StorageError> {
    let (fs, path) = (fs.clone(), dir.to_owned());
    Spares::open(fs, path, options).map_err(failed("cannot list the spare segments in", dir))
}

/// The numbers of the segments in a directory, rising.
pub(crate) fn sequences<F: FileSystem>(fs: &F, dir: &Path) -> Result<Vec<u64>, StorageError> {
    let names = fs.list(dir).map_err(failed("cannot list", dir))?;
    let mut sequences: Vec<_> = names
        .iter()
        .filter_map(|name| u64::from_str_radix(name.strip_suffix(".wal")?, 16).ok())
        .collect();
    sequences.sort_unstable();
    Ok(sequences)
}

/// The end of the log as it was found.
#[derive(Debug)]
struct Tail {
    /// The oldest segment that was read.
    first: u64,
    /// The newest.
    sequence: u64,
    /// The last record that is known to be durable.
    durable: End,
    /// Where all that was read ends.
    end: u64,
    /// What follows there was durable, and cannot be read.
    ends_with_loss: bool,
    /// The records after what is known to be durable.
    moved: Vec<Moved>,
    torn: Option<Torn>,
}

/// A write that was cut short.
#[derive(Debug)]
struct Torn {
    /// The record that is missing.
    lsn: u64,
    bytes: Vec<u8>,
}

impl<F: FileSystem> Reading<'_, F> {
    /// Reads every segment, oldest first, into the state of the groups.
    fn read_all(&mut self, sequences: &[u64], newest: u64) -> Result<Tail, StorageError> {
        let Some(last) = sequences.last().copied().filter(|last| *last >= newest) else {
            // META names each new segment a moment after it got its name, so the newest one may
            // have been a later one.
            let why = format!(
                "segment {}, or one that followed it, is missing, and holds the newest records",
                segment_name(newest)
            );
            return Err(corrupt(self.dir.display(), why));
        };
        // Below a gap there are only segments that were being freed; whether that is so is known
        // once the newest one was read.
        let run = sequences
            .iter()
            .rev()
            .zip((0..=last).rev())
            .take_while(|(found, expected)| *found == expected)
            .count();
        let run = &sequences[sequences.len() - run..];
        let heads =
            run.iter().map(|sequence| self.read_head(*sequence)).collect::<Result<Vec<_>, _>>()?;
        // One for all of them: memory that the system has to find first takes longer than to read.
        let mut bytes = Vec::new();
        for (at, head) in heads.iter().enumerate() {
            let unreadable = self.read_segment(head.sequence, &mut bytes)?;
            self.segments.push(head.sequence, bytes.len() as u64);
            let next = heads.get(at + 1);
            let mut records = Vec::new();
            let scan = self.scan(&bytes, head, next, &mut records)?;
            self.runs.push((*head, scan.end));
            if next.is_none() {
                if run[0] > self.oldest.max(1) && self.damage.lost_fact().is_none() {
                    let missing = segment_name(run[0] - 1);
                    let why = format!("segment {missing} is missing, and the log needs it");
                    return Err(corrupt(self.dir.display(), why));
                }
                let tail = self.end_of_log(&bytes, head, &scan, &records, run[0]);
                return match unreadable {
                    // Nobody knows what stands there, at the end or in place of a fact.
                    Some(Unreadable { end, error }) if tail.is_err() || end > scan.end.offset => {
                        Err(failed("cannot read", &self.path(head.sequence))(error))
                    }
                    Some(_) | None => tail,
                };
            }
            // What is said nowhere else here is said in the next checkpoint.
            let vouched = if scan.is_damaged { Vouched::Doubtful } else { Vouched::Present };
            self.check(head, &scan, successor(&scan, next), vouched)?;
        }
        unreachable!("the last segment ends the loop");
    }

    fn read_head(&self, sequence: u64) -> Result<SegmentHead, StorageError> {
        let path = self.path(sequence);
        let file = self.fs.open(&path).map_err(failed("cannot open", &path))?;
        let bytes = read_up_to(&file, 0, SEGMENT_HEADER_LEN as usize)
            .map_err(failed("cannot read", &path))?;
        let corrupt = |why: String| corrupt(format!("{}, offset 0", path.display()), why);
        let head = SegmentHead::decode(&bytes).map_err(|why| why.of(&path))?;
        if head.owner != self.owner {
            return Err(StorageError::Mismatch {
                what: format!(
                    "{} belongs to cluster {}, {}: it was copied here from elsewhere",
                    path.display(),
                    head.owner.cluster,
                    head.owner.replica
                ),
            });
        }
        if head.sequence != sequence {
            return Err(corrupt(format!("it is segment {}", head.sequence)));
        }
        if head.boot > self.boot {
            return Err(corrupt(format!(
                "incarnation {} wrote it, but META has only reached {}: META is an old copy",
                head.boot, self.boot
            )));
        }
        Ok(head)
    }

    fn read_segment(
        &self,
        sequence: u64,
        bytes: &mut Vec<u8>,
    ) -> Result<Option<Unreadable>, StorageError> {
        let path = self.path(sequence);
        let file = self.fs.open(&path).map_err(failed("cannot open", &path))?;
        let size = file.size().map_err(failed("cannot get the size of", &path))?;
        read_around(&file, size as usize, bytes).map_err(failed("cannot read", &path))
    }

    /// Asks the table about a segment; `Ok` if the log goes on, or ends there.
    fn check(
        &self,
        head: &SegmentHead,
        scan: &Scan,
        successor: Successor,
        vouched: Vouched,
    ) -> Result<(), StorageError> {
        match judge(scan.ending, successor, vouched) {
            Verdict::Continue | Verdict::End | Verdict::Doubt => Ok(()),
            Verdict::Corrupt(why) => {
                let path = self.path(head.sequence);
                let lsn = self.damage.lost_fact().unwrap_or(scan.end.lsn + 1);
                Err(corrupt(
                    format!("{}, offset {}", path.display(), scan.end.offset),
                    format!("record {lsn} is missing or damaged: {why}"),
                ))
            }
        }
    }

    /// Decides about the newest segment, and takes what is to be made durable again.
    fn end_of_log(
        &mut self,
        bytes: &[u8],
        head: &SegmentHead,
        scan: &Scan,
        records: &[(u64, Record<'_>)],
        first: u64,
    ) -> Result<Tail, StorageError> {
        let vouched = match self.damage.lost_fact() {
            Some(_) => Vouched::Missing,
            None if scan.is_damaged => Vouched::Doubtful,
            None => Vouched::Present,
        };
        self.check(head, scan, Successor::None, vouched)?;
        let rest = bytes.get(scan.end.offset as usize..).unwrap_or_default();
        let torn = (scan.ending == Ending::Open && scan.torn > 0).then(|| Torn {
            lsn: scan.end.lsn + 1,
            bytes: rest[..scan.torn.min(TORN_BYTES_MAX)].to_vec(),
        });
        let read = records.iter().rposition(|(_, record)| record.head.lsn <= scan.vouched);
        let after = &records[read.map_or(0, |at| at + 1)..];
        // What is lost at the end keeps its numbers, so that the next start misses it again.
        let lost = scan.lost.into_iter().chain([scan.end]).filter(|end| end.lsn <= scan.vouched);
        let ends = read.map(|at| end_of(&records[at])).into_iter().chain(lost);
        let durable = ends.max_by_key(|end| end.lsn);
        let durable = durable.expect("a header declares its checkpoint durable");
        let moved = after
            .iter()
            .filter(|(_, record)| is_moved(record))
            .map(|(_, record)| Moved {
                head: record.head,
                payload: Bytes::copy_from_slice(record.payload),
            })
            .collect();
        // Within their groups they are counted anew.
        for (_, record) in after.iter().rev() {
            if let Some(group) = self.groups.get_mut(&GroupId::new(record.head.group)) {
                group.records = record.head.progress.records;
            }
        }
        // Where the segment is cut at a loss, the next start does not see the record after it, and misses the
        // Watermark that this one knows to be there.
        let turned = self.damage.turned.filter(|_| scan.lost == Some(durable));
        if let Some(group) = turned.and_then(|id| self.groups.get_mut(&id)) {
            group.records = group.records.saturating_sub(1);
        }
        let end = scan.end.offset;
        let ends_with_loss = scan.ends_with_loss;
        Ok(Tail { first, sequence: head.sequence, durable, end, ends_with_loss, moved, torn })
    }
}

fn successor(scan: &Scan, next: Option<&SegmentHead>) -> Successor {
    match next {
        None => Successor::None,
        Some(next) if next.previous != scan.end => Successor::Disagrees,
        Some(next) => match next.joint {
            Joint::Roll => Successor::Follows,
            Joint::Takeover => Successor::TakesOver,
            Joint::First => Successor::Disagrees,
        },
    }
}

/// Saves what a torn write left, for people. The newest few are kept. A full disk does not stop
/// the recovery: the replica does not depend on the copy.
fn save_torn<F: FileSystem>(
    fs: &F,
    dir: &Path,
    tail: &Tail,
    torn: &Torn,
) -> Result<(), StorageError> {
    let names = fs.list(dir).map_err(failed("cannot list", dir))?;
    let old: Vec<_> = names.iter().filter(|name| name.strip_suffix(".torn").is_some()).collect();
    let name = format!("{:016x}-{:016x}.torn", tail.sequence, torn.lsn);
    let surplus = (old.len() + 1).saturating_sub(TORN_FILES_MAX);
    let same = old.iter().filter(|old| ***old == name);
    for old in old.iter().take(surplus).chain(same) {
        let path = dir.join(old);
        if fs.exists(&path).map_err(failed("cannot access", &path))? {
            fs.remove(&path).map_err(failed("cannot remove", &path))?;
        }
    }
    let path = dir.join(name);
    let saved = fs.create(&path).and_then(|mut file| {
        write_all(&mut file, &torn.bytes, 0)?;
        sync(&mut file)
    });
    match saved {
        Err(error) if crate::fs::is_full(&error) => match fs.remove(&path) {
            // There was no room for its name either.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("cannot remove", &path)),
        },
        saved => saved.map_err(failed("cannot save a torn write as", &path)),
    }
}

/// What the replica is told of a group.
fn report<F: FileSystem>(
    log: &mut Log<F>,
    founded: &MetaGroup,
    incarnation: Incarnation,
) -> Result<Recovered, StorageError> {
    let id = founded.format.group;
    let group = log.group(id).expect("a group that META names has a log");
    let start = founded.start(incarnation.boot() - 1);
    let (mut recovered, locations) = outline(group, founded, (start, incarnation));
    fill_in(&mut recovered, locations, |slot, location, chunk| {
        log.read(id, slot, location, chunk)
    })?;
    Ok(recovered)
}

/// Where a slot above the committed prefix has its vote, and the value that is recorded as chosen.
pub(crate) type Undecided = (Slot, Option<Location>, Option<Location>);

/// What the log says of a group but for values, and where those are that are not committed.
pub(crate) fn outline(
    group: &Group,
    founded: &MetaGroup,
    (start, incarnation): (Start, Incarnation),
) -> (Recovered, Vec<Undecided>) {
    let recovered = Recovered {
        format: founded.format.clone(),
        start,
        incarnation,
        promised: group.promised,
        committed: group.committed,
        trimmed: group.trimmed,
        votes: Vec::new(),
        chosen: Vec::new(),
        lost: group.lost(),
        clock: group.clock,
        peers: group.peers.iter().map(|(p, i)| (*p, *i)).collect(),
        governs: group.governs.clone(),
        snapshot: None,
    };
    let locations = group.undecided().into_iter().map(|slot| {
        let chosen = group.find(slot).filter(|location| location.holds == Holds::Chosen);
        (slot, group.find_vote(slot), chosen)
    });
    (recovered, locations.collect())
}

/// Reads the values that are not committed.
pub(crate) fn fill_in(
    recovered: &mut Recovered,
    locations: Vec<Undecided>,
    mut read: impl FnMut(Slot, Location, &mut Chunk) -> Result<(RecordHead, Value), StorageError>,
) -> Result<(), StorageError> {
    let mut chunk = Chunk::default();
    for (slot, vote, chosen) in locations {
        if let Some(location) = vote {
            let (head, value) = read(slot, location, &mut chunk)?;
            let ballot = head.progress.promised.expect("an Accepted record names its ballot");
            recovered.votes.push(RecoveredVote { slot, ballot, value });
        }
        if let Some(location) = chosen {
            let (_, value) = read(slot, location, &mut chunk)?;
            recovered.chosen.push((slot, value));
        }
    }
    Ok(())
}
