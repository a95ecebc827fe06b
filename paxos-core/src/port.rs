//! The traits that storage and network adapters implement.
//!
//! - [`Storage`] and [`SnapshotStore`] keep the log and the snapshots.
//! - [`Transport`] connects replicas.
//! - [`ClientListener`], [`ClientConnector`] and [`ClientLink`] connect remote clients.
//!
//! The host and the simulator use these traits; the protocol modules do not. An adapter needs to
//! depend only on `paxos-core`. See protocol.md §6 and §10. The poll-based receive follows quinn's
//! `AsyncUdpSocket`.

pub mod ordered;

use core::fmt;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use crate::durable::{Durable, WriteBatch};
use crate::ids::{GroupId, Incarnation, ReplicaId, Slot};
use crate::membership::{FormerMember, KeyPin, Member};
use crate::output::RECOVERY_ADVICE;
use crate::snapshot::{ImageDigest, SnapshotMeta};
pub use crate::stored::{Format, LoadRange, Loaded, Recovered, RecoveredVote, Start};

// ---------------------------------------------------------------------------------------------
// Storage

/// Whether the storage has disk space for new commands.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum DiskSpace {
    /// There is enough space.
    Ample,
    /// New commands must be refused. Promises, in-flight votes and trims still fit.
    Full,
}

/// The limits that the free space on its disk sets for a storage.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Headroom {
    /// The size above which the log should be trimmed, so that snapshots still fit.
    pub log_bytes_max: u64,
    /// The temporary space that replacing snapshots takes.
    pub snapshot_bytes: u64,
    /// Whether snapshots would soon stop fitting if the state grew, however short the log is.
    pub is_low: bool,
}

/// Whether calls to a storage block.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Blocking {
    /// Calls wait for a device and need a dedicated thread.
    Device,
    /// Calls return immediately.
    Never,
}

/// A storage failure. It is always fatal: the adapter is poisoned and the replica stops.
#[derive(Debug)]
#[non_exhaustive]
pub enum StorageError {
    /// The directory was never formatted.
    NotFormatted {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is already formatted or holds other files.
    AlreadyFormatted {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is in use by this or another process.
    AlreadyOpen {
        /// The directory.
        path: PathBuf,
        /// The id of the process that holds it, if the operating system reports it.
        holder: Option<u32>,
    },
    /// The directory or a batch belongs to another cluster, replica, group or incarnation; the
    /// directory was formatted for other members or in another format version; or an option is out
    /// of range.
    Mismatch {
        /// A description of the actual and expected values.
        what: String,
    },
    /// A peer refused this directory because it may have lost votes.
    Refused {
        /// The peer.
        by: ReplicaId,
        /// The incarnation that the peer knows.
        remembered: Incarnation,
    },
    /// Acknowledged data is damaged. The replica must not vote.
    Corrupt {
        /// The location of the damage and how it was detected.
        what: String,
    },
    /// Reading or writing failed.
    Io {
        /// The failed operation and its path.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// An earlier failure poisoned this storage. No later write is durable.
    Poisoned,
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFormatted { path } => {
                write!(
                    f,
                    "{} was never formatted for a replica; format it only if this replica never \
                     ran anywhere; if it did, check that its disk is mounted there; if the data \
                     is gone, {RECOVERY_ADVICE}",
                    path.display()
                )
            }
            Self::AlreadyFormatted { path } => {
                write!(
                    f,
                    "{} is not empty and will not be formatted: open the log in it, or name an \
                     empty directory",
                    path.display()
                )
            }
            Self::AlreadyOpen { path, holder } => {
                let holder = holder.map_or_default(|process| format!(" (pid {process})"));
                write!(
                    f,
                    "{} is in use by another replica process{holder}: stop that one first",
                    path.display()
                )
            }
            Self::Mismatch { what } | Self::Corrupt { what } => f.write_str(what),
            Self::Refused { by, remembered } => write!(
                f,
                "{by} refused this directory because it lacks data of this replica's incarnation \
                 {remembered}: it was wiped, is an old copy or a backup, or ran in two processes, \
                 and may have forgotten votes; {RECOVERY_ADVICE}"
            ),
            Self::Io { what, source } => write!(f, "{what}: {source}"),
            Self::Poisoned => f.write_str(
                "storage failed earlier and accepts no more requests: see the first error",
            ),
        }
    }
}

impl std::error::Error for StorageError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            Self::NotFormatted { .. }
            | Self::AlreadyFormatted { .. }
            | Self::AlreadyOpen { .. }
            | Self::Mismatch { .. }
            | Self::Refused { .. }
            | Self::Corrupt { .. }
            | Self::Poisoned => None,
        }
    }
}

