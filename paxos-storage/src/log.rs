//! The running log: appends and fsyncs batches, reads values back, and frees segments.
//!
//! `writer` encodes the records, and `replay` handles recovery.
//!
//! # Invariants
//!
//! - Records are numbered without gaps.
//! - A segment is renamed into place only after its header, checkpoint and moved records are
//!   durable.
//! - A segment is freed only after a durable Freed record says it is not needed.
//! - Nothing is written after an error.

mod groups;
mod rewrite;
pub(crate) mod scrub;
mod space;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use paxos_core::codec::decode_value;
use paxos_core::durable::WriteBatch;
use paxos_core::ids::{GroupId, Incarnation, Slot};
use paxos_core::message::Origin;
use paxos_core::port::{LoadRange, Loaded, StorageError};
use paxos_core::value::Value;
use paxos_env::time;

use crate::error::{corrupt, damaged_since_start, failed};
use crate::fs::{FileOf, FileSystem, LogFile, OpenExt as _, is_full, read_up_to, sync, write_all};
use crate::index::{Group, Segments};
use crate::layout::{
    Checkpoint, End, Joint, Kind, Owner, RECORD_HEADER_LEN, Record, RecordFields, RecordHead,
    SEGMENT_HEADER_LEN, SegmentHead, claimed_len, record_len, segment_name, take_record,
};
use crate::locations::{Holds, Location};
use crate::parity::{Stripe, trailer_len};
use crate::repair::SegmentBytes;
use crate::spare::Spares;
use crate::writer::Writer;
use rewrite::Rewrites;
use space::Space;

pub(crate) use space::{SnapshotUsage, fit_segment};

/// Space reserved at the end of each segment for a Freed record, its copy, a seal and a watermark.
const RESERVE: u64 = 4 * RECORD_HEADER_LEN as u64;
/// A segment is at least this many times the size of its header and checkpoints. Otherwise a log
/// with many groups would roll on every write.
const HEADS_PER_SEGMENT: u64 = 8;
/// Larger segments could not be indexed.
const CAPACITY_MAX: u64 = 32 << 30;
/// The write buffer shrinks back to this capacity after a larger write.
const BUFFER_KEPT: usize = 8 << 20;
/// The read-ahead size when loading values.
const CHUNK_LEN: usize = 64 << 10;
/// The least time between two looks for deleted segments.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The open segment.
#[derive(Debug)]
struct Current<File> {
    file: File,
    path: PathBuf,
    sequence: u64,
    capacity: u64,
}

/// An older segment that values are read from.
#[derive(Debug)]
struct OlderSegment<File> {
    sequence: u64,
    file: File,
    salt: u32,
}

/// A record copied into a new segment: by recovery from the log's tail, or by a roll from its
/// oldest segments.
#[derive(Clone, Debug)]
pub(crate) struct Moved {
    pub(crate) head: RecordHead,
    pub(crate) payload: Bytes,
}

impl Moved {
    pub(crate) fn group(&self) -> GroupId {
        GroupId::new(self.head.group)
    }
}

/// The state from which an incarnation's log starts.
#[derive(Debug)]
pub(crate) struct LogInit<F: FileSystem> {
    pub(crate) fs: F,
    pub(crate) dir: PathBuf,
    pub(crate) owner: Owner,
    pub(crate) incarnation: Incarnation,
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) segments: Segments,
    pub(crate) spares: Spares<F>,
    /// The sequence number of this incarnation's first segment.
    pub(crate) sequence: u64,
    pub(crate) joint: Joint,
    /// The last record that is known to be durable.
    pub(crate) previous: End,
    /// See `WalOptions::rewrite_below_percent`.
    pub(crate) rewrite_below_percent: u8,
}

/// The log as written by one incarnation.
#[derive(Debug)]
pub(crate) struct Log<F: FileSystem> {
    fs: F,
    dir: PathBuf,
    owner: Owner,
    incarnation: Incarnation,
    groups: BTreeMap<GroupId, Group>,
    segments: Segments,
    spares: Spares<F>,
    current: Current<FileOf<F>>,
    writer: Writer,
    older: Option<OlderSegment<FileOf<F>>>,
    rewrite_below_percent: u8,
    /// `None` if the disk's size is unknown.
    space: Option<Space>,
    checked_at: Option<Instant>,
    healthy: bool,
}

