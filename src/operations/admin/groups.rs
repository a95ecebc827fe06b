//! The answers that only a host of many groups gives.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, ReplicaId, Slot};
use serde::{Deserialize, Serialize};

use crate::operations::admin::plain;

/// The replicas of one host.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct GroupsReport {
    /// The host's id.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// Whether the host avoids leading.
    pub draining: bool,
    /// The other hosts that it is not connected to.
    #[serde(with = "plain")]
    pub unreachable: Vec<ReplicaId>,
    /// The number of groups in the cluster, according to the host's copy of the catalog.
    pub total: usize,
    /// The groups that have a replica on this host, in ascending order. Group 0 is not listed.
    pub groups: Vec<GroupReport>,
    /// The main group, if the cluster has one. `total` does not count it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main: Option<Box<GroupReport>>,
    /// All hosts in ascending order. Release 0.1.2 lists none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<HostReport>,
}

/// One host, according to the catalog.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct HostReport {
    /// The host's id.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// Its `host.zone`.
    pub zone: Option<String>,
    /// The number of groups, other than group 0, that have or are to get a replica on it.
    pub groups: usize,
    /// Whether it has been down for `host.dead_after`.
    pub dead: bool,
    /// Whether it is being decommissioned.
    pub leaving: bool,
}

/// What a request does about the decommissioning of some hosts.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[doc(hidden)]
pub enum DecommissionStep {
    /// Starts it, unless it has started.
    Start,
    /// Waits for its end, for at most a second.
    Wait,
    /// Keeps the hosts that have not been removed yet.
    Cancel,
}

/// The progress of decommissioning.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct DecommissionReport {
    /// The named hosts that are still members.
    pub remaining: Vec<HostReport>,
    /// What may keep them from leaving.
    pub obstacle: Option<String>,
}

/// One group, as seen by one of its hosts.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct GroupReport {
    /// The group's id.
    #[serde(with = "plain")]
    pub group: GroupId,
    /// The kind that it was created with.
    pub kind: String,
    /// The hosts of its voters, according to the catalog.
    #[serde(with = "plain")]
    pub voters: Vec<ReplicaId>,
    /// The number of voters that it should have.
    pub replicas: usize,
    /// The hosts that should be its voters, if its members have yet to be changed to them.
    #[serde(with = "plain")]
    pub moving_to: Option<Vec<ReplicaId>>,
    /// The ballot of the leader that this replica knows, with the id of the leader's host.
    #[serde(with = "plain")]
    pub ballot: Option<Ballot>,
    /// The last slot that this replica has applied.
    #[serde(with = "plain")]
    pub applied: Slot,
    /// Whether this replica is idle, so that it sends nothing and has no timer.
    pub quiescent: bool,
    /// The reason why this replica has stopped or could not start.
    pub stopped: Option<String>,
}

/// The result of starting or ending a drain.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct DrainReport {
    /// The host's id.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// Whether the host now avoids leading.
    pub draining: bool,
    /// The groups that a drained host still leads, because no other voter could take over.
    #[serde(with = "plain")]
    pub still_leads: Vec<GroupId>,
    /// The duration of the request.
    #[serde(rename = "took_ms", with = "plain")]
    pub took: Duration,
}

/// A change of a group's voters that the catalog has stored.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct MoveReport {
    /// The group.
    #[serde(with = "plain")]
    pub group: GroupId,
    /// The hosts that will be its voters.
    #[serde(with = "plain")]
    pub target: Vec<ReplicaId>,
}

/// A retirement that the catalog has stored.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct RetireReport {
    /// The group.
    #[serde(with = "plain")]
    pub group: GroupId,
}
