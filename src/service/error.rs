//! Errors of the high-level API.

use core::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos_core::output::Halt;
use paxos_transport_quic::QuicError;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::low_level::host::HostError;
use crate::settings::SettingsError;
use crate::types::error::{StartError, StopReason};

/// A node could not be opened or has stopped, or a remote client could not connect.
///
/// `Debug` prints the same message as `Display`, so that `main` can return this error.
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// A setting is missing or invalid.
    #[error("{0}")]
    Settings(Arc<SettingsError>),
    /// The directory cannot be used.
    #[error("cannot use directory {}: {reason}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
    /// The directory or the cluster uses another command codec than the settings name.
    #[error(
        "{holder} uses the codec {found:?}, but the settings name {configured:?}; commands would be \
         misread, so set `codec` (PAXOS_CODEC) to {found:?}"
    )]
    Codec {
        /// The directory or the cluster.
        holder: String,
        /// Its codec.
        found: String,
        /// The codec in the settings.
        configured: &'static str,
    },
    /// The secret or the certificates cannot be used. Holds the cause and the remedy.
    #[error("{0}")]
    Credentials(String),
    /// The node cannot listen for its peers.
    #[error("cannot listen for peers: {0}")]
    Network(Arc<QuicError>),
    /// The admin socket that the settings name cannot be opened. Holds the cause.
    #[error("no admin socket: {0}")]
    Admin(String),
    /// The replica could not be started from its directory.
    #[error("{0}")]
    Start(Arc<StartError>),
    /// The host could not be started from its directory.
    #[error("{0}")]
    Host(Arc<HostError>),
    /// Serving would split the cluster: another cluster is established at its addresses, or
    /// another process runs this replica. Holds the cause and the remedy.
    #[error("{0}")]
    Conflict(String),
    /// The node has stopped.
    #[error("{}{}", .0, remedy(.0))]
    Stopped(StopReason),
    /// A remote client reached no member. Holds the reason for each peer.
    #[error("cannot reach the cluster: {0}")]
    Unreachable(String),
    /// Replaying the log has changed the state, and no voter has the earlier one. The node keeps
    /// running and voting. Holds the field and the remedy.
    #[error("{0}")]
    ChangedReplay(String),
    /// The backup to restore cannot be found, fetched or read.
    #[error("{0}")]
    Backup(String),
}

/// Returns what to do about a node that a restart does not bring back.
fn remedy(reason: &StopReason) -> &'static str {
    if matches!(reason, StopReason::Apply { .. }) {
        return "; keep the directory: `paxosctl log show` prints the slot's commands, and a release \
                that handles them starts from it";
    }

    if matches!(reason, StopReason::StateFiles { is_damaged: true, .. }) {
        return "; restart this node, and it is rebuilt from its peers";
    }

    if matches!(reason, StopReason::HistoryDiverged { .. }) {
        return "; to join again without those writes, move the directory away and restart this node";
    }

    let is_final = matches!(
        reason,
        StopReason::Halt(Halt::Removed { .. } | Halt::Refused { .. }) | StopReason::Diverged { .. }
    );
    if is_final {
        "; to join again, move the directory away and restart this node with current members \
         in `peers`. Keep the old one until every group is healthy, because a recovery may need \
         its data"
    } else {
        ""
    }
}

impl ServiceError {
    /// Returns whether the same call may succeed later without any change of settings or files.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unreachable(_))
    }

    pub(super) fn directory(path: &Path, reason: impl fmt::Display) -> Self {
        Self::Directory { path: path.to_owned(), reason: reason.to_string() }
    }
}

impl fmt::Debug for ServiceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<SettingsError> for ServiceError {
    fn from(error: SettingsError) -> Self {
        Self::Settings(Arc::new(error))
    }
}

impl From<QuicError> for ServiceError {
    fn from(error: QuicError) -> Self {
        Self::Network(Arc::new(error))
    }
}

impl From<StartError> for ServiceError {
    fn from(error: StartError) -> Self {
        Self::Start(Arc::new(error))
    }
}

impl From<HostError> for ServiceError {
    fn from(error: HostError) -> Self {
        Self::Host(Arc::new(error))
    }
}

/// A membership change or leadership transfer failed. Each variant holds the reason.
#[derive(Clone, Debug, Deserialize, Eq, Error, PartialEq, Serialize)]
#[non_exhaustive]
pub enum OperationError {
    /// Nothing has changed, and a retry may succeed: there is no leader, or it is busy.
    #[error("{0}")]
    Unavailable(String),
    /// Nothing has changed, and the leader would refuse a retry too.
    #[error("{0}")]
    Refused(String),
    /// The operation may have taken effect, or may still. Check the membership or the leader.
    #[error("{0}")]
    Unknown(String),
}

impl OperationError {
    /// Returns whether repeating the operation is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}