impl<F: FileSystem> Log<F> {
    /// Durably creates the incarnation's first segment, including the `moved` records, and returns
    /// their offsets.
    pub(crate) fn begin(
        mut from: LogInit<F>,
        moved: &[Moved],
    ) -> Result<(Self, Vec<u64>), StorageError> {
        let mut writer = Writer::new(from.incarnation.boot(), &from.groups, from.previous);
        let new_segment = NewSegment {
            fs: &from.fs,
            dir: &from.dir,
            owner: from.owner,
            sequence: from.sequence,
            incarnation: from.incarnation,
            joint: from.joint,
        };

        let checkpoint = checkpoint(from.incarnation, &from.segments, &from.groups, &writer);
        let opened = new_segment.open(&mut from.spares, &mut writer, &checkpoint, 0, moved)?;
        from.segments.push(from.sequence, opened.0.capacity);

        let log = Self {
            space: from.fs.total_bytes(&from.dir).map(Space::new),
            fs: from.fs,
            dir: from.dir,
            owner: from.owner,
            incarnation: from.incarnation,
            groups: from.groups,
            segments: from.segments,
            spares: from.spares,
            current: opened.0,
            writer,
            older: None,
            rewrite_below_percent: from.rewrite_below_percent,
            checked_at: None,
            healthy: true,
        };
        Ok((log, opened.1))
    }

    /// Writes and fsyncs the batches.
    pub(crate) fn persist(&mut self, batches: &[WriteBatch]) -> Result<(), StorageError> {
        let result = self.try_persist(batches);
        self.healthy = result.is_ok();
        result
    }

    fn try_persist(&mut self, batches: &[WriteBatch]) -> Result<(), StorageError> {
        self.check_segments_exist()?;
        self.write(batches)?;
        self.free_segments()?;
        self.refill()
    }

    /// Fails if someone has deleted a segment, because writes and fsyncs would still succeed.
    fn check_segments_exist(&mut self) -> Result<(), StorageError> {
        // The disk of the core's simulator has no size, and its runs must not depend on the clock.
        let is_recent = |at: Instant| time::since(at) < CHECK_INTERVAL;
        if self.space.is_none() || self.checked_at.is_some_and(is_recent) {
            return Ok(());
        }

        self.checked_at = Some(time::now());
        for segment in self.segments.iter() {
            let path = self.dir.join(segment_name(segment.sequence));
            if self.fs.exists(&path).is_ok_and(|exists| !exists) {
                return Err(corrupt(path.display(), "it was deleted or moved while in use"));
            }
        }
        Ok(())
    }

