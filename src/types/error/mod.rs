//! Errors of requests, admin operations and startup, and the reasons why a node stops.
//!
//! A [`Rejection`] means that the command was not applied and never will be. Anything less certain
//! is an [`Uncertainty`].
//!
//! An error's `is_retryable` method returns true if repeating the same call is safe and may succeed
//! without an operator's help. Wait between attempts, and limit their number.

mod retryable;

use core::fmt::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use paxos_core::value::Level;
use thiserror::Error;

use crate::types::machine::{QueryFailure, SnapshotError, StateDigest};

pub use paxos_core::output::{Halt, RecoverError};
pub use paxos_core::port::StorageError;

/// A command or query ended without a reply.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ClientError {
    /// The command was not applied and never will be, so it is safe to retry. Reads fail only with
    /// this variant.
    ///
    /// From [`crate::Client::execute_in_session`] this describes only that attempt. If an earlier
    /// attempt ended as [`ClientError::Unknown`], retry with the same [`crate::SessionRequest`].
    #[error("request rejected: {0}")]
    Rejected(Rejection),
    /// The command may have been applied, or may still be. Sending it again may apply it twice.
    #[error("outcome unknown, the command may have been applied: {0}")]
    Unknown(Uncertainty),
    /// The command was applied exactly once, but its reply is unavailable: it was lost and is no
    /// longer cached, or it cannot be encoded faithfully, which the node logs.
    #[error("the command was applied in {slot} or earlier, but its reply is no longer available")]
    ReplyNotKept {
        /// Every state that has applied this slot includes the command.
        slot: Slot,
    },
    /// Tables could not store the rows of some commands of an `execute_all`, or they panicked. Those changed nothing,
    /// and any others ran as usual, but their replies are not returned.
    #[error("the commands at these positions changed nothing, and any others ran: {refused:?}")]
    PartlyApplied {
        /// The position of each refused command, and the reason.
        refused: Box<[(usize, String)]>,
    },
}

