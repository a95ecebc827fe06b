//! Messages between the driver, its workers and the node's handles.

mod apply_queue;
pub(crate) mod copies;
pub(crate) mod cuts;
pub(crate) mod permits;
mod request_queue;
mod source;
#[cfg(test)]
mod tests;
mod timelines;

pub(crate) use self::apply_queue::{ApplyReceiver, ApplySender, apply_queue};
pub(crate) use self::request_queue::{RequestReceiver, RequestSender, request_queue};
pub(crate) use self::source::Source;

use core::fmt;
use core::task::{Poll, Waker};
use core::time::Duration;
use std::sync::{Arc, mpsc as std_mpsc};

use bytes::Bytes;
use paxos_core::ballot::Ballot;
use paxos_core::durable::Durable;
use paxos_core::ids::{Epoch, LogClock, ReplicaId, Slot};
use paxos_core::membership::Change;
use paxos_core::output::LoadTicket;
use paxos_core::port::{DiskSpace, Loaded, SnapshotReader, StorageError};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use self::copies::{CopyEvent, CopyJob};
use self::cuts::CutRequest;
use crate::equal_states::audit::Inspected;
use crate::equal_states::migration_step::ScheduledStep;
use crate::equal_states::skips::Next;
use crate::equal_states::visibility::Refusal;
use crate::runtime::pipeline::run::Callers;
use crate::runtime::pipeline::wait_list::WaitList;
use crate::runtime::pipeline::waiters::{Numbers, Waiting};
use crate::runtime::snapshot::frame::Name;
use crate::runtime::snapshot::image::Head;
use crate::runtime::snapshot::send::Wanted;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::snapshot::view::{View, ViewReply, ViewRequest};
use crate::runtime::status::Changed;
use crate::runtime::wire::payload::Payload;
use crate::types::error::{
    ClientError, MakeSnapshotError, ReconfigureError, Rejection, StopReason, StreamEnd,
    TransferError, TrimLogError,
};
use crate::types::machine::{SnapshotStream, StateDigest};

/// The values of one turn of the driver, by slot.
pub(crate) type Values = SmallVec<(Slot, Value), 1>;

/// A message from the driver to the apply task.
#[derive(Debug)]
pub(crate) enum ApplyMsg {
    /// Registers the callers of consecutive request numbers, starting with this one.
    Register(u64, Vec<Callers>),
    /// The leader of this ballot may propose these requests; `None` if it certainly did not.
    SentTo(Numbers, Option<Ballot>),
    /// Leaders below this ballot will no longer answer.
    Deposed(Ballot),
    /// These requests were proposed in this slot and no other, by the leader of this ballot.
    Proposed(Numbers, Slot, Ballot),
    /// Fails these requests.
    Fail(Numbers, ClientError),
    /// These reads can be answered once this slot is applied.
    Read(Slot, Vec<Waiting>),
    /// Chosen values in order.
    Values {
        values: Values,
        /// The number of them that the replica has delivered. The rest are early (rule D8).
        #[cfg_attr(not(feature = "sim"), expect(dead_code, reason = "the simulator checks it"))]
        delivered: usize,
        /// Wake the driver once they are applied.
        wake: bool,
    },
    /// Requests an image of the state, if the applied slot is above this one.
    Image {
        above: Slot,
    },
    /// Has the state machine sync its state.
    Sync,
    /// Moves the state to its floor, now that it includes all initial slots.
    Floor,
    /// Records the state of an app. It is idle if nothing was applied since that was scheduled.
    Record {
        is_idle: bool,
    },
    /// Requests the command of the state's timer.
    Timer,
    /// Ends the wait after [`AuditEvent::Paused`].
    Resume(Next),
    /// Restores the state machine from this snapshot.
    Restore(SnapshotMeta, Image),
    Copy(Box<CopyJob>),
    /// The node has stopped.
    Stop,
}

impl ApplyMsg {
    /// Returns whether the message only records where requests are, and so can wait for a sweep.
    fn is_bookkeeping(&self) -> bool {
        matches!(self, Self::Register(..) | Self::SentTo(..) | Self::Proposed(..))
    }

