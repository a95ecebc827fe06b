//! `status`: shows a table of the nodes, followed by notes. Alarms start with `!`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos::core::message::Connectivity;
use paxos::core::port::DiskSpace;
use paxos::operations::admin::{Answer, Request, StatusReport};
use paxos::operations::status::Role;
use paxos::storage::report::Table;
use paxos::types::cluster::{Ballot, GroupId, ReplicaId, Slot};
use serde_json::json;

use crate::args::{ManyNodes, in_group};
use crate::ask::{self, RequestError};
use crate::links::link_notes;
use crate::outcome::{Failure, print_line};
use crate::{cluster, nodes};

/// The status age that raises an alarm. It is far above any reasonable heartbeat interval.
const STALE_STATUS_AGE: Duration = Duration::from_secs(5);

/// In the column `behind`, for a member that has yet to get the state of a restored cluster.
pub(crate) const COPYING: &str = "copying";

/// One node's answer to a status request.
struct NodeAnswer {
    socket: PathBuf,
    report: Result<Box<StatusReport>, RequestError>,
}

/// Asks the nodes for their status. Leaves out those that do not run the group, unless none does.
fn ask_all(target: &ManyNodes) -> Result<Vec<NodeAnswer>, Failure> {
    let sockets = nodes::sockets(target)?;
    let answers = ask::all(&sockets, &in_group(target.group, Request::Status), target.timeout);
    let of = |(socket, answer): (PathBuf, Result<Answer, RequestError>)| {
        let report = answer.and_then(|answer| {
            let Answer::Status(report) = answer else {
                return Err(ask::unexpected(&socket));
            };
            Ok(report)
        });
        NodeAnswer { socket, report }
    };

    let mut answered: Vec<_> = sockets.into_iter().zip(answers).map(of).collect();
    if answered.iter().any(|one| one.report.is_ok()) {
        answered.retain(|one| !matches!(one.report, Err(RequestError::NoReplica(_))));
    }
    Ok(answered)
}

pub(crate) fn run(target: &ManyNodes, is_cluster: bool) -> Result<(), Failure> {
    if is_cluster || cluster::is_implied(target) {
        return cluster::status(target);
    }

    let answered = ask_all(target)?;
    // A node of the low-level API cannot ask the others.
    if let [NodeAnswer { socket, report: Ok(_) }] = &answered[..]
        && !target.json
        && target.group.is_none()
        && let Ok(report) = cluster::survey(socket, target.timeout)
    {
        cluster::print_status(&report);
        return Ok(());
    }

    let reports: Vec<_> = answered.iter().filter_map(|one| one.report.as_ref().ok()).collect();
    if target.json {
        print_line(json!({ "nodes": answered.iter().map(as_json).collect::<Vec<_>>() }));
    } else if !reports.is_empty() {
        print_line(table(&answered));
        for note in notes(&answered, target.group) {
            print_line(note);
        }
    }

    if reports.is_empty() {
        return Err(ask::combine_errors(answered.into_iter().map(|one| one.report).collect()));
    }

    let silent = answered.len() - reports.len();
    if silent > 0 {
        return Err(Failure::Failed(format!(
            "{silent} of {} nodes did not answer",
            answered.len()
        )));
    }
    Ok(())
}

fn as_json(one: &NodeAnswer) -> serde_json::Value {
    let node = one.socket.display().to_string();
    match &one.report {
        Ok(report) => json!({ "node": node, "status": report }),
        Err(error) => {
            let reason = error.to_string();
            json!({ "node": node, "error": { "code": error.code(), "reason": reason } })
        }
    }
}

