//! The effects, errors and status that a replica returns to its host.
//!
//! The host may execute each [`Output`] as soon as it appears, in any order and in parallel, with
//! two exceptions: `Persist` and `Load` run in sequence, and `Apply` runs in sequence. The replica
//! holds back anything else that depends on an effect until the host reports that effect complete.

use core::fmt;

use crate::agreement::Disagreement;
use crate::ballot::Ballot;
use crate::config::ConfigError;
use crate::durable::WriteBatch;
use crate::ids::{Epoch, GroupId, Incarnation, ReplicaId, Slot, Time};
use crate::membership::ChangeError;
use crate::message::{Connectivity, Message};
use crate::stored::LoadRange;
use crate::value::{Command, Value};

/// The next effect of a replica.
#[derive(Debug)]
#[must_use]
pub enum Output {
    /// A message for the transport. It may be lost.
    Send {
        /// The recipients.
        to: Recipients,
        /// The message.
        message: Message,
    },
    /// Writes for the storage. Pass the durability proof to
    /// [`crate::replica::Replica::handle_durable`].
    Persist(WriteBatch),
    /// A log read for the storage. Pass the values to [`crate::replica::Replica::handle_loaded`].
    Load {
        /// The id of this request.
        ticket: LoadTicket,
        /// The slots to read.
        range: LoadRange,
    },
    /// A committed value for the state machine. Values come in slot order, once per incarnation,
    /// and skip the slots covered by an installed snapshot. Report completion to
    /// [`crate::replica::Replica::handle_applied`].
    Apply {
        /// The slot.
        slot: Slot,
        /// Its chosen value.
        value: Value,
    },
    /// Pending reads up to this ticket may be answered once the state machine has applied `point`.
    /// That state includes every write that completed before the reads were requested.
    ReadsReady {
        /// The last ticket.
        through: ReadTicket,
        /// The read index.
        point: Slot,
    },
    /// Pending reads up to this ticket failed because this replica is no longer the leader. They
    /// may be retried on another replica.
    ReadsLost {
        /// The last ticket.
        through: ReadTicket,
    },
    /// Pending quorum reads up to this ticket may be answered once the state machine has applied
    /// `point`, which is committed here. That state includes every write that completed before the
    /// reads were requested.
    QuorumReadsReady {
        /// The last quorum read ticket.
        through: ReadTicket,
        /// The read index.
        point: Slot,
    },
    /// Pending quorum reads up to this ticket timed out. They may be retried on any replica.
    QuorumReadsLost {
        /// The last quorum read ticket.
        through: ReadTicket,
        /// The cause.
        reason: QuorumReadLoss,
    },
    /// The peers have trimmed slots that this replica lacks. Fetch a snapshot of a slot above
    /// `above` from `from`, make it durable, and pass it to [`crate::replica::Replica::install`].
    ///
    /// Repeats every [`crate::config::Config::fetch_timeout`], naming the peers in turn. A host
    /// whose snapshot transfer is making progress ignores the repeats.
    SnapshotWanted {
        /// The peer to ask.
        from: ReplicaId,
        /// This replica's committed prefix.
        above: Slot,
    },
    /// The replica has stopped permanently. The host should shut down and report the reason.
    Halt(Halt),
    /// There are no more outputs until `wake_at` or the next input.
    Idle {
        /// The time at which to call [`crate::replica::Replica::handle_timeout`].
        wake_at: Option<Time>,
    },
}

/// The recipients of a message.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Recipients {
    /// A single peer.
    One(ReplicaId),
    /// Every peer: [`crate::replica::Replica::peers`].
    AllPeers,
}

/// Identifies a request to read the log.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LoadTicket(pub(crate) u64);

/// Identifies a read that is waiting for its read index. Tickets count up from 1 in each
/// incarnation. Quorum reads have a separate sequence.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ReadTicket(u64);

impl ReadTicket {
    /// Returns the ticket with this number. This does not request a read.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The highest possible ticket.
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the ticket's number.
    pub const fn number(self) -> u64 {
        self.0
    }
}

