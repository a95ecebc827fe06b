//! Verifies a running log and its snapshots in small steps (docs/formats/log.md, "Scrub").
//!
//! # Invariants
//!
//! - A repair writes only the bytes that were written before.
//! - A [`Scrubber`] keeps neither the log nor its directory's lock alive between two calls.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::ordered::OrderedStore;
use paxos_core::port::{
    Blocking, DiskSpace, Format, Headroom, LoadRange, Loaded, Recovered, SnapshotStore, Storage,
    StorageError,
};
use paxos_core::snapshot::SnapshotMeta;

use crate::fs::{FileSystem, RealFs};
pub use crate::log::scrub::LogCursor;
pub use crate::snapshots::scrub::{SnapshotCursor, SnapshotScrubber};
use crate::wal::Wal;

/// The bytes that a step reads, unless one record or block is longer.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// The result of one step of a pass.
#[derive(Debug)]
pub struct Step<Cursor> {
    /// The bytes that it read.
    pub bytes: u64,
    /// The file in which it found damage, and what became of that.
    pub damage: Option<(PathBuf, Outcome)>,
    /// Where the pass continues, or `None` at its end.
    pub next: Option<Cursor>,
}

/// What became of a damaged file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Outcome {
    /// It is intact again.
    Repaired,
    /// The segment with this sequence number is beyond repair. See [`Scrubber::free_segment`].
    LostSegment(u64),
    /// This snapshot is beyond repair, and its group should make another.
    LostSnapshot(SnapshotMeta),
}

/// Verifies a log that a node or a host has recovered. Each call blocks, and the log waits for it.
#[derive(Clone, Debug)]
pub struct Scrubber<F: FileSystem = RealFs>(Weak<Mutex<Wal<F>>>);

impl<F: FileSystem> Scrubber<F> {
    /// Returns the storage to use in place of `wal`, and its scrubber.
    pub fn attach(wal: Wal<F>) -> (Box<dyn Storage>, Self) {
        let wal = Arc::new(Mutex::new(wal));
        let scrubber = Self(Arc::downgrade(&wal));
        (Box::new(ScrubbedWal(wal)), scrubber)
    }

    fn with_wal<T>(
        &self,
        work: impl FnOnce(&mut Wal<F>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let wal = self.0.upgrade().ok_or(StorageError::Poisoned)?;
        let mut wal = wal.lock().map_err(|_| StorageError::Poisoned)?;
        work(&mut wal)
    }

    /// Verifies the records at `cursor`. `None` begins a pass, with META. An error poisons the log.
    pub fn step(&self, cursor: Option<LogCursor>) -> Result<Step<LogCursor>, StorageError> {
        self.with_wal(|wal| wal.scrub(cursor))
    }

    /// Stops writing to a segment, and frees it if it can. Returns the groups that must trim their
    /// logs first, or `None` once it is gone. An error poisons the log.
    pub fn free_segment(&self, sequence: u64) -> Result<Option<Vec<GroupId>>, StorageError> {
        self.with_wal(|wal| wal.free_segment(sequence))
    }

    /// Returns the scrubber of the snapshots, for which the log does not wait.
    pub fn snapshots(&self) -> Result<SnapshotScrubber<F>, StorageError> {
        self.with_wal(|wal| wal.snapshot_scrubber())
    }
}

struct ScrubbedWal<F: FileSystem>(Arc<Mutex<Wal<F>>>);

impl<F: FileSystem> ScrubbedWal<F> {
    fn wal(&self) -> MutexGuard<'_, Wal<F>> {
        self.0.lock().expect("a log is not used after one of its calls has panicked")
    }
}

#[warn(clippy::missing_trait_methods, reason = "a default would hide the log's own method")]
impl<F: FileSystem> Storage for ScrubbedWal<F> {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.wal().recover(nonce)
    }

    fn ordered_store(&mut self) -> Option<&mut dyn OrderedStore> {
        None
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        self.wal().persist(batches)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.wal().load(range)
    }

    fn room(&self) -> DiskSpace {
        self.wal().room()
    }

    fn headroom(&self) -> Option<Headroom> {
        self.wal().headroom()
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        self.wal().log_bytes(group, step)
    }

    fn blocking(&self) -> Blocking {
        self.wal().blocking()
    }

    fn watch_shutdown(&mut self, flag: Arc<AtomicBool>) {
        self.wal().watch_shutdown(flag);
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.wal().snapshots()
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        self.wal().create_groups(formats)
    }

    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        self.wal().retire_groups(groups)
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.wal().is_retired(group)
    }

    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        self.wal().groups_to_trim(bytes_max)
    }
}
