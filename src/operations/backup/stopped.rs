//! Backs up the directory of a stopped replica without modifying it.

use core::fmt;
use core::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;

use bytes::Bytes;
use paxos_core::bootstrap::{known_prefix, salvage};
use paxos_core::ids::{GroupId, Slot};
use paxos_core::membership::Membership;
use paxos_core::port::{Format, LoadRange, Loaded, Recovered, SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use paxos_storage::inspect::Inspection;
use paxos_storage::private;

use crate::operations::backup::error::{BackupError, failed};
use crate::operations::backup::file::Writer;
use crate::operations::backup::info::{BackupInfo, BackupOrigin, BackupSource, PIECE_BYTES};
use crate::operations::backup::sink::{Sink, copy_snapshot};
use crate::types::error::MakeSnapshotError;

/// The log of a stopped node, in any storage. The methods are those of [`Inspection`], for the newest
/// snapshot.
#[doc(hidden)]
pub trait StoppedLog: fmt::Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    fn turn_to(&mut self, group: GroupId) -> bool;
    fn format(&self) -> &Format;
    fn slots(&self) -> Option<(Slot, Slot)>;
    fn is_refused(&self) -> bool;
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

    fn slots(&self) -> Option<(Slot, Slot)> {
        Self::slots(self)
    }

    fn is_refused(&self) -> bool {
        self.refused().is_some()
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

/// Which writes the export of a stopped replica must hold.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Writes {
    Acknowledged,
    /// Whichever the replica has.
    AsIs,
}

/// Backs up a stopped replica that took part in every write, such as a cluster's only voter. The
/// file has its newest snapshot and all later slots.
///
/// Blocks on disk I/O. The directory is locked during the call and is not modified. If root calls
/// this, the file belongs to the owner of the directory that it is written to.
///
/// Any other replica may lack acknowledged writes. To save its state anyway, call
/// [`crate::operations::admin::OfflineExport::write_as_is`], or see [`super::survey`].
///
/// # Errors
///
/// Fails if the replica may lack acknowledged writes, if the directory is in use, damaged or empty,
/// if its state machine is on disk, or if `file` exists or cannot be written.
#[doc(hidden)]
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
#[doc(hidden)]
pub fn export_stopped_group(
    dir: &Path,
    group: Option<GroupId>,
    application: Option<&str>,
    file: &Path,
) -> Result<BackupInfo, BackupError> {
    export(&mut Inspection::open(dir)?, dir, group, application, Writes::Acknowledged, file)
}

pub(crate) fn export(
    inspection: &mut dyn StoppedLog,
    dir: &Path,
    group: Option<GroupId>,
    application: Option<&str>,
    required: Writes,
    file: &Path,
) -> Result<BackupInfo, BackupError> {
    if let Some(group) = group
        && !inspection.turn_to(group)
    {
        let what = format!("{} has no replica of {group}", dir.display());
        return Err(StorageError::Mismatch { what }.into());
    }

    let recovered = inspection.recovered()?;
    // This comes first, because the next error recommends an export that would also fail.
    if recovered.snapshot.as_ref().and_then(|meta| inspection.shallow_snapshot(meta)).is_some() {
        return Err(BackupError::StateOnDisk(recovered.format.group));
    }
    // A peer refuses a directory that is an old copy.
    let is_current = !inspection.is_refused() && has_every_chosen_value(&recovered);
    if required == Writes::Acknowledged && !is_current {
        return Err(BackupError::MayBeBehind);
    }
    if known_prefix(&recovered) == Slot::ZERO && salvage(&recovered).is_empty() {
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
    copy_directory(inspection, &recovered, &mut writer)?;
    writer.finish()
}

/// Returns whether no value above the committed prefix can have been chosen without a vote that this
/// log holds. Nothing else on one disk shows that the other voters have not gone on.
fn has_every_chosen_value(recovered: &Recovered) -> bool {
    let next = known_prefix(recovered).next();
    let in_snapshot = recovered.snapshot.iter().flat_map(|meta| &meta.governs);
    let recorded = in_snapshot.chain(&recovered.governs);
    let begun = recorded.clone().filter(|governs| governs.from <= next);
    let in_effect = begun.map(|governs| governs.membership.epoch()).max();

    let tail = salvage(recovered);
    let proposed = tail.iter().filter_map(|kept| match &kept.value {
        Value::Membership(membership) => Some(&**membership),
        Value::Noop | Value::Batch(_) => None,
    });
    let stored = recorded.map(|governs| &governs.membership).chain([&recovered.format.membership]);
    let mut possible = stored.chain(proposed).filter(|known| Some(known.epoch()) >= in_effect);

    let needs_own_vote = |membership: &Membership| {
        let others = membership.voters_where(|id| id != recovered.format.replica);
        !membership.quorums().is_accept_quorum(others)
    };
    possible.all(needs_own_vote) && recovered.lost.iter().all(|slot| *slot < next)
}

/// Copies a directory's snapshot and log to `sink`. That includes its last votes, because a write
/// is acknowledged before the log records it as committed (rule B6).
pub(crate) fn copy_directory(
    inspection: &mut dyn StoppedLog,
    recovered: &Recovered,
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

    salvage(recovered).into_iter().try_for_each(|kept| sink.value(kept.slot, kept.value))
}