/// Queries the given nodes, and returns the socket and status of the leader, or else of a node that
/// forwards requests to it.
pub(crate) fn find_leader(target: &ManyNodes) -> Result<(PathBuf, StatusReport), Failure> {
    let answered = ask_all(target)?;
    if answered.iter().all(|one| one.report.is_err()) {
        return Err(ask::combine_errors(answered.into_iter().map(|one| one.report).collect()));
    }
    if let Some((socket, report)) = leader(&answered) {
        return Ok((socket.to_owned(), report.clone()));
    }

    for one in &answered {
        if let Ok(report) = &one.report
            && report.forwards
            && report.leader.is_some()
        {
            return Ok((one.socket.clone(), (**report).clone()));
        }
    }

    let known = answered.iter().filter_map(|one| one.report.as_ref().ok()?.ballot).max();
    let mut reports = answered.iter().filter_map(|one| one.report.as_ref().ok());
    let reaches_quorum = reports.any(|report| report.connectivity == Connectivity::Quorum);
    Err(Failure::Failed(match known.map(Ballot::leader) {
        Some(leader) => format!(
            "{leader} leads but is not among the nodes that answered: pass its socket, and check \
             that it is running"
        ),
        None if reaches_quorum => {
            "there is no leader, although a majority answers: try again after the election"
                .to_owned()
        }
        None => "no majority of the voters answers, so nothing can be changed: start the missing \
                 ones. If they are gone for good, see `paxosctl recover`"
            .to_owned(),
    }))
}

/// Returns the node with the highest ballot among those that claim to lead.
fn leader(answered: &[NodeAnswer]) -> Option<(&Path, &StatusReport)> {
    let reports = answered
        .iter()
        .filter_map(|one| one.report.as_ref().ok().map(|report| (one.socket.as_path(), &**report)));
    reports
        .filter(|(_, report)| report.role == Role::Leader && report.stopped.is_none())
        .max_by_key(|(_, report)| report.ballot)
}

fn table(answered: &[NodeAnswer]) -> Table {
    let mut table = Table::new(&[
        "replica",
        "role",
        "leader",
        "ballot",
        "epoch",
        "committed",
        "applied",
        "behind",
        "peers",
        "disk",
        "up",
        "node",
    ]);

    let reports: Vec<_> = answered.iter().filter_map(|one| one.report.as_ref().ok()).collect();
    // A single follower's status does not show how far behind it is.
    let is_comparable = leader(answered).is_some() || reports.len() > 1;
    // The directories of a restored cluster may lie beside those of the former one.
    let committed = |own: &StatusReport| {
        let peers = reports.iter().filter(|report| report.cluster == own.cluster);
        peers.map(|report| report.committed).max().filter(|_| is_comparable)
    };
    for one in answered {
        let node = one.socket.display().to_string();
        if let Ok(report) = &one.report {
            table.row(row(report, committed(report), node));
            continue;
        }

        let is_waiting = matches!(one.report, Err(RequestError::Waiting(_)));
        let role = if is_waiting { "waiting" } else { "no answer" };
        let mut cells = vec!["?".to_owned(), role.to_owned()];
        cells.resize(11, "-".to_owned());
        cells.push(node);
        table.row(cells);
    }
    table
}

fn row(report: &StatusReport, committed: Option<Slot>, node: String) -> [String; 12] {
    let role = match &report.stopped {
        Some(_) => "stopped".to_owned(),
        None => report.role.to_string(),
    };

    let others = report.voters.len() + report.observers.len();
    let room = match report.room {
        DiskSpace::Ample if report.slow_write.is_some() => "slow",
        DiskSpace::Ample => "ok",
        DiskSpace::Full => "full",
    };

    [
        report.replica.number().to_string(),
        role,
        report.leader.map_or("-".to_owned(), |leader| leader.number().to_string()),
        report.ballot.map_or("-".to_owned(), |ballot| ballot.to_string()),
        report.epoch.number().to_string(),
        report.committed.number().to_string(),
        report.applied.number().to_string(),
        committed.map_or("-".to_owned(), |slot| {
            report.slots_behind(slot).map_or(COPYING.to_owned(), |slots| slots.to_string())
        }),
        format!("{}/{}", report.connected.len(), others.saturating_sub(1)),
        room.to_owned(),
        format_duration(report.uptime),
        node,
    ]
}