    /// Writes the batches with one write and one fsync. A call too large for a spare segment is
    /// split, because spares are what lets in-flight writes finish on a full disk.
    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), StorageError> {
        let need = self.writer.len_of(batches);
        if need == 0 {
            return Ok(());
        }

        if !self.has_room(need) && need > self.spares.size() / 2 && batches.len() > 1 {
            let (first, second) = batches.split_at(batches.len() / 2);
            self.write(first)?;
            self.free_segments()?;
            return self.write(second);
        }

        self.make_room(need)?;
        let start = self.writer.end.offset;
        for batches in batches.chunk_by(|one, other| one.origin() == other.origin()) {
            self.gather(batches[0].origin(), batches)?;
        }

        assert_eq!(self.writer.end.offset - start, need, "records have the precomputed length");
        if self.writer.is_stripe_full()
            && self.has_room(RECORD_HEADER_LEN as u64 + self.writer.trailer_len(0))
        {
            self.writer.put_parity();
        }
        self.flush()
    }

    /// Buffers and indexes the records of batches that have the same origin.
    fn gather(&mut self, origin: Origin, batches: &[WriteBatch]) -> Result<(), StorageError> {
        let group = self.groups.get_mut(&origin.group);
        let replica = group.as_ref().and_then(|group| group.returned).unwrap_or(self.owner.replica);
        let is_own = origin.cluster == self.owner.cluster && origin.replica == replica;
        let Some(group) = group.filter(|_| is_own && origin.incarnation == self.incarnation) else {
            return Err(StorageError::Mismatch {
                what: format!(
                    "a write batch of cluster {}, {}, {}, incarnation {} was given to the log \
                     of cluster {}, {}, incarnation {}",
                    origin.cluster,
                    origin.replica,
                    origin.group,
                    origin.incarnation,
                    self.owner.cluster,
                    replica,
                    self.incarnation
                ),
            });
        };

        let mut writes = batches.iter().flat_map(WriteBatch::writes).peekable();
        if writes.peek().is_some() {
            self.writer.turn_to(origin.group);
        }

        let sequence = self.current.sequence;
        let segments = &mut self.segments;
        for write in writes {
            self.writer.put_write(write, origin.epoch.number(), sequence, group, segments);
        }
        Ok(())
    }

    /// Returns whether `need` bytes fit in the open segment.
    fn has_room(&self, need: u64) -> bool {
        self.fits(need + RESERVE)
    }

    /// Returns whether `len` bytes of records and their trailer fit, using the reserve.
    fn fits(&self, len: u64) -> bool {
        self.writer.end.offset + len + self.writer.trailer_len(len) <= self.current.capacity
    }

    /// Seals the open segment and rolls to a new one, unless `need` bytes fit.
    fn make_room(&mut self, need: u64) -> Result<(), StorageError> {
        if self.has_room(need) {
            return Ok(());
        }
        self.roll(need)
    }

    fn roll(&mut self, need: u64) -> Result<(), StorageError> {
        self.writer.put(RecordFields::of_log(Kind::Seal), &[]);
        self.flush()?;

        let sequence = self.current.sequence + 1;
        let checkpoint = checkpoint(self.incarnation, &self.segments, &self.groups, &self.writer);
        let left = self.select_rewrites()?;
        let new_segment = NewSegment {
            fs: &self.fs,
            dir: &self.dir,
            owner: self.owner,
            sequence,
            incarnation: self.incarnation,
            joint: Joint::Roll,
        };

        let spares = &mut self.spares;
        let writer = &mut self.writer;
        let opened = new_segment.open(spares, writer, &checkpoint, need, &left.records);
        let ((current, offsets), left) = match opened {
            // The disk is full and nothing was written yet, so retry without the rewrites.
            Err(StorageError::Io { source, .. })
                if is_full(&source) && !left.records.is_empty() && writer.buffer.is_empty() =>
            {
                (new_segment.open(spares, writer, &checkpoint, need, &[])?, Rewrites::default())
            }
            opened => (opened?, left),
        };

        self.segments.push(sequence, current.capacity);
        self.current = current;
        self.relocate(&left, &offsets);
        Ok(())
    }

    /// Writes and fsyncs the buffered records.
    fn flush(&mut self) -> Result<(), StorageError> {
        let writer = &mut self.writer;
        let offset = writer.finish();
        write_all(&mut self.current.file, &writer.buffer, offset)
            .map_err(failed("cannot write to", &self.current.path))?;
        sync(&mut self.current.file).map_err(failed("cannot sync", &self.current.path))?;
        writer.durable = writer.end.lsn;
        writer.buffer.clear();
        writer.buffer.shrink_to(BUFFER_KEPT);
        Ok(())
    }

    /// Frees the oldest segments that have no live records, after making a Freed record durable.
    pub(crate) fn free_segments(&mut self) -> Result<(), StorageError> {
        if !self.segments.any_free() {
            return Ok(());
        }

        self.make_room(0)?;
        let free = self.segments.take_free();
        let head =
            RecordFields { slot: self.segments.oldest(), ..RecordFields::of_log(Kind::Freed) };
        self.writer.put(head, &[]);
        self.flush()?;
        self.older = None;

        for segment in free {
            let path = self.dir.join(segment_name(segment.sequence));
            let recycled = self.spares.recycle(path, segment.size);
            recycled.map_err(failed("cannot free a segment in", &self.dir))?;
        }
        self.fs.sync_dir(&self.dir).map_err(failed("cannot sync", &self.dir))
    }

    /// Estimates the cumulative log size of a group's committed slots, about every `step` bytes.
    pub(crate) fn bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        self.groups.get(&group).map_or_default(|group| group.bytes(&self.segments, step))
    }

    /// Starts background work that creates spares and removes surplus files. Called at startup and
    /// by `persist`.
    pub(crate) fn refill(&mut self) -> Result<(), StorageError> {
        let removed = self.spares.remove_surplus();
        removed.map_err(failed("cannot remove a segment in", &self.dir))?;
        self.spares.refill().map_err(failed("cannot create a spare segment in", &self.dir))
    }

    /// Truncates the segment that recovery took over from, so that repeated restarts do not fill
    /// the disk with nearly empty segments. `trailer` protects its new end.
    pub(crate) fn cut(
        &mut self,
        sequence: u64,
        size: u64,
        trailer: &[u8],
    ) -> Result<(), StorageError> {
        let path = self.dir.join(segment_name(sequence));
        let mut file = self.fs.open_file(&path).map_err(failed("cannot open", &path))?;
        file.set_size(size).map_err(failed("cannot truncate", &path))?;
        self.segments.resize(sequence, size);
        if trailer.is_empty() {
            return Ok(());
        }

        match write_all(&mut file, trailer, size).and_then(|()| sync(&mut file)) {
            Ok(()) => self.segments.resize(sequence, size + trailer.len() as u64),
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(failed("cannot write to", &path)(error)),
        }
        Ok(())
    }

    /// Indexes a record that recovery moved to `offset` in the open segment.
    pub(crate) fn note_moved(&mut self, record: &Moved, offset: u64) {
        let holds = match record.head.kind {
            Kind::Accepted => Holds::Accepted,
            Kind::Chosen => Holds::Chosen,
            Kind::Promised
            | Kind::Committed
            | Kind::Trimmed
            | Kind::Peer
            | Kind::Checkpoint
            | Kind::Freed
            | Kind::Seal
            | Kind::Watermark
            | Kind::Refused
            | Kind::Governs => return,
        };

        let len = record_len(record.payload.len());
        let location = Location::new(self.current.sequence, (offset, len), holds);
        if let Some(group) = self.groups.get_mut(&record.group()) {
            group.insert(Slot::new(record.head.slot), location, &mut self.segments);
        }
    }

    /// Returns the sequence number of the newest segment, whose directory entry is durable.
    pub(crate) fn newest(&self) -> u64 {
        self.current.sequence
    }

    pub(crate) fn group(&self, group: GroupId) -> Option<&Group> {
        self.groups.get(&group)
    }

    /// Reads values back.
    pub(crate) fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let Some(group) = self.groups.get(&range.group) else {
            return Err(StorageError::Mismatch {
                what: format!("{} has no log in {}", range.group, self.dir.display()),
            });
        };

        let mut loaded = Loaded { values: Vec::new(), trimmed: group.trimmed };
        if group.is_lost(range.from) {
            loaded.trimmed = loaded.trimmed.max(range.from);
        }

        let mut slot = range.from;
        let mut bytes = 0;
        let mut chunk = Chunk::default();
        while slot <= range.through {
            let group = &self.groups[&range.group];
            let Some(location) = group.find(slot) else {
                break;
            };

            let (_, value) = self.read(range.group, slot, location, &mut chunk)?;
            bytes += value.encoded_len();
            if bytes > range.bytes_max && !loaded.values.is_empty() {
                break;
            }

            loaded.values.push(value);
            if slot == Slot::MAX {
                break;
            }
            slot = slot.next();
        }
        Ok(loaded)
    }

    /// Reads a slot's value, using `chunk` as a cache.
    pub(crate) fn read(
        &mut self,
        group: GroupId,
        slot: Slot,
        location: Location,
        chunk: &mut Chunk,
    ) -> Result<(RecordHead, Value), StorageError> {
        // A value keeps its whole chunk in memory, so do not read the records of other groups.
        if self.groups.len() > 1 && !chunk.holds(location) {
            let run = self.groups[&group].run_len(slot, location, CHUNK_LEN as u64);
            chunk.read_ahead = Some(run as usize);
        }

        self.read_or_repair(location, chunk, |file, chunk| {
            read_value(file, group, slot, location, chunk)
        })
    }

    /// Reads from the segment of `location`. If that fails, repairs the segment and reads again.
    fn read_or_repair<T>(
        &mut self,
        location: Location,
        chunk: &mut Chunk,
        read: impl Fn((&FileOf<F>, u32, &Path), &mut Chunk) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let path = self.segment_path(location);
        let attempt = |log: &mut Self, chunk: &mut Chunk| {
            let (file, salt) = log.segment(location.sequence)?;
            read((file, salt, &path), chunk)
        };
        let error = match attempt(self, chunk) {
            Err(error) if self.fs.needs_parity() => error,
            result => return result,
        };

        let segment = SegmentBytes::read(&self.fs, &path, location.sequence, Vec::new())?;
        if segment.patches.is_empty() {
            return Err(error);
        }

        segment.patches.iter().try_for_each(|patch| patch.write(&self.fs))?;
        self.older = None;
        *chunk = Chunk::default();
        attempt(self, chunk)
    }

    fn segment_path(&self, location: Location) -> PathBuf {
        self.dir.join(segment_name(location.sequence))
    }

    fn segment(&mut self, sequence: u64) -> Result<(&FileOf<F>, u32), StorageError> {
        if sequence == self.current.sequence {
            return Ok((&self.current.file, self.writer.salt));
        }

        let older = match self.older.take() {
            Some(older) if older.sequence == sequence => older,
            _ => {
                let path = self.dir.join(segment_name(sequence));
                let file = self.fs.open_file(&path).map_err(failed("cannot open", &path))?;
                let head = read_up_to(&file, 0, SEGMENT_HEADER_LEN as usize)
                    .map_err(failed("cannot read", &path))?;
                let head = SegmentHead::decode(&head).map_err(|why| why.of(&path))?;
                OlderSegment { sequence, file, salt: head.salt() }
            }
        };
        let older = self.older.insert(older);
        Ok((&older.file, older.salt))
    }
}

