//! Draws the facts for a verdict from the members' reports, without I/O.

use std::collections::BTreeSet;

use paxos_core::ids::ReplicaId;
use paxos_core::output::Role;

use crate::base::links::Links;
use crate::base::problem::Problem;
use crate::operations::admin::{
    ClusterReport, ClusterState, HealthReport, LinkReport, SurveyedMember, TroubledGroup,
};
use crate::service::protocol::own_report::{OwnReport, TROUBLED_GROUPS_MAX};
use crate::service::survey::tolerance::Tolerance;
use crate::service::survey::verdict::{Facts, OtherGroups};
use crate::service::survey::{events, picture};

/// The problems with which a quorum cannot rely on a member.
const DISABLING_PROBLEMS: [&str; 7] =
    ["stopped", "stopping", "disk_full", "disk_stalled", "driver_stuck", "log_repair", "behind"];
/// These concern the whole host, whichever group has them.
const DISK_PROBLEMS: [&str; 2] = ["disk_full", "disk_stalled"];
/// With these, some replica may be far behind, even if they are only warnings.
const LAGGING_PROBLEMS: [&str; 4] =
    ["group_no_leader", "replicas_blocked", "state_damaged", "state_incomplete"];

pub(super) enum Reply {
    Report(Box<OwnReport>),
    EarlierRelease,
    Silence(String),
}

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
        name: None,
        is_uncertain: false,
        events: Vec::new(),
    }
}

/// Returns whether a host counts toward a quorum. A problem of single groups leaves its other votes intact.
pub(super) fn can_vote(health: &HealthReport, is_of_groups: impl Fn(&Problem) -> bool) -> bool {
    !health.problems.iter().filter(|problem| problem.is_unready()).any(|problem| {
        let name = problem.name.as_str();
        DISK_PROBLEMS.contains(&name)
            || DISABLING_PROBLEMS.contains(&name) && !is_of_groups(problem)
    })
}

/// Returns whether all replicas of a host are in order. Group 0 may get its log from a follower.
pub(super) fn keeps_up(health: &HealthReport) -> bool {
    !health.problems.iter().any(|problem| {
        let name = problem.name.as_str();
        problem.is_unready() && name != "no_leader"
            || DISABLING_PROBLEMS.contains(&name)
            || LAGGING_PROBLEMS.contains(&name)
    })
}

/// Returns the members that count toward a quorum.
pub(super) fn voting(members: &[SurveyedMember], reports: &[&OwnReport]) -> Vec<ReplicaId> {
    let mut voting = select(members, |member| member.report.is_none() && member.is_connected);
    for report in reports {
        let is_of_groups = |problem: &Problem| {
            report.troubled_groups.iter().any(|group| group.problem == problem.name)
        };
        if report.can_vote.unwrap_or_else(|| can_vote(&report.node.health, is_of_groups)) {
            voting.push(report.node.status.replica);
        }
    }
    voting
}

pub(super) fn select(
    members: &[SurveyedMember],
    is_selected: fn(&SurveyedMember) -> bool,
) -> Vec<ReplicaId> {
    members.iter().filter(|member| is_selected(member)).map(|member| member.id).collect()
}

/// Fills in each member's links and absence, and returns the picture of all links.
pub(super) fn add_links(
    members: &mut [SurveyedMember],
    reports: &[&OwnReport],
    heard: &Links,
) -> Links {
    let reported = members.iter().map(|member| {
        (member.id, member.report.as_ref().map(|report| &report.status.connected[..]))
    });
    let links = picture::completed(heard, reported);

    let all = select(members, |_| true);
    for member in members {
        let id = member.id;
        let known = all.iter().copied().filter(|to| *to != id).filter_map(|to| {
            let round_trip_us = heard.round_trip(id, to).map(|time| time.as_micros() as u64);
            Some(LinkReport { to, works: links.works(id, to)?, round_trip_us })
        });
        member.links = known.collect();

        if member.silence.is_some() && !member.links.iter().any(|link| link.works) {
            let seen = reports.iter().flat_map(|report| &report.absences);
            let seen = seen.filter(|(absent, _)| *absent == id).map(|(_, absence)| *absence);
            member.absence = events::merge_absences(seen);
        }
    }
    links
}

/// Fills in the leader, the troubled groups and the verdict.
pub(super) fn conclude(
    cluster: &mut ClusterReport,
    reports: &[&OwnReport],
    links: &Links,
    mut tolerance: Tolerance,
) {
    let members = &cluster.members;
    let answered = select(members, |member| member.silence.is_none());
    let mut troubled = Vec::new();
    for report in reports {
        // A member knows of single replicas that are behind or stopped, but only on hosts that it reaches.
        let unseen = picture::cut_from(links, report.node.status.replica, &answered);
        if unseen.is_empty() && report.node.health.live && !report.node.health.can_stop {
            tolerance = tolerance.min(Tolerance::NO_FURTHER_FAILURE);
        }
        let credible = report.troubled_groups.iter().filter(|group| {
            let sees_all = !group.voters.iter().any(|voter| unseen.contains(voter));
            sees_all || !group.is_unavailable || tolerance.failures.is_none()
        });
        troubled.extend(credible.cloned());
    }

    cluster.leader = leader(members);
    cluster.troubled_groups = merge_troubled_groups(troubled);
    let facts = Facts {
        links,
        ready: select(members, SurveyedMember::is_ready),
        unready: select(members, |member| member.silence.is_none() && !member.is_ready()),
        silent: select(members, |member| member.silence.is_some()),
        has_leader: cluster.leader.is_some(),
        has_warnings: reports.iter().any(|report| !report.node.health.problems.is_empty()),
        tolerance,
        groups: match cluster.troubled_groups.first() {
            Some(worst) if worst.is_unavailable => OtherGroups::Unavailable,
            Some(_) => OtherGroups::Troubled,
            None if cluster.groups > 0 => OtherGroups::Whole,
            None => OtherGroups::None,
        },
    };

    cluster.tolerates = tolerance.failures;
    cluster.is_uncertain = facts.is_uncertain();
    (cluster.state, cluster.summary) = facts.judge();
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

/// Lists each group once, with the worst problem that a host reports for it.
fn merge_troubled_groups(mut groups: Vec<TroubledGroup>) -> Vec<TroubledGroup> {
    groups.sort_by_key(|troubled| {
        (!troubled.is_unavailable, troubled.problem == "groups_under_replicated", troubled.group)
    });

    let mut listed = BTreeSet::new();
    groups.retain(|troubled| listed.insert(troubled.group));
    groups.truncate(TROUBLED_GROUPS_MAX);
    groups
}