/// The reason why a request was certainly not applied.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum Rejection {
    /// No leader was found before the timeout: too few replicas are up or connected.
    #[error("no leader was found in time; check that a quorum is up and connected")]
    NoLeader,
    /// Too many requests are pending, on this node or on the leader. Retry later.
    #[error("too many requests are pending; retry later")]
    Busy,
    /// The command does not fit in a batch.
    #[error("the command takes {bytes} bytes, more than {bytes_max}")]
    TooLarge {
        /// The command's size, including its header.
        bytes: usize,
        /// The limit: [`crate::Config::batch_bytes_max`] minus the batch header.
        bytes_max: usize,
    },
    /// The leader's disk is full, or the command [adds data](crate::StateMachine::adds_data) and the
    /// node is low on memory or disk space. The node's health says which.
    #[error("too little memory or disk space is left; delete data, or give the node more")]
    StorageFull,
    /// The command was proposed, but another value was chosen in its slot.
    #[error("the leader changed, and another value was chosen in the command's slot; retry")]
    Superseded,
    /// A read timed out waiting for a read index, or for this node to apply it.
    #[error("the read timed out")]
    TimedOut,
    /// Too few voters answered a quorum read in time, or too few confirm this node's history.
    #[error("too few voters answered the read in time")]
    NoQuorum,
    /// A quorum read waited for a slot with a pending proposal, and no leader decided it in time.
    #[error("the read timed out waiting for a leader to decide {slot}")]
    Unsettled {
        /// The undecided slot.
        slot: Slot,
    },
    /// The node is stopped or stopping.
    #[error("the node is stopped")]
    Stopped,
    /// The request, or a row that it would write to tables, could not be encoded or decoded, or the row
    /// would repeat a key of a unique index. Holds the reason.
    #[error("the request's data was refused: {0}")]
    Codec(String),
    /// The code of a `TableApp` has panicked in this command on a majority of the voters, which have
    /// undone it. Holds the place and the message.
    #[error("the command changed nothing, because it panicked {0}")]
    Panicked(String),
    /// A remote client could not connect to any node in time.
    #[error("no node was reached in time")]
    Unreachable,
    /// The query failed and would fail on any node: the state machine panicked, or the answer
    /// cannot be sent to or decoded by the remote client. Holds the reason.
    #[error("the query failed: {0}")]
    Answer(String),
    /// The session was never opened, or has been closed or has expired. Whether an earlier attempt
    /// of the same request was applied can no longer be determined.
    #[error("the session is unknown or has expired")]
    SessionUnknown,
    /// The session has already acknowledged this request number.
    #[error("the session has already acknowledged this request number")]
    StaleRequest,
    /// The command needs a higher level than this node's log has been raised to.
    #[error(
        "the command needs level {needed}, but the log is at level {raised}; upgrade every member, \
         then raise the level"
    )]
    Level {
        /// The level that the command needs.
        needed: u32,
        /// The log's level.
        raised: u32,
    },
    /// A remote client was given a session id outside the range that remote clients may use.
    #[error(
        "a remote client's session id must have its upper 16 bits zero; get one from \
         `RemoteClient::new_session_id`"
    )]
    ReservedSessionId,
    /// No member of the remote client's cluster answers, and another cluster does at its addresses,
    /// as after a restore or a recovery. That one may lack acknowledged writes, so the client does not
    /// move to it: discard what was derived from earlier replies, and connect again.
    #[error(
        "another cluster has replaced this client's, as after a restore or a recovery; connect \
         again to use the new cluster"
    )]
    ClusterReplaced,
    /// Some members run a release that would not apply the command with the same meaning. It can
    /// succeed once they are upgraded.
    #[error("{0}")]
    Unsupported(Box<Incompatibility>),
    /// This node's state differs from the cluster's, and has not been rebuilt yet, or it is being
    /// replaced by a peer's copy.
    #[error(
        "this node's state differs from the cluster's, or is being repaired, or waits at a panic; use another node, or retry later"
    )]
    Diverged,
    /// The group was never created.
    #[error("the group does not exist; create it first")]
    UnknownGroup,
    /// The group is retired.
    #[error("the group is retired")]
    RetiredGroup,
    /// The group does not serve this caller, for example because it is internal. Holds the reason.
    #[error("{0}")]
    GroupRefused(String),
    /// The read needs a replica of the group in this process, and there is none.
    #[error("this process has no replica of the group; use `query`, which works anywhere")]
    NotLocal,
    /// The group's reachable hosts do not take requests from other hosts, or session tokens, yet.
    #[error("the group's hosts are starting, or run a release without this request; upgrade them")]
    NotRouted,
    /// The request's session token cannot be used.
    #[error("{0}")]
    Token(TokenError),
}

impl From<QueryFailure> for Rejection {
    fn from(failure: QueryFailure) -> Self {
        match failure {
            QueryFailure::Answer(reason) => Self::Answer(reason),
            QueryFailure::Damaged => Self::Diverged,
            QueryFailure::Busy => Self::Busy,
            QueryFailure::Stopped => Self::Stopped,
        }
    }
}

/// The reason why a session token cannot be used. The session can go on only with a new token.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum TokenError {
    /// The text is not a token, or was changed or cut.
    #[error("the session token is malformed; start again with a new token")]
    Malformed,
    /// The token belongs to another cluster. A restored or recovered cluster counts as another.
    #[error(
        "the session token is from another cluster, or from before a restore or a recovery; start \
         again with a new token"
    )]
    OtherCluster,
    /// This group was recovered, so it may lack what the token has seen.
    #[error(
        "the session token is from before a recovery of {0}, which may have lost its writes; start \
         again with a new token"
    )]
    Recovered(GroupId),
    /// The token names a state that this group has never had, so it was forged.
    #[error("the session token is ahead of {0}; start again with a new token")]
    Ahead(GroupId),
    /// The token has no room for another group.
    #[error("the session token has too many groups; start again with a new token")]
    TooManyGroups,
}

