//! Descriptions of a backup's origin and contents.

use core::fmt;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};

use crate::runtime::snapshot::status::SnapshotInfo;

/// The version of the backup file format.
pub(crate) const VERSION: u16 = 4;
/// The version of a file that names no application.
pub(crate) const UNNAMED_VERSION: u16 = 3;

/// The chunk size for reading and writing.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// The kind of source that a backup was taken from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BackupSource {
    /// A running node: a snapshot of its state machine.
    Running,
    /// The directory of a stopped replica: its newest snapshot, and the slots after it.
    Stopped,
}

impl fmt::Display for BackupSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "a running node",
            Self::Stopped => "a stopped replica's directory",
        })
    }
}

/// The replica that a backup was taken from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct BackupOrigin {
    /// Whether the replica was running or stopped.
    pub source: BackupSource,
    /// The replica's cluster. A cluster restored from the backup must have another id.
    pub cluster: ClusterId,
    /// The replica's group.
    pub group: GroupId,
    /// The replica's id.
    pub replica: ReplicaId,
}

/// A summary of a backup's contents.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The replica that the backup was taken from.
    pub origin: BackupOrigin,
    /// The snapshot in the backup, if any.
    pub snapshot: Option<SnapshotInfo>,
    /// The number of log slots that follow the snapshot.
    pub values: u64,
    /// The last slot in the backup.
    pub last: Slot,
    /// The file's size.
    pub file_bytes: u64,
}
