//! What a member sends to the node that surveys the cluster, and to all members in between.

use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Epoch, Incarnation, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::operations::admin::{
    Absence, Activity, BackupAge, ClusterEvent, NodeReport, TroubledGroup,
};

/// The most groups that a report names.
pub(crate) const TROUBLED_GROUPS_MAX: usize = 20;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct OwnReport {
    pub(crate) node: NodeReport,
    /// For each problem in `node`, whether its cause quotes no data. Release 0.1.8 does not say.
    #[serde(default)]
    pub(crate) public_causes: Vec<bool>,
    pub(crate) troubled_groups: Vec<TroubledGroup>,
    pub(crate) backups: Option<BackupAge>,
    /// Its finished periods, oldest first. `share` has the same, but release 0.1.9 requires the field.
    #[serde(default)]
    pub(crate) history: Vec<Activity>,
    pub(crate) share: Option<Share>,
    /// Whether the host counts toward a quorum.
    #[serde(default)]
    pub(crate) can_vote: bool,
    #[serde(default)]
    pub(crate) events: Vec<SeenEvent>,
    /// The members to which it has no link.
    #[serde(default)]
    pub(crate) absences: Vec<(ReplicaId, Absence)>,
}

impl OwnReport {
    /// Returns `node`, with each problem as its sender has declared it.
    pub(crate) fn declared_node(&self) -> NodeReport {
        let mut node = self.node.clone();
        for (problem, is_public) in node.health.problems.iter_mut().zip(&self.public_causes) {
            problem.is_public = *is_public;
        }
        node
    }
}

/// What two members exchange about once a second.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Update {
    pub(crate) is_ready: bool,
    /// Whether the sender has missed updates, and asks for the whole history.
    pub(crate) wants_all: bool,
    pub(crate) own: Share,
    /// These two are sent only to a member that wants all.
    pub(crate) ended: Vec<Share>,
    pub(crate) events: Vec<SeenEvent>,
}

/// A member's process, from its start to its end.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Run {
    pub(crate) replica: ReplicaId,
    pub(crate) life: Incarnation,
}

/// The part of the cluster's activity that one run has counted.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Share {
    pub(crate) run: Run,
    /// The time since period 0 began, and since the newest figure was measured.
    pub(crate) age_ms: i64,
    pub(crate) silence_ms: i64,
    /// Whether it replaces the known periods, or only the newest of them.
    pub(crate) is_whole: bool,
    /// The periods with any activity, by number. The last may be unfinished.
    pub(crate) periods: BTreeMap<u32, Activity>,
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
