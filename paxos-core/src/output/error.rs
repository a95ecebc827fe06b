//! The errors of a replica's operations, and the reasons it can halt.

use core::fmt;

use crate::config::ConfigError;
use crate::ids::{Epoch, GroupId, Incarnation, ReplicaId, Slot};
use crate::membership::ChangeError;
use crate::value::Command;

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
            Self::NotLeader { hint: Some(leader) } => {
                write!(f, "not the leader; {leader} is")
            }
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
    /// This replica was removed from the membership. Other groups may still need its directory.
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
pub(crate) const RECOVERY_ADVICE: &str = "restore this replica's newest data directory if it \
    still exists; otherwise replace this replica with one that has a new id and an empty \
    directory; the other replicas keep serving while a majority is up";

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { by, remembered, own } if own.succeeds(*remembered) => write!(
                f,
                "{by} refused this replica: incarnation {remembered} reported more data than the \
                 directory of incarnation {own} holds; it is a backup or an old copy, or the disk \
                 lost fsynced data, and it may have forgotten votes; {RECOVERY_ADVICE}"
            ),
            Self::Refused { by, remembered, own } => write!(
                f,
                "{by} remembers incarnation {remembered} of this replica, but this is incarnation \
                 {own}: its data directory was wiped, is an old copy, or runs in two processes, \
                 and it may have forgotten votes; {RECOVERY_ADVICE}"
            ),
            Self::AgreementBroken { slot } => write!(
                f,
                "two different values were chosen in {slot}: a disk fault, an operator error or a \
                 bug broke agreement; stop all replicas and keep their directories"
            ),
            Self::OtherFoundation { slot } => write!(
                f,
                "the membership in {slot} cannot follow the one that this replica was formatted \
                 with, because the window or the initial membership differs: replace this replica \
                 with one that has a new id, formatted with the membership that a current member \
                 reports"
            ),
            Self::Removed { epoch, from } => write!(
                f,
                "this replica was removed from the cluster: {epoch}, in effect from {from}, does \
                 not include it"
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
                "the directory was formatted with a membership of {epoch} that was not derived \
                 from an earlier one, so every member would ignore this replica: derive it from \
                 the cluster's membership with `Membership::changed`, and format an empty \
                 directory with it"
            ),
            Self::AppliedBelowTrim { applied, trimmed } => write!(
                f,
                "the log begins after {trimmed}, but the state machine and the newest snapshot \
                 end at {applied}: restore this directory's snapshot files or the state machine's \
                 newest state; if both are lost, replace this replica with a new one"
            ),
            Self::SnapshotMembership { slot } => write!(
                f,
                "the newest snapshot, of {slot}, has a different membership than the log, so it \
                 belongs to another directory: restore this directory's own snapshot files"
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
            NotProposed::Transferring { to } => {
                write!(f, "leadership is being transferred to {to}")
            }
            NotProposed::TooLarge { bytes, bytes_max } => {
                write!(f, "a batch of {bytes} bytes exceeds the limit of {bytes_max}")
            }
            NotProposed::Empty => f.write_str("a batch must hold at least one command"),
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
            Self::NotLeader { hint: Some(leader) } => {
                write!(f, "not the leader; {leader} is")
            }
            Self::NotLeader { hint: None } => f.write_str("not the leader; none is known"),
            Self::Transferring { to } => write!(f, "leadership is being transferred to {to}"),
            Self::UnderWay { epoch } => {
                write!(f, "another change is under way; {epoch} is the newest that was chosen")
            }
            Self::Busy => f.write_str("the window of slots in flight is full"),
            Self::Change(error) => error.fmt(f),
            Self::Behind(id) => {
                write!(f, "{id} cannot vote yet: it is not connected, or has not caught up")
            }
            Self::Unreachable => {
                f.write_str("the leader cannot reach a quorum of the new membership")
            }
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
            Self::NotLeader { hint: Some(leader) } => {
                write!(f, "not the leader; {leader} is")
            }
            Self::NotLeader { hint: None } => f.write_str("not the leader; none is known"),
            Self::AlreadyLeads => f.write_str("the transfer target is already the leader"),
            Self::NotAVoter(id) => write!(f, "{id} does not vote"),
            Self::NotConnected(id) => write!(f, "{id} is not connected, or reaches no quorum"),
            Self::Behind { committed, wanted } => {
                write!(f, "it has committed up to {committed} only, and needs {wanted}")
            }
            Self::UnderWay { to } => write!(f, "leadership is already being transferred to {to}"),
            Self::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for TransferError {}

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
            "cannot trim beyond the last applied slot ({applied}) or the newest durable snapshot \
             ({snapshot})"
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
            Self::Old { committed } => {
                write!(f, "the snapshot is outdated: {committed} is already committed")
            }
            Self::Foreign { group } => {
                write!(f, "the snapshot belongs to another group, {group:?}")
            }
            Self::Membership => f.write_str("the snapshot has a different membership"),
            Self::Halted => f.write_str("the replica has halted"),
        }
    }
}

impl std::error::Error for InstallError {}