impl<F: FileSystem> Drop for Log<F> {
    /// Appends a watermark that confirms the last record, so that the next start can tell damage
    /// from a torn write. This is best effort and is not fsynced.
    fn drop(&mut self) {
        let room = self.fits(RECORD_HEADER_LEN as u64);
        let writer = &mut self.writer;
        if self.healthy && room && writer.buffer.is_empty() {
            writer.put(RecordFields::of_log(Kind::Watermark), &[]);
            let offset = writer.finish();
            let _ = write_all(&mut self.current.file, &writer.buffer, offset);
        }
    }
}

/// The directory and header fields of a segment about to be created.
struct NewSegment<'a, F> {
    fs: &'a F,
    dir: &'a Path,
    owner: Owner,
    sequence: u64,
    incarnation: Incarnation,
    joint: Joint,
}

impl<F: FileSystem> NewSegment<'_, F> {
    /// Creates a segment with `need` bytes free. Makes its header, checkpoint and moved records
    /// durable, and then its name.
    fn open(
        &self,
        spares: &mut Spares<F>,
        writer: &mut Writer,
        checkpoint: &Checkpoint,
        need: u64,
        moved: &[Moved],
    ) -> Result<(Current<FileOf<F>>, Vec<u64>), StorageError> {
        let checkpoint = checkpoint.encode();
        // The writer switches back to the current group after the moved records.
        let turns = writer.turns(moved.iter().map(Moved::group).chain([writer.group()]));
        let moved_len = moved.iter().map(|record| record_len(record.payload.len()) as u64);
        let need = need + turns * record_len(0) as u64 + moved_len.sum::<u64>();
        let head = head_len(&checkpoint);
        let used = head + need + RESERVE;
        let trailer = if self.fs.needs_parity() { trailer_len(used) } else { 0 };
        let least = (used + trailer).next_multiple_of(4096);
        let for_head = (HEADS_PER_SEGMENT * head).next_multiple_of(4096);

        if least > CAPACITY_MAX {
            return Err(StorageError::Mismatch {
                what: format!(
                    "a write of {need} bytes exceeds the segment limit of {CAPACITY_MAX}"
                ),
            });
        }

        let taken = match spares.take(least.max(for_head)) {
            // On a full disk, settle for a smaller segment, which may already exist as a spare.
            Err(error) if is_full(&error) && for_head > least => spares.take(least),
            taken => taken,
        };
        let spare = taken.map_err(failed("cannot create a segment in", self.dir))?;
        let mut file = self.fs.open_file(&spare).map_err(failed("cannot open", &spare))?;
        let capacity = file.size().map_err(failed("cannot get the size of", &spare))?;
        assert!(capacity >= least, "a spare has the size it was made with");

        let head = SegmentHead {
            owner: self.owner,
            sequence: self.sequence,
            boot: self.incarnation.boot(),
            nonce: self.incarnation.nonce(),
            joint: self.joint,
            previous: writer.end,
            born_lsn: writer.end.lsn + 2 + turns + moved.len() as u64,
            capacity,
        };

        let offsets = fill_head(writer, &head, &checkpoint, moved);
        writer.stripe = self.fs.needs_parity().then(|| Stripe::new(0));
        writer.finish();
        write_all(&mut file, &writer.buffer, 0).map_err(failed("cannot write to", &spare))?;
        sync(&mut file).map_err(failed("cannot sync", &spare))?;

        let path = self.dir.join(segment_name(self.sequence));
        self.fs.rename(&spare, &path).map_err(failed("cannot rename a file to", &path))?;
        self.fs.sync_dir(self.dir).map_err(failed("cannot sync", self.dir))?;
        // Cleared last: a non-empty buffer tells callers that the writer is in an unfinished
        // segment.
        writer.durable = writer.end.lsn;
        writer.buffer.clear();

        let current = Current { file, path, sequence: self.sequence, capacity };
        Ok((current, offsets))
    }
}

