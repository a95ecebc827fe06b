//! Messages between the driver, its workers and the node's handles.

use core::fmt;

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::durable::Durable;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::Change;
use paxos_core::output::LoadTicket;
use paxos_core::port::{Loaded, Room, SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use tokio::sync::oneshot;

use crate::error::{
    ClientError, MakeSnapshotError, ReconfigureError, StopReason, StreamEnd, TransferError,
    TrimLogError,
};
use crate::machine::{SnapshotStream, StateDigest};
use crate::pipeline::waiters::{Numbers, Waiting};
use crate::snapshot::frame::Name;
use crate::snapshot::image::Head;
use crate::snapshot::send::Wanted;
use crate::snapshot::status::SnapshotInfo;
use crate::status::Changed;

/// What the node's task says to this one.
#[derive(Debug)]
pub(crate) enum ApplyMsg<W> {
    /// These wait, from this number on.
    Register(u64, Vec<Waiting<W>>),
    /// The leader of this ballot may propose these; `None` if they certainly were not proposed.
    Given(Numbers, Option<Ballot>),
    /// Leaders below this ballot answer no more.
    Deposed(Ballot),
    /// These were proposed in this slot, and nowhere else.
    Proposed(Numbers, Slot),
    /// These will not be applied.
    Fail(Numbers, ClientError),
    /// These reads may be answered once this slot is applied.
    Read(Slot, Vec<Waiting<W>>),
    /// Chosen values in order.
    Values {
        values: Vec<(Slot, Value)>,
        /// Whether the node waits for them to be applied.
        wake: bool,
    },
    /// An image of the state is wanted, if it is of a slot above this one.
    Image { above: Slot },
    /// This snapshot takes the place of the slots up to its own.
    Restore(SnapshotMeta, Image),
    /// The node has stopped.
    Stop,
}

/// What it did.
#[derive(Debug)]
pub(crate) enum WorkerEvent {
    Durable(Vec<Durable>, Room),
    Loaded(LoadTicket, Loaded),
    /// The state machine's task gave an image, or said why not.
    Given(ImageResult),
    /// The thread of the snapshots did something.
    Brought(SnapshotEvent),
    /// The state machine jumped to this snapshot, or was beyond it.
    Restored(SnapshotMeta),
    /// The state machine's state after a slot.
    Marked(SlotDigest),
    Failed(StopReason),
}

/// What the state machine's task says to the question for an image.
#[derive(Debug)]
pub(crate) enum ImageResult {
    /// Of the state after its slot.
    Image(Head, Image),
    /// The state is the one of the newest snapshot.
    Unchanged,
    /// There is none; why, in words.
    Nothing(String),
}

/// A digest of the state after a slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SlotDigest {
    pub(crate) slot: Slot,
    pub(crate) digest: StateDigest,
}

/// An image as the state machine gives it, or gets it.
pub(crate) struct Image(pub(crate) SnapshotStream);

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Image")
    }
}

/// What is to be done with the store.
#[derive(Debug)]
pub(crate) enum SnapshotJob {
    /// Write an image of this replica's own, and make it durable. Length and digest of `meta` are not
    /// known yet.
    Make { meta: SnapshotMeta, head: Bytes, image: Image },
    /// Go on with one that comes from a peer, or begin it.
    Hold(SnapshotMeta),
    /// Write the next bytes of it.
    Write(Bytes),
    /// Make it durable.
    Finish(SnapshotMeta),
    /// Let go of it.
    LetGo,
    /// Read a piece for a peer.
    Read(Wanted),
    /// Read one from its first byte to its last, for the state machine.
    Open(SnapshotMeta),
    /// Remove those below this slot.
    Remove(Slot),
    /// Give somebody one to read.
    Lend(SnapshotMeta, OpenRequest),
    /// Replace the store's note.
    SaveNote(Bytes),
}

/// What came of it.
#[derive(Debug)]
pub(crate) enum SnapshotEvent {
    /// It is durable; or why it is not, in words.
    Made(Result<SnapshotMeta, String>),
    Began(Name, u64),
    Written(Name, u64),
    Finished(SnapshotMeta, Result<(), StorageError>),
    Failed(Name, StorageError),
    Read(Wanted, Result<Option<Bytes>, StorageError>),
    /// None if it was removed meanwhile.
    Opened(SnapshotMeta, Result<Option<Image>, StorageError>),
    Removed(Result<Vec<SnapshotMeta>, StorageError>),
}

/// A snapshot to be read.
pub(crate) struct OpenSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) reader: Box<dyn SnapshotReader>,
}

impl fmt::Debug for OpenSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lent").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// Somebody waits for a snapshot to read; or for why there is none, in words.
pub(crate) type OpenRequest = oneshot::Sender<Result<OpenSnapshot, String>>;

/// Somebody asks this node to make way.
#[derive(Debug)]
pub(crate) struct TransferRequest {
    /// For whom; `None` leaves that to the node.
    pub(crate) to: Option<ReplicaId>,
    pub(crate) answer: oneshot::Sender<Result<Ballot, TransferError>>,
}

/// Whom to tell what came of it.
pub(crate) type ChangeReply = oneshot::Sender<Result<Changed, ReconfigureError>>;

/// Somebody asks this node for a change.
#[derive(Debug)]
pub(crate) struct ReconfigureRequest {
    pub(crate) change: Change,
    pub(crate) answer: ChangeReply,
}

/// What the node's task says of a page.
pub(crate) type Page = Result<Vec<Value>, StreamEnd>;

/// A stream wants a page.
#[derive(Debug)]
pub(crate) struct PageRequest {
    pub(crate) from: Slot,
    pub(crate) answer: oneshot::Sender<Page>,
}

/// Somebody waits for a snapshot.
pub(crate) type SnapshotRequest = oneshot::Sender<Result<SnapshotInfo, MakeSnapshotError>>;

/// Somebody wants something of the log and its snapshots.
#[derive(Debug)]
pub(crate) enum LogRequest {
    /// The newest one, to read.
    Lend(OpenRequest),
    /// That the log is trimmed up to this slot, or as far as the newest one goes.
    Trim(Option<Slot>, oneshot::Sender<Result<Slot, TrimLogError>>),
}