/// What some members lack to apply a command. See [`Rejection::Unsupported`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Incompatibility {
    /// Names the fields or the variant, or says why the command does not decode.
    pub what: String,
    /// The members that lack them. Empty for a query, which only one node has seen.
    pub members: Vec<ReplicaId>,
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.members.is_empty() {
            return write!(
                f,
                "the node's release does not support the query: {}; retry when it runs one that does",
                self.what
            );
        }

        let members: Vec<_> = self.members.iter().map(ReplicaId::to_string).collect();
        write!(
            f,
            "the release on {} does not support the command: {}; retry when every member runs a \
             release that does",
            members.join(", "),
            self.what
        )
    }
}

/// The reason why a command's outcome is unknown.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum Uncertainty {
    /// The request timed out after it may have been proposed.
    #[error("the request timed out")]
    Timeout,
    /// The node stopped after the command may have been proposed.
    #[error("the node stopped")]
    Stopped,
    /// The leader changed, and the new leader has not committed the command so far.
    #[error("the leader changed")]
    LeaderChanged,
    /// The connection to the leader, or a remote client's connection to its node, was lost before
    /// the outcome arrived.
    #[error("the connection was lost")]
    LinkLost,
    /// This node fell behind and installed a snapshot, which may include the command.
    #[error("the command may be in a snapshot that this node installed")]
    Skipped,
    /// The command was retried, but the session in which it may have been applied is gone. On tables
    /// in which any command has panicked, a lost reply has this result too.
    #[error("the session expired before the command could be retried, or has lost its outcome")]
    SessionLost,
}

/// A leadership transfer by [`crate::Node::transfer`] failed.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum TransferError {
    /// The transfer was refused. Nothing has changed.
    #[error("{0}")]
    Refused(#[source] paxos_core::output::TransferError),
    /// The target did not take over within an election timeout. This node is still the leader.
    #[error("the target did not take over in time; this node is still the leader")]
    GivenUp,
    /// This node stepped down, but a replica other than the target won, with this ballot.
    #[error("{} became leader instead, at ballot {}", .0.leader(), .0)]
    OtherLeads(Ballot),
    /// This node stepped down and has not heard from a leader since.
    #[error("this node stepped down, and no new leader is known yet")]
    NoLeader,
    /// No other voter is connected and sufficiently caught up. Nothing has changed.
    #[error("no other voter is connected and sufficiently caught up to take over")]
    NoHeir,
    /// The node is stopped.
    #[error("the node is stopped")]
    Stopped,
}

/// A membership change by [`crate::Node::reconfigure`] failed.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The leader refused the change. Nothing has changed.
    #[error("{0}")]
    Refused(#[source] paxos_core::output::ReconfigureError),
    /// The transport could not link its members, or too few voters would keep a valid key or an
    /// intact state. The text gives the reason and the remedy; nothing has changed.
    #[error("{0}")]
    Links(String),
    /// The leader changed, and another value was chosen in the slot. The change will not happen.
    #[error("the leader changed before the change was chosen; nothing has changed, so retry")]
    Superseded,
    /// This node installed a snapshot that covers the change's slot, so the outcome is unknown.
    #[error("the change may have been made; check the membership")]
    Unknown,
    /// The node is stopped. If the change was already proposed, it may still take effect.
    #[error("the node is stopped, but the change may still take effect; check the membership")]
    Stopped,
}

const NO_SNAPSHOTS: &str = "the state machine makes no snapshots (it needs both `snapshot` and \
                            `restore`), or the storage keeps none";

/// [`crate::Node::snapshot`] failed.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum MakeSnapshotError {
    /// The state machine lacks `snapshot` or `restore`, or the storage keeps no snapshots.
    #[error("{NO_SNAPSHOTS}")]
    NotSupported,
    /// No slot has been applied yet.
    #[error("nothing is applied yet")]
    Nothing,
    /// The state machine or the storage failed with this message. The node keeps running, and its
    /// log is not trimmed.
    #[error("{0}")]
    Failed(String),
    /// The node is stopped.
    #[error("the node is stopped")]
    Stopped,
}

/// [`crate::Node::trim`] failed.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum TrimLogError {
    /// Snapshots are not supported, so the log is never trimmed.
    #[error("{NO_SNAPSHOTS}")]
    NotSupported,
    /// No durable snapshot includes the requested slot.
    #[error("cannot trim through {asked}: {}; make one first", uncovered(*snapshot))]
    NotIncluded {
        /// The last slot that was to be trimmed.
        asked: Slot,
        /// The newest snapshot's slot, or zero if there is no snapshot.
        snapshot: Slot,
    },
    /// The node is stopped.
    #[error("the node is stopped")]
    Stopped,
}