/// The stable storage of one replica process, shared by all its groups.
///
/// Calls are synchronous; the host makes them on a dedicated thread. A batch whose [`Durable`] was
/// returned must survive a power failure. A group's batches must survive in order: never a later
/// one without all earlier ones.
pub trait Storage: Send {
    /// Reads the stored state of every group and durably starts a new incarnation.
    ///
    /// Called once, before any other method. The incarnation is [`Incarnation::first`] for a
    /// directory that was never started, and otherwise [`Incarnation::following`] the last one.
    /// Everything returned must be durable.
    ///
    /// The returned snapshot is the newest one whose image is intact. An older one replaces a
    /// damaged one only if the log continues from it.
    ///
    /// # Errors
    ///
    /// - [`StorageError::Corrupt`] if the newest snapshot is damaged and no older one can replace
    ///   it.
    /// - [`StorageError::Refused`] if a [`crate::durable::Write::Refused`] was ever written.
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError>;

    /// Writes batches of any groups, with a single fsync if possible, and returns their proofs in
    /// the same order. After an error it must never return a proof again.
    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError>;

    /// Reads committed values: for each slot the value recorded as chosen, or else the one last
    /// accepted. Sees every batch passed to an earlier [`Storage::persist`] call.
    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError>;

    /// Returns whether there is disk space for new commands. The answer changes only during
    /// [`Storage::persist`]. While it is [`DiskSpace::Full`], calling that with no batches checks
    /// again.
    fn room(&self) -> DiskSpace;

    /// Returns the limits that the disk sets. Called after every write, so it must be cheap. Like
    /// [`Storage::room`], it is refreshed by [`Storage::persist`], also with no batches. With the
    /// default, `None`, trimming does not depend on free space.
    fn headroom(&self) -> Option<Headroom> {
        None
    }

    /// Estimates the size of a group's log at startup.
    ///
    /// Returns committed slots, each with the total bytes of untrimmed values up to that slot. Both
    /// columns ascend, the bytes by at least `step` except in the last entry. The host uses this to
    /// count existing data toward its limit on log retained for lagging peers. With the default, an
    /// empty list, it counts from zero after each restart.
    fn log_bytes(&self, _group: GroupId, _step: u64) -> Vec<(Slot, u64)> {
        Vec::new()
    }

    /// Returns whether calls block on a device.
    fn blocking(&self) -> Blocking;

    /// Gives the storage a flag that the node sets when it shuts down. A storage whose calls can
    /// wait indefinitely (for a free file descriptor, say) fails them once the flags of all its
    /// nodes are set. Called after [`Storage::recover`]. The default ignores the flag.
    fn watch_shutdown(&mut self, _flag: Arc<AtomicBool>) {}

    /// Returns the snapshot store. Called after [`Storage::recover`], once for each group that a
    /// node serves. With the default, `None`, the log is never trimmed.
    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        None
    }

    /// Durably adds empty groups in the current incarnation, and returns their state in the same
    /// order. Called after [`Storage::recover`].
    ///
    /// # Errors
    ///
    /// [`StorageError::Mismatch`] if a group exists, if its replica is retired, or if the storage
    /// cannot add groups, which is the default. That error adds no group and does not poison the
    /// storage.
    fn create_groups(&mut self, _formats: &[Format]) -> Result<Vec<Recovered>, StorageError> {
        Err(StorageError::Mismatch { what: "this storage cannot create groups".to_owned() })
    }

    /// Durably marks group ids as retired, whether or not they exist here, and deletes their logs
    /// and snapshots. A retired replica is never created again under its id, because it would have
    /// forgotten its promises.
    ///
    /// # Errors
    ///
    /// [`StorageError::Mismatch`] if the storage cannot retire these groups, which is the default.
    /// That error changes nothing and does not poison the storage.
    fn retire_groups(&mut self, _groups: &[GroupId]) -> Result<(), StorageError> {
        Err(StorageError::Mismatch { what: "this storage cannot retire groups".to_owned() })
    }

    /// Returns whether [`Storage::retire_groups`] was called with this id.
    fn is_retired(&self, _group: GroupId) -> bool {
        false
    }

    /// If the log is larger than `bytes_max`, returns the groups that keep its oldest part from
    /// being freed. The host then has them make a snapshot and trim. With 0, returns all groups
    /// that have anything to trim. The default returns none.
    fn groups_to_trim(&self, _bytes_max: u64) -> Vec<GroupId> {
        Vec::new()
    }

    /// Returns the key-value store under an `OrderedStorage`, so that the storage suite can check it
    /// directly. Only the suite calls this, in place of [`Storage::recover`].
    fn ordered_store(&mut self) -> Option<&mut dyn ordered::OrderedStore> {
        None
    }
}

