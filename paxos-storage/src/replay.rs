//! Recovery: reads the log, decides where it ends, and makes that end durable
//! (docs/formats/log.md).
//!
//! # Invariants
//!
//! - Nothing on disk changes until the whole log has been checked.
//! - The recovered records are a prefix of those written. It includes every acknowledged record, or
//!   the damage is reported.
//! - Records not known to be durable are copied into a new segment, because a crashed process may
//!   have left them only in the page cache.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Recovered, RecoveredVote, Start, StorageError};
use paxos_core::value::Value;

use crate::error::{corrupt, failed};
use crate::fs::{FileSystem, LogFile, OpenExt as _, Unreadable, read_up_to, sync, write_all};
use crate::index::{Group, Segments};
use crate::layout::{
    End, Joint, Record, RecordHead, SEGMENT_HEADER_LEN, SegmentHead, segment_name,
};
use crate::locations::{Holds, Location};
use crate::log::{Chunk, Log, LogInit, Moved, fit_segment, is_moved};
use crate::meta::{Meta, MetaGroup};
use crate::options::WalOptions;
use crate::repair::{Patch, SegmentBytes};
use crate::returns::EarlierReplicas;
use crate::scan::{Damage, Reading, Scan, end_of};
use crate::spare::Spares;
use crate::verdict::{Ending, Successor, Verdict, Vouched, judge};

/// The most bytes of a torn write that are saved for debugging.
const TORN_BYTES_MAX: usize = 16 << 20;
/// The number of most recent torn writes that are kept.
const TORN_FILES_MAX: usize = 4;

/// The result of reading and checking a log.
#[derive(Debug)]
pub(crate) struct Found {
    groups: BTreeMap<GroupId, Group>,
    segments: Segments,
    /// The header and end of each segment read, oldest first.
    runs: Vec<(SegmentHead, End)>,
    tail: Tail,
    /// All segments in the directory, including freed ones.
    sequences: Vec<u64>,
    patches: Vec<Patch>,
}

impl Found {
    /// Returns the sequence number of the newest segment.
    pub(crate) fn newest(&self) -> u64 {
        self.tail.sequence
    }

    /// Returns whether a segment's file differs from what was read, because parity repaired it.
    pub(crate) fn is_repaired(&self, path: &Path) -> bool {
        self.patches.iter().any(|patch| patch.path == path)
    }

    /// Returns each group's last trimmed slot.
    pub(crate) fn trimmed(&self) -> BTreeMap<GroupId, Slot> {
        self.groups.iter().map(|(id, group)| (*id, group.trimmed)).collect()
    }

    pub(crate) fn group(&self, group: GroupId) -> Option<&Group> {
        self.groups.get(&group)
    }

    /// Returns the peer that refused the directory in any group, and the incarnation it remembers.
    pub(crate) fn refused(&self) -> Option<(ReplicaId, Incarnation)> {
        self.groups.values().find_map(|group| group.refused)
    }

    pub(crate) fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Returns the header and end of each segment read, oldest first.
    pub(crate) fn runs(&self) -> &[(SegmentHead, End)] {
        &self.runs
    }

    /// Returns the length of the torn write at the end of the log.
    pub(crate) fn torn_bytes(&self) -> usize {
        self.tail.torn.as_ref().map_or(0, |torn| torn.bytes.len())
    }
}

/// Reads and checks the log in `dir` without changing it.
///
/// Fails with [`StorageError::Refused`] if a peer ever refused the directory.
pub(crate) fn read<F: FileSystem>(fs: &F, dir: &Path, meta: &Meta) -> Result<Found, StorageError> {
    let found = look(fs, dir, meta)?;
    if let Some((by, remembered)) = found.refused() {
        return Err(StorageError::Refused { by, remembered });
    }
    Ok(found)
}

