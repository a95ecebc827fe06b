//! The contents of admin answers.
//!
//! Within a protocol version, fields keep their JSON names and meanings. New fields may be added.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::codec::encode_membership;
use paxos_core::ids::{ClusterId, Epoch, GroupId, Incarnation, ReplicaId, Slot, Time};
use paxos_core::membership::{Member, Membership};
use paxos_core::message::Connectivity;
use paxos_core::output::{PeerFlow, Role};
use paxos_core::port::DiskSpace;
use paxos_core::quorum::{QuorumRule, QuorumSystem, VoterSet};
use paxos_core::text::format_pin;
use paxos_core::value::Level;
use serde::{Deserialize, Serialize};

use crate::base::floor::slots_between;
use crate::low_level::node::NodeIdentity;
use crate::operations::admin::plain;
use crate::operations::backup::BackupInfo;
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::status::{Leadership, NodeStatus};

/// A node's status. Slot and byte counters date from the last heartbeat, but `applied` is current.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct StatusReport {
    /// The node's cluster.
    #[serde(with = "plain")]
    pub cluster: ClusterId,
    /// The node's group.
    #[serde(with = "plain")]
    pub group: GroupId,
    /// The node's replica id.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The replica's incarnation.
    #[serde(with = "plain")]
    pub life: Incarnation,
    /// The library version that the node runs.
    pub release: String,
    /// Identifies the program's executable: copies of one file have the same build. Absent if the
    /// file is unreadable, under the low-level API, and in release 0.1.8 or earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,
    /// The time since the node started.
    #[serde(rename = "uptime_ms", with = "plain")]
    pub uptime: Duration,
    /// The age of the fields below. The driver task publishes them with each heartbeat, so a much
    /// higher age means that the task is not running.
    #[serde(rename = "age_ms", with = "plain")]
    pub age: Duration,
    /// The replica's role.
    #[serde(with = "plain")]
    pub role: Role,
    /// The leader, if the node knows one.
    #[serde(with = "plain")]
    pub leader: Option<ReplicaId>,
    /// That leader's ballot.
    #[serde(with = "plain")]
    pub ballot: Option<Ballot>,
    /// The highest ballot that the replica has promised.
    #[serde(with = "plain")]
    pub promised: Option<Ballot>,
    /// The epoch of the current membership.
    #[serde(with = "plain")]
    pub epoch: Epoch,
    /// The voters of the current membership.
    #[serde(with = "plain")]
    pub voters: Vec<ReplicaId>,
    /// The observers of the current membership.
    #[serde(with = "plain")]
    pub observers: Vec<ReplicaId>,
    /// The last slot of the committed prefix.
    #[serde(with = "plain")]
    pub committed: Slot,
    /// The last slot applied to the state machine.
    #[serde(with = "plain")]
    pub applied: Slot,
    /// The last slot trimmed from the log.
    #[serde(with = "plain")]
    pub trimmed: Slot,
    /// Whether the node reaches a quorum, and so could lead.
    #[serde(with = "plain")]
    pub connectivity: Connectivity,
    /// The peers with which heartbeats flow in both directions.
    #[serde(with = "plain")]
    pub connected: Vec<ReplicaId>,
    /// What each link to another member runs on. Empty for a created group, which shares its host's
    /// links, under the low-level API, and in release 0.1.7 or earlier.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<TransportReport>,
    /// Whether there is disk space for new commands.
    #[serde(with = "plain")]
    pub room: DiskSpace,
    /// The time of a write to the log, if it is long enough to stretch the timeouts.
    #[serde(
        default,
        rename = "slow_write_ms",
        skip_serializing_if = "Option::is_none",
        with = "plain"
    )]
    pub slow_write: Option<Duration>,
    /// The number of slots that this leader has proposed and that are not yet chosen.
    pub slots_in_flight: u64,
    /// The size of the values in those slots.
    pub bytes_in_flight: u64,
    /// The number of log writes in progress.
    pub writes_pending: u64,
    /// The remaining time of this leader's lease, during which reads need no round trip.
    #[serde(rename = "lease_left_ms", with = "plain")]
    pub lease_left: Option<Duration>,
    /// The target of the leadership transfer in progress.
    #[serde(with = "plain")]
    pub transferring: Option<ReplicaId>,
    /// The peers that the node ignores because they disagree about the membership.
    pub disagreeing: Vec<DisagreementReport>,
    /// The slots that the disk lost and that are still being repaired.
    #[serde(default)]
    pub repairing: Option<RepairReport>,
    /// The members whose settings conflict with this node's.
    pub mismatches: Vec<DisagreementReport>,
    /// A peer that committed different values than this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_conflict: Option<ConflictReport>,
    /// The node's clock offsets. Absent if its release does not measure them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockReport>,
    /// The data in flight from this leader to each peer.
    pub flows: Vec<FlowReport>,
    /// The log's level, as of the last applied slot.
    pub level: LevelReport,
    /// The highest level that this node's release supports.
    pub known: LevelReport,
    /// The reason why the node stopped, if it has.
    pub stopped: Option<String>,
    /// Whether the node passes membership changes and transfers on to the leader.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub forwards: bool,
}