// ---------------------------------------------------------------------------------------------
// Snapshots

/// Stores the snapshots of all groups of one replica.
///
/// It runs on a different thread than [`Storage`], so that a large image does not delay votes. An
/// error discards the affected image and frees its space; other images and the log are unaffected.
///
/// Each group has at most one image being created and one being received. Starting another makes
/// the earlier writer fail with [`StorageError::Mismatch`].
pub trait SnapshotStore: Send {
    /// Lists a group's finished snapshots, oldest first and one per slot, without reading images.
    fn list(&mut self, group: GroupId) -> Result<Vec<SnapshotMeta>, StorageError>;

    /// Starts a locally created image, discarding any earlier unfinished one.
    fn create(&mut self, group: GroupId) -> Result<Box<dyn SnapshotWriter>, StorageError>;

    /// Starts or resumes receiving an image from a peer.
    ///
    /// Bytes of the same image that were fsynced earlier, even before a restart, are kept. Any
    /// other partly received image is discarded. May read and rewrite all the bytes that it keeps.
    fn receive(&mut self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotWriter>, StorageError>;

    /// Returns the partly received snapshot, if any, so that its download can be resumed. It is
    /// discarded once a snapshot of the same or a later slot is finished. The default returns
    /// `None`.
    fn unfinished(&mut self, _group: GroupId) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(None)
    }

    /// Opens a finished snapshot. Returns `None` if it has been removed.
    fn open(
        &mut self,
        meta: &SnapshotMeta,
    ) -> Result<Option<Box<dyn SnapshotReader>>, StorageError>;

    /// Removes a group's finished snapshots below `slot`, except the newest. Open readers can still
    /// read them to the end.
    fn remove_below(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError>;

    /// Like [`SnapshotStore::remove_below`], but may keep the snapshot of the slot `spared`.
    ///
    /// Keep it only if there is ample space. The default keeps none. An app can then not go back to
    /// that snapshot, to replay the commands after it with other code.
    fn remove_below_except(
        &mut self,
        group: GroupId,
        slot: Slot,
        _spared: Option<Slot>,
    ) -> Result<(), StorageError> {
        self.remove_below(group, slot)
    }

    /// Durably and atomically replaces the group's note: at most [`NOTE_BYTES_MAX`] opaque bytes in
    /// which the node keeps the history digests of its snapshots.
    ///
    /// The default discards the note. The node then cannot compare the slots in its snapshot with
    /// its peers' after a restart.
    fn save_note(&mut self, _group: GroupId, _note: &[u8]) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns the note that was last saved for the group, if any.
    fn load_note(&mut self, _group: GroupId) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }

    /// Returns whether the store keeps shallow snapshots. With the default, false, the node makes
    /// full images even of a state that is on disk.
    fn supports_shallow(&self) -> bool {
        false
    }

    /// Atomically and durably adds a *shallow* snapshot: the head of an image, without the state
    /// machine's bytes. `meta` has the length and digest of `head`.
    ///
    /// It replaces the earlier shallow snapshots and any snapshot of the same slot, and does not
    /// disturb an image that is being created. It is listed, recovered and removed like any other,
    /// but [`SnapshotStore::open`] must refuse it.
    fn save_shallow(&mut self, _meta: &SnapshotMeta, _head: Bytes) -> Result<(), StorageError> {
        Err(StorageError::Mismatch { what: "this store keeps no shallow snapshots".to_owned() })
    }

    /// Returns the head of a snapshot if it is shallow.
    fn load_shallow(&mut self, _meta: &SnapshotMeta) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }

    /// Returns the space that new images may take, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// The largest note that a node passes to [`SnapshotStore::save_note`].
#[doc(hidden)]
pub const NOTE_BYTES_MAX: usize = 4096;

/// Writes a snapshot image. Dropping it unfinished creates no snapshot, but a partly received image
/// can be resumed.
pub trait SnapshotWriter: Send {
    /// Returns the bytes written so far, including before a restart. This is the offset of the next
    /// write.
    fn held(&self) -> u64;

    /// Appends bytes, with an occasional fsync. Fails with [`StorageError::Corrupt`] if the image
    /// exceeds the length that the peer offered.
    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError>;