/// The reason a read was refused.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum ReadError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<ReplicaId>,
    },
    /// The replica has halted.
    Halted,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { hint: Some(leader) } => write!(f, "not the leader; {leader} is"),
            Self::NotLeader { hint: None } => f.write_str("not the leader; none is known"),
            Self::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for ReadError {}

/// The reason quorum reads got no read index within [`crate::config::Config::quorum_read_timeout`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum QuorumReadLoss {
    /// The voters that answered do not form a prepare quorum.
    Unreached,
    /// A voter has accepted a value in a slot for which no leader has got any value chosen.
    Unsettled {
        /// The slot.
        point: Slot,
    },
}

impl fmt::Display for QuorumReadLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreached => f.write_str("too few voters answer"),
            Self::Unsettled { point } => {
                write!(f, "{point} was proposed, and no leader settles it")
            }
        }
    }
}

/// The reason a replica stopped permanently.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Halt {
    /// A peer knows a newer incarnation of this replica, or knows that its disk once held more. The
    /// data directory was wiped or is a copy.
    Refused {
        /// The peer.
        by: ReplicaId,
        /// The incarnation that the peer knows.
        remembered: Incarnation,
        /// This replica's current incarnation.
        own: Incarnation,
    },
    /// Two different values were chosen in one slot. This must never happen, and the cluster's data
    /// cannot be trusted.
    AgreementBroken {
        /// The slot.
        slot: Slot,
    },
    /// A chosen membership cannot follow the one this replica was formatted with. The replica was
    /// formatted for another cluster or with a different window.
    OtherFoundation {
        /// The slot in which that membership was chosen.
        slot: Slot,
    },
    /// This replica was removed from the membership, and its data is no longer needed.
    Removed {
        /// The epoch of the membership in effect.
        epoch: Epoch,
        /// The first slot for which that membership is in effect.
        from: Slot,
    },
    /// A committed value that must be applied is missing from the log.
    LogLost {
        /// The slot.
        slot: Slot,
    },
}

/// Operator advice for a data directory that may have lost votes.
pub(crate) const WAY_BACK: &str = "put back the newest directory of this replica if it still \
     exists; otherwise replace this replica by one with a new id and an empty directory; the others \
     go on while a majority is up";

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { by, remembered, own } if own.succeeds(*remembered) => write!(
                f,
                "{by} was told more by life {remembered} of this replica than is in the data \
                 directory of life {own}: it is a backup or an old copy, or its disk lost what was \
                 synced, and it may have forgotten votes; {WAY_BACK}"
            ),
            Self::Refused { by, remembered, own } => write!(
                f,
                "{by} remembers life {remembered} of this replica, and this is life {own}: its \
                 data directory was wiped, is an old copy, or runs in two processes, and it may have \
                 forgotten votes; {WAY_BACK}"
            ),
            Self::AgreementBroken { slot } => write!(
                f,
                "two different values were chosen in {slot}: a disk, an operator or a bug broke \
                 the promises of this cluster; stop all replicas and keep their directories"
            ),
            Self::OtherFoundation { slot } => write!(
                f,
                "the membership in {slot} cannot follow the one that this replica was formatted with, \
                 which names another window of slots or another first membership: replace this replica \
                 by one with a new id, formatted with what a member says of the members"
            ),
            Self::Removed { epoch, from } => write!(
                f,
                "this replica was removed from the cluster: {epoch} governs from {from} on, and does \
                 not name it; its directory is needed no more"
            ),
            Self::LogLost { slot } => write!(
                f,
                "the committed value of {slot} is neither in the log nor at any peer: restore the \
                 state machine from a snapshot"
            ),
        }
    }
}

