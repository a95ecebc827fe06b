//! `status` and `health` for the whole cluster, from one node's survey.

use std::path::Path;
use std::time::Duration;

use paxos::core::port::DiskSpace;
use paxos::operations::admin::{
    Answer, ClusterEvent, ClusterReport, ClusterState, NodeReport, Request, StatusReport,
    SurveyedMember,
};
use paxos::storage::report::Table;
use serde_json::json;

use crate::args::ManyNodes;
use crate::ask::{self, RequestError};
use crate::links::link_notes;
use crate::outcome::{Failure, print_line};
use crate::status::{COPYING, disconnected_alarm, format_duration, grouped_notes, node_notes};
use crate::{health, nodes};

pub(crate) fn is_implied(target: &ManyNodes) -> bool {
    target.nodes.is_empty() && target.group.is_none()
}

pub(crate) fn survey(node: &Path, timeout: Duration) -> Result<ClusterReport, RequestError> {
    let Answer::Cluster(report) = ask::one(node, Request::Survey, timeout)? else {
        return Err(ask::unexpected(node));
    };
    if report.members.is_empty() { Err(RequestError::Waiting(report.summary)) } else { Ok(*report) }
}

/// Returns the survey of the first node that can make one.
fn survey_through_any(target: &ManyNodes) -> Result<ClusterReport, Failure> {
    let mut failures = Vec::new();
    for node in nodes::sockets(target)? {
        match survey(&node, target.timeout) {
            Ok(report) => return Ok(report),
            failure => failures.push(failure),
        }
    }
    Err(ask::combine_errors(failures))
}

pub(crate) fn status(target: &ManyNodes) -> Result<(), Failure> {
    let report = survey_through_any(target)?;
    if target.json {
        print_line(json!(report));
    } else {
        print_status(&report);
    }

    match report.members.iter().filter(|member| member.silence.is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::Failed(format!(
            "{count} of {} members did not answer",
            report.members.len()
        ))),
    }
}

pub(crate) fn health(target: &ManyNodes) -> Result<(), Failure> {
    let mut report = survey_through_any(target)?;
    if target.json {
        print_line(json!(report));
    } else {
        drop_advice_on_arriving_members(&mut report.members);
        print_line(verdict(&report));
        report.members.iter().for_each(print_health);
    }

    let is_ready = report.members.iter().all(SurveyedMember::is_ready);
    if is_ready && report.state != ClusterState::Unavailable {
        Ok(())
    } else {
        Err(Failure::Failed(report.summary))
    }
}

/// A node knows only that a peer is missing, and advises to start or replace it. The survey also knows
/// whether that has been done.
fn drop_advice_on_arriving_members(members: &mut [SurveyedMember]) {
    let are_all_coming = members.iter().any(is_in_transition)
        && members.iter().all(|member| member.is_ready() || is_in_transition(member));
    if are_all_coming {
        for report in members.iter_mut().filter_map(|member| member.report.as_mut()) {
            report.health.problems.retain(|problem| problem.name != "members_missing");
        }
    }
}

fn print_health(member: &SurveyedMember) {
    let SurveyedMember { id, address, .. } = member;
    if let Some(report) = &member.report {
        return health::print_report(address, &report.health);
    }

    let since = absence(member).map_or_default(|time| format!(", {time}"));
    let reason = member.silence.as_deref().unwrap_or_default();
    print_line(format_args!("{}: {id} at {address}{since}\n  {reason}", silent_state(member)));
}

fn silent_state(member: &SurveyedMember) -> &'static str {
    match member.replaced_by {
        Some(_) => "being replaced",
        None if member.is_starting => "starting",
        None => "no answer",
    }
}

/// Returns whether a member starts, joins, leaves or makes its links, and so lacks some for now.
fn is_in_transition(member: &SurveyedMember) -> bool {
    member.is_starting
        || member.awaits_copy
        || member.replaced_by.is_some()
        || member.links.iter().any(|link| link.is_pending)
}

fn verdict(report: &ClusterReport) -> String {
    let state = match report.state {
        ClusterState::Healthy => "healthy:",
        ClusterState::Unavailable => "unavailable:",
        ClusterState::Degraded | ClusterState::Waiting | _ => "degraded: the cluster serves;",
    };
    let tolerance = match report.tolerates {
        None => String::new(),
        Some(0) => "; it survives no further failure".to_owned(),
        Some(1) => "; it survives 1 failure".to_owned(),
        Some(count) => format!("; it survives {count} failures"),
    };
    let is_estimate = report.is_uncertain && report.tolerates.is_some();
    let doubt = if is_estimate { ", as far as this node can tell" } else { "" };
    format!("{state} {}{tolerance}{doubt}", report.summary)
}

fn absence(member: &SurveyedMember) -> Option<String> {
    // The absence includes the time before a start or a replacement began.
    let absence = member.absence.filter(|_| !member.is_starting && member.replaced_by.is_none())?;
    let bound = if absence.is_lower_bound { "at least " } else { "" };
    Some(format!("down {bound}{}", format_duration(absence.duration)))
}

fn event_line(event: &ClusterEvent) -> String {
    let cause = event.cause.as_ref().map_or_default(|cause| format!(" ({cause})"));
    format!("{} ago: {}{cause}", format_duration(event.age), event.what)
}

