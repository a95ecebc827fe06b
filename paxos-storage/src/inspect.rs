//! Read-only access to the data directory of a stopped replica.
//!
//! [`Inspection`] reads META, the log and the snapshots with the same checks as recovery, but
//! starts no incarnation. The layout is in docs/formats/log.md.
//!
//! # Invariants
//!
//! - Nothing in the directory changes, except that a missing LOCK file is created.
//! - Data that recovery would reject as corrupt is never shown as intact.

use core::ops::RangeInclusive;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use paxos_core::ids::{GroupId, Incarnation, ReplicaId, Slot};
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;

use crate::error::failed;
use crate::fs::{FileOf, FileSystem, OpenExt as _, ReadOnlyFs};
use crate::index::Group;
use crate::layout::{End, SegmentHead, segment_name};
use crate::locations::Location;
use crate::log::{Chunk, read_value};
use crate::meta::{Meta, MetaGroup};
use crate::repair::SegmentBytes;
use crate::replay::{self, Found};
use crate::snapshots::{self, Inventory, SNAPSHOTS_DIR};
use crate::wal::{LOG_DIR, lock, read_meta};

/// A segment of a log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SegmentSummary {
    /// The sequence number, which is also the file name.
    pub sequence: u64,
    /// The size of its file.
    pub bytes: u64,
    /// The bytes used by the header and the records.
    pub used_bytes: u64,
    /// The boot counter of the incarnation that created it, or 0 if formatting did.
    pub boot: u32,
    /// The number of its first record. A log's records are numbered without gaps.
    pub first_record: u64,
    /// The number of its last record.
    pub last_record: u64,
    /// The number of live values in it.
    pub values: u64,
}

/// An open, read-only view of a stopped replica's directory.
///
/// Every call blocks on the disk. The directory stays locked until this is dropped, so no replica
/// can start in it.
#[derive(Debug)]
pub struct Inspection<F: FileSystem = ReadOnlyFs> {
    fs: F,
    dir: PathBuf,
    meta: Meta,
    found: Found,
    inventories: BTreeMap<GroupId, Inventory>,
    /// Each group's position in META.
    positions: BTreeMap<GroupId, usize>,
    /// The selected group.
    group: GroupId,
    /// The most recently read segment.
    open: Option<(u64, FileOf<F>)>,
    /// The contents of that segment, if they needed a repair.
    repaired: Option<Bytes>,
    /// Declared last, so that the lock is released after every file is closed.
    _lock: F::Lock,
}

/// Says why `dir` has no log to read, if it belongs to a node with a storage adapter.
pub(crate) fn adapter_error(fs: &impl FileSystem, dir: &Path) -> Option<StorageError> {
    let is_home = |home: &Path| {
        ["storage.json", "node.json"]
            .iter()
            .all(|name| fs.exists(&home.join(name)).unwrap_or(false))
    };
    let home = dir.join("replica");
    let home = home.ancestors().take(3).find(|home| is_home(home))?;

    let what = format!(
        "{} keeps its log in a storage adapter, which this command cannot open; keep the \
         directory. Give the node's directory to `recover`, `export`, `dump` or `log show` of a \
         program that passes the adapter to `paxosctl::run` (docs/paxosctl.md)",
        home.display()
    );
    Some(StorageError::Mismatch { what })
}

impl Inspection {
    /// Reads and checks a directory, even one that a peer has refused.
    ///
    /// # Errors
    ///
    /// - [`StorageError::NotFormatted`] if it holds no log.
    /// - [`StorageError::AlreadyOpen`] while a replica runs in it.
    /// - [`StorageError::Corrupt`] if damage would prevent a start.
    /// - [`StorageError::Mismatch`] if it has another format version, or holds another replica's
    ///   files, or if its node has a storage adapter.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open_on(ReadOnlyFs, dir)
    }

    /// Closes every file but the lock, until the next read.
    pub fn close_files(&mut self) {
        self.open = None;
        self.repaired = None;
    }
}

impl<F: FileSystem> Inspection<F> {
    /// Like [`Inspection::open`], on the given file system.
    pub fn open_on(fs: F, dir: impl AsRef<Path>) -> Result<Self, StorageError> {
        let dir = dir.as_ref();
        let not_formatted = || {
            adapter_error(&fs, dir)
                .unwrap_or_else(|| StorageError::NotFormatted { path: dir.to_owned() })
        };
        if !fs.exists(dir).map_err(failed("cannot access", dir))? {
            return Err(not_formatted());
        }

        // Check before locking, which would leave a file in an unrelated directory.
        if read_meta(&fs, dir)?.is_none() {
            return Err(not_formatted());
        }

        let lock = lock(&fs, dir)?;
        Self::open_locked(fs, dir, lock)
    }

