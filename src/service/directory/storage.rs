//! Creates and opens a replica's storage: the write-ahead log, or the program's adapter.
//!
//! An adapter may keep its data apart from the node's key, and creates it anew if it is missing. The
//! directory therefore records each incarnation before it runs.
//!
//! # Invariants
//!
//! - A replica runs only on a storage whose incarnation succeeds the recorded one, so it never votes
//!   after its storage was emptied (rule J4).
//! - No replica runs on a storage that lacks a recorded group, or a marked write.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use paxos_core::durable::{Durable, WriteBatch};
use paxos_core::ids::{GroupId, Incarnation, Slot};
use paxos_core::port::ordered::OrderedStore;
use paxos_core::port::{
    Blocking, DiskSpace, Format, Headroom, LoadRange, Loaded, Recovered, SnapshotStore, Storage,
    StorageError,
};
use paxos_storage::Wal;
use paxos_storage::scrub::Scrubber;

use crate::service::blocking::blocking;
use crate::service::directory::marks::{self, MARKS, Marks};
use crate::service::directory::{AdapterRecord, Directory, REPLICA, Record};
use crate::service::error::ServiceError;
use crate::settings::{Adapters, Settings};
use crate::types::error::StartError;

const REPLACE: &str = "move the directory away while a majority of the nodes is running, and this \
                       node joins again. Keep the old data until it is ready, because a quorum \
                       may need it";

/// Creates a replica for the kind of storage that the settings name. Blocks on the disk.
pub(crate) fn create_replica(
    directory: &Directory,
    settings: &Settings,
    format: &Format,
    record: &Record,
) -> Result<(), ServiceError> {
    if settings.adapters.storage.is_some() {
        directory.create_replica_for_adapter(format, record)
    } else {
        directory.create_replica(format, record, settings.wal.clone(), |_| Ok(()))
    }
}

/// Fails unless the replica has the kind of storage that the settings name. Blocks on the disk.
pub(super) fn check_kind(directory: &Directory, settings: &Settings) -> Result<(), ServiceError> {
    let cause = match (directory.adapter_record()?, &settings.adapters.storage) {
        (Some(_), Some(_)) | (None, None) => return Ok(()),
        (Some(_), None) => {
            "its log is in a storage adapter, but the settings have none: call `storage_adapter`"
        }
        (None, Some(_)) => {
            "it has a write-ahead log, but the settings have a storage adapter. If `paxosctl` has just \
             restored it, restore into an empty directory instead, with a program that passes the \
             adapter to `paxosctl::run`"
        }
    };
    Err(directory.failed(&format!("{cause}. To change the storage, {REPLACE}")))
}

/// Opens the storage of a replica that has passed [`check_kind`]. An adapter has no scrubber.
pub(crate) async fn open(
    directory: &Arc<Directory>,
    settings: &Settings,
    format: &Format,
    needs_groups: bool,
) -> Result<(Box<dyn Storage>, Option<Scrubber>), ServiceError> {
    let directory = Arc::clone(directory);
    let adapters = settings.adapters.clone();
    let options = settings.wal.clone();
    let format = format.clone();

    blocking(move || -> Result<(Box<dyn Storage>, _), _> {
        if let Some(storage) = open_adapter(&directory, &adapters, needs_groups)? {
            return Ok((Box::new(storage), None));
        }

        let wal = Wal::open(directory.log(), &format, options);
        let (storage, scrubber) = Scrubber::attach(wal.map_err(StartError::Storage)?);
        Ok((storage, Some(scrubber)))
    })
    .await
}

/// Returns `None` unless both the directory and the program have an adapter. Blocks on the disk.
pub(super) fn open_adapter(
    directory: &Arc<Directory>,
    adapters: &Adapters,
    needs_groups: bool,
) -> Result<Option<CheckedStorage>, ServiceError> {
    let Some((open, record)) = adapters.storage.as_ref().zip(directory.adapter_record()?) else {
        return Ok(None);
    };

    let dir = directory.adapter_dir(record.format.cluster)?;
    let storage = (open.0)(&dir, &record.format).map_err(StartError::Storage)?;
    let directory = Arc::downgrade(directory);
    Ok(Some(CheckedStorage { storage, record, marks: None, needs_groups, directory }))
}

/// An adapter whose recovery is checked against the directory.
pub(super) struct CheckedStorage {
    storage: Box<dyn Storage>,
    record: AdapterRecord,
    /// `None` until the recovery has passed the checks, and for an adapter without a device.
    marks: Option<Marks>,
    /// Whether the program can create groups.
    needs_groups: bool,
    /// Weak, so that the directory is unlocked when the node stops.
    directory: Weak<Directory>,
}

impl CheckedStorage {
    /// Like [`Storage::recover`], with errors that all name the directory.
    pub(super) fn recover_in(
        &mut self,
        directory: &Directory,
        nonce: u32,
    ) -> Result<Vec<Recovered>, ServiceError> {
        let groups = self.storage.recover(nonce).map_err(|error| directory.failed(&error))?;
        self.check(directory, &groups)?;
        Ok(groups)
    }