pub(crate) fn print_status(report: &ClusterReport) {
    let mut table = Table::new(&[
        "replica",
        "role",
        "address",
        "version",
        "build",
        "level",
        "behind",
        "round trip",
        "disk",
        "memory",
        "up",
        "problems",
    ]);
    for member in &report.members {
        table.row(row(member, report).map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }

    print_line(table);
    print_line(verdict(report));
    notes(report).into_iter().for_each(print_line);
    report.events.iter().map(event_line).for_each(print_line);
}

fn row(member: &SurveyedMember, cluster: &ClusterReport) -> [Option<String>; 12] {
    let report = member.report.as_deref();
    let role = match report {
        _ if member.silence.is_some() => silent_state(member).to_owned(),
        Some(report) if report.status.stopped.is_some() => "stopped".to_owned(),
        Some(report) => report.status.role.to_string(),
        None if cluster.leader == Some(member.id) => "leader".to_owned(),
        None if member.is_voter => "follower".to_owned(),
        None => "observer".to_owned(),
    };
    let is_copying = member.awaits_copy && report.is_some();
    let problems = report.map(|report| {
        let names: Vec<_> = report.health.problems.iter().map(|problem| &*problem.name).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(",") }
    });

    [
        Some(member.id.number().to_string()),
        Some(role),
        Some(member.address.clone()),
        version(member).map(str::to_owned),
        report.and_then(|report| report.status.build.clone()),
        member.known.map(|known| known.machine.to_string()),
        member
            .behind
            .map(|slots| slots.to_string())
            .or_else(|| is_copying.then(|| COPYING.to_owned())),
        member.round_trip_us.map(|micros| format!("{}.{} ms", micros / 1000, micros % 1000 / 100)),
        report.map(disk),
        report.and_then(|report| report.memory_bytes).map(format_bytes),
        report.map(|report| format_duration(report.status.uptime)).or_else(|| absence(member)),
        problems,
    ]
}

fn version(member: &SurveyedMember) -> Option<&str> {
    member.report.as_ref().map(|report| &*report.status.release)
}

fn disk(report: &NodeReport) -> String {
    let free = report.disk_free_bytes.map(|bytes| format!("{} free", format_bytes(bytes)));
    match (report.status.room, report.status.slow_write) {
        (DiskSpace::Full, _) => "full".to_owned(),
        (DiskSpace::Ample, Some(_)) => format!("slow, {}", free.as_deref().unwrap_or("not full")),
        (DiskSpace::Ample, None) => free.unwrap_or_else(|| "ok".to_owned()),
    }
}

fn format_bytes(bytes: u64) -> String {
    match bytes >> 20 {
        mebibytes @ ..10_240 => format!("{mebibytes} MiB"),
        mebibytes => format!("{} GiB", mebibytes >> 10),
    }
}

/// Returns the notes and alarms that follow the table.
fn notes(report: &ClusterReport) -> Vec<String> {
    let answered = || report.members.iter().filter_map(|member| member.report.as_deref());
    let statuses: Vec<&StatusReport> = answered().map(|node| &node.status).collect();
    let level = statuses.iter().map(|status| status.level.machine).max().unwrap_or_default();
    let versions = report.members.iter().filter_map(|member| Some((member.id, version(member)?)));

    let mut notes = Vec::new();
    let name = report.name.as_ref().map_or_default(|name| format!(" ({name})"));
    notes
        .extend(report.cluster.map(|cluster| format!("cluster {cluster}{name}, at level {level}")));
    notes.extend(grouped_notes("version", versions));
    let transports =
        answered().filter_map(|node| Some((node.status.replica, node.transport.as_deref()?)));
    let transports = grouped_notes("transport", transports);
    if transports.len() > 1 {
        notes.extend(transports);
    }
    notes.extend(link_notes(statuses.iter().copied()));
    notes.extend(report.leader.map(|leader| format!("{leader} leads")));
    let drained = answered().filter(|node| node.is_drained).map(|node| node.status.replica);
    notes.extend(drained.map(|id| format!("{id} is drained, until paxosctl undrain or a restart")));

    let known = report.members.iter().map(|member| member.known.map(|known| known.machine)).min();
    if let Some(known) = known.flatten().filter(|known| *known > level) {
        notes.push(format!(
            "every member supports level {known}, but the log is at level {level}: \
             run paxosctl raise --level {known} DIR"
        ));
    }

    for member in &report.members {
        let is_pending = |peer| member.links.iter().any(|link| link.to == peer && link.is_pending);
        match &member.silence {
            // The verdict names it.
            Some(_) if member.is_starting || member.replaced_by.is_some() => {}
            Some(reason) => notes.push(format!("! {} does not answer: {reason}", member.id)),
            None => notes.extend(disconnected_alarm(member.id, &statuses, is_pending)),
        }
    }
    let is_excused = |id| report.members.iter().any(|of| of.id == id && is_in_transition(of));
    notes.extend(statuses.iter().flat_map(|status| node_notes(status, None, is_excused)));
    if answered().any(|node| !node.health.problems.is_empty()) {
        notes.push(
            "paxosctl health --cluster gives the causes and remedies of the problems".to_owned(),
        );
    }
    notes
}
