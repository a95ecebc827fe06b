//! Looking at a replica's directory whose replica does not run.
//!
//! Owns: [`Inspection`]: what META, the log and the snapshots of a directory say, read and judged as a start
//! would judge them. Holds the directory's lock, begins no life and writes no record.
//! Invariants: nothing in the directory is changed, but that LOCK is made where it is missing; what a start
//! would call corrupt is not shown as if it were whole.
//! Source: docs/formats/log.md, section "Disk"; etcd's and `TiKV`'s tools that read a stopped member's log.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;

use crate::error::failed;
use crate::fs::{FileSystem, ReadOnlyFs};
use crate::index::Group;
use crate::layout::{End, SegmentHead, segment_name};
use crate::locations::Location;
use crate::log::{Chunk, read_value};
use crate::meta::{Meta, MetaGroup};
use crate::replay::{self, Found};
use crate::snapshots::{self, Inventory, SNAPSHOTS_DIR};
use crate::wal::{LOG_DIR, lock, read_meta};

/// A segment of a log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SegmentSummary {
    /// Its place in the order of segments, which is its name.
    pub sequence: u64,
    /// The size of its file.
    pub bytes: u64,
    /// How many of those have records in them, its header included.
    pub used_bytes: u64,
    /// The boot counter of the life that made it; 0 is the act of formatting.
    pub boot: u32,
    /// The number of its first record. A log's records are numbered without gaps.
    pub first_record: u64,
    /// The number of its last record.
    pub last_record: u64,
    /// How many values in it are still needed.
    pub values: u64,
}

/// A replica's directory that nobody uses, being looked at.
///
/// Every call waits for the disk. While this lives, the directory is locked: no replica can be started in it.
#[derive(Debug)]
pub struct Inspection<F: FileSystem = ReadOnlyFs> {
    fs: F,
    dir: PathBuf,
    meta: Meta,
    found: Found,
    inventories: BTreeMap<GroupId, Inventory>,
    /// The group that is being looked at.
    group: GroupId,
    /// The segment that was read from last.
    open: Option<(u64, F::File)>,
    /// Declared last, so that the directory is given up after everything in it.
    _lock: F::Lock,
}

impl Inspection {
    /// Reads and judges a directory. One that a peer refused can be looked at, too.
    ///
    /// Fails with [`StorageError::NotFormatted`], [`StorageError::AlreadyOpen`] while a replica runs in it,
    /// [`StorageError::Corrupt`] if it could not be started because something in it is damaged, and
    /// [`StorageError::Mismatch`] if another release wrote it, or parts of it were copied there.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open_on(ReadOnlyFs, dir)
    }
}

impl<F: FileSystem> Inspection<F> {
    /// [`Inspection::open`] on another file system.
    pub fn open_on(fs: F, dir: impl AsRef<Path>) -> Result<Self, StorageError> {
        let dir = dir.as_ref();
        let not_formatted = || StorageError::NotFormatted { path: dir.to_owned() };
        if !fs.exists(dir).map_err(failed("cannot access", dir))? {
            return Err(not_formatted());
        }
        // A directory of something else is not locked: that would leave a file in it.
        if read_meta(&fs, dir)?.is_none() {
            return Err(not_formatted());
        }
        let lock = lock(&fs, dir)?;
        Self::open_locked(fs, dir, lock)
    }

    /// [`Inspection::open_on`] of a directory whose lock is held.
    pub(crate) fn open_locked(fs: F, dir: &Path, lock: F::Lock) -> Result<Self, StorageError> {
        let not_formatted = || StorageError::NotFormatted { path: dir.to_owned() };
        let meta = read_meta(&fs, dir)?.ok_or_else(not_formatted)?;
        let found = replay::look(&fs, &dir.join(LOG_DIR), &meta)?;
        let trimmed = found.trimmed();
        let inventories = snapshots::read(&fs, &dir.join(SNAPSHOTS_DIR), meta.owner(), &trimmed)?;
        let (dir, group) = (dir.to_owned(), meta.format().group);
        Ok(Self { fs, dir, meta, found, inventories, group, open: None, _lock: lock })
    }

    /// The groups that the directory knows, in the order in which they were founded.
    pub fn groups(&self) -> Vec<GroupId> {
        self.meta.groups.iter().map(|founded| founded.format.group).collect()
    }

    /// Looks at another group; at first it is the one that the directory was formatted for. All that is told
    /// from here on, but for the life, the refusal and the segments, is told of this one. False, and nothing, if the
    /// directory does not know it.
    pub fn turn_to(&mut self, group: GroupId) -> bool {
        let known = self.groups().contains(&group);
        if known {
            self.group = group;
        }
        known
    }

    /// Whose directory it is, and the membership that the group was founded with.
    pub fn format(&self) -> &Format {
        &self.founded().format
    }