    /// Enters what the message says of requests into `list`. Returns whether that was all of it.
    pub(crate) fn enter_into(&mut self, list: &mut WaitList) -> bool {
        match self {
            Self::Register(first, waiting) => {
                list.waiters.register(*first, core::mem::take(waiting));
            }
            Self::SentTo(numbers, ballot) => list.waiters.sent_to(*numbers, *ballot),
            Self::Deposed(ballot) => list.waiters.depose(*ballot),
            Self::Proposed(numbers, slot, ballot) => {
                list.waiters.sent_to(*numbers, Some(*ballot));
                list.waiters.proposed(*numbers, *slot);
            }
            Self::Fail(numbers, error) => list.waiters.fail(*numbers, error),
            Self::Read(point, reads) => {
                list.add_reads(*point, core::mem::take(reads));
                // The apply task must still learn that there are reads.
                return false;
            }
            Self::Values { .. }
            | Self::Image { .. }
            | Self::Sync
            | Self::Floor
            | Self::Record { .. }
            | Self::Timer
            | Self::Resume(_)
            | Self::Restore(..)
            | Self::Copy(_)
            | Self::Stop => return false,
        }
        true
    }
}

/// The entries that a state wants in the log without a client.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Schedule {
    pub(crate) timer: Option<LogClock>,
    /// The number of commands of timers that have returned an error, in a row.
    pub(crate) timer_errors: u32,
    pub(crate) step: Option<ScheduledStep>,
}

/// The timer of the state after `slot`.
#[derive(Debug)]
pub(crate) struct TimerCommand {
    pub(crate) slot: Slot,
    pub(crate) due: LogClock,
    /// The command, or why a client could not send it now.
    pub(crate) payload: Result<Payload, Rejection>,
    /// The error that its last attempt has returned.
    pub(crate) error: Option<String>,
}

/// A request from a handle to the driver. It gets no reply if the driver stops first.
#[derive(Debug)]
pub(crate) enum Control {
    /// Starts a campaign without waiting for the election timeout.
    #[cfg(all(feature = "service", feature = "sim"))]
    Campaign,
    /// Commits the slots that an earlier incarnation applied, for a forced recovery.
    #[cfg(feature = "service")]
    CommitApplied,
    /// Makes a leader whose round is lower than this one campaign again, above it.
    #[cfg(feature = "service")]
    RaiseRound(u64),
    /// Stops using a snapshot that the scrub has found damaged, so that another is made.
    #[cfg(feature = "service")]
    SnapshotDamaged(Box<SnapshotMeta>),
    /// The state is damaged. Holds the reason to stop with if it cannot be replaced now.
    #[cfg(feature = "service")]
    StateDamaged(Box<StopReason>),
    /// Lets the peers that wait for a copy discard their states without a quorum.
    #[cfg(feature = "ctl")]
    AllowCopies,
    /// Sets the host that leader balancing ranks first.
    PreferLeader(Option<ReplicaId>),
    Transfer(TransferRequest),
    Reconfigure(Box<ReconfigureRequest>),
    Page(PageRequest),
    Snapshot(SnapshotRequest),
    /// Opens a full image that includes the newest snapshot.
    Lend(OpenRequest),
    /// Opens the newest snapshot that a majority has confirmed.
    LendAgreed(OpenRequest),
    /// A step of the backup's cut with this number.
    #[cfg_attr(not(feature = "service"), expect(dead_code, reason = "only services take backups"))]
    Cut(u64, CutRequest),
    /// Asks the leader to compare the states.
    #[cfg(feature = "ctl")]
    Recheck,
    /// Trims through this slot, or through the newest snapshot.
    Trim(Option<Slot>, oneshot::Sender<Result<Slot, TrimLogError>>),
}

/// One for each batch of a write.
pub(crate) type Proofs = SmallVec<Durable, 1>;

