//! The error of an operation on a group.

use paxos_core::ids::{GroupId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::types::error::ClientError;

/// A group could not be created, retired, moved or found.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The group was never created.
    #[error("{0} does not exist; create it first")]
    Unknown(GroupId),
    /// The group is retired.
    #[error("{0} is retired, and its id cannot be used again; choose a new id")]
    Retired(GroupId),
    /// The group has no replica on this host.
    #[error("{group} has no replica on this host; use one of the hosts {}", numbers(hosts))]
    NotHere {
        /// The group.
        group: GroupId,
        /// The hosts of its voters.
        hosts: Vec<ReplicaId>,
    },
    /// This host's replica could not be started. It is tried again when the host restarts, or with
    /// backoff if the storage refused to create it, as it does on a full disk.
    #[error("{group} cannot start on this host: {reason}")]
    Failed {
        /// The group.
        group: GroupId,
        /// The cause.
        reason: String,
    },
    /// The request is invalid, and nothing has changed. Holds the reason.
    #[error("{0}")]
    Refused(String),
    /// The catalog did not answer, so a change may or may not have been made. Repeating the call is
    /// safe. Holds the reason.
    #[error("the catalog of groups is unavailable: {0}")]
    Unavailable(String),
    /// A remote client reached no replica of the group in time.
    #[error("cannot reach {group}: {reason}")]
    Unreachable {
        /// The group.
        group: GroupId,
        /// The cause.
        reason: String,
    },
}

pub(super) fn numbers(hosts: &[ReplicaId]) -> String {
    hosts.iter().map(|host| host.number().to_string()).collect::<Vec<_>>().join(", ")
}

impl GroupError {
    /// Returns whether the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unreachable { .. })
    }

    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    pub(super) fn unavailable(error: ClientError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
