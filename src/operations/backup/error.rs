//! Errors of backups and restores.

use std::io;
use std::path::{Path, PathBuf};

use paxos_core::bootstrap::BootstrapError;
use paxos_core::ids::{ClusterId, GroupId};
use paxos_core::port::StorageError;

use crate::operations::backup::info::{UNNAMED_VERSION, VERSION};
use crate::types::error::{ClientError, MakeSnapshotError};

/// An error writing, reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// An I/O operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its path.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The destination already exists. It was left unchanged.
    #[error("{path} exists already: nothing was changed")]
    Exists {
        /// The destination's path.
        path: PathBuf,
    },
    /// The file is corrupt or is not a backup.
    #[error("{what}: use another copy of the backup")]
    Damaged {
        /// The location and nature of the damage.
        what: String,
    },
    /// The file has an unsupported format version.
    #[error(
        "{path} has backup format version {version}, but this release reads versions \
         {UNNAMED_VERSION} and {VERSION}: use the release that wrote it"
    )]
    Version {
        /// The file's path.
        path: PathBuf,
        /// The file's format version.
        version: u16,
    },
    /// The new cluster has the same id as the one that was backed up.
    #[error(
        "the backup is from cluster {0}: give the new cluster another id, so that the old replicas \
         cannot join it"
    )]
    SameCluster(ClusterId),
    /// The storage failed, or is unsuitable for a restore.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The storage is not freshly formatted for a single group.
    #[error("{0}")]
    Founding(#[source] BootstrapError),
    /// The backup contains a snapshot, but the storage does not support snapshots.
    #[error("cannot restore the backup's snapshot: the storage does not support snapshots")]
    NoSnapshots,
    /// The node could not take a snapshot.
    #[error("cannot take a snapshot: {0}")]
    Snapshot(#[source] MakeSnapshotError),
    /// A stopped replica's state is in files that only the application can read.
    #[error(
        "the state of {0} is in the application's own files, so a stopped replica cannot be \
         exported: start the node, and export it while it runs. If it then has no quorum, add --as-is"
    )]
    StateOnDisk(GroupId),
    /// A running node could not confirm that it has every acknowledged write.
    #[error(
        "this replica may lack acknowledged writes: {0}. Export a node that is ready, or take this \
         state as it is, with `paxosctl export --as-is` or `Node::export_as_is`"
    )]
    Unconfirmed(#[source] ClientError),
    /// A stopped replica's log does not show that it has every acknowledged write.
    #[error(
        "this stopped replica may lack acknowledged writes. Export a node that is ready, or take \
         this state as it is, with `paxosctl export --as-is` or `OfflineExport::write_as_is`"
    )]
    MayBeBehind,
    /// A survivor's on-disk state is missing, marked as damaged, or another replica's.
    #[error(
        "the state machine's files in {dir} are missing or damaged, or half copied: use another \
         survivor or a backup, or delete the file paxos-damaged there if its report was wrong"
    )]
    StateUnusable {
        /// The state directory.
        dir: PathBuf,
    },
    /// The backup holds the data of another application.
    #[error("the backup is of {found}, not of {expected:?}: restore it with its own application")]
    OtherApplication {
        /// A description of the backup's owner.
        found: String,
        /// The application that tried to restore it.
        expected: String,
    },
}

impl BackupError {
    /// Returns whether the same call may succeed later without an operator's help, which is so only
    /// if the node failed to take a snapshot, or to confirm that it is current.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Snapshot(error) if error.is_retryable())
            || matches!(self, Self::Unconfirmed(error) if error.is_retryable())
    }
}

/// Returns a function that adds the operation and the path to an I/O error.
pub(crate) fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> BackupError + use<> {
    let what = format!("{what} {}", path.display());
    move |source| BackupError::Io { what, source }
}