/// The reason a replica could not be recovered.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum RecoverError {
    /// A setting is out of range.
    Config(ConfigError),
    /// The replica is not in the membership that its directory was formatted with.
    NotAMember(ReplicaId),
    /// The directory was formatted with a membership whose epoch is above the first, but which was
    /// not derived from an earlier membership.
    Unfounded(Epoch),
    /// The log is trimmed past both the state machine and the newest snapshot.
    AppliedBelowTrim {
        /// The last slot included in the state machine or the snapshot, whichever is higher.
        applied: Slot,
        /// The last trimmed slot.
        trimmed: Slot,
    },
    /// The newest snapshot and the log disagree on the membership of the slots after the snapshot.
    SnapshotMembership {
        /// The snapshot's slot.
        slot: Slot,
    },
}

impl fmt::Display for RecoverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::NotAMember(id) => write!(f, "{id} is not in its own membership"),
            Self::Unfounded(epoch) => write!(
                f,
                "the directory was formatted with a membership of {epoch} that follows no other, \
                 so that no member would hear this replica: make it by `Membership::changed` from the \
                 one that the cluster has, and format an empty directory with it"
            ),
            Self::AppliedBelowTrim { applied, trimmed } => write!(
                f,
                "the log begins after {trimmed}, but the state machine and the newest snapshot \
                 include only what is up to {applied}: put the snapshot files of this directory \
                 back, or the newest state of the state machine; if both are lost, leave this \
                 replica off and have another one take its place"
            ),
            Self::SnapshotMembership { slot } => write!(
                f,
                "the newest snapshot, of {slot}, was made under another membership than the log's: \
                 it belongs to another directory; put the snapshot files of this one back"
            ),
        }
    }
}

impl std::error::Error for RecoverError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Config(error) => Some(error),
            Self::NotAMember(_)
            | Self::Unfounded(_)
            | Self::AppliedBelowTrim { .. }
            | Self::SnapshotMembership { .. } => None,
        }
    }
}

/// Commands that were definitely not proposed, returned with the reason.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ProposeError {
    /// The commands, unchanged.
    pub commands: Vec<Command>,
    /// The reason.
    pub reason: NotProposed,
}

/// The reason commands were not proposed.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum NotProposed {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<ReplicaId>,
    },
    /// The window of in-flight slots is full. Retry after the next output.
    Busy,
    /// A leadership transfer is in progress, for at most one election timeout. Keep the commands
    /// and retry soon, here or on the new leader, instead of rejecting them.
    Transferring {
        /// The transfer target.
        to: ReplicaId,
    },
    /// The batch exceeds [`crate::config::Config::batch_bytes_max`].
    TooLarge {
        /// The encoded size of the batch.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The list of commands was empty.
    Empty,
    /// The replica has halted.
    Halted,
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            NotProposed::NotLeader { hint: Some(leader) } => {
                write!(f, "not the leader; {leader} is")
            }
            NotProposed::NotLeader { hint: None } => f.write_str("not the leader; none is known"),
            NotProposed::Busy => f.write_str("the window of slots in flight is full"),
            NotProposed::Transferring { to } => write!(f, "the leader makes way for {to}"),
            NotProposed::TooLarge { bytes, bytes_max } => {
                write!(f, "a batch of {bytes} bytes exceeds {bytes_max}")
            }
            NotProposed::Empty => f.write_str("a batch holds at least one command"),
            NotProposed::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for ProposeError {}

/// The reason a membership change was not proposed. Nothing has changed.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<ReplicaId>,
    },
    /// A leadership transfer is in progress. Retry soon, here or on the new leader.
    Transferring {
        /// The transfer target.
        to: ReplicaId,
    },
    /// Another change is in progress. Retry when it completes.
    UnderWay {
        /// The epoch of the newest membership known to be chosen.
        epoch: Epoch,
    },
    /// The window of in-flight slots is full. Retry soon.
    Busy,
    /// The change does not produce a valid membership.
    Change(ChangeError),
    /// A new voter is not connected or has not caught up. Add it as an observer first.
    Behind(ReplicaId),
    /// The leader would not reach the quorums of the new membership.
    Unreachable,
    /// The lease terms conflict with the leader's config, which the other replicas probably share.
    Config(ConfigError),
    /// The replica has halted.
    Halted,
}

