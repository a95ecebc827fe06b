//! What a member sends to the node that surveys the cluster.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::operations::admin::{
    Absence, Activity, BackupAge, ClusterEvent, NodeReport, TroubledGroup,
};

/// The most groups that a report names.
pub(crate) const TROUBLED_GROUPS_MAX: usize = 20;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct OwnReport {
    pub(crate) node: NodeReport,
    pub(crate) troubled_groups: Vec<TroubledGroup>,
    pub(crate) backups: Option<BackupAge>,
    /// Oldest first.
    pub(crate) history: Vec<Activity>,
    /// Whether the host counts toward a quorum. Release 0.1.5 sends neither this nor what follows.
    pub(crate) can_vote: Option<bool>,
    #[serde(default)]
    pub(crate) events: Vec<SeenEvent>,
    /// The members to which it has no link.
    #[serde(default)]
    pub(crate) absences: Vec<(ReplicaId, Absence)>,
}

/// An event, as one member has seen it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct SeenEvent {
    pub(crate) subject: Subject,
    pub(crate) insight: Insight,
    pub(crate) event: ClusterEvent,
}

/// Identifies an event across members.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Subject {
    Election(Ballot),
    /// A change of one member between these two memberships.
    Member {
        after: Epoch,
        until: Epoch,
    },
}

/// A member's part in an event. A later one knows the cause better.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum Insight {
    Newcomer,
    Witness,
    Winner,
    Initiator,
}