/// What the link to a peer runs on.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct TransportReport {
    /// The peer.
    #[serde(with = "plain")]
    pub peer: ReplicaId,
    /// `quic`, `tcp`, `carrier` or `adapter`.
    pub transport: String,
}

/// A peer whose committed history differs from the reporting node's.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ConflictReport {
    /// The peer.
    #[serde(with = "plain")]
    pub peer: ReplicaId,
    /// The lowest slot at which the histories are known to differ.
    #[serde(with = "plain")]
    pub slot: Slot,
}

/// How a node's wall clock relates to log time and to the other voters' clocks.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ClockReport {
    /// How far log time is ahead of the wall clock.
    #[serde(rename = "log_ahead_ms", with = "plain")]
    pub log_ahead: Duration,
    /// The wall clock minus the median of the voters' clocks, in milliseconds.
    #[serde(rename = "skew_ms")]
    pub skew_millis: i64,
    /// A description of the problem and its remedy, if an offset is too large.
    pub alarm: Option<String>,
}

/// The range of slots affected by log damage.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct RepairReport {
    /// The first damaged slot.
    #[serde(with = "plain")]
    pub first: Slot,
    /// The last damaged slot. Some slots in between may be intact.
    #[serde(with = "plain")]
    pub last: Slot,
}

/// A level: the version of the command set that a log uses or a release supports.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct LevelReport {
    /// The level of the library's own commands.
    pub library: u16,
    /// The level of the state machine's commands.
    pub machine: u32,
}

impl From<Level> for LevelReport {
    fn from(level: Level) -> Self {
        Self { library: level.library, machine: level.machine }
    }
}

/// The result of raising the level.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct RaiseReport {
    /// The log's new level.
    pub level: LevelReport,
    /// The duration of the request.
    #[serde(rename = "took_ms", with = "plain")]
    pub took: Duration,
}

/// A peer whose membership or settings conflict with the reporting node's.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct DisagreementReport {
    /// The peer.
    #[serde(with = "plain")]
    pub peer: ReplicaId,
    /// A description of the conflict.
    pub what: String,
}

/// The data that a leader has sent to a peer and that is not yet acknowledged.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct FlowReport {
    /// The peer.
    #[serde(with = "plain")]
    pub peer: ReplicaId,
    /// The number of unacknowledged slots.
    pub slots: u64,
    /// The size of the values in those slots.
    pub bytes: u64,
    /// Whether the leader sends one message at a time, because the peer is slow or silent.
    pub probed: bool,
}