/// Returns the size of a segment's header and both copies of its checkpoint.
fn head_len(checkpoint: &[u8]) -> u64 {
    SEGMENT_HEADER_LEN + 2 * record_len(checkpoint.len()) as u64
}

/// Buffers a new segment's initial contents and returns the offsets of the moved records.
fn fill_head(
    writer: &mut Writer,
    head: &SegmentHead,
    checkpoint: &[u8],
    moved: &[Moved],
) -> Vec<u64> {
    assert!(writer.buffer.is_empty(), "the previous segment is written before the next begins");
    head.encode(&mut writer.buffer);
    writer.salt = head.salt();
    writer.end.offset = SEGMENT_HEADER_LEN;
    writer.facts = 0;
    writer.put(RecordFields::of_log(Kind::Checkpoint), checkpoint);

    let group = writer.group();
    let put = |record: &Moved| {
        writer.turn_to(record.group());
        writer.put_of(record.head.boot, record.head.subject(), &record.payload)
    };
    let offsets = moved.iter().map(put).collect();
    writer.turn_to(group);
    assert_eq!(
        head.born_lsn, writer.end.lsn,
        "a new segment holds every record that its header declares durable"
    );
    offsets
}

fn checkpoint(
    incarnation: Incarnation,
    segments: &Segments,
    groups: &BTreeMap<GroupId, Group>,
    writer: &Writer,
) -> Checkpoint {
    let groups = groups.iter().map(|(id, group)| group.checkpoint(*id, writer.records(*id)));
    Checkpoint { incarnation, oldest: segments.oldest(), groups: groups.collect() }
}