impl fmt::Display for ReconfigureError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { hint: Some(leader) } => write!(f, "not the leader; {leader} is"),
            Self::NotLeader { hint: None } => f.write_str("not the leader; none is known"),
            Self::Transferring { to } => write!(f, "the leader makes way for {to}"),
            Self::UnderWay { epoch } => {
                write!(f, "another change is under way; {epoch} is the newest that was chosen")
            }
            Self::Busy => f.write_str("the window of slots in flight is full"),
            Self::Change(error) => error.fmt(f),
            Self::Behind(id) => {
                write!(f, "{id} cannot vote yet: it is not connected, or has not caught up")
            }
            Self::Unreachable => f.write_str("the leader reaches no quorums of the new membership"),
            Self::Config(error) => error.fmt(f),
            Self::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for ReconfigureError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Change(error) => Some(error),
            Self::Config(error) => Some(error),
            Self::NotLeader { .. }
            | Self::Transferring { .. }
            | Self::UnderWay { .. }
            | Self::Busy
            | Self::Behind(_)
            | Self::Unreachable
            | Self::Halted => None,
        }
    }
}

impl From<ChangeError> for ReconfigureError {
    fn from(error: ChangeError) -> Self {
        Self::Change(error)
    }
}

/// The reason a leadership transfer was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum TransferError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<ReplicaId>,
    },
    /// The target is already the leader.
    AlreadyLeads,
    /// The target is not a voter.
    NotAVoter(ReplicaId),
    /// The target is not exchanging heartbeats with this replica, or reports that it reaches no
    /// quorum.
    NotConnected(ReplicaId),
    /// The target is more than one window behind the committed prefix.
    Behind {
        /// The target's last reported committed prefix.
        committed: Slot,
        /// The minimum committed prefix required.
        wanted: Slot,
    },
    /// Another transfer is in progress.
    UnderWay {
        /// The target of that transfer.
        to: ReplicaId,
    },
    /// The replica has halted.
    Halted,
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { hint: Some(leader) } => write!(f, "not the leader; {leader} is"),
            Self::NotLeader { hint: None } => f.write_str("not the leader; none is known"),
            Self::AlreadyLeads => f.write_str("it leads already"),
            Self::NotAVoter(id) => write!(f, "{id} does not vote"),
            Self::NotConnected(id) => write!(f, "{id} is not connected, or reaches no quorum"),
            Self::Behind { committed, wanted } => {
                write!(f, "it has committed up to {committed} only, and needs {wanted}")
            }
            Self::UnderWay { to } => write!(f, "the leader makes way for {to} already"),
            Self::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for TransferError {}

/// The slot and ballot of a proposal. If a different value is chosen in this slot, the proposed
/// commands are never applied.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Proposed {
    /// The slot.
    pub slot: Slot,
    /// The leader's ballot.
    pub ballot: Ballot,
}

/// The reason the log was not trimmed. Nothing has changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TrimError {
    /// The last applied slot.
    pub applied: Slot,
    /// The slot of this replica's newest durable snapshot.
    pub snapshot: Slot,
}

impl fmt::Display for TrimError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { applied, snapshot } = self;
        write!(
            f,
            "only what is applied, and in a durable snapshot, can be trimmed: {applied} is applied, \
             and the newest snapshot is of {snapshot}"
        )
    }
}

impl std::error::Error for TrimError {}

/// The reason a snapshot was not installed. Nothing has changed.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum InstallError {
    /// Every slot in the snapshot is already committed here.
    Old {
        /// The committed prefix.
        committed: Slot,
    },
    /// The snapshot belongs to another group.
    Foreign {
        /// The snapshot's group.
        group: GroupId,
    },
    /// The snapshot's memberships conflict with those this replica knows.
    Membership,
    /// The replica has halted.
    Halted,
}

impl fmt::Display for InstallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Old { committed } => write!(f, "everything up to {committed} is here already"),
            Self::Foreign { group } => write!(f, "it is of another replicated log, {group:?}"),
            Self::Membership => f.write_str("it was made under another membership"),
            Self::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for InstallError {}