    /// Atomically and durably turns the image into a snapshot, replacing any other of the same
    /// slot.
    ///
    /// # Errors
    ///
    /// - [`StorageError::Corrupt`] if the length or digest differs from `meta`. The image is
    ///   discarded.
    /// - [`StorageError::Mismatch`] if `meta` is invalid or is not that of the received image.
    ///
    /// After an error the snapshot is not listed, and survives a restart either whole or not at
    /// all.
    fn finish(self: Box<Self>, meta: &SnapshotMeta) -> Result<(), StorageError>;

    /// Returns the length and digest of the bytes written so far.
    fn image(&self) -> (u64, ImageDigest);
}

/// Reads a finished snapshot image.
pub trait SnapshotReader: Send {
    /// Reads `bytes_max` bytes from `offset`, or fewer at the end of the image. Reports damage as
    /// [`StorageError::Corrupt`].
    fn read_at(&mut self, offset: u64, bytes_max: usize) -> Result<Bytes, StorageError>;
}

// ---------------------------------------------------------------------------------------------
// Transport

/// The send queue of a frame. There is no ordering between lanes.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Lane {
    /// Small, urgent frames that never wait behind other lanes. When full, the oldest is dropped.
    Control,
    /// Log replication and forwarded commands. When full, new frames get [`Sent::Full`].
    Log,
    /// Long catch-ups and snapshots, on a separate connection.
    Bulk,
}

/// The component of the receiving host that handles a frame.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Channel {
    /// A [`crate::message::Message`] for the replica.
    Core,
    /// Host-to-host traffic: forwarded commands and read index requests.
    Host,
    /// Snapshot transfer.
    Snapshot,
}

/// A key for coalescing: a new frame replaces a queued one with the same lane and key.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct CoalesceKey(pub u64);

/// The unit that a transport carries: opaque bytes, in chunks to avoid copying.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The send queue.
    pub lane: Lane,
    /// The key of the queued frame that this one replaces, if any.
    pub key: Option<CoalesceKey>,
    /// The receiving component.
    pub channel: Channel,
    /// The content. The receiver gets the chunks concatenated.
    pub chunks: Vec<Bytes>,
}

impl Frame {
    /// Returns the total length of the chunks.
    #[inline]
    pub fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }

    /// Returns whether the frame has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The result of [`Transport::send`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Sent {
    /// The frame is queued. It may still be lost.
    Queued,
    /// The frame was refused because the lane is full. [`TransportEvent::Drained`] will follow, and
    /// the host may then send the frame again.
    Full,
    /// The frame was dropped because there is no link to the peer.
    Down,
    /// The frame was dropped because it exceeds the maximum frame size.
    TooLarge,
}

/// An event from a transport.
#[derive(Clone, Debug)]
pub enum TransportEvent {
    /// A frame arrived.
    Frame {
        /// The authenticated sender.
        from: ReplicaId,
        /// The receiving component.
        channel: Channel,
        /// The content, in a buffer that no other frame shares.
        bytes: Bytes,
    },
    /// A mutually authenticated link to the peer is up.
    Up {
        /// The authenticated peer.
        peer: ReplicaId,
        /// The incarnation that the peer announced.
        incarnation: Incarnation,
    },
    /// The link to the peer is down. The transport keeps reconnecting.
    Down {
        /// The peer.
        peer: ReplicaId,
        /// A human-readable reason.
        reason: String,
    },
    /// A handshake was refused, by either side.
    Refused {
        /// The peer, if known.
        peer: Option<ReplicaId>,
        /// A human-readable reason that names what was wrong: key, id, cluster, version or
        /// incarnation.
        reason: String,
    },
    /// A lane that was full has space again.
    Drained {
        /// The peer.
        peer: ReplicaId,
        /// The lane.
        lane: Lane,
    },
}

/// Carries opaque frames between the authenticated replicas of one cluster.
///
/// Frames may be lost, duplicated, delayed and reordered, but never forged or altered.
pub trait Transport: Send {
    /// Returns the local replica's id. The host checks it against the id in its storage.
    fn replica(&self) -> ReplicaId;

    /// Starts the transport. Each peer receives `incarnation` before the first frame. Called once,
    /// inside the async runtime, before any frame is sent or polled.
    fn start(&mut self, incarnation: Incarnation);

    /// Queues a frame. Never blocks.
    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent;

    /// Polls for the next event. Returns `None` once the transport has stopped permanently. Cancel
    /// safe: an event is either returned or stays queued.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>>;

    /// Returns the counters since the transport was created, for metrics.
    fn counters(&self) -> TransportCounters;

    /// Sets the members to keep links with, including this replica.
    ///
    /// Closes links to other replicas, and links authenticated with a key that is no longer listed.
    /// Called before [`Transport::start`] and whenever the members change. The default does
    /// nothing, which suits adapters that need no addresses or keys.
    fn set_members(&mut self, members: &[Member]) {
        let _ = members;
    }