fn uncovered(snapshot: Slot) -> String {
    if snapshot == Slot::ZERO {
        return "there is no snapshot".to_owned();
    }
    format!("it is not in the newest snapshot, of {snapshot}")
}

/// A node could not start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The builder was not given this part.
    #[error("a node needs a {0}: give one to the builder")]
    Missing(&'static str),
    /// This field of [`crate::NodeOptions`] or [`crate::ServeOptions`] is zero.
    #[error("option {0} must be above zero")]
    Options(&'static str),
    /// Two settings contradict each other. Holds the explanation.
    #[error("{0}")]
    Unfit(&'static str),
    /// The storage could not be read.
    #[error("{0}")]
    Storage(#[source] StorageError),
    /// The storage holds this many groups, but a node runs exactly one.
    #[error("the storage holds {0} groups, not one")]
    Groups(usize),
    /// The storage and the transport belong to different replicas.
    #[error("the storage belongs to {storage} but the transport to {transport}; they must match")]
    Replicas {
        /// The storage's replica.
        storage: ReplicaId,
        /// The transport's replica.
        transport: ReplicaId,
    },
    /// The transport's frames are too small for a full batch or log page.
    #[error(
        "the transport carries frames of up to {carried} bytes, but messages may take {needed}: \
         lower batch_bytes_max and page_bytes_max of the config, or raise the transport's \
         frame_bytes_max"
    )]
    Frames {
        /// The transport's largest frame, in bytes.
        carried: usize,
        /// The largest message, in bytes: [`crate::Config::message_bytes_max`].
        needed: usize,
    },
    /// The state machine could not be restored from the newest snapshot, nor from an older one
    /// that the log still continues.
    #[error("{}", restore_failure(*slot, *trimmed, why))]
    Restore {
        /// The newest snapshot's slot.
        slot: Slot,
        /// The last slot trimmed from the log.
        trimmed: Slot,
        /// The cause.
        #[source]
        why: SnapshotError,
    },
    /// [`crate::StateMachine::applied`] is beyond everything in the log and the snapshots, so the
    /// state does not belong to this storage.
    #[error(
        "the state machine is ahead of its log: `applied()` is {applied}, but the log and \
         snapshots end at {stored}, so commands would be skipped; start it with the log that it \
         was built from, or move its state aside to rebuild it from this log, without the later \
         slots; if this log was wiped or restored from a copy, replace the replica"
    )]
    AheadOfLog {
        /// The slot that the state machine reports.
        applied: Slot,
        /// The highest slot that the storage holds anything for.
        stored: Slot,
    },
    /// The state machine lacks slots that it had synced ([`crate::StateMachine::sync_state`]), and
    /// the log no longer holds them.
    #[error(
        "the state machine's files are missing or too old: `applied()` is {applied}, but they were \
         synced through {synced} and the log was trimmed; put the files back, or replace this \
         replica"
    )]
    StateBehind {
        /// The slot that the state machine reports.
        applied: Slot,
        /// The slot of the newest shallow snapshot.
        synced: Slot,
    },
    /// [`crate::StateMachine::sync_state`] failed.
    #[error("cannot sync the state machine's files: {0}; check their disk, and start again")]
    SyncState(#[source] std::io::Error),
    /// An on-disk state machine could not be opened.
    #[error("cannot open the state machine's files in {}: {source}", dir.display())]
    OpenState {
        /// Its directory.
        dir: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The stored data does not fit the config or the state machine.
    #[error("{0}")]
    Recover(#[source] RecoverError),
    /// The journal or snapshot thread could not be started.
    #[error("cannot start a storage thread: {0}")]
    Thread(#[source] std::io::Error),
}

fn restore_failure(slot: Slot, trimmed: Slot, why: &SnapshotError) -> String {
    if trimmed == Slot::ZERO {
        format!(
            "the snapshot of {slot} was not restored: {why}; start a release whose state machine \
             reads it, or move the replica's snapshots away to rebuild the state from the log, \
             which is complete"
        )
    } else if matches!(why, SnapshotError::NotSupported) {
        format!(
            "the state machine does not implement `restore`, and needs the snapshot of {slot} \
             because the log is trimmed through {trimmed}; keep the directory, which is intact, \
             implement `StateMachine::restore` for the images that `snapshot` wrote, and start again"
        )
    } else {
        format!(
            "the snapshot of {slot} was not restored: {why}; no older snapshot is usable, as the \
             log begins after {trimmed}; start a release whose state machine reads it, or replace \
             this replica"
        )
    }
}

/// The reason why a node stopped.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum StopReason {
    /// [`crate::Node::shutdown`] was called, or the node was dropped.
    #[error("the node was shut down")]
    Shutdown,
    /// The protocol halted the replica.
    #[error("{0}")]
    Halt(Halt),
    /// The storage failed. Nothing was acknowledged after the failure.
    #[error("storage failed: {0}")]
    Storage(Arc<StorageError>),
    /// The state machine panicked or broke its contract.
    #[error("the state machine failed in {slot}: {what}")]
    Apply {
        /// The slot being applied.
        slot: Slot,
        /// The panic message or the violation.
        what: String,
    },
    /// [`crate::StateMachine::sync_state`] failed. Nothing was trimmed because of it.
    #[error("cannot sync the state machine's files through {slot}: {error}; check their disk")]
    SyncState {
        /// The slot that was to be made durable.
        slot: Slot,
        /// The cause.
        error: Arc<std::io::Error>,
    },
    /// Restoring a snapshot from a peer failed, and the state machine may hold part of it. The next
    /// start retries that snapshot, and falls back to the previous state if it fails again.
    #[error("the state machine was not restored from the snapshot of {slot}: {what}")]
    Restore {
        /// The snapshot's slot.
        slot: Slot,
        /// The cause.
        what: String,
    },
    /// The state machine's digest differs from that of more than half of all members. This
    /// replica's log is correct, but its state is not, and its snapshots may hold that state.
    #[error(
        "the state diverged: after {slot} its digest is {own} here, but {others} at {}; keep the \
         directory to find the cause; this replica must be replaced by an empty one, because its \
         snapshots may hold the wrong state",
        Listed(holders)
    )]
    Diverged {
        /// The slot after which the digests were taken.
        slot: Slot,
        /// This node's digest.
        own: StateDigest,
        /// The majority's digest.
        others: StateDigest,
        /// The members that reported `others`.
        holders: Vec<ReplicaId>,
    },
    /// This replica committed different values than more than half of all members. Typically
    /// another replica's disk was restored from an old copy, and the cluster reused slots whose
    /// values only this replica still had. Its data directory is left intact.
    #[error(
        "this replica's history diverged from that of {} at {slot} or earlier, probably because a \
         data directory was restored from an old copy; its own directory is intact and may hold \
         acknowledged writes that the cluster lost, so keep it, and replace this replica with an \
         empty one under a new id",
        Listed(peers)
    )]
    HistoryDiverged {
        /// The first slot that differs, or the lowest that could be compared.
        slot: Slot,
        /// The members whose history differs from this replica's.
        peers: Vec<ReplicaId>,
    },
    /// The log was raised to a level that this release does not support. The node was downgraded,
    /// or joined with an older release.
    #[error("in {slot} {}", SnapshotError::Level { needed: *needed, known: *known })]
    Level {
        /// The slot that raises the level. It is not applied.
        slot: Slot,
        /// The level that the log needs.
        needed: Level,
        /// The level that this release supports.
        known: Level,
    },
    /// A command in the log does not decode, probably because another release wrote it.
    #[error("a command in {slot} does not decode, another release may have written it: {what}")]
    Undecodable {
        /// The command's slot.
        slot: Slot,
        /// The codec's message.
        what: String,
    },
    /// The transport stopped permanently.
    #[error("the transport stopped")]
    Transport,
    /// Part of the node panicked. This is a bug.
    #[error("a part of the node panicked: {0}")]
    Panicked(String),
    /// The tokio runtime that ran the node was dropped or shut down.
    #[error("the node's tokio runtime was dropped: keep it until `Node::shutdown` has returned")]
    RuntimeDropped,
    /// An on-disk state machine reported a failed read or write.
    #[error(
        "cannot use the state machine's files in {}: {what}; {}",
        dir.display(),
        if *is_damaged { "they are damaged" } else { "they are kept, so correct that and restart" }
    )]
    StateFiles {
        /// Its directory.
        dir: PathBuf,
        /// The cause.
        what: String,
        /// Whether the replica must be rebuilt.
        is_damaged: bool,
    },
}

