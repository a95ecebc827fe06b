//! The answer to a survey, in which one node reports on all members.

use core::time::Duration;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::operations::admin::health::HealthReport;
use crate::operations::admin::plain;
use crate::operations::admin::report::{LevelReport, StatusReport};

/// The whole cluster, as one node has found it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ClusterReport {
    /// The cluster, once the reporting node is a member.
    #[serde(with = "plain")]
    pub cluster: Option<ClusterId>,
    /// The reporting node, once it is a member.
    #[serde(with = "plain")]
    pub replica: Option<ReplicaId>,
    /// Whether the cluster serves.
    pub state: ClusterState,
    /// The reason for that state.
    pub summary: String,
    /// The leader of group 0.
    #[serde(with = "plain")]
    pub leader: Option<ReplicaId>,
    /// How many more members may fail, whichever they are, while in every group some voter keeps links
    /// to a quorum, and some voter stays ready. `None` if a quorum is lost already.
    pub tolerates: Option<usize>,
    /// The members, in the order of their ids.
    pub members: Vec<SurveyedMember>,
    /// The number of groups beside group 0.
    pub groups: usize,
    /// The first of the groups that need attention, the worst first.
    pub troubled_groups: Vec<TroubledGroup>,
    /// The scheduled backups, if there is a schedule.
    pub backups: Option<BackupAge>,
    /// The last ten minutes, oldest first.
    pub history: Vec<Activity>,
    /// The reporting node's setting `cluster_name`.
    pub name: Option<String>,
    /// Whether `state` or `tolerates` depends on members or links that the reporting node cannot see.
    #[serde(default)]
    pub is_uncertain: bool,
    /// The last elections and changes of members in group 0, newest first.
    #[serde(default)]
    pub events: Vec<ClusterEvent>,
}

impl ClusterReport {
    /// Returns the report of a node that has no replica.
    pub(crate) fn waiting(health: &HealthReport) -> Self {
        let (state, summary) = match health.problems.first().filter(|_| health.live) {
            Some(problem) => (ClusterState::Waiting, problem.to_string()),
            None => (ClusterState::Unavailable, "this node has stopped".to_owned()),
        };

        Self {
            cluster: None,
            replica: None,
            state,
            summary,
            leader: None,
            tolerates: None,
            members: Vec::new(),
            groups: 0,
            troubled_groups: Vec::new(),
            backups: None,
            history: Vec::new(),
            name: None,
            is_uncertain: false,
            events: Vec::new(),
        }
    }
}

/// An election or a change of members that a running member has seen.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ClusterEvent {
    /// The time since it happened.
    #[serde(rename = "age_ms", with = "plain")]
    pub age: Duration,
    /// What happened.
    pub what: String,
    /// Why, if that is known.
    pub cause: Option<String>,
}

/// Whether a cluster serves.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[doc(hidden)]
pub enum ClusterState {
    /// All members are ready. They may have warnings.
    Healthy,
    /// Some group has no leader, no quorum, or no replica that answers.
    Unavailable,
    /// The reporting node is not a member yet, or is opening its data.
    Waiting,
    /// The cluster serves, but a member, a link or a replica is missing.
    #[serde(other)]
    Degraded,
}