/// Like [`read`], but also accepts a refused directory.
pub(crate) fn look<F: FileSystem>(fs: &F, dir: &Path, meta: &Meta) -> Result<Found, StorageError> {
    let earlier = EarlierReplicas::of(meta);
    let mut reading = Reading {
        fs,
        dir,
        owner: meta.owner(),
        boot: meta.last.map_or(0, Incarnation::boot),
        groups: empty(meta),
        retired: &earlier.retired,
        earlier: &earlier,
        segments: Segments::default(),
        runs: Vec::new(),
        oldest: 0,
        damage: Damage::default(),
    };

    let sequences = sequences(fs, dir)?;
    let mut patches = Vec::new();
    let mut tail = reading.read_all(&sequences, meta.newest, &mut patches)?;
    let Reading { groups, mut segments, runs, .. } = reading;
    let (retired, groups): (BTreeMap<_, _>, _) =
        groups.into_iter().partition(|(id, _)| earlier.retired.contains(*id));
    for group in retired.into_values() {
        group.release(&mut segments);
    }

    tail.moved.retain(|record| groups.contains_key(&record.group()));
    Ok(Found { groups, segments, runs, tail, sequences, patches })
}

/// Truncates the newest segment after its last readable record.
fn cut<F: FileSystem>(fs: &F, dir: &Path, tail: &Tail) -> Result<(), StorageError> {
    let path = dir.join(segment_name(tail.sequence));
    let mut file = fs.open_file(&path).map_err(failed("cannot open", &path))?;
    let size = file.size().map_err(failed("cannot get the size of", &path))?;
    if size > tail.end {
        file.set_size(tail.end).map_err(failed("cannot truncate", &path))?;
    }
    Ok(())
}