    /// Like [`Inspection::open_on`], with the lock already held.
    pub(crate) fn open_locked(fs: F, dir: &Path, lock: F::Lock) -> Result<Self, StorageError> {
        let not_formatted = || StorageError::NotFormatted { path: dir.to_owned() };
        let meta = read_meta(&fs, dir)?.ok_or_else(not_formatted)?;
        let found = replay::look(&fs, &dir.join(LOG_DIR), &meta)?;
        let trimmed = found.trimmed();
        let inventories = snapshots::read(&fs, &dir.join(SNAPSHOTS_DIR), &meta, &trimmed)?;
        let dir = dir.to_owned();
        let group = meta.format().group;
        let positions = meta.groups.iter().map(|founded| founded.format.group).zip(0..).collect();
        Ok(Self {
            fs,
            dir,
            meta,
            found,
            inventories,
            positions,
            group,
            open: None,
            repaired: None,
            _lock: lock,
        })
    }

    /// Returns the directory's groups in the order they were added.
    pub fn groups(&self) -> Vec<GroupId> {
        self.meta.groups.iter().map(|founded| founded.format.group).collect()
    }

    /// Returns the retired group ids, as ascending ranges.
    pub fn retired(&self) -> Vec<RangeInclusive<GroupId>> {
        self.meta.retired.ranges().collect()
    }

    /// Selects the group that the other methods report on. Returns `false`, and keeps the
    /// selection, if the group is unknown.
    ///
    /// The first group is selected initially. The incarnation, refusal and segments are common to
    /// all groups.
    pub fn turn_to(&mut self, group: GroupId) -> bool {
        let known = self.positions.contains_key(&group);
        if known {
            self.group = group;
        }
        known
    }

    /// Returns the directory's owner and the selected group's initial membership.
    pub fn format(&self) -> &Format {
        &self.founded().format
    }

    fn founded(&self) -> &MetaGroup {
        &self.meta.groups[self.positions[&self.group]]
    }

    fn inventory(&self) -> &Inventory {
        &self.inventories[&self.group]
    }

    /// Returns the last incarnation started in the directory, if any.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.meta.last
    }

    /// Returns the peer that refused the directory and the incarnation it remembers. A refused
    /// directory can never be started again.
    pub fn refused(&self) -> Option<(ReplicaId, Incarnation)> {
        self.found.refused()
    }

    /// Returns the log's segments, oldest first.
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

    /// Returns the length of the torn write at the end of the log, which the next start sets aside.
    pub fn torn_bytes(&self) -> usize {
        self.found.torn_bytes()
    }

    /// Returns the first and last slot that have a value. There may be gaps above the committed
    /// prefix.
    pub fn slots(&self) -> Option<(Slot, Slot)> {
        self.group().kept()
    }

    /// Returns the slots lost to damage. A start fetches them from the other replicas.
    pub fn lost(&self) -> Vec<Slot> {
        self.group().lost()
    }

    /// Returns what recovery would return, but with the last incarnation instead of a new one.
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
        let mut slot = range.from;
        let mut bytes = 0;
        let mut chunk = Chunk::default();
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

    /// Returns the finished snapshots, oldest first. The newest has been verified.
    pub fn snapshots(&self) -> Vec<SnapshotMeta> {
        self.inventory().all().cloned().collect()
    }

    /// Returns the snapshot that was being received from a peer, if any.
    pub fn unfinished_snapshot(&self) -> Option<&SnapshotMeta> {
        self.inventory().unfinished()
    }

    /// Returns the slots of damaged snapshots, which the replica does not use.
    pub fn damaged_snapshots(&self) -> Vec<Slot> {
        self.inventory().damaged().collect()
    }

    /// Opens the image of a finished snapshot, or returns `None` if it does not exist.
    pub fn open_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        self.inventory().open(&self.fs, &self.dir.join(SNAPSHOTS_DIR), meta)
    }

    /// Returns the head of a snapshot if it is shallow. The state is then in the application's own
    /// files, and [`Self::open_snapshot`] fails.
    pub fn shallow_snapshot(&self, meta: &SnapshotMeta) -> Option<Bytes> {
        self.inventory().shallow(meta)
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
            Some(_) | None => {
                let read = || SegmentBytes::read(&self.fs, &path, location.sequence, Vec::new());
                let repaired = self.found.is_repaired(&path).then(read).transpose()?;
                self.repaired = repaired.map(|segment| segment.bytes.into());
                self.fs.open_file(&path).map_err(failed("cannot open", &path))?
            }
        };
        if let Some(bytes) = &self.repaired {
            *chunk = Chunk::of_segment(location.sequence, bytes.clone());
        }

        let (_, file) = self.open.insert((location.sequence, file));
        let runs = self.found.runs();
        let head = runs.iter().find(|(head, _)| head.sequence == location.sequence);
        let (head, _) = head.expect("a location is in a segment that was read");
        read_value((file, head.salt(), &path), self.group, slot, location, chunk)
    }
}
