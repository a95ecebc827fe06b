//! Public descriptions of snapshots and their transfers.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::snapshot::{ImageDigest, SnapshotMeta};

/// A durable snapshot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// Size of the image in bytes.
    pub bytes: u64,
    /// Digest of the image. Replicas whose full images of one slot differ have diverged.
    pub digest: ImageDigest,
    /// Whether the image omits the state, which the state machine has synced to its own files.
    pub is_shallow: bool,
}

impl SnapshotInfo {
    pub(crate) fn of(meta: &SnapshotMeta) -> Self {
        Self { slot: meta.slot, bytes: meta.bytes, digest: meta.digest, is_shallow: false }
    }

    pub(crate) fn of_shallow(meta: &SnapshotMeta) -> Self {
        Self { is_shallow: true, ..Self::of(meta) }
    }
}

/// Progress of a snapshot transfer to a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Sending {
    /// The receiving peer.
    pub to: ReplicaId,
    /// The snapshot's slot.
    pub slot: Slot,
    /// Offset of the end of the data sent so far.
    pub sent_bytes: u64,
    /// Size of the image in bytes.
    pub bytes: u64,
}

/// Progress of a snapshot transfer from a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Receiving {
    /// The sending peer.
    pub from: ReplicaId,
    /// The snapshot's slot.
    pub slot: Slot,
    /// Bytes written to local storage so far.
    pub held_bytes: u64,
    /// Size of the image in bytes.
    pub bytes: u64,
}

/// The state of a node's snapshots and snapshot transfers.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "service", derive(serde::Serialize))]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// Whether both the state machine and the storage support snapshots. If not, the log is never
    /// trimmed.
    pub supported: bool,
    /// The newest durable snapshot.
    pub last: Option<SnapshotInfo>,
    /// Duration of the last snapshot taken locally, from calling the state machine until the image
    /// was durable.
    pub last_duration: Duration,
    /// Whether a snapshot is being taken.
    pub making: bool,
    /// The error of the last attempt to take a snapshot. A success clears it.
    pub failed: Option<String>,
    /// The number of full images made since the node started.
    pub full_made: u64,
    /// The number of shallow snapshots made since the node started.
    pub shallow_made: u64,
    /// Outgoing transfers.
    pub sending: Vec<Sending>,
    /// The incoming transfer, if any.
    pub receiving: Option<Receiving>,
}