/// Reads and decodes a slot's value from a segment file, using `chunk` as a cache.
pub(crate) fn read_value(
    file: (&impl LogFile, u32, &Path),
    group: GroupId,
    slot: Slot,
    location: Location,
    chunk: &mut Chunk,
) -> Result<(RecordHead, Value), StorageError> {
    let path = file.2;
    let Moved { head, payload } = read_record(file, group, slot, location, chunk)?;
    let value = decode_value(head.value_kind, payload).map_err(|error| {
        let at = format!("{}, offset {}", path.display(), location.offset());
        damaged_since_start(
            at,
            format!("the record of {group}, {slot} has a value that cannot be read: {error}"),
        )
    })?;
    Ok((head, value))
}

/// Reads a slot's record without decoding its value.
fn read_record(
    (file, salt, path): (&impl LogFile, u32, &Path),
    group: GroupId,
    slot: Slot,
    location: Location,
    chunk: &mut Chunk,
) -> Result<Moved, StorageError> {
    chunk.fill(file, location).map_err(failed("cannot read from", path))?;
    let bytes = chunk.at(location);
    let corrupt = |why: &str| {
        let at = format!("{}, offset {}", path.display(), location.offset());
        damaged_since_start(at, format!("the record of {group}, {slot} {why}"))
    };
    let record = take_record(&bytes, salt).ok_or_else(|| corrupt("does not match its checksum"))?;
    let head = record.head;
    if head.group != group.number() || head.slot != slot.number() {
        return Err(corrupt("belongs to another slot"));
    }

    let payload = bytes.slice(RECORD_HEADER_LEN..RECORD_HEADER_LEN + record.payload.len());
    Ok(Moved { head, payload })
}

