//! Backs up the directory of a stopped replica without modifying it.

use core::fmt;
use core::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;

use bytes::Bytes;
use paxos_core::bootstrap::{known_prefix, salvage};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_storage::inspect::Inspection;
use paxos_storage::private;

use crate::operations::backup::error::{BackupError, failed};
use crate::operations::backup::file::Writer;
use crate::operations::backup::info::{BackupInfo, BackupOrigin, BackupSource, PIECE_BYTES};
use crate::operations::backup::sink::{Sink, copy_snapshot};
use crate::types::error::MakeSnapshotError;

/// The log of a stopped node, in any storage. The methods are those of [`Inspection`], for the newest
/// snapshot.
#[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only a service merges groups"))]
pub(crate) trait StoppedLog: fmt::Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    fn turn_to(&mut self, group: GroupId) -> bool;
    fn format(&self) -> &Format;
    fn recovered(&mut self) -> Result<Recovered, StorageError>;
    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError>;
    fn open_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError>;
    fn shallow_snapshot(&self, meta: &SnapshotMeta) -> Option<Bytes>;
}

impl StoppedLog for Inspection {
    fn turn_to(&mut self, group: GroupId) -> bool {
        Self::turn_to(self, group)
    }

    fn format(&self) -> &Format {
        Self::format(self)
    }

    fn recovered(&mut self) -> Result<Recovered, StorageError> {
        Self::recovered(self)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        Self::load(self, range)
    }

    fn open_snapshot(
        &self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError> {
        Self::open_snapshot(self, meta)
    }

    fn shallow_snapshot(&self, meta: &SnapshotMeta) -> Option<Bytes> {
        Self::shallow_snapshot(self, meta)
    }
}

/// The slots to copy from a directory.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Extent {
    /// Only those known to be committed.
    Committed,
    /// Also those that may have been acknowledged to clients (rule B6).
    Survivor,
}

/// Backs up a stopped replica: its newest snapshot and all later slots that it knows to be
/// committed.
///
/// Blocks on disk I/O. The directory is locked during the call and is not modified. If root calls
/// this, the file belongs to the owner of the directory that it is written to.
///
/// The backup of a lagging replica lacks the latest writes. If only such replicas survive, see
/// [`super::survey`].
///
/// # Errors
///
/// Fails if the directory is in use, damaged or has nothing committed, if its state machine is on
/// disk, or if `file` exists or cannot be written.
pub fn export_stopped(
    dir: impl AsRef<Path>,
    file: impl AsRef<Path>,
) -> Result<BackupInfo, BackupError> {
    export_stopped_group(dir.as_ref(), None, None, file.as_ref())
}

/// Like [`export_stopped`], for any group of the directory, and with the name of its application.
///
/// # Errors
///
/// As [`export_stopped`], and if the directory has no replica of the group.
pub fn export_stopped_group(
    dir: &Path,
    group: Option<GroupId>,
    application: Option<&str>,
    file: &Path,
) -> Result<BackupInfo, BackupError> {
    let mut inspection = Inspection::open(dir)?;
    if let Some(group) = group
        && !inspection.turn_to(group)
    {
        let what = format!("{} has no replica of {group}", dir.display());
        return Err(StorageError::Mismatch { what }.into());
    }

    let recovered = inspection.recovered()?;
    if known_prefix(&recovered) == Slot::ZERO {
        return Err(BackupError::Snapshot(MakeSnapshotError::Nothing));
    }

    let format = inspection.format();
    let cluster = format.cluster;
    let group = format.group;
    let replica = format.replica;
    let origin = BackupOrigin { source: BackupSource::Stopped, cluster, group, replica };
    let mut writer = Writer::create(file, origin, application)?;
    let unfinished = writer.unfinished_path();
    private::inherit_owner(unfinished).map_err(failed("cannot set the owner of", unfinished))?;
    copy_directory(&mut inspection, &recovered, Extent::Committed, &mut writer)?;
    writer.finish()
}

/// Copies a directory's snapshot and log to `sink`.
pub(crate) fn copy_directory(
    inspection: &mut dyn StoppedLog,
    recovered: &Recovered,
    extent: Extent,
    sink: &mut impl Sink,
) -> Result<(), BackupError> {
    let mut copied = Slot::ZERO;
    if let Some(meta) = &recovered.snapshot {
        if let Some(head) = inspection.shallow_snapshot(meta) {
            sink.shallow(meta, head)?;
        } else {
            let Some(mut reader) = inspection.open_snapshot(meta)? else {
                let what = format!("the snapshot of {} is listed, but missing", meta.slot);
                return Err(StorageError::Corrupt { what }.into());
            };
            copy_snapshot(reader.as_mut(), meta, sink)?;
        }
        copied = meta.slot;
    }

    let through = known_prefix(recovered);
    while copied < through {
        let group = recovered.format.group;
        let from = copied.next();
        let loaded = inspection.load(LoadRange { group, from, through, bytes_max: PIECE_BYTES })?;
        if loaded.values.is_empty() {
            let what = format!("{from} is committed, but its value is missing from the log");
            return Err(StorageError::Corrupt { what }.into());
        }

        for value in loaded.values {
            copied = copied.next();
            sink.value(copied, value)?;
        }
    }

    if extent == Extent::Survivor {
        salvage(recovered).into_iter().try_for_each(|kept| sink.value(kept.slot, kept.value))?;
    }
    Ok(())
}