/// A message from a worker to the driver.
#[derive(Debug)]
pub(crate) enum WorkerEvent {
    Durable(Proofs, DiskSpace),
    Loaded(LoadTicket, Loaded),
    /// The apply task's reply to [`ApplyMsg::Image`].
    Image(ImageResult),
    /// The apply task's reply to [`ApplyMsg::Sync`], with the state machine's estimate of its size.
    SyncBegan {
        head: Head,
        state_bytes: u64,
    },
    /// The state is durable through the slot of that head.
    Synced,
    /// The apply task's reply to [`ApplyMsg::Floor`]: the slot that it is at now, or the obstacle.
    Floor(Result<Slot, Refusal>),
    /// What the state wants in the log has changed.
    Schedule(Schedule),
    /// The apply task's reply to [`ApplyMsg::Timer`].
    Timer(Option<Box<TimerCommand>>),
    /// A result from the snapshot thread.
    Snapshot(SnapshotEvent),
    /// The state machine now includes this snapshot.
    Restored(SnapshotMeta),
    CatchUp(CatchUpEvent),
    Copy(Box<CopyEvent>),
    /// The state machine's digest after a slot.
    Digest(SlotDigest),
    Audit(Box<AuditEvent>),
    /// The host's log is over its budget, and this group keeps the oldest part from being freed.
    /// Holds the result of `LogBudget::excess_bytes`.
    TrimWanted(u64),
    /// The group is first in line for a permit to make or receive a snapshot, and should ask again.
    PermitDue,
    Failed(StopReason),
}

/// What the apply task does after the driver has told it to skip its backlog.
#[derive(Debug)]
pub(crate) enum CatchUpEvent {
    /// It waits for a snapshot above a slot.
    Waits { above: Slot, snapshot_tx: RepairSender },
    /// The app cannot read that snapshot, and goes on with the log.
    Refused(SnapshotMeta),
}

/// What the apply task did for an audit.
#[derive(Debug)]
pub(crate) enum AuditEvent {
    /// It hashed the state.
    Report(Inspected),
    /// It applied this slot while the members' builds differ, and the tables have this digest.
    Tables(Slot, Option<u128>),
    /// It applies commands again after [`ApplyMsg::Record`].
    Captured { pauses_long: bool },
    /// That record is written, skipped or has failed. The next one should wait for `pause`.
    Recorded { pause: Duration },
    /// It made an image for the repair of other replicas.
    Image(ImageResult),
    /// It waits for a snapshot above a slot, from `source` or else from any peer.
    Repair { above: Slot, source: Option<ReplicaId>, snapshot_tx: RepairSender },
    /// It waits before a slot that the tables cannot apply yet.
    Paused,
    /// It waits again, because this peer has sent no copy.
    CopyAbandoned(ReplicaId),
}

/// Takes the snapshot that repairs the state. Dropping it abandons the repair.
pub(crate) type RepairSender = oneshot::Sender<(SnapshotMeta, Image)>;

/// The sending end of a worker's queue. Dropping it closes the queue.
pub(crate) trait JobQueue<J>: fmt::Debug + Send + Sync {
    /// Queues a job. If the worker has ended, it reported why, and the job is dropped.
    fn push(&self, job: J);
}

impl<J: Send> JobQueue<J> for std_mpsc::Sender<J> {
    fn push(&self, job: J) {
        let _ = self.send(job);
    }
}

/// The queue of a worker that is a task of a simulated process.
#[cfg(feature = "sim")]
impl<J: Send> JobQueue<J> for tokio::sync::mpsc::UnboundedSender<J> {
    fn push(&self, job: J) {
        let _ = self.send(job);
    }
}

/// The result of asking the state machine for an image.
#[derive(Debug)]
pub(crate) enum ImageResult {
    Image(Head, Image),
    /// Nothing was applied since the newest snapshot.
    Unchanged,
    /// No image could be made, for this reason.
    Nothing(String),
}

/// A digest of the state after a slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SlotDigest {
    pub(crate) slot: Slot,
    pub(crate) digest: StateDigest,
}

/// The bytes of a snapshot, from or for the state machine.
pub(crate) struct Image(pub(crate) SnapshotStream);

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Image")
    }
}