    fn check(&mut self, directory: &Directory, groups: &[Recovered]) -> Result<(), ServiceError> {
        let Format { cluster, group, replica, .. } = self.record.format;
        let own = groups.iter().find(|recovered| {
            let found = &recovered.format;
            found.cluster == cluster && found.group == group && found.replica == replica
        });
        let Some(&Recovered { incarnation, .. }) = own else {
            return Err(directory.failed(&format!(
                "the storage adapter does not hold {replica} of cluster {cluster}; give each node \
                 its own storage, and an empty one if its directory is new"
            )));
        };

        if let Some(last) = self.record.incarnation.map(Incarnation::from_bits)
            && (self.record.is_outdated || !incarnation.succeeds(last))
        {
            // Each attempt raises an old copy's boot counter, which would in time pass the check.
            if Incarnation::new(u32::MAX, incarnation.nonce()).succeeds(last) {
                self.record.is_outdated = true;
                directory.update_adapter_record(&self.record)?;
            }
            return Err(directory.failed(&format!(
                "the storage adapter lacks the data of this node's last run, so it may have \
                 forgotten votes. If its disk is not mounted, mount it; otherwise {REPLACE}"
            )));
        }

        let formats: Vec<_> = groups.iter().map(|recovered| &recovered.format).collect();
        if let Err(group) = self.record.groups.confirm(&formats, |id| self.storage.is_retired(id)) {
            return Err(directory.failed(&format!(
                "the storage adapter has forgotten {group}, in which this node may have voted. \
                 Check the adapter with the storage suite. If the data is gone, {REPLACE}"
            )));
        }

        let home = directory.path().join(REPLICA);
        let failed =
            |error: std::io::Error| directory.failed(&format!("{REPLICA}/{MARKS}: {error}"));
        if let Some(last) = self.record.incarnation.map(Incarnation::from_bits)
            && let Some(group) = marks::find_outdated(&home, last, groups).map_err(failed)?
        {
            return Err(directory.failed(&format!(
                "the storage adapter lacks writes that it had acknowledged in {group}, so it may \
                 have forgotten votes. If its files were replaced or removed, put the newest ones \
                 back; otherwise {REPLACE}"
            )));
        }

        // The old marks are needed until the record rules out every copy of their run.
        self.record.incarnation = Some(incarnation.bits());
        directory.update_adapter_record(&self.record)?;
        // Other adapters are called on the runtime's threads, which must not wait for a file.
        if self.storage.blocking() == Blocking::Device {
            self.marks = Some(Marks::create(&home, groups).map_err(failed)?);
        }
        Ok(())
    }

    fn save_groups(&self) -> std::io::Result<()> {
        let directory = self.directory.upgrade();
        let directory = directory.ok_or_else(|| std::io::Error::other("the node has stopped"))?;
        let saved = directory.update_adapter_record(&self.record);
        saved.map_err(|error| std::io::Error::other(error.to_string()))
    }
}

#[warn(clippy::missing_trait_methods, reason = "a default would hide the adapter's own method")]
impl Storage for CheckedStorage {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        let directory = self.directory.upgrade().ok_or(StorageError::Poisoned)?;
        let groups = self.storage.recover(nonce)?;
        self.check(&directory, &groups)
            .map_err(|error| StorageError::Mismatch { what: error.to_string() })?;

        // Otherwise the catalog would assign replicas to this host that it can never create.
        if self.needs_groups
            && let Err(error) = self.storage.create_groups(&[])
        {
            let what = format!(
                "{error}; a program with kinds of groups needs an adapter with `create_groups`"
            );
            return Err(StorageError::Mismatch { what });
        }
        Ok(groups)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let Some(marks) = &mut self.marks else { return self.storage.persist(batches) };
        marks.record(batches, |batches| self.storage.persist(batches))
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.storage.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.storage.room()
    }

    fn headroom(&self) -> Option<Headroom> {
        self.storage.headroom()
    }

    fn log_bytes(&self, group: GroupId, step: u64) -> Vec<(Slot, u64)> {
        self.storage.log_bytes(group, step)
    }

    fn blocking(&self) -> Blocking {
        self.storage.blocking()
    }

    fn watch_shutdown(&mut self, flag: Arc<AtomicBool>) {
        self.storage.watch_shutdown(flag);
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.storage.snapshots()
    }

    fn create_groups(&mut self, formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        let created = self.storage.create_groups(formats)?;
        if let Some(marks) = &mut self.marks {
            marks.add(&created);
        }
        self.record.groups.add(formats);
        let what = "cannot record the new groups".to_owned();
        self.save_groups().map_err(|source| StorageError::Io { what, source })?;
        Ok(created)
    }

    fn retire_groups(&mut self, groups: &[GroupId]) -> Result<(), StorageError> {
        self.record.groups.allow_retirement(groups);
        // The adapter is unchanged, so the node can go on.
        self.save_groups().map_err(|error| StorageError::Mismatch { what: error.to_string() })?;
        self.storage.retire_groups(groups)
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.storage.is_retired(group)
    }

    fn groups_to_trim(&self, bytes_max: u64) -> Vec<GroupId> {
        self.storage.groups_to_trim(bytes_max)
    }

    fn ordered_store(&mut self) -> Option<&mut dyn OrderedStore> {
        self.storage.ordered_store()
    }
}