/// Formats a duration with at most two units, such as `1h05m`.
pub(crate) fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// Returns the notes and alarms that follow the table.
fn notes(answered: &[NodeAnswer], group: Option<GroupId>) -> Vec<String> {
    let reports = || answered.iter().filter_map(|one| one.report.as_ref().ok());
    let mut notes = Vec::new();
    let clusters: BTreeSet<_> =
        reports().map(|report| format!("{}, {}", report.cluster, report.group)).collect();
    if clusters.len() > 1 {
        let all: Vec<_> = clusters.into_iter().collect();
        notes.push(format!("! these nodes belong to different clusters: {}", all.join("; ")));
    } else {
        notes.extend(clusters.into_iter().map(|cluster| format!("cluster {cluster}")));
        let versions = reports().map(|report| (report.replica, &*report.release));
        notes.extend(grouped_notes("version", versions));
        let builds =
            reports().filter_map(|report| Some((report.replica, report.build.as_deref()?)));
        notes.extend(grouped_notes("build", builds));
        notes.extend(link_notes(reports().map(|report| &**report)));
        notes.extend(cluster_notes(answered));
    }

    notes.extend(reports().flat_map(|report| node_notes(report, group, |_| false)));
    for one in answered {
        if let Err(error) = &one.report {
            notes.push(format!("! {error}"));
        }
    }
    notes
}

/// Returns one line for each value, such as a version, with the nodes that have it.
pub(crate) fn grouped_notes<'a>(
    name: &str,
    nodes: impl Iterator<Item = (ReplicaId, &'a str)>,
) -> Vec<String> {
    let mut by_value = BTreeMap::<_, Vec<_>>::new();
    for (id, value) in nodes {
        by_value.entry(value).or_default().push(id.to_string());
    }
    by_value.iter().map(|(value, ids)| format!("{name} {value}: {}", ids.join(", "))).collect()
}

fn cluster_notes(answered: &[NodeAnswer]) -> Vec<String> {
    let reports = answered.iter().filter_map(|one| one.report.as_deref().ok());
    let reports: Vec<&StatusReport> = reports.collect();
    let leads = |report: &&&StatusReport| report.role == Role::Leader && report.stopped.is_none();
    let leading = reports.iter().filter(leads).count();
    let known = reports.iter().filter_map(|report| report.ballot).max();
    let mut notes = vec![match (known.map(Ballot::leader), leading) {
        (None, _) => {
            "! no leader: too few voters are up and connected, or an election is in progress"
                .to_owned()
        }
        (Some(leader), 1) => format!("{leader} leads"),
        (Some(leader), 0) => format!("{leader} leads, according to the nodes that answered"),
        (Some(leader), _) => format!(
            "{leader} leads; any other node shown as leader has a lower ballot, cannot commit, and \
             will step down"
        ),
    }];

    let newest = reports.iter().max_by_key(|report| report.epoch);
    notes.extend(newest.and_then(|newest| raise_hint(newest, &reports)));

    let members = newest.iter().flat_map(|report| report.voters.iter().chain(&report.observers));
    for id in members {
        // A joiner links only to the members that it knows, and learns of later ones as it catches up.
        let is_unknown = |peer| {
            let lacks = |one, other| {
                let report = reports.iter().find(|report| report.replica == one);
                report
                    .is_some_and(|of| !of.voters.contains(&other) && !of.observers.contains(&other))
            };
            lacks(peer, *id) || lacks(*id, peer)
        };
        notes.extend(disconnected_alarm(*id, &reports, is_unknown));
        // If a node did not answer, it may be this member.
        let asked = reports.iter().any(|report| report.replica == *id);
        if !asked && answered.len() == reports.len() {
            notes.push(format!("{id} was not asked: pass its socket too"));
        }
    }
    notes
}

/// Suggests raising the level if every member answered and supports a higher one.
fn raise_hint(newest: &StatusReport, reports: &[&StatusReport]) -> Option<String> {
    let mut members = newest.voters.iter().chain(&newest.observers);
    let all = members.all(|id| reports.iter().any(|report| report.replica == *id));
    let known = reports.iter().map(|report| report.known.machine).min().filter(|_| all)?;
    let raised = reports.iter().map(|report| report.level.machine).max()?;
    let group = newest.group.number();
    let option = if group == 0 { String::new() } else { format!(" --group {group}") };
    (known > raised).then(|| {
        format!(
            "every member supports level {known}, but the log is at level {raised}: \
             run paxosctl raise --level {known}{option} DIR"
        )
    })
}