/// A job for the snapshot thread.
#[derive(Debug)]
pub(crate) enum SnapshotJob {
    /// Writes a local snapshot and makes it durable. The length and digest in `meta` are not known
    /// yet. With `expected_bytes`, it fails instead of filling the disk.
    Make {
        meta: SnapshotMeta,
        head: Bytes,
        image: Image,
        expected_bytes: Option<u64>,
        /// Whether the rate limit applies.
        is_paced: bool,
    },
    /// Stores this head as a shallow snapshot.
    SaveShallow(SnapshotMeta, Bytes),
    /// Likewise, for the head of a peer's streamed copy.
    SaveCopied(SnapshotMeta, Bytes),
    PollView {
        id: u64,
        view: Arc<View>,
        request: ViewRequest,
        waker: Waker,
    },
    /// Drops the streams of these views, for this reason.
    CloseViews(Vec<Arc<View>>, String),
    MeasureSpace,
    /// Starts or resumes receiving a peer's snapshot. A state on disk needs room to restore it too,
    /// beside the images of `others_bytes` that other groups download.
    Hold {
        meta: SnapshotMeta,
        others_bytes: Option<u64>,
    },
    /// Repeats the last `Hold`'s check of the free space.
    CheckSpace,
    /// Appends to the snapshot being received.
    Write(Bytes),
    /// Makes the received snapshot durable.
    Finish(SnapshotMeta),
    /// Abandons the snapshot being received.
    Abandon,
    /// Reads a chunk for a peer.
    Read(Wanted),
    /// Opens a snapshot as a stream for the state machine.
    Open(SnapshotMeta),
    /// Removes the snapshots below a slot, except that of the `spared` one.
    Remove {
        below: Slot,
        spared: Option<Slot>,
    },
    /// Opens a snapshot for a backup.
    Lend(SnapshotMeta, OpenRequest),
    /// Replaces the store's note.
    SaveNote(Bytes),
}

/// The result of a [`SnapshotJob`].
#[derive(Debug)]
pub(crate) enum SnapshotEvent {
    /// A local snapshot is durable, or failed with this message.
    Made(Result<SnapshotMeta, String>),
    /// A full image was not begun, because the disk lacks the space.
    DoesNotFit(String),
    SavedShallow(Result<SnapshotMeta, String>),
    SavedCopied(Result<SnapshotMeta, String>),
    ViewPolled(u64, Poll<Result<ViewReply, String>>),
    /// The disk's free bytes, or `u64::MAX` if they are unknown.
    Space(u64),
    HasSpace,
    Began(Name, u64),
    Written(Name, u64),
    Finished(SnapshotMeta, Result<(), StorageError>),
    Failed(Name, StorageError),
    Read(Wanted, Result<Option<Bytes>, StorageError>),
    /// `None` if the snapshot was removed in the meantime.
    Opened(SnapshotMeta, Result<Option<Image>, StorageError>),
    /// Holds the full images that remain.
    Removed(Result<Vec<SnapshotMeta>, StorageError>),
}

/// A snapshot opened for reading.
pub(crate) struct OpenSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) reader: Box<dyn SnapshotReader>,
}

impl fmt::Debug for OpenSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSnapshot").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// The reply channel of a request to open a snapshot.
pub(crate) type OpenRequest = oneshot::Sender<Result<OpenSnapshot, String>>;

/// A request for a leadership transfer.
#[derive(Debug)]
pub(crate) struct TransferRequest {
    /// The target; `None` selects the best voter.
    pub(crate) to: Option<ReplicaId>,
    pub(crate) answer: oneshot::Sender<Result<Ballot, TransferError>>,
}

/// The reply channel of a membership change.
pub(crate) type ChangeReply = oneshot::Sender<Result<Changed, ReconfigureError>>;

/// A request for a membership change.
#[derive(Debug)]
pub(crate) struct ReconfigureRequest {
    pub(crate) change: Change,
    /// If given, the change is made only to the membership of this epoch.
    pub(crate) based_on: Option<Epoch>,
    pub(crate) answer: ChangeReply,
}

/// Consecutive values of the log.
pub(crate) type Page = Result<Vec<Value>, StreamEnd>;

/// A stream's request for the next page.
#[derive(Debug)]
pub(crate) struct PageRequest {
    pub(crate) from: Slot,
    pub(crate) answer: oneshot::Sender<Page>,
}

/// The reply channel of a request for a snapshot.
pub(crate) type SnapshotRequest = oneshot::Sender<Result<SnapshotInfo, MakeSnapshotError>>;