/// The current membership, as known to one node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct MembersReport {
    /// The cluster.
    #[serde(with = "plain")]
    pub cluster: ClusterId,
    /// The group.
    #[serde(with = "plain")]
    pub group: GroupId,
    /// The reporting node.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The membership's epoch.
    #[serde(with = "plain")]
    pub epoch: Epoch,
    /// The voters, in id order.
    pub voters: Vec<MemberReport>,
    /// The observers.
    pub observers: Vec<MemberReport>,
    /// The observers that become voters once they have caught up.
    pub joining: Vec<JoiningReport>,
    /// The memberships still in use, oldest first. There are several while a change is in progress.
    pub governs: Vec<GovernsReport>,
    /// The encoded membership in hex, for formatting a new member's directory.
    pub format: String,
    /// The quorum rule.
    pub quorums: QuorumReport,
    /// The maximum number of slots in flight.
    pub window: u32,
    /// The lease duration, if leases are enabled.
    #[serde(rename = "lease_ms", with = "plain")]
    pub lease: Option<Duration>,
    /// The peers with which the reporting node exchanges heartbeats in both directions.
    #[serde(with = "plain")]
    pub connected: Vec<ReplicaId>,
    /// The leader, if the reporting node knows one.
    #[serde(with = "plain")]
    pub leader: Option<ReplicaId>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct MemberReport {
    /// The member's id.
    #[serde(with = "plain")]
    pub id: ReplicaId,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// The SHA-256 hashes of its public keys, in hex.
    pub keys: Vec<String>,
    /// Whether it is an observer that the leader promotes when it needs a voter.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_standby: bool,
}

/// A membership that is still in use.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct GovernsReport {
    /// The membership's epoch.
    #[serde(with = "plain")]
    pub epoch: Epoch,
    /// The first slot for which it is in effect. A joining node does not know this yet.
    #[serde(with = "plain")]
    pub from: Option<Slot>,
    /// Its voters.
    #[serde(with = "plain")]
    pub voters: Vec<ReplicaId>,
}

/// An observer that becomes a voter once it has caught up.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct JoiningReport {
    /// The observer's id.
    #[serde(with = "plain")]
    pub id: ReplicaId,
    /// The voter that it replaces, if any.
    #[serde(with = "plain")]
    pub replaces: Option<ReplicaId>,
    /// How many slots its durable log trails the reporting node's committed prefix, as last
    /// reported. With `awaits_copy` it is 1, for the copy.
    pub behind: u64,
    /// Whether it has yet to copy the state of a restored or recovered group, which no count of
    /// slots describes.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub awaits_copy: bool,
}

/// The result of a membership change. The new membership is in effect, and no earlier one is
/// needed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ChangeReport {
    /// The new membership's epoch.
    #[serde(with = "plain")]
    pub epoch: Epoch,
    /// The first slot for which it is in effect.
    #[serde(with = "plain")]
    pub from: Slot,
    /// The duration of the request.
    #[serde(rename = "took_ms", with = "plain")]
    pub took: Duration,
}

/// A quorum rule and its fault tolerance.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct QuorumReport {
    /// `majority`, `counts`, `weights` or `sets`.
    pub rule: String,
    /// A description of the rule.
    pub text: String,
    /// The number of arbitrary voters that can fail without preventing an election.
    pub elections_survive: u64,
    /// The number of arbitrary voters that can fail while an accept quorum remains.
    pub writes_survive: u64,
}

/// The result of a leadership transfer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct TransferReport {
    /// The new leader.
    #[serde(with = "plain")]
    pub leader: ReplicaId,
    /// The new leader's ballot.
    #[serde(with = "plain")]
    pub ballot: Ballot,
    /// The time from the request until the node learned that the target leads.
    #[serde(rename = "took_ms", with = "plain")]
    pub took: Duration,
}

/// The leader, as known to one node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct LeadershipReport {
    /// The reporting node.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The leader, if the node knows one.
    #[serde(with = "plain")]
    pub leader: Option<ReplicaId>,
    /// That leader's ballot.
    #[serde(with = "plain")]
    pub ballot: Option<Ballot>,
}

/// A snapshot that a node took.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct SnapshotReport {
    /// The replica that took it.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The last slot that it covers.
    #[serde(with = "plain")]
    pub slot: Slot,
    /// The size of its image.
    pub bytes: u64,
    /// The image's digest, as 32 hex digits. Equal states can have different images.
    pub digest: String,
    /// The duration of the request.
    #[serde(rename = "took_ms", with = "plain")]
    pub took: Duration,
}