    /// Sets the removed members and the frame that notifies them of their removal.
    ///
    /// A peer that authenticates as one of `former` receives `notice` from this replica but gets no
    /// link, and nothing it sends is delivered. A key that also belongs to a member counts as the
    /// member's. The setting lasts until the next call.
    ///
    /// The default does nothing. If the adapter admits only members, a replica that was removed
    /// while offline is then refused without learning why.
    fn set_former(&mut self, former: &[FormerMember], notice: &Frame) {
        let _ = (former, notice);
    }

    /// Checks that links to these members are possible, or returns the reason why not. Called
    /// before a membership change is proposed, while it can still be refused.
    fn admits(&self, members: &[Member]) -> Result<(), String> {
        let _ = members;
        Ok(())
    }

    /// Returns the replicas that these members would lock out: this replica and each linked peer
    /// whose current key would no longer authenticate it. Called before a membership change is
    /// proposed. A transport without keys returns none.
    fn locked_out_by(&self, members: &[Member]) -> Vec<ReplicaId> {
        let _ = members;
        Vec::new()
    }

    /// Returns the largest frame that this end accepts. A host that may send larger frames refuses
    /// to start. If a peer's limit is lower, sending returns [`Sent::TooLarge`]. The default is
    /// unlimited.
    fn frame_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Closes every link and socket. The future resolves, within a second, when the addresses can
    /// be bound again. A host calls this last, drops the transport, and then awaits the future.
    /// The default suits a transport that releases everything when it is dropped; one that wraps
    /// another forwards the call.
    fn release(&mut self) -> Released {
        Box::pin(core::future::ready(()))
    }
}

/// Resolves when a transport or listener has closed its sockets. Dropping it cancels nothing.
pub type Released = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A transport's counters.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(default))]
#[non_exhaustive]
pub struct TransportCounters {
    /// Frames handed to the network.
    pub frames_sent: u64,
    /// Bytes of those frames.
    pub bytes_sent: u64,
    /// Frames received whole.
    pub frames_received: u64,
    /// Bytes of those frames.
    pub bytes_received: u64,
    /// Frames dropped from a full control lane, oldest first.
    pub dropped_oldest: u64,
    /// Frames that were queued when their link ended.
    pub dropped_down: u64,
    /// Frames refused because a lane was full.
    pub refused_full: u64,
    /// Frames refused because the peer was not linked.
    pub refused_down: u64,
    /// Frames replaced by a newer one of the same key.
    pub coalesced: u64,
    /// Links that came up.
    pub links_up: u64,
    /// Handshakes refused, by either side.
    pub handshakes_refused: u64,
}

// ---------------------------------------------------------------------------------------------
// Remote clients

/// An ordered, bidirectional byte stream between a client and a node. Any authentication that the
/// adapter requires is complete before a link exists. Dropping the link closes it.
pub trait ClientLink: Send {
    /// Reads into the non-empty buffer `into` and returns the number of bytes, or zero at the end
    /// of the stream. Cancel safe.
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Writes at least one byte from the non-empty `bytes` and returns the number written. Written
    /// bytes may be lost if the link fails. Cancel safe: nothing is written if it returns
    /// `Pending`.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;

    /// Closes the link. If the adapter supports it, the other end reads an error with `reason`.
    /// Bytes in flight may be lost.
    fn close(&mut self, reason: &str);

    /// Returns the key that the other end authenticated with, if the adapter requires one.
    fn key(&self) -> Option<KeyPin>;

    /// Returns the other end's address, for display.
    fn remote(&self) -> String;
}

/// Accepts connections from the clients that the operator allows. It never admits a peer as a
/// replica.
pub trait ClientListener: Send {
    /// Polls for the next client link. Returns `None` once the listener has stopped permanently.
    /// Cancel safe: a link is either returned or stays queued.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Option<Box<dyn ClientLink>>>;

    /// Stops listening, like [`Transport::release`]. The host has already dropped its links.
    fn release(&mut self) -> Released {
        Box::pin(core::future::ready(()))
    }
}

/// A connection attempt. Dropping it cancels the attempt.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn ClientLink>>> + Send>>;

/// Connects a client to nodes.
pub trait ClientConnector: Send + Sync {
    /// Returns the reachable replicas, in the order in which to try them.
    fn replicas(&self) -> Vec<ReplicaId>;

    /// Connects to the node of exactly this replica. The attempt must finish in bounded time.
    /// Called inside the async runtime.
    fn connect(&self, to: ReplicaId) -> Connecting;
}