/// A cached range of a segment. Consecutive slots are usually adjacent on disk.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    sequence: u64,
    offset: u64,
    bytes: Bytes,
    /// The size of the next read, if not [`CHUNK_LEN`].
    read_ahead: Option<usize>,
}

impl Chunk {
    /// Returns a chunk that holds a whole segment.
    pub(crate) fn of_segment(sequence: u64, bytes: Bytes) -> Self {
        Self { sequence, offset: 0, bytes, read_ahead: None }
    }

    /// Returns whether the whole record at `location` is cached.
    fn holds(&self, location: Location) -> bool {
        let whole = |bytes: &Bytes| claimed_len(bytes).is_some_and(|len| len <= bytes.len());
        self.sequence == location.sequence && whole(&self.at(location))
    }

    /// Loads the record at `location`, or as much of it as the file holds.
    fn fill(&mut self, file: &impl LogFile, location: Location) -> io::Result<()> {
        if self.holds(location) {
            return Ok(());
        }

        // The read-ahead may hit an unreadable block that this record does not need.
        let mut bytes = read_up_to(file, location.offset(), self.read_ahead.unwrap_or(CHUNK_LEN))
            .or_else(|_| read_up_to(file, location.offset(), RECORD_HEADER_LEN))?;
        if let Some(len) = claimed_len(&bytes)
            && len > bytes.len()
        {
            let left = file.size()?.saturating_sub(location.offset());
            bytes = read_up_to(file, location.offset(), len.min(left as usize))?;
        }

        self.sequence = location.sequence;
        self.offset = location.offset();
        self.bytes = bytes.into();
        Ok(())
    }

    fn at(&self, location: Location) -> Bytes {
        match location.offset().checked_sub(self.offset) {
            Some(at) if at < self.bytes.len() as u64 => self.bytes.slice(at as usize..),
            _ => Bytes::new(),
        }
    }
}

/// Returns whether recovery copies this record from the log's tail into the new segment. Only
/// values are copied, as the checkpoint covers the rest.
pub(crate) fn is_moved(record: &Record<'_>) -> bool {
    match record.head.kind {
        Kind::Accepted | Kind::Chosen => true,
        Kind::Promised
        | Kind::Committed
        | Kind::Trimmed
        | Kind::Peer
        | Kind::Refused
        | Kind::Governs
        | Kind::Freed
        | Kind::Checkpoint
        | Kind::Seal
        | Kind::Watermark => false,
    }
}