/// One member of a surveyed cluster.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each a field in JSON")]
#[doc(hidden)]
pub struct SurveyedMember {
    /// Its id.
    #[serde(with = "plain")]
    pub id: ReplicaId,
    /// Its address for peers.
    pub address: String,
    /// Whether it votes in group 0.
    pub is_voter: bool,
    /// Whether its vote counts there now. A member that is not ready may still vote.
    #[serde(default)]
    pub is_voting: bool,
    /// Whether it is the reporting node, or exchanges heartbeats with that.
    pub is_connected: bool,
    /// Always false. The `paxosctl` of release 0.1.9 requires the field.
    #[serde(default)]
    pub is_earlier_release: bool,
    /// The reason why it did not answer.
    pub silence: Option<String>,
    /// The round trip from the reporting node, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The slots of group 0 that are committed elsewhere and not applied there. Without a report,
    /// it is based on the member's last heartbeat. `None` with `awaits_copy`.
    pub behind: Option<u64>,
    /// Whether it has yet to copy the state of a restored or recovered cluster, which no count of
    /// slots describes.
    #[serde(default)]
    pub awaits_copy: bool,
    /// Whether it did not answer because the node at its address has yet to start its replica.
    #[serde(default)]
    pub is_starting: bool,
    /// The member that takes its place once that has caught up.
    #[serde(default, with = "plain")]
    pub replaced_by: Option<ReplicaId>,
    /// The highest level that its release supports.
    pub known: Option<LevelReport>,
    /// Its own report.
    pub report: Option<Box<NodeReport>>,
    /// Its links to the other members, except those of which nothing is known.
    #[serde(default)]
    pub links: Vec<LinkReport>,
    /// How long no member that answered has had a link to it.
    pub absence: Option<Absence>,
}

/// The link from one member to another.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct LinkReport {
    /// The other member.
    #[serde(with = "plain")]
    pub to: ReplicaId,
    /// Whether heartbeats flow in both directions.
    pub works: bool,
    /// Whether it does not work because its ends have not had the time to make it, as after a start.
    #[serde(default)]
    pub is_pending: bool,
    /// The round trip in microseconds, once it is measured.
    pub round_trip_us: Option<u64>,
}

/// How long a member has been unreachable.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Absence {
    /// The time.
    #[serde(rename = "duration_ms", with = "plain")]
    pub duration: Duration,
    /// Whether it may be longer, because the others have started since.
    pub is_lower_bound: bool,
}

impl SurveyedMember {
    /// Returns whether it has reported that it serves.
    pub fn is_ready(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.health.ready)
    }
}

/// What a member says about itself in a survey.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct NodeReport {
    /// Its status in group 0.
    pub status: StatusReport,
    /// Its health, in all groups.
    pub health: HealthReport,
    /// The free space on the volume of its directory.
    pub disk_free_bytes: Option<u64>,
    /// The resident memory of its process.
    pub memory_bytes: Option<u64>,
    /// The number of groups beside group 0 that it has a replica of.
    pub replicas: usize,
    /// The number of those that it leads.
    pub leads: usize,
    /// Whether it was drained, and so avoids leading. Release 0.1.5 does not report it.
    #[serde(default)]
    pub is_drained: bool,
    /// The transport that it is configured with, such as `quic`, `tcp`, `carrier` or `adapter`.
    #[serde(default)]
    pub transport: Option<String>,
}

/// A group that needs attention.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct TroubledGroup {
    /// The group.
    #[serde(with = "plain")]
    pub group: GroupId,
    /// The kind that it was created with.
    pub kind: String,
    /// The hosts of its voters.
    #[serde(with = "plain")]
    pub voters: Vec<ReplicaId>,
    /// Whether it serves no requests.
    pub is_unavailable: bool,
    /// The name of its worst [problem](crate::Problem::name).
    pub problem: String,
}

/// The state of the scheduled backups.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct BackupAge {
    /// The time between two backups.
    #[serde(rename = "interval_ms", with = "plain")]
    pub interval: Duration,
    /// The age of the newest one, if there is one.
    #[serde(rename = "age_ms", with = "plain")]
    pub age: Option<Duration>,
}

/// What happened in one [period](Activity::PERIOD).
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Activity {
    /// The commands that leaders proposed. A server may pack many requests into one.
    pub proposed: u64,
    /// The same as `proposed`, so that a replica that catches up adds nothing.
    pub applied: u64,
    /// The reads.
    pub reads: u64,
    /// The batches that leaders committed.
    pub commits: u64,
    /// The total time from proposing those until they were committed, in microseconds.
    pub commit_us: u64,
    /// The 99th percentile of those times, at the member where it is highest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_p99_us: Option<u64>,
    /// The elections that were won.
    pub elections: u64,
}

impl Activity {
    /// The time that each entry of a history covers.
    pub const PERIOD: Duration = Duration::from_secs(5);
}
