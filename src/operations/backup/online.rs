//! Bootstraps a group on a running host. Every function blocks on the disk.

use paxos_core::durable::WriteBatch;
use paxos_core::ids::{GroupId, Slot};
use paxos_core::membership::WINDOW_MAX;
use paxos_core::port::{Format, LoadRange, SnapshotStore, Storage, StorageError};
use paxos_core::value::Value;

use crate::low_level::host::Host;
use crate::operations::backup::bootstrap::{Bootstrapper, LogWriter, fill};
use crate::operations::backup::error::BackupError;
use crate::operations::backup::info::PIECE_BYTES;
use crate::operations::backup::sink::{Sink, copy_snapshot};
use crate::runtime::mailbox::OpenSnapshot;

/// A host's log, which its other groups keep using between the writes.
struct HostLog<'a>(&'a Host);

impl LogWriter for HostLog<'_> {
    fn snapshot_store(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.0.resources().store.with_storage(|storage| Ok(storage.snapshots())).ok()?
    }

    fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.0.resources().store.with_storage(|storage| storage.persist(vec![batch]).map(drop))
    }
}

/// Creates a replica with the data that `copy` supplies. After an error or a crash, the caller
/// must never start the group (rule B5).
pub(crate) fn create_group(
    host: &Host,
    format: Format,
    copy: impl FnOnce(&mut Bootstrapper<'_>) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let store = &host.resources().store;
    let mut created = store.with_storage(|storage| storage.create_groups(&[format]))?;
    let empty = created.pop().expect("a storage returns each group that it creates");

    let filled = fill(&mut HostLog(host), empty, copy)?;
    Ok(store.register(filled)?)
}

/// Copies a running survivor's snapshot, and the values that it has stored after that. Rule B6.
pub(crate) fn copy_survivor(
    host: &Host,
    group: GroupId,
    snapshot: Option<OpenSnapshot>,
    sink: &mut impl Sink,
) -> Result<(), BackupError> {
    let mut copied = Slot::ZERO;
    if let Some(OpenSnapshot { meta, mut reader }) = snapshot {
        copy_snapshot(reader.as_mut(), &meta, sink)?;
        copied = meta.slot;
    }

    loop {
        let store = &host.resources().store;
        let values = store.with_storage(|storage| values_after(storage, group, copied))?;
        if values.is_empty() {
            return Ok(());
        }

        for value in values {
            copied = copied.next();
            sink.value(copied, value)?;
        }
    }
}

/// Returns the next stored values, after a no-op for each empty slot before them. A gap that is
/// larger than any window ends the log.
fn values_after(
    storage: &mut dyn Storage,
    group: GroupId,
    copied: Slot,
) -> Result<Vec<Value>, StorageError> {
    let window = u64::from(WINDOW_MAX);
    let through = Slot::new(copied.number() + window);
    for gap in 0..window {
        let from = Slot::new(copied.next().number() + gap);
        let loaded = storage.load(LoadRange { group, from, through, bytes_max: PIECE_BYTES })?;
        if loaded.trimmed >= from {
            let what = format!("the survivor's log lacks {from}; try again, or use a backup");
            return Err(StorageError::Mismatch { what });
        }

        if !loaded.values.is_empty() {
            return Ok((0..gap).map(|_| Value::Noop).chain(loaded.values).collect());
        }
    }
    Ok(Vec::new())
}