/// A replica's current role.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Role {
    /// Votes and follows the leader.
    Follower,
    /// Campaigns for promises.
    Candidate,
    /// Proposes values.
    Leader,
    /// Receives the log but does not vote.
    Observer,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Observer => "observer",
        })
    }
}

/// The part of [`Status`] that any step may change. It is cheap enough to read after every step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Glance {
    /// The replica's incarnation.
    pub incarnation: Incarnation,
    /// The replica's role.
    pub role: Role,
    /// The highest ballot promised.
    pub promised: Option<Ballot>,
    /// The ballot of the current leader, which may be this replica.
    pub leader: Option<Ballot>,
    /// The last slot of the committed prefix.
    pub committed: Slot,
    /// The last slot that the host reported as applied.
    pub applied: Slot,
    /// Slots that this leader has proposed and that are not yet chosen.
    pub slots_in_flight: usize,
    /// Messages waiting for a write to become durable.
    pub messages_waiting: usize,
    /// Votes kept in memory for slots that are not committed here.
    pub votes_held: usize,
    /// Slots delivered to the state machine and not yet reported as applied.
    pub slots_being_applied: usize,
}

impl Glance {
    /// Returns this replica's ballot if it is the leader.
    pub fn reign(&self) -> Option<Ballot> {
        self.leader.filter(|_| self.role == Role::Leader)
    }
}

/// The observable state of a replica.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Status {
    /// The replica's id.
    pub replica: ReplicaId,
    /// The replica's incarnation.
    pub incarnation: Incarnation,
    /// The replica's role.
    pub role: Role,
    /// The highest ballot promised.
    pub promised: Option<Ballot>,
    /// The ballot of the current leader, which may be this replica.
    pub leader: Option<Ballot>,
    /// The epoch of the newest known membership.
    pub epoch: Epoch,
    /// The last slot of the committed prefix.
    pub committed: Slot,
    /// The last slot that the host reported as applied.
    pub applied: Slot,
    /// The last trimmed slot.
    pub trimmed: Slot,
    /// Whether the replica reaches enough voters to lead.
    pub connectivity: Connectivity,
    /// The peers with which heartbeats flow in both directions.
    pub connected_peers: Vec<ReplicaId>,
    /// Slots that this leader has proposed and that are not yet chosen.
    pub slots_in_flight: usize,
    /// Total bytes of the values in those slots.
    pub bytes_in_flight: usize,
    /// Write batches given to the storage and not yet durable.
    pub writes_pending: u64,
    /// Messages waiting for a write to become durable.
    pub messages_waiting: usize,
    /// Votes kept in memory for slots that are not committed here.
    pub votes_held: usize,
    /// Values known to be chosen beyond a gap in the log.
    pub values_ahead: usize,
    /// Slots delivered to the state machine and not yet reported as applied.
    pub slots_being_applied: usize,
    /// Reads waiting for a read index from this leader.
    pub reads_waiting: u64,
    /// Quorum reads waiting for a prepare quorum to answer or for their read index to be committed
    /// here.
    pub quorum_reads_waiting: u64,
    /// The expiry of this leader's lease on its own clock, possibly in the past. Until then it
    /// serves reads without a round trip. `None` if it is not the leader or has no lease.
    pub lease_until: Option<Time>,
    /// The target of this leader's leadership transfer, if one is in progress.
    pub transferring: Option<ReplicaId>,
    /// Replicas of this cluster that were formatted with a different initial membership, and the
    /// difference. Their messages are ignored until one side is reformatted.
    pub disagreeing: Vec<(ReplicaId, Disagreement)>,
    /// Flow control state for each peer. Empty unless this replica is the leader.
    pub flows: Vec<PeerFlow>,
    /// Observers that become voters once they have caught up.
    pub joining: Vec<JoiningStatus>,
    /// The first and last slot whose data the disk lost and that are not yet repaired.
    pub repairing: Option<(Slot, Slot)>,
}

