//! The requests and answers about a cluster's backups and its lost groups.

use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use serde::{Deserialize, Serialize};

use crate::operations::admin::plain;

/// A complete backup of a cluster.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct BackupReport {
    /// The URL that restores exactly this backup.
    pub url: String,
}

/// An order to replace other clusters, once it is durable.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct SupersedeReport {
    /// The cluster that holds the order.
    #[serde(with = "plain")]
    pub cluster: ClusterId,
    /// The named clusters of which the node knows no address.
    #[serde(with = "plain")]
    pub unknown: Vec<ClusterId>,
}

/// What to do about the groups that have lost their quorum. The default only reports them.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
#[doc(hidden)]
pub struct RecoveryRequest {
    /// Whether to replace them.
    pub confirmed: bool,
    /// Limits the request to this group.
    #[serde(with = "plain")]
    pub only: Option<GroupId>,
    /// The absolute path of a backup file of that group, to use instead of a survivor.
    pub file: Option<String>,
    /// Whether a group without a survivor is replaced by an empty one.
    pub allow_empty: bool,
}

/// A group that has lost its quorum.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct LostGroupReport {
    /// The group's id.
    #[serde(with = "plain")]
    pub group: GroupId,
    /// The kind that it was created with.
    pub kind: String,
    /// The hosts of its voters that cannot be reached, or are damaged.
    #[serde(with = "plain")]
    pub lost: Vec<ReplicaId>,
    /// Those of them that are up, with unusable on-disk state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(with = "plain")]
    pub damaged: Vec<ReplicaId>,
    /// The host of its most advanced running replica.
    #[serde(with = "plain")]
    pub survivor: Option<ReplicaId>,
    /// The last slot that this replica knows to be committed.
    #[serde(with = "plain")]
    pub committed: Slot,
    /// The group that has replaced it.
    #[serde(with = "plain")]
    pub successor: Option<GroupId>,
    /// The reason why it could not be replaced.
    pub error: Option<String>,
}
