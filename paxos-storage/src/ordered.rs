//! A complete storage, with groups and snapshots, over an ordered key-value store of your own.
//!
//! Implement [`OrderedStore`], and pass it to [`OrderedStorage::open`]. docs/adapters.md is the
//! guide, and docs/formats/ordered-store.md specifies the keys and values.
//!
//! # Invariants
//!
//! - Each call that changes the log is one batch of the store.
//! - A record that is altered, missing or outdated is reported as damage.
//! - After an error of the log, every call fails.

mod images;
mod log;
mod records;
mod replay;
mod snapshots;

use core::fmt;
use std::sync::{Arc, Mutex};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Slot};
#[doc(inline)]
pub use paxos_core::port::ordered::{Change, Entry, OrderedStore, StoreError};
use paxos_core::port::{
    Blocking, DiskSpace, Format, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};

use self::log::{Log, running};
use self::records::{Records, failed};
use self::snapshots::Snapshots;

/// The [`Storage`] over an [`OrderedStore`].
pub struct OrderedStorage {
    log: Arc<Mutex<Log>>,
    /// `None` once recovery has been attempted.
    format: Option<Format>,
    room: DiskSpace,
}

impl OrderedStorage {
    /// Calls `open_store`, which opens the store or creates an empty one. [`Storage::recover`] then
    /// formats an empty store for the replica that `format` names, and refuses another replica's.
    pub fn open<S: OrderedStore + 'static>(
        format: &Format,
        open_store: impl FnOnce() -> Result<S, StoreError>,
    ) -> Result<Self, StorageError> {
        let store = open_store().map_err(failed("open"))?;
        let log = Arc::new(Mutex::new(Log::new(Records::new(Box::new(store)), format)));
        Ok(Self { log, format: Some(format.clone()), room: DiskSpace::Ample })
    }
}

impl fmt::Debug for OrderedStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OrderedStorage").finish_non_exhaustive()
    }
}

impl Storage for OrderedStorage {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let format = self.format.take().ok_or(StorageError::Poisoned)?;
        let mut log = self.log.lock().map_err(|_| StorageError::Poisoned)?;
        let groups = replay::recover(&mut log, &format, nonce)?;
        self.room = log.records.room();
        Ok(groups)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let mut log = running(&self.log)?;
        log.or_poison(|log| log.persist(&batches))?;
        self.room = log.records.room();
        Ok(batches.into_iter().map(WriteBatch::into_durable).collect())
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        running(&self.log)?.or_poison(|log| log.load(range))
    }

    fn room(&self) -> DiskSpace {
        self.room
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        running(&self.log).map_or_default(|log| log.sizes(group, step))
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        Some(Box::new(Snapshots(Arc::clone(&self.log))))
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        running(&self.log)?.create_groups(formats)
    }

    /// The last group cannot be retired.
    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        running(&self.log)?.retire_groups(groups)
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.log.lock().is_ok_and(|log| log.retired.contains(group))
    }

    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        running(&self.log).map_or_default(|log| log.groups_to_trim(bytes_max))
    }

    fn ordered_store(&mut self) -> Option<&mut dyn OrderedStore> {
        let log = Arc::get_mut(&mut self.log).filter(|_| self.format.is_some())?;
        Some(log.get_mut().ok()?.records.store())
    }
}