/// The progress of an observer that is waiting to become a voter.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct JoiningStatus {
    /// The observer.
    pub id: ReplicaId,
    /// The voter that it replaces, if any.
    pub replaces: Option<ReplicaId>,
    /// The observer's last reported durable committed prefix.
    pub held: Slot,
}

/// The unacknowledged proposals that a leader has sent to one peer.
///
/// The values are shared with the log's tail and the in-flight slots, not copied. Apart from
/// answers to fetches, the transport queues at most this much for the peer.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct PeerFlow {
    /// The peer.
    pub peer: ReplicaId,
    /// The number of slots, at most twice the window.
    pub slots: usize,
    /// Total bytes of their values: at most [`crate::config::Config::window_bytes_max`], or one
    /// message.
    pub bytes: usize,
    /// Whether the peer gets one message at a time because it is slow or silent.
    pub probed: bool,
}

/// Event counts for the replica's current incarnation.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub struct Counters {
    /// Campaigns started.
    pub campaigns: u64,
    /// Campaigns won.
    pub elections_won: u64,
    /// Times this replica stepped down as leader without a restart.
    pub step_downs: u64,
    /// Leadership transfers started by this replica.
    pub transfers_begun: u64,
    /// Transfers that ended with a promise to the target.
    pub transfers_done: u64,
    /// Transfers that timed out, after which this replica remained leader.
    pub transfers_given_up: u64,
    /// `Transfer` messages ignored because their ballot was not the current leader's, or because
    /// this replica could not lead.
    pub transfers_ignored: u64,
    /// Campaigns started because of a `Transfer` message.
    pub transfers_taken: u64,
    /// Slots in which this replica, as a new leader, adopted a previously accepted value.
    pub values_adopted: u64,
    /// Slots that this replica, as a new leader, filled with no-ops.
    pub gaps_filled: u64,
    /// Committed memberships that take effect.
    pub memberships: u64,
    /// Membership changes proposed by this replica, including promotions.
    pub changes: u64,
    /// Promotions of caught-up observers proposed by this replica.
    pub promotions: u64,
    /// Slots filled with no-ops so that a new membership takes effect sooner.
    pub slots_filled: u64,
    /// `Accept` messages retransmitted.
    pub retransmissions: u64,
    /// Proposals not sent to a peer immediately because it was slow or silent.
    pub proposals_held_back: u64,
    /// Values learned through `Fetch`.
    pub values_fetched: u64,
    /// Times this replica asked its host to fetch a snapshot.
    pub snapshots_wanted: u64,
    /// Snapshots installed.
    pub snapshots_installed: u64,
    /// Values chosen while this replica was leader.
    pub values_chosen: u64,
    /// Reads requested from this replica as leader.
    pub reads_asked: u64,
    /// `Confirm` rounds started, for reads or to renew a lease.
    pub read_rounds: u64,
    /// Reads served under a lease.
    pub lease_reads: u64,
    /// Quorum reads requested from this replica.
    pub quorum_reads_asked: u64,
    /// `Survey` rounds started for quorum reads.
    pub surveys: u64,
    /// Quorum reads that timed out.
    pub quorum_reads_lost: u64,
    /// `Prepare` messages left unanswered because of a lease grant or a log repair.
    pub prepares_withheld: u64,
    /// Messages dropped for a wrong cluster, group or sender.
    pub dropped_foreign: u64,
    /// Messages dropped because the sender has a different initial membership.
    pub dropped_disagreeing: u64,
    /// Messages dropped because the sender's incarnation is outdated or not yet accepted.
    pub dropped_stale_life: u64,
    /// Messages dropped for an outdated ballot, and duplicate votes.
    pub dropped_stale: u64,
    /// Invalid messages, which a correct peer never sends.
    pub dropped_absurd: u64,
    /// `Accept` messages dropped for being beyond the window. The leader retransmits them.
    pub dropped_beyond_window: u64,
}
