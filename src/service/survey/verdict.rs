//! Decides from the members' reports whether the cluster is healthy, without I/O.

use paxos_core::ids::ReplicaId;
use paxos_core::output::Role;

use crate::base::problem::Problem;
use crate::operations::admin::{ClusterReport, ClusterState, HealthReport, SurveyedMember};

/// The problems with which a quorum cannot rely on a member.
const DISABLING_PROBLEMS: [&str; 7] =
    ["stopped", "stopping", "disk_full", "disk_stalled", "driver_stuck", "log_repair", "behind"];

/// Returns the report of a node that has no replica.
pub(super) fn waiting(health: &HealthReport) -> ClusterReport {
    let (state, summary) = match health.problems.first().filter(|_| health.live) {
        Some(problem) => (ClusterState::Waiting, problem.to_string()),
        None => (ClusterState::Unavailable, "this node has stopped".to_owned()),
    };

    ClusterReport {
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
    }
}

/// Returns whether a member counts toward a quorum.
pub(super) fn can_vote(member: &SurveyedMember) -> bool {
    let Some(report) = &member.report else { return member.is_connected };
    !report.health.problems.iter().any(is_disabling)
}

/// A problem whose cause names groups leaves the host's other votes intact, unless it is the disk's.
fn is_disabling(problem: &Problem) -> bool {
    let is_of_host = !problem.cause.starts_with("group") || problem.name.starts_with("disk");
    problem.is_unready() && is_of_host && DISABLING_PROBLEMS.contains(&problem.name.as_str())
}

/// Fills in the leader, the state and the summary.
pub(super) fn judge(mut report: ClusterReport) -> ClusterReport {
    report.leader = leader(&report.members);
    let silent = names(&report, |member| member.silence.is_some());
    let unready = names(&report, |member| member.silence.is_none() && !member.is_ready());

    let mut findings = Vec::new();
    findings.extend(silent.map(|names| format!("no answer from {names}")));
    findings.extend(unready.map(|names| format!("not ready: {names}")));
    if findings.is_empty() && !report.troubled_groups.is_empty() {
        findings.push("some groups need attention".to_owned());
    }

    let has_lost_group = report.troubled_groups.iter().any(|group| group.is_unavailable);
    let outage = match (report.leader, report.tolerates) {
        (None, Some(_)) => Some("there is no leader"),
        (Some(_), tolerates) if report.groups > 0 && (tolerates.is_none() || has_lost_group) => {
            Some("some groups have no quorum")
        }
        (_, None) => Some("the cluster has no quorum"),
        (Some(_), Some(_)) if !report.members.iter().any(SurveyedMember::is_ready) => {
            Some("no member serves")
        }
        (Some(_), Some(_)) => None,
    };

    (report.state, report.summary) = if let Some(outage) = outage {
        findings.insert(0, outage.to_owned());
        (ClusterState::Unavailable, findings.join("; "))
    } else if findings.is_empty() {
        (ClusterState::Healthy, all_ready(&report.members))
    } else {
        (ClusterState::Degraded, findings.join("; "))
    };
    report
}

/// Returns the leader with the highest ballot, unless it is down or denies it.
fn leader(members: &[SurveyedMember]) -> Option<ReplicaId> {
    let statuses = members.iter().filter_map(|member| Some(&member.report.as_ref()?.status));
    let running = statuses.filter(|status| status.stopped.is_none());
    let leader = running.filter_map(|status| status.ballot).max()?.leader();

    let member = members.iter().find(|member| member.id == leader)?;
    let leads = match &member.report {
        Some(report) => report.status.role == Role::Leader && report.status.stopped.is_none(),
        None => member.is_connected,
    };
    leads.then_some(leader)
}

/// Names the selected members, if there are any.
fn names(report: &ClusterReport, is_selected: fn(&SurveyedMember) -> bool) -> Option<String> {
    let selected = report.members.iter().filter(|member| is_selected(member));
    let numbers: Vec<_> = selected.map(|member| member.id.number().to_string()).collect();
    let noun = if numbers.len() == 1 { "replica" } else { "replicas" };
    (!numbers.is_empty()).then(|| format!("{noun} {}", numbers.join(", ")))
}

fn all_ready(members: &[SurveyedMember]) -> String {
    let mut reports = members.iter().filter_map(|member| member.report.as_ref());
    let has_warnings = reports.any(|report| !report.health.problems.is_empty());
    let warnings = if has_warnings { ", with warnings" } else { "" };
    match members.len() {
        1 => format!("the only member is ready{warnings}"),
        count => format!("all {count} members are ready{warnings}"),
    }
}