/// Returns an alarm if any running node is not connected to member `id`, unless that `is_expected`.
pub(crate) fn disconnected_alarm(
    id: ReplicaId,
    reports: &[&StatusReport],
    is_expected: impl Fn(ReplicaId) -> bool,
) -> Option<String> {
    let running = reports.iter().filter(|report| report.replica != id && report.stopped.is_none());
    let disconnected =
        running.filter(|report| !report.connected.contains(&id) && !is_expected(report.replica));
    let disconnected: Vec<_> = disconnected.map(|report| report.replica.to_string()).collect();
    (!disconnected.is_empty())
        .then(|| format!("! {id} is not connected to {}", disconnected.join(", ")))
}

/// Returns a node's notes. It raises no alarm about the links of a member that `is_in_transition`.
pub(crate) fn node_notes(
    report: &StatusReport,
    group: Option<GroupId>,
    is_in_transition: impl Fn(ReplicaId) -> bool,
) -> Vec<String> {
    let id = report.replica;
    let mut notes = Vec::new();
    if let Some(reason) = &report.stopped {
        notes.push(format!("! {id} has stopped: {reason}"));
        return notes;
    }

    if report.age > STALE_STATUS_AGE {
        let age = format_duration(report.age);
        notes.push(format!(
            "! {id}: its driver task has not run for {age}: it is overloaded or stuck"
        ));
    }

    if report.room == DiskSpace::Full {
        notes.push(format!("! {id} has no disk space for new commands: free some space"));
    }

    if report.connectivity == Connectivity::Partial && !is_in_transition(id) {
        let remedy = match group.map(GroupId::number) {
            None | Some(0) => "see paxosctl recover --help".to_owned(),
            Some(group) => format!("save its state with paxosctl export --as-is --group {group}"),
        };
        notes.push(format!(
            "! {id} cannot reach a quorum: check the other voters and the network; if a majority is \
             permanently lost, {remedy}"
        ));
    }

    for mismatch in &report.disagreeing {
        let peer = mismatch.peer;
        let what = &mismatch.what;
        notes.push(format!(
            "! {id} ignores {peer}, which {what}: one of the two must be reformatted, which \
             loses the writes that only its side has"
        ));
    }

    if let Some(lost) = &report.repairing {
        notes.push(format!(
            "! {id} is repairing slots {} to {}, which its disk lost: keep a majority of the \
             other replicas running, and check the disk",
            lost.first.number(),
            lost.last.number()
        ));
    }

    if let Some(conflict) = &report.history_conflict {
        notes.push(format!(
            "! {id} and {} committed different values at {} or earlier: replace the one that \
             disagrees with the majority, and keep its directory",
            conflict.peer, conflict.slot
        ));
    }

    for mismatch in &report.mismatches {
        notes.push(format!(
            "! {id} and {} have conflicting settings: {}",
            mismatch.peer, mismatch.what
        ));
    }

    if let Some(alarm) = report.clock.as_ref().and_then(|clock| clock.alarm.as_ref()) {
        notes.push(format!("! {id}: {alarm}"));
    }
    for flow in report.flows.iter().filter(|flow| flow.probed && !is_in_transition(flow.peer)) {
        notes.push(format!("! {} does not keep up with {id}, or is unreachable", flow.peer));
    }

    if let Some(to) = report.transferring {
        notes.push(format!("{id} is transferring leadership to {to}"));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_which_nodes_run_each_version() {
        let nodes = [(1, "0.1.5"), (2, "0.1.0"), (3, "0.1.5")];
        assert_eq!(
            grouped_notes(
                "version",
                nodes.map(|(id, version)| (ReplicaId::new(id), version)).into_iter()
            ),
            ["version 0.1.0: replica 2", "version 0.1.5: replica 1, replica 3"]
        );
    }

    #[test]
    fn formats_durations_with_at_most_two_units() {
        for (seconds, text) in
            [(0, "0s"), (59, "59s"), (61, "1m01s"), (3660, "1h01m"), (90_000, "1d01h")]
        {
            assert_eq!(format_duration(Duration::from_secs(seconds)), text);
        }
    }
}
