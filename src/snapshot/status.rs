//! Public descriptions of snapshots and their transfers.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::snapshot::{ImageDigest, SnapshotMeta};

/// A snapshot that is durable.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The last slot that it includes.
    pub slot: Slot,
    /// The bytes of its image.
    pub bytes: u64,
    /// The digest of its image: the same on all replicas at one slot, or one of them went astray.
    pub digest: ImageDigest,
}

impl SnapshotInfo {
    pub(crate) fn of(meta: &SnapshotMeta) -> Self {
        Self { slot: meta.slot, bytes: meta.bytes, digest: meta.digest }
    }
}

/// A snapshot on its way to a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Sending {
    /// The peer.
    pub to: ReplicaId,
    /// The snapshot's slot.
    pub slot: Slot,
    /// The end of what was sent.
    pub sent_bytes: u64,
    /// All of its bytes.
    pub bytes: u64,
}

/// A snapshot on its way from a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Receiving {
    /// The peer.
    pub from: ReplicaId,
    /// The snapshot's slot.
    pub slot: Slot,
    /// How many bytes are written here.
    pub held_bytes: u64,
    /// All of its bytes.
    pub bytes: u64,
}

/// What can be seen of a node's snapshots.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// Whether state machine and storage know snapshots. If not, the log is never trimmed.
    pub supported: bool,
    /// The newest durable one.
    pub last: Option<SnapshotInfo>,
    /// How long the last one of this replica's own making took, from asking the state machine until it
    /// was durable.
    pub last_duration: Duration,
    /// Whether one is being made.
    pub making: bool,
    /// Why the last attempt to make one failed; none once one succeeded.
    pub failed: Option<String>,
    /// To whom one is being sent.
    pub sending: Vec<Sending>,
    /// What is being received.
    pub receiving: Option<Receiving>,
}
