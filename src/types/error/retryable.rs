//! Classifies errors by whether the failed call should be repeated.

use paxos_core::output::{ReconfigureError as ChangeRefusal, TransferError as TransferRefusal};

use crate::types::error::{
    ClientError, MakeSnapshotError, RaiseError, ReconfigureError, Rejection, StartError, StreamEnd,
    TransferError, TrimLogError,
};

impl ClientError {
    /// Returns whether sending the same request again is safe and may succeed.
    ///
    /// False for [`ClientError::Unknown`] and [`ClientError::ReplyNotKept`], because the command
    /// could be applied twice. See [`Rejection::is_retryable`] for the rest.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Rejected(rejection) => rejection.is_retryable(),
            Self::Unknown(_) | Self::ReplyNotKept { .. } | Self::PartlyApplied { .. } => false,
        }
    }
}

impl Rejection {
    /// Returns whether the cause is temporary, such as an election or overload, so that the same
    /// request may succeed later.
    ///
    /// False for [`Rejection::Stopped`]: a stopped node never serves again, though another may.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NoLeader
            | Self::Busy
            | Self::StorageFull
            | Self::Superseded
            | Self::TimedOut
            | Self::NoQuorum
            | Self::Diverged
            | Self::Unsettled { .. }
            | Self::Unsupported(_)
            | Self::NotRouted
            | Self::Unreachable => true,
            Self::TooLarge { .. }
            | Self::Stopped
            | Self::Codec(_)
            | Self::Panicked(_)
            | Self::Answer(_)
            | Self::SessionUnknown
            | Self::StaleRequest
            | Self::Level { .. }
            | Self::ReservedSessionId
            | Self::ClusterReplaced
            | Self::UnknownGroup
            | Self::RetiredGroup
            | Self::GroupRefused(_)
            | Self::NotLocal
            | Self::Token(_) => false,
        }
    }

    /// Returns whether the node could not reach the group or serve it, though another node may.
    pub(crate) const fn is_unavailable(&self) -> bool {
        matches!(self, Self::NoLeader | Self::TimedOut | Self::Diverged | Self::Unreachable)
    }
}

impl TransferError {
    /// Returns whether the same transfer may succeed later, on whichever node leads by then.
    ///
    /// False for [`TransferError::NoLeader`], because the target may still win the election.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(refusal) => matches!(
                refusal,
                TransferRefusal::NotLeader { .. }
                    | TransferRefusal::NotConnected(_)
                    | TransferRefusal::Behind { .. }
                    | TransferRefusal::UnderWay { .. }
            ),
            Self::GivenUp | Self::OtherLeads(_) | Self::NoHeir => true,
            Self::NoLeader | Self::Stopped => false,
        }
    }
}

impl ReconfigureError {
    /// Returns whether nothing has changed and the same change may succeed later, on whichever node
    /// leads by then.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(refusal) => matches!(
                refusal,
                ChangeRefusal::NotLeader { .. }
                    | ChangeRefusal::Transferring { .. }
                    | ChangeRefusal::UnderWay { .. }
                    | ChangeRefusal::Busy
                    | ChangeRefusal::Behind(_)
                    | ChangeRefusal::Unreachable
            ),
            Self::Superseded => true,
            Self::Links(_) | Self::Unknown | Self::Stopped => false,
        }
    }
}

impl MakeSnapshotError {
    /// Returns whether a later snapshot may succeed.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Nothing | Self::Failed(_) => true,
            Self::NotSupported | Self::Stopped => false,
        }
    }
}

impl TrimLogError {
    /// Returns whether the same trim may succeed later, once a snapshot includes the slot.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NotIncluded { .. } => true,
            Self::NotSupported | Self::Stopped => false,
        }
    }
}

impl RaiseError {
    /// Returns whether the same call may succeed later without upgrading a member: the only members
    /// in the way have not announced their level yet, or the command was rejected temporarily.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotKnown { .. } | Self::Migration(_) => false,
            Self::Members(members) => members.iter().all(|(_, level)| level.is_none()),
            Self::Client(error) => error.is_retryable(),
        }
    }
}

impl StartError {
    /// Returns whether starting again with the same settings and data may succeed, which is so only
    /// if the system refused a thread.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Thread(_))
    }
}

impl StreamEnd {
    /// Returns whether a new stream from the same position of the same handle may get further.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Rejected(rejection) => rejection.is_retryable(),
            Self::Trimmed { .. } | Self::OtherLog | Self::Undecodable { .. } | Self::Stopped => {
                false
            }
        }
    }
}