impl SnapshotReport {
    pub(crate) fn of(replica: ReplicaId, info: &SnapshotInfo, took: Duration) -> Self {
        let SnapshotInfo { slot, bytes, digest, .. } = *info;
        Self { replica, slot, bytes, digest: digest.to_string(), took }
    }
}

/// The result of trimming a log.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct TrimReport {
    /// The replica whose log was trimmed.
    #[serde(with = "plain")]
    pub replica: ReplicaId,
    /// The last trimmed slot.
    #[serde(with = "plain")]
    pub trimmed: Slot,
}

/// The result of writing a backup.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ExportReport {
    /// The file's path.
    pub file: String,
    /// The file's size.
    pub file_bytes: u64,
    /// The cluster that was backed up.
    #[serde(with = "plain")]
    pub cluster: ClusterId,
    /// The snapshot in the backup, if any.
    pub snapshot: Option<SnapshotReport>,
    /// The number of log slots that follow the snapshot.
    pub values: u64,
    /// The last slot in the backup.
    #[serde(with = "plain")]
    pub last: Slot,
}

impl ExportReport {
    /// Creates the report for the backup in `file`.
    pub fn of(file: &str, info: &BackupInfo, took: Duration) -> Self {
        let replica = info.origin.replica;
        Self {
            file: file.to_owned(),
            file_bytes: info.file_bytes,
            cluster: info.origin.cluster,
            snapshot: info.snapshot.map(|made| SnapshotReport::of(replica, &made, took)),
            values: info.values,
            last: info.last,
        }
    }
}

impl StatusReport {
    /// Counts the slots up to `committed` that the node has not applied. Returns `None` if it has
    /// yet to copy the state of a restored or recovered group, whose slots continue after a gap.
    pub fn slots_behind(&self, committed: Slot) -> Option<u64> {
        slots_between(self.applied, committed)
    }

    pub(crate) fn of(
        identity: NodeIdentity,
        node: &NodeStatus,
        membership: &Membership,
        at: Time,
        uptime: Time,
    ) -> Self {
        let status = &node.replica;
        let ids = |members: &[Member]| members.iter().map(|member| member.id).collect();
        let left = |until: Time| (until > uptime).then(|| until.since(uptime));
        Self {
            cluster: identity.cluster,
            group: identity.group,
            replica: identity.replica,
            life: status.incarnation,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            build: None,
            uptime: uptime.since(Time::ZERO),
            age: uptime.since(at),
            role: status.role,
            leader: status.leader.map(Ballot::leader),
            ballot: status.leader,
            promised: status.promised,
            epoch: status.epoch,
            voters: ids(membership.voters()),
            observers: ids(membership.observers()),
            committed: status.committed,
            applied: status.applied,
            trimmed: status.trimmed,
            connectivity: status.connectivity,
            connected: status.connected_peers.clone(),
            links: Vec::new(),
            room: node.room,
            slow_write: None,
            slots_in_flight: status.slots_in_flight as u64,
            bytes_in_flight: status.bytes_in_flight as u64,
            writes_pending: status.writes_pending,
            lease_left: status.lease_until.and_then(left),
            transferring: status.transferring,
            disagreeing: differences(&status.disagreeing),
            repairing: status.repairing.map(|(first, last)| RepairReport { first, last }),
            mismatches: differences(&node.mismatches),
            history_conflict: (node.comparison.history)
                .map(|conflict| ConflictReport { peer: conflict.peer, slot: conflict.slot }),
            clock: Some(ClockReport {
                log_ahead: node.clock.log_ahead,
                skew_millis: node.clock.skew_millis,
                alarm: node.clock.alarm(),
            }),
            flows: status.flows.iter().map(FlowReport::of).collect(),
            level: node.level.into(),
            known: node.known.into(),
            stopped: node.stopped.as_ref().map(ToString::to_string),
            forwards: false,
        }
    }
}

fn differences(found: &[(ReplicaId, impl ToString)]) -> Vec<DisagreementReport> {
    let report = |(peer, what): &(ReplicaId, _)| {
        let what = ToString::to_string(what);
        DisagreementReport { peer: *peer, what }
    };
    found.iter().map(report).collect()
}

