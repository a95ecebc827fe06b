//! `health --can-stop`: checks a node's verdict against the other members' own reports.
//!
//! A node learns only after `request_timeout` that its peers lag.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use paxos::operations::admin::{ClusterReport, HealthReport, NodeReport, SurveyedMember};
use paxos::types::cluster::Slot;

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
            let reason = lag(&survey, own, goal);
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
        member.report.as_ref().is_some_and(|report| report.status.applied >= goal)
    };
    (!successors.any(has_applied)).then(|| {
        format!("the other voters have a quorum, but none has applied {goal}, as this node has")
    })
}
