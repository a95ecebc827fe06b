//! Draws the facts for a verdict from the members' reports, without I/O.

use core::time::Duration;
use std::collections::BTreeSet;

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::output::Role;

use crate::base::links::Links;
use crate::base::problem::Problem;
use crate::operations::admin::{
    ClusterReport, HealthReport, LinkReport, SurveyedMember, TroubledGroup,
};
use crate::service::groups::{GROUPS_UNAVAILABLE, SLOW_TO_APPLY};
use crate::service::protocol::own_report::{OwnReport, TROUBLED_GROUPS_MAX};
use crate::service::survey::tolerance::Tolerance;
use crate::service::survey::verdict::{Facts, OtherGroups, Transitions};
use crate::service::survey::{events, picture};

/// The problems with which a quorum cannot rely on a member.
const DISABLING_PROBLEMS: [&str; 7] =
    ["stopped", "stopping", "disk_full", "disk_stalled", "driver_stuck", "log_repair", "behind"];
/// These concern the whole host, whichever group has them.
const DISK_PROBLEMS: [&str; 2] = ["disk_full", "disk_stalled"];
/// With these, some replica may be far behind, even if they are only warnings.
const LAGGING_PROBLEMS: [&str; 4] =
    ["group_no_leader", "replicas_blocked", "state_damaged", "state_incomplete"];

/// The time for a first link after a start or a join: a pause between dials, a lookup and a handshake.
const FIRST_LINK_TIME: Duration = Duration::from_secs(10);
/// The members' reports are made at different moments, so a link may be lost in one because its other
/// end has stopped or restarted since it wrote its own.
const REPORT_SPREAD: Duration = Duration::from_secs(2);

pub(super) enum Reply {
    Report(Box<OwnReport>),
    /// The node at its address has yet to start its replica.
    Starting(String),
    Silence(String),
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

/// Returns the members that count toward a quorum, and marks those that vote in group 0 now.
pub(super) fn voting(
    members: &mut [SurveyedMember],
    reports: &[&OwnReport],
    committed: Slot,
) -> Vec<ReplicaId> {
    let mut voting = select(members, |member| member.report.is_none() && member.is_connected);
    for report in reports {
        // A member that is behind still votes, if it is the state machine that lags and not the log.
        let status = &report.node.status;
        let unapplied = status.committed.max(status.applied).distance_from(status.applied);
        let has_log = unapplied >= committed.distance_from(status.committed);
        let is_excused = |problem: &Problem| has_log && problem.name == "behind";
        if report.can_vote || can_vote(&report.node.health, is_excused) {
            voting.push(status.replica);
        }
    }

    for member in members {
        let has_leader = !unready_problems(member).any(|name| name == "no_leader");
        member.is_voting = member.is_voter && has_leader && voting.contains(&member.id);
    }
    voting
}

/// Returns those of the members that are `up` which answer requests once they have a leader.
pub(super) fn answering(members: &[SurveyedMember], up: &[ReplicaId]) -> Vec<ReplicaId> {
    let mut answering =
        select(members, |member| unready_problems(member).all(|name| name == "no_leader"));
    answering.retain(|id| up.contains(id));
    answering
}

fn unready_problems(member: &SurveyedMember) -> impl Iterator<Item = &str> {
    let problems = member.report.iter().flat_map(|report| &report.health.problems);
    problems.filter(|problem| problem.is_unready()).map(|problem| problem.name.as_str())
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
            let works = links.works(id, to)?;
            let is_pending = !works && is_pending(reports, id, to);
            Some(LinkReport { to, works, is_pending, round_trip_us })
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

/// Returns whether two members have answered, and one of them has not missed the other for long.
fn is_pending(reports: &[&OwnReport], one: ReplicaId, other: ReplicaId) -> bool {
    let is_early = |own, peer| {
        let report = reports.iter().find(|report| report.node.status.replica == own)?;
        // A joiner misses only the members that it knows, and learns of later ones as it catches up.
        let absence = report.absences.iter().find(|(absent, _)| *absent == peer);
        Some(absence.is_none_or(|(_, absence)| {
            absence.duration < if absence.is_lower_bound { FIRST_LINK_TIME } else { REPORT_SPREAD }
        }))
    };
    is_early(one, other).zip(is_early(other, one)).is_some_and(|(one, other)| one || other)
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
        let HealthReport { live, can_stop, is_last_ready, .. } = report.node.health;
        if unseen.is_empty() && live && !can_stop && !is_last_ready {
            tolerance = tolerance.min(Tolerance::NO_FURTHER_FAILURE);
        }
        let credible = report.troubled_groups.iter().filter(|group| {
            let sees_all = !group.voters.iter().any(|voter| unseen.contains(voter));
            sees_all || !group.is_unavailable || tolerance.failures.is_none()
        });
        troubled.extend(credible.map(|group| TroubledGroup {
            is_unavailable: group.is_unavailable || is_unanswered(group, members, reports),
            ..group.clone()
        }));
    }

    cluster.leader = leader(members);
    cluster.troubled_groups = merge_troubled_groups(troubled);
    let facts = Facts {
        links,
        ready: select(members, SurveyedMember::is_ready),
        unready: select(members, |member| member.silence.is_none() && !member.is_ready()),
        voting: select(members, |member| member.is_voting),
        silent: select(members, |member| member.silence.is_some()),
        transitions: Transitions::of(members),
        has_leader: cluster.leader.is_some(),
        has_warnings: reports.iter().any(|report| !report.node.health.problems.is_empty()),
        tolerance,
        groups: match cluster.troubled_groups.first() {
            Some(worst) if worst.is_unavailable && worst.problem == GROUPS_UNAVAILABLE => {
                OtherGroups::Unavailable
            }
            Some(worst) if worst.is_unavailable => OtherGroups::Unanswered,
            Some(_) => OtherGroups::Troubled,
            None if cluster.groups > 0 => OtherGroups::Whole,
            None => OtherGroups::None,
        },
    };

    cluster.tolerates = tolerance.failures;
    cluster.is_uncertain = facts.is_uncertain();
    (cluster.state, cluster.summary) = facts.judge();
}

/// Returns whether each running voter of a group reports that its state machine lags.
fn is_unanswered(
    group: &TroubledGroup,
    members: &[SurveyedMember],
    reports: &[&OwnReport],
) -> bool {
    let lags =
        |of: &TroubledGroup| of.group == group.group && SLOW_TO_APPLY.contains(&&*of.problem);
    let mut voters = members.iter().filter(|member| group.voters.contains(&member.id));
    lags(group)
        && voters.all(|voter| {
            let report = reports.iter().find(|report| report.node.status.replica == voter.id);
            report.map_or(!voter.is_connected, |report| report.troubled_groups.iter().any(lags))
        })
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
