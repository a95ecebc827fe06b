//! Derives the problems of one replica from what its tasks have published.
//!
//! It sends nothing and waits for nothing, so it works on a stuck replica and wakes no idle one.

use paxos_core::ids::{Epoch, ReplicaId, Slot, Time};
use paxos_core::membership::{Member, Membership};
use paxos_core::port::DiskSpace;

use crate::base::problem::Problem;
use crate::equal_states::audit::Audit;
#[cfg(feature = "service")]
use crate::low_level::node::access::NodeAccess;
use crate::operations::admin::bottlenecks;
use crate::operations::admin::need::{Need, Network, is_quorum};
use crate::runtime::shared::Shared;
use crate::runtime::status::{Leadership, Pace, Published};
use crate::types::capacity::MemoryUsage;
use crate::types::cluster::replica_ids::host_of;

/// A replica's contact with its leader.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LeaderContact {
    Connected,
    /// There has been none for less than the request timeout.
    Electing,
    Lost,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Diagnosis {
    /// The reported problems, then the derived ones. The other fields are not repeated here.
    pub(crate) problems: Vec<Problem>,
    pub(crate) leader: LeaderContact,
    /// Whether a quorum's heartbeats arrive, even if late.
    pub(crate) hears_quorum: bool,
    pub(crate) is_caught_up: bool,
    /// How far the replica has come, while it has not caught up.
    pub(crate) catch_up_progress: Option<String>,
    pub(crate) is_stopped: bool,
    /// The hosts of the other members that are unreachable or behind.
    pub(crate) missing: Vec<ReplicaId>,
    /// Whether each of those runs, or is being replaced by a member that does.
    pub(crate) are_missing_on_their_way: bool,
    pub(crate) need: Need,
    /// The epoch of the newest membership that a replica without a leader knows, and its voters' hosts.
    #[cfg_attr(not(feature = "service"), expect(dead_code, reason = "only hosts have a catalog"))]
    pub(crate) last_voters: Option<(Epoch, Vec<ReplicaId>)>,
}

#[cfg(feature = "service")]
impl NodeAccess {
    pub(crate) fn diagnosis(&self) -> Diagnosis {
        Diagnosis::of(self.shared())
    }

    pub(crate) fn diagnosis_within(&self, network: &Network) -> Diagnosis {
        Diagnosis::within(self.shared(), network)
    }
}

impl Diagnosis {
    pub(crate) fn of(shared: &Shared) -> Self {
        Self::within(shared, &Network::default())
    }

    /// Like [`Diagnosis::of`], for a host that knows the links between the others.
    pub(crate) fn within(shared: &Shared, network: &Network) -> Self {
        let stopped = shared.stop_reason().as_ref().map(ToString::to_string);
        if let Some(reason) = stopped {
            return Self::of_stopped(reason);
        }

        let now = shared.clock.now();
        let mut problems = shared.problems.list();
        problems.extend(memory_problem(&shared.meters.memory.usage()));
        // The audit is locked before the published status.
        let awaits_comparison = shared.audit().is_some_and(|audit| audit.read(Audit::is_unready));
        let knows_leader = shared.leadership() != Leadership::Unknown;
        shared.published(|published| {
            let progress = &published.progress;
            let is_overdue = |since| progress.limit.is_some_and(|limit| now.since(since) > limit);
            let leader = match progress.leaderless_since {
                Some(since) if is_overdue(since) => LeaderContact::Lost,
                _ if knows_leader => LeaderContact::Connected,
                _ => LeaderContact::Electing,
            };

            add_disk_problems(published, &mut problems);
            if shared.is_disk_low() {
                let cause = "snapshots will not fit on the disk if the state grows";
                problems.push(Problem::warning(
                    "disk_low",
                    cause,
                    "enlarge the volume, or delete data through the service, never its files",
                ));
            }
            problems.extend(delay(shared, published, is_overdue));
            add_warnings(published, &mut problems);
            problems.extend(bottlenecks::problems(published, shared.applied()));

            let own = published.status.replica;
            let is_live = |id| progress.live_peers.contains(&id);
            let needs = published
                .memberships
                .iter()
                .map(|(_, known)| Need::of(own, known, is_live, network));
            let mut members = published.membership.members();
            let is_missing = |member: &&Member| member.id != own && !is_live(member.id);
            let newest =
                published.memberships.last().filter(|_| leader != LeaderContact::Connected);
            let is_heard = |id| id == own || progress.heard_peers.contains(&id);
            let is_current = progress.pace == Pace::Current
                && published.snapshots.receiving.is_none()
                && !shared.is_incomplete();
            Self {
                problems,
                leader,
                hears_quorum: published
                    .memberships
                    .iter()
                    .all(|(_, known)| has_quorum(known, is_heard)),
                is_caught_up: is_current && !awaits_comparison,
                catch_up_progress: (!is_current)
                    .then(|| bottlenecks::catch_up_progress(published, shared.applied())),
                is_stopped: false,
                missing: published.membership.members().filter(is_missing).map(host_of).collect(),
                are_missing_on_their_way: members.all(|member| {
                    !is_missing(&member) || is_on_its_way(member.id, published, network)
                }),
                need: needs.max().unwrap_or(Need::Spare),
                last_voters: newest.map(|(_, membership)| {
                    (membership.epoch(), membership.voters().iter().map(host_of).collect())
                }),
            }
        })
    }