impl FlowReport {
    fn of(flow: &PeerFlow) -> Self {
        let PeerFlow { peer, slots, bytes, probed } = *flow;
        Self { peer, slots: slots as u64, bytes: bytes as u64, probed }
    }
}

impl MembersReport {
    pub(crate) fn of(
        identity: NodeIdentity,
        node: &NodeStatus,
        membership: &Membership,
        memberships: &[(Option<Slot>, Arc<Membership>)],
    ) -> Self {
        let committed = node.replica.committed;
        let joining = node.replica.joining.iter().map(|joining| {
            let behind = slots_between(joining.held, committed);
            JoiningReport {
                id: joining.id,
                replaces: joining.replaces,
                behind: behind.unwrap_or(1),
                awaits_copy: behind.is_none(),
            }
        });

        let governs = memberships.iter().map(|(from, membership)| GovernsReport {
            epoch: membership.epoch(),
            from: *from,
            voters: membership.voters().iter().map(|member| member.id).collect(),
        });

        let reports = |members: &[Member]| members.iter().map(MemberReport::of).collect();
        Self {
            cluster: identity.cluster,
            group: identity.group,
            replica: identity.replica,
            epoch: membership.epoch(),
            voters: reports(membership.voters()),
            observers: reports(membership.observers()),
            joining: joining.collect(),
            governs: governs.collect(),
            format: hex(&encode_membership(membership)),
            quorums: QuorumReport::of(membership.quorums(), membership.voters()),
            window: membership.window(),
            lease: membership.lease().map(paxos_core::membership::LeaseTerms::duration),
            connected: node.replica.connected_peers.clone(),
            leader: node.replica.leader.map(Ballot::leader),
        }
    }
}

impl MemberReport {
    fn of(member: &Member) -> Self {
        Self {
            is_standby: crate::types::cluster::standby::is_standby(member),
            id: member.id,
            addresses: member.addresses.clone(),
            keys: member.keys.iter().map(format_pin).collect(),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

impl QuorumReport {
    fn of(system: &QuorumSystem, voters: &[Member]) -> Self {
        let count = voters.len();
        let (rule, text) = match system.rule() {
            QuorumRule::Majority => {
                ("majority", format!("{} of {count} voters elect and commit", count / 2 + 1))
            }
            QuorumRule::Counts { prepare, accept } => {
                ("counts", format!("{prepare} of {count} voters elect, {accept} commit"))
            }
            QuorumRule::Weights { weights, prepare, accept } => {
                let weigh = |(member, weight): (&Member, &u16)| format!("{}: {weight}", member.id);
                let all: Vec<_> = voters.iter().zip(weights).map(weigh).collect();
                let all = all.join(", ");
                ("weights", format!("weight {prepare} elects, {accept} commits ({all})"))
            }
            QuorumRule::Sets { prepare, accept } => {
                let prepare = sets(prepare, voters);
                let accept = sets(accept, voters);
                ("sets", format!("elect: {prepare}; commit: {accept}"))
            }
        };

        let survives = system.tolerates();
        Self {
            rule: rule.to_owned(),
            text,
            elections_survive: survives.prepare as u64,
            writes_survive: survives.accept as u64,
        }
    }
}

/// Formats sets of voters as lists of replica ids.
fn sets(sets: &[VoterSet], voters: &[Member]) -> String {
    let ids = |set: &VoterSet| {
        let ids = set.iter().filter_map(|index| voters.get(index));
        let ids: Vec<_> = ids.map(|member| member.id.number().to_string()).collect();
        format!("{{{}}}", ids.join(" "))
    };
    let all: Vec<_> = sets.iter().map(ids).collect();
    all.join(" or ")
}

impl LeadershipReport {
    pub(crate) fn of(replica: ReplicaId, leadership: Leadership) -> Self {
        let ballot = match leadership {
            Leadership::Unknown => None,
            Leadership::Leads(ballot) | Leadership::Follows(ballot) => Some(ballot),
        };
        Self { replica, leader: ballot.map(Ballot::leader), ballot }
    }
}