    fn founded(&self) -> &MetaGroup {
        let mut groups = self.meta.groups.iter();
        let founded = groups.find(|founded| founded.format.group == self.group);
        founded.expect("the selected group is in META")
    }

    fn inventory(&self) -> &Inventory {
        &self.inventories[&self.group]
    }

    /// The last life that began in it, if any did.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.meta.last
    }

    /// The former name of [`Inspection::incarnation`].
    #[deprecated(note = "renamed to `incarnation`")]
    pub fn life(&self) -> Option<Incarnation> {
        self.incarnation()
    }

    /// The peer that refused the directory, and the life that it remembers: the directory can never be
    /// started again.
    pub fn refused(&self) -> Option<(ReplicaId, Incarnation)> {
        self.found.refused()
    }

    /// The segments of the log, oldest first.
    pub fn segments(&self) -> Vec<SegmentSummary> {
        let runs = self.found.runs().iter().zip(self.found.segments().iter());
        let summary = |((head, end), info): (&(SegmentHead, End), &crate::index::SegmentInfo)| {
            SegmentSummary {
                sequence: head.sequence,
                bytes: info.size,
                used_bytes: end.offset,
                boot: head.boot,
                first_record: head.first_lsn(),
                last_record: end.lsn,
                values: info.live,
            }
        };
        runs.map(summary).collect()
    }

    /// How many bytes at the end of the log belong to a write that was cut short, which the next start sets
    /// aside.
    pub fn torn_bytes(&self) -> usize {
        self.found.torn_bytes()
    }

    /// The first and the last slot that the log holds a value of; slots between them may be missing above the
    /// committed prefix.
    pub fn slots(&self) -> Option<(Slot, Slot)> {
        self.group().kept()
    }

    /// The slots of which damage took what was recorded: a start asks the other replicas for them.
    pub fn lost(&self) -> Vec<Slot> {
        self.group().lost()
    }

    /// What a start would be given, but of the last life and not of a new one.
    pub fn recovered(&mut self) -> Result<Recovered, StorageError> {
        let incarnation = self.meta.last.unwrap_or(Incarnation::new(0, 0));
        let incarnation = (self.founded().start(incarnation.boot()), incarnation);
        let (mut recovered, locations) = replay::outline(self.group(), self.founded(), incarnation);
        recovered.snapshot = self.inventory().newest().cloned();
        replay::fill_in(&mut recovered, locations, |slot, location, chunk| {
            self.read(slot, location, chunk)
        })?;
        Ok(recovered)
    }

    /// Reads values back, as [`paxos_core::port::Storage::load`] does.
    pub fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        let mut loaded = Loaded { values: Vec::new(), trimmed: self.group().trimmed };
        let (mut slot, mut bytes, mut chunk) = (range.from, 0, Chunk::default());
        while slot <= range.through {
            let Some(location) = self.group().find(slot) else { break };
            let (_, value) = self.read(slot, location, &mut chunk)?;
            bytes += value.encoded_len();
            if bytes > range.bytes_max && !loaded.values.is_empty() {
                break;
            }
            loaded.values.push(value);
            slot = slot.next();
        }
        Ok(loaded)
    }

    /// The finished snapshots, oldest first. The newest was read and is whole.
    pub fn snapshots(&self) -> Vec<SnapshotMeta> {
        self.inventory().all().cloned().collect()
    }

    /// The snapshot that was being received from a peer, if there is one.
    pub fn unfinished_snapshot(&self) -> Option<&SnapshotMeta> {
        self.inventory().unfinished()
    }

    /// The slots of the snapshots that were found damaged, and that the replica does without.
    pub fn damaged_snapshots(&self) -> Vec<Slot> {
        self.inventory().damaged().collect()
    }

    /// Opens the image of a finished snapshot; `None` if there is no such.
    pub fn open_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        self.inventory().open(&self.fs, &self.dir.join(SNAPSHOTS_DIR), meta)
    }

    fn group(&self) -> &Group {
        self.found.group(self.group).expect("a group that META names has a log")
    }

    fn read(
        &mut self,
        slot: Slot,
        location: Location,
        chunk: &mut Chunk,
    ) -> Result<(crate::layout::RecordHead, paxos_core::value::Value), StorageError> {
        let path = self.dir.join(LOG_DIR).join(segment_name(location.sequence));
        let file = match self.open.take() {
            Some((sequence, file)) if sequence == location.sequence => file,
            Some(_) | None => self.fs.open(&path).map_err(failed("cannot open", &path))?,
        };
        let (_, file) = self.open.insert((location.sequence, file));
        let runs = self.found.runs();
        let head = runs.iter().find(|(head, _)| head.sequence == location.sequence);
        let (head, _) = head.expect("a location is in a segment that was read");
        read_value((file, head.salt(), &path), self.group, slot, location, chunk)
    }
}