    /// Describes a replica that has stopped or could not start.
    pub(crate) fn of_stopped(reason: String) -> Self {
        Self {
            problems: vec![
                Problem::unready("stopped", reason, "fix the cause and restart this node")
                    .quoting_data(),
            ],
            leader: LeaderContact::Lost,
            hears_quorum: false,
            is_caught_up: false,
            catch_up_progress: None,
            is_stopped: true,
            missing: Vec::new(),
            are_missing_on_their_way: false,
            need: Need::Spare,
            last_voters: None,
        }
    }
}

/// Returns whether the voters that count can both elect a leader and commit.
pub(crate) fn has_quorum(membership: &Membership, counts: impl Fn(ReplicaId) -> bool) -> bool {
    is_quorum(membership.quorums(), membership.voters_where(counts))
}

/// Returns whether a member that is missed runs, or is being replaced by one that does.
fn is_on_its_way(member: ReplicaId, published: &Published, network: &Network) -> bool {
    let status = &published.status;
    let is_linked = |id| id == status.replica || status.connected_peers.contains(&id);
    // A joiner links only to the members that it knows, and learns of later ones as it catches up.
    let reaches_leader =
        |id| status.leader.is_some_and(|of| network.links.works(id, of.leader()) == Some(true));

    is_linked(member)
        || published.membership.joining().iter().any(|joining| {
            (joining.id == member || joining.replaces == Some(member))
                && (is_linked(joining.id) || reaches_leader(joining.id))
        })
}

fn memory_problem(usage: &MemoryUsage) -> Option<Problem> {
    let (name, effect) = if usage.is_low {
        ("memory_low", "memory is low, so commands that add data are refused")
    } else if usage.is_filling() {
        ("memory_filling", "memory will soon be low")
    } else {
        return None;
    };

    let data = usage.data_bytes >> 20;
    let quota = usage.quota_bytes? >> 20;
    let resident =
        usage.resident_bytes.map(|bytes| format!(", and the process {} MiB", bytes >> 20));
    let resident = resident.unwrap_or_default();
    Some(Problem::warning(
        name,
        format!("{effect}: the data takes {data} of its {quota} MiB{resident}"),
        "delete data, or raise the memory limit, and `host.memory_quota_bytes` if it is set",
    ))
}

fn add_disk_problems(published: &Published, problems: &mut Vec<Problem>) {
    if published.disk_space == DiskSpace::Full {
        let cause = "the log has no space for commands";
        let remedy = "free space or inodes, or enlarge the volume";
        problems.push(Problem::unready("disk_full", cause, remedy));
    }
    if published.progress.is_disk_stalled {
        let cause = "a write to the log has not returned within `disk_stall`";
        problems.push(Problem::unready("disk_stalled", cause, "check the disk and its load"));
    }

    if let Some((first, last)) = published.status.repairing {
        problems.push(Problem::unready(
            "log_repair",
            format!("slots {} to {} of the log are damaged", first.number(), last.number()),
            "keep the other members running until they are repaired, and check the disk",
        ));
    }
}

/// Returns the most specific reason why requests take longer than their timeout, if they do.
fn delay(
    shared: &Shared,
    published: &Published,
    is_overdue: impl Fn(Time) -> bool,
) -> Option<Problem> {
    let applied = shared.applied();
    let progress = &published.progress;
    // A first copy of the state is one long call, and a restart would only begin it again.
    let is_copying = applied == Slot::ZERO
        && (published.snapshots.receiving.is_some() || published.status.trimmed > applied);
    if !is_copying && shared.call_started().is_some_and(&is_overdue) {
        Some(Problem::unready(
            "apply_stuck",
            format!("a call of the state machine after {applied} has exceeded `request_timeout`"),
            "look for blocking work in a command, query or snapshot, and restart this node if it lasts",
        ))
    } else if !published.is_quiescent && is_overdue(published.at) {
        Some(Problem::unready(
            "driver_stuck",
            "the replica's task has not run within `request_timeout`",
            "check the CPU load, and look for code that blocks the runtime's threads",
        ))
    } else if progress.pace == Pace::Behind && progress.leaderless_since.is_none() {
        Some(Problem::unready(
            "behind",
            format!(
                "the state is more than `request_timeout` behind the log: {}",
                bottlenecks::catch_up_progress(published, applied)
            ),
            "if it does not catch up, check this node's disk, network and CPU, and that a peer has \
             an intact state to copy",
        ))
    } else {
        None
    }
}

fn add_warnings(published: &Published, problems: &mut Vec<Problem>) {
    if let Some((peer, mismatch)) = published.mismatches.first() {
        let remedy = "give all members the same settings";
        problems.push(Problem::warning("settings_mismatch", format!("{peer}: {mismatch}"), remedy));
    }
    if let Some(alarm) = published.clock.alarm() {
        problems.push(Problem::warning("clock", alarm, "correct the clock that is wrong"));
    }

    if published.comparison.history.is_some() {
        problems.push(Problem::warning(
            "history_conflict",
            "another member has committed different values",
            "start all members, so that the one in the minority stops",
        ));
    }
}