/// Starts an incarnation, which must already be durable in META, on the recovered log.
pub(crate) fn begin<F: FileSystem>(
    fs: &F,
    dir: &Path,
    meta: &Meta,
    incarnation: Incarnation,
    found: Found,
    options: &WalOptions,
) -> Result<(Log<F>, Vec<Recovered>), StorageError> {
    let Found { groups, segments, tail, sequences, patches, .. } = found;
    patches.iter().try_for_each(|patch| patch.write(fs))?;
    if let Some(torn) = &tail.torn {
        save_torn(fs, dir, &tail, torn)?;
    }
    for leftover in sequences.iter().filter(|s| **s < tail.first) {
        let path = dir.join(segment_name(*leftover));
        fs.remove(&path).map_err(failed("cannot remove", &path))?;
    }

    let segment_bytes = fit_segment(options.segment_bytes, fs.total_bytes(dir));
    let spares = open_spares(fs, dir, &WalOptions { segment_bytes, ..options.clone() })?;
    if spares.is_empty() && !tail.ends_with_loss {
        // On a full disk, this frees space for the new segment. Evidence of a loss at the end must
        // stay until the new segment records it.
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

    log.cut(tail.sequence, tail.durable.offset, &tail.trailer)?;
    log.free_segments()?;
    log.refill()?;

    let recovered = meta.groups.iter().map(|founded| report(&mut log, founded, incarnation));
    let recovered = recovered.collect::<Result<_, _>>()?;
    Ok((log, recovered))
}

/// Durably creates the first, short segment of an empty directory.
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

/// Returns an empty state for each group in META.
fn empty(meta: &Meta) -> BTreeMap<GroupId, Group> {
    let empty = |id| {
        let mut group = Group::default();
        group.returned = meta.returns.get(&id).map(|latest| latest.replica);
        (id, group)
    };
    meta.groups.iter().map(|founded| empty(founded.format.group)).collect()
}

fn open_spares<F: FileSystem>(
    fs: &F,
    dir: &Path,
    options: &WalOptions,
) -> Result<Spares<F>, StorageError> {
    let fs = fs.clone();
    let path = dir.to_owned();
    Spares::open(fs, path, options).map_err(failed("cannot list the spare segments in", dir))
}

/// Returns the sequence numbers of the segments in a directory, in ascending order.
pub(crate) fn sequences<F: FileSystem>(fs: &F, dir: &Path) -> Result<Vec<u64>, StorageError> {
    let names = fs.list(dir).map_err(failed("cannot list", dir))?;
    let mut sequences: Vec<_> = names
        .iter()
        .filter_map(|name| u64::from_str_radix(name.strip_suffix(".wal")?, 16).ok())
        .collect();
    sequences.sort_unstable();
    Ok(sequences)
}

/// The end of the log as recovery found it.
#[derive(Debug)]
struct Tail {
    /// The oldest segment that was read.
    first: u64,
    /// The newest segment.
    sequence: u64,
    /// The last record that is known to be durable.
    durable: End,
    /// The offset after the last record read.
    end: u64,
    /// Whether durable but unreadable records follow `end`.
    ends_with_loss: bool,
    /// The value records after `durable`, to be copied into the new segment.
    moved: Vec<Moved>,
    torn: Option<Torn>,
    /// The trailer to write after `durable`, or nothing.
    trailer: Vec<u8>,
}

/// A torn write.
#[derive(Debug)]
struct Torn {
    /// The number of the first missing record.
    lsn: u64,
    bytes: Vec<u8>,
}

impl<F: FileSystem> Reading<'_, F> {
    /// Reads every segment, oldest first, into the state of the groups.
    fn read_all(
        &mut self,
        sequences: &[u64],
        newest: u64,
        patches: &mut Vec<Patch>,
    ) -> Result<Tail, StorageError> {
        let Some(last) = sequences.last().copied().filter(|last| *last >= newest) else {
            // META is updated just after a segment is created, so a later segment may be missing
            // too.
            let why = format!(
                "segment {}, or one that followed it, is missing, and holds the newest records",
                segment_name(newest)
            );
            return Err(corrupt(self.dir.display(), why));
        };

        // Segments below a gap should be leftovers from freeing, which is verified once the newest
        // segment has been read.
        let run = sequences
            .iter()
            .rev()
            .zip((0..=last).rev())
            .take_while(|(found, expected)| *found == expected)
            .count();

        let run = &sequences[sequences.len() - run..];
        let heads =
            run.iter().map(|sequence| self.read_head(*sequence)).collect::<Result<Vec<_>, _>>()?;
        // One buffer for all segments, as faulting in new memory is slower than the read.
        let mut segment = SegmentBytes::default();

        for (at, head) in heads.iter().enumerate() {
            let path = self.path(head.sequence);
            segment = SegmentBytes::read(self.fs, &path, head.sequence, segment.bytes)?;
            patches.append(&mut segment.patches);
            self.segments.push(head.sequence, segment.bytes.len() as u64);

            let next = heads.get(at + 1);
            let mut records = Vec::new();
            let scan = self.scan(&segment.bytes, head, next, &mut records)?;
            self.runs.push((*head, scan.end));

            if next.is_none() {
                if run[0] > self.oldest.max(1) && self.damage.lost_fact().is_none() {
                    let missing = segment_name(run[0] - 1);
                    let why = format!("segment {missing} is missing, and the log needs it");
                    return Err(corrupt(self.dir.display(), why));
                }

                for group in self.groups.values_mut() {
                    group.infer_trim(&mut self.segments);
                }

                let tail = self.end_of_log(&segment, head, &scan, &records, run[0]);
                let is_end_known = segment.ends_at(scan.end.offset);
                return match segment.unreadable {
                    // The unreadable blocks may hold the end of the log or a lost fact.
                    Some(Unreadable { end, error })
                        if tail.is_err() || (end > scan.end.offset && !is_end_known) =>
                    {
                        Err(failed("cannot read", &path)(error))
                    }
                    Some(_) | None => tail,
                };
            }

            // A fact lost in this segment is repeated by the next checkpoint.
            let vouched = if scan.is_damaged { Vouched::Doubtful } else { Vouched::Present };
            self.check(head, &scan, successor(&scan, next), vouched)?;
        }
        unreachable!("the last segment ends the loop");
    }

    fn read_head(&self, sequence: u64) -> Result<SegmentHead, StorageError> {
        let path = self.path(sequence);
        let file = self.fs.open_file(&path).map_err(failed("cannot open", &path))?;
        let stored = read_up_to(&file, 0, SEGMENT_HEADER_LEN as usize)
            .map_err(failed("cannot read", &path))
            .and_then(|bytes| SegmentHead::decode(&bytes).map_err(|why| why.of(&path)));
        let head = match stored {
            Ok(head) if head.sequence == sequence => head,
            stored => self.repair_head(sequence).map_or(stored, Ok)?,
        };

        let corrupt = |why: String| corrupt(format!("{}, offset 0", path.display()), why);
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

    fn repair_head(&self, sequence: u64) -> Option<SegmentHead> {
        let segment =
            SegmentBytes::read(self.fs, &self.path(sequence), sequence, Vec::new()).ok()?;
        SegmentHead::decode(&segment.bytes).ok().filter(|_| !segment.patches.is_empty())
    }

    /// Applies the recovery table to a segment, and fails if the verdict is `Corrupt`.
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

    /// Checks the newest segment and collects the records to copy.
    fn end_of_log(
        &mut self,
        segment: &SegmentBytes,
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

        let rest = segment.bytes.get(scan.end.offset as usize..).unwrap_or_default();
        let torn = (scan.ending == Ending::Open && scan.torn > 0).then(|| Torn {
            lsn: scan.end.lsn + 1,
            bytes: rest[..scan.torn.min(TORN_BYTES_MAX)].to_vec(),
        });

        let read = records.iter().rposition(|(_, record)| record.head.lsn <= scan.vouched);
        let after = &records[read.map_or(0, |at| at + 1)..];
        // Lost records at the end keep their numbers, so the next start detects the same loss.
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

        // Rewind each group's record count, as the copies are counted again.
        for (_, record) in after.iter().rev() {
            if let Some(group) = self.groups.get_mut(&GroupId::new(record.head.group)) {
                group.records = record.head.progress.records;
            }
        }

        // If the segment is truncated at a loss, the next start will not see the record after it,
        // so it cannot infer the Watermark that this start counted.
        let turned = self.damage.turned.filter(|_| scan.lost == Some(durable));
        if let Some(group) = turned.and_then(|id| self.groups.get_mut(&id)) {
            group.records = group.records.saturating_sub(1);
        }

        // Parity over bytes that were misread would later turn good ones into bad.
        let is_protected = self.fs.needs_parity() && !scan.is_damaged;
        let trailer =
            if is_protected { segment.trailer_at(head.salt(), durable.offset) } else { Vec::new() };

        let end = scan.end.offset;
        let ends_with_loss = scan.ends_with_loss;
        Ok(Tail {
            first,
            sequence: head.sequence,
            durable,
            end,
            ends_with_loss,
            moved,
            torn,
            trailer,
        })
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

/// Saves a torn write for debugging, keeping the newest few. A full disk is not an error, as the
/// replica does not need the copy.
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
    let saved = fs.create_file(&path).and_then(|mut file| {
        write_all(&mut file, &torn.bytes, 0)?;
        sync(&mut file)
    });
    match saved {
        Err(error) if crate::fs::is_full(&error) => match fs.remove(&path) {
            // The file could not even be created.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("cannot remove", &path)),
        },
        saved => saved.map_err(failed("cannot save a torn write as", &path)),
    }
}

/// Builds a group's [`Recovered`].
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

/// An uncommitted slot with the locations of its vote and its chosen value.
pub(crate) type Undecided = (Slot, Option<Location>, Option<Location>);

/// Returns a group's recovered state without values, and the locations of the uncommitted ones.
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

/// Reads the uncommitted values into `recovered`.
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
