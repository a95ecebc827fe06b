//! `health --can-stop`: checks a node's verdict against the other members' own reports.
//!
//! A node learns only after `request_timeout` that its peers lag, and release 0.1.8 never does.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use paxos::operations::admin::{ClusterReport, HealthReport, NodeReport, SurveyedMember};
use paxos::types::cluster::{ReplicaId, Slot};

use crate::ask::RequestError;
use crate::cluster;

const PAUSE: Duration = Duration::from_millis(200);

/// Returns the node's health, once another voter has applied what the node had applied at first.
/// Under load the others always trail a little, so they get `timeout` for that.
pub(crate) fn confirm(
    socket: &Path,
    timeout: Duration,
    ask: impl Fn() -> Result<HealthReport, RequestError>,
) -> Result<HealthReport, RequestError> {
    let began = Instant::now();
    let mut goal = None;
    loop {
        let mut report = ask()?;
        if !report.is_last_ready {
            // A node of the low-level API makes no survey.
            let survey = (report.can_stop && report.live).then(|| cluster::survey(socket, timeout));
            let Some(Ok(survey)) = survey else { return Ok(report) };
            let Some(own) = own_report(&survey) else { return Ok(report) };

            let goal = *goal.get_or_insert(own.status.applied);
            let reason = overlooked_link(&survey, own).or_else(|| lag(&survey, own, goal));
            if reason.is_none() {
                return Ok(report);
            }
            report.can_stop = false;
            report.stop_assumes = None;
            report.needed_because = reason;
        }

        if began.elapsed() >= timeout {
            return Ok(report);
        }
        sleep(PAUSE);
    }
}

fn own_report(survey: &ClusterReport) -> Option<&NodeReport> {
    survey.members.iter().find(|member| Some(member.id) == survey.replica)?.report.as_deref()
}

fn others(survey: &ClusterReport) -> impl Iterator<Item = &SurveyedMember> {
    survey.members.iter().filter(|member| Some(member.id) != survey.replica)
}

/// Returns why no other voter can answer in the node's place. If the node is not ready either, one
/// that has come as far is enough, so that a fix for all nodes can be rolled out.
fn lag(survey: &ClusterReport, own: &NodeReport, goal: Slot) -> Option<String> {
    let mut successors = others(survey)
        .filter(|member| member.is_voter && (member.is_ready() || !own.health.ready))
        .peekable();
    if successors.peek().is_none() {
        return Some("the other voters have a quorum, but none of them is ready".to_owned());
    }

    let has_applied = |member: &SurveyedMember| {
        member.report.as_ref().map_or(member.is_ready(), |report| report.status.applied >= goal)
    };
    (!successors.any(has_applied)).then(|| {
        format!("the other voters have a quorum, but none has applied {goal}, as this node has")
    })
}

/// Release 0.1.5 judges by its own links, but its survey shows those between the other members.
fn overlooked_link(survey: &ClusterReport, own: &NodeReport) -> Option<String> {
    if own.status.release != "0.1.5" {
        return None;
    }

    let links = others(survey)
        .filter_map(|member| Some((member.id, member.report.as_ref()?.status.connected.clone())));
    let (one, other) = unlinked_pair(&links.collect::<Vec<_>>())?;
    Some(format!(
        "{one} has no link to {other}, and release 0.1.5 cannot tell whether a quorum remains"
    ))
}

fn unlinked_pair(members: &[(ReplicaId, Vec<ReplicaId>)]) -> Option<(ReplicaId, ReplicaId)> {
    members.iter().find_map(|(one, connected)| {
        let (other, _) = members.iter().find(|(id, _)| id != one && !connected.contains(id))?;
        Some((*one, *other))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_link_between_members_that_answer_is_a_reason() {
        let [asked, one, other] = [1, 2, 3].map(ReplicaId::new);
        assert_eq!(unlinked_pair(&[(one, vec![asked]), (other, vec![asked])]), Some((one, other)));
        assert_eq!(unlinked_pair(&[(one, vec![other]), (other, vec![one])]), None);
        assert_eq!(unlinked_pair(&[(one, vec![asked])]), None);
    }
}