/// Runs code that changes no state, and returns the message if it panics.
pub(crate) fn catching<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    outcome.map_err(|panic| format!("its code panicked: {}", panic_message(panic.as_ref())))
}

/// Extracts the message of a caught panic.
pub(crate) fn panic_message(payload: &(dyn core::any::Any + Send)) -> String {
    let owned = payload.downcast_ref::<String>().map(String::as_str);
    let message = payload.downcast_ref::<&str>().copied().or(owned);
    message.unwrap_or("a panic without a message").to_owned()
}

/// Displays as "1, 2 and 3".
struct Listed<'a>(&'a [ReplicaId]);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, id) in self.0.iter().enumerate() {
            match index {
                0 => {}
                last if last + 1 == self.0.len() => f.write_str(" and ")?,
                _ => f.write_str(", ")?,
            }
            id.fmt(f)?;
        }
        Ok(())
    }
}

/// The reason why an [`crate::AppliedStream`] or a [`crate::CommandStream`] ended.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum StreamEnd {
    /// Only the state has the effect of the next slot. It was trimmed from the log or, for a
    /// [`crate::CommandStream`], is in a snapshot that the node restored. A change feed also ends so
    /// where a migration has changed rows, or where no node can tell what a slot did.
    #[error(
        "the stream cannot show the slots before {first}: they were trimmed, are in a restored snapshot \
         or state, or have a migration's step; read the state again"
    )]
    Trimmed {
        /// The first slot that can still be streamed.
        first: Slot,
    },
    /// A change feed's position is not in the group's log: it is of another cluster or group, or from
    /// before a restore or a recovery.
    #[error(
        "the position is of another cluster or group, or from before a restore or a recovery; read \
         the state again"
    )]
    OtherLog,
    /// A change feed was refused: the nodes serve none, the group is retired, or the client's cluster
    /// was replaced.
    #[error("{0}")]
    Rejected(Rejection),
    /// A command or its event does not decode, or the node cannot make the event.
    #[error("a command in {slot} does not decode: {what}")]
    Undecodable {
        /// The command's slot.
        slot: Slot,
        /// The codec's message.
        what: String,
    },
    /// The node has stopped.
    #[error("the node is stopped")]
    Stopped,
}

