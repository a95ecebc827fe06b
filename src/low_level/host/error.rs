//! The errors of a [`super::Host`].

use std::sync::Arc;

use paxos_core::ids::GroupId;
use paxos_core::port::StorageError;

use crate::types::error::StartError;

/// The reason why an operation on a host or one of its groups failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// The host or a group cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The storage failed or refused the operation.
    #[error("storage: {0}")]
    Storage(#[source] Arc<StorageError>),
    /// The group was never created on this host.
    #[error("{0} does not exist on this host; create it first")]
    UnknownGroup(GroupId),
    /// The group was retired on this host.
    #[error("{0} is retired on this host, and its id cannot be used again; choose a new id")]
    Retired(GroupId),
    /// The group was started before in this process.
    #[error("{0} was already started; a group that has stopped starts again with its host")]
    AlreadyStarted(GroupId),
    /// The group exists, and was created with another membership.
    #[error("{0} already exists with other members")]
    OtherMembers(GroupId),
    /// The membership does not include this host.
    #[error("the members of {0} do not include this host")]
    NotAMember(GroupId),
    /// The host has stopped.
    #[error("the host has stopped")]
    Stopped,
}