/// [`crate::Node::raise_level`] failed.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum RaiseError {
    /// This node's state machine does not support the level.
    #[error("this node's state machine supports levels up to {known}")]
    NotKnown {
        /// The highest level that it supports.
        known: u32,
    },
    /// These members do not support the level. Each comes with the level that it announced, or
    /// `None` if it has announced nothing since this node started.
    #[error("not every member supports the level: {}upgrade or remove them first", levels(.0))]
    Members(Vec<(ReplicaId, Option<Level>)>),
    /// The command that raises the level failed. If its outcome is unknown, check
    /// [`crate::Client::level`].
    #[error("{0}")]
    Client(#[source] ClientError),
    /// The raise would skip a migration of tables, or take another for it. Holds the reason, and
    /// the release to run.
    #[error("{0}")]
    Migration(String),
}

/// Begins the reason for a panic in a reply of tables, whose released format has only a text.
#[cfg(feature = "service")]
pub(crate) const PANIC_TAG: &str = "panicked ";

fn levels(members: &[(ReplicaId, Option<Level>)]) -> String {
    members.iter().fold(String::new(), |mut text, (member, known)| {
        // Writing to a string cannot fail.
        let _ = match known {
            Some(known) => write!(text, "{member} supports level {known}; "),
            None => write!(text, "{member} has not announced its level; "),
        };
        text
    })
}
