//! etcd's HTTP health checks: `/health`, `/livez` and `/readyz`.

use std::fmt::Write as _;

use bytes::Bytes;
use etcd_api::messages::RangeRequest;
use http::StatusCode;
use paxos::operations::status::DiskSpace;
use paxos::types::error::StopReason;
use serde_json::json;
use tonic::Code;

use crate::api::{fault, keys};
use crate::member::Member;

#[derive(Clone, Copy, Debug)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Node,
}

const LIVE: &[Check] = &[Check::SerializableRead];
const READY: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
    Check::Node,
];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::Node => "node",
        }
    }

    async fn run(self, member: &Member) -> Result<(), String> {
        match self {
            Self::DataCorruption if has_diverged(member) => {
                Err("this member differs from the majority".to_owned())
            }
            Self::DataCorruption if member.summary.borrow().is_corrupt => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if member.is_learner() => Err("not supported for learner".to_owned()),
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::Node => node_problem(member, &[]).map_or(Ok(()), Err),
            Self::SerializableRead => read(member, true).await,
            Self::LinearizableRead => read(member, false).await,
        }
    }
}

/// Describes the first problem that makes the library's node unready. A missing leader and a start
/// are left to the linearizable read, which a caller can exclude.
fn node_problem(member: &Member, ignored: &[&str]) -> Option<String> {
    let counts =
        |name: &str| !["no_leader", "catching_up"].contains(&name) && !ignored.contains(&name);
    let problems = member.node.probes().report().problems;
    let found = problems.iter().find(|problem| problem.is_unready() && counts(&problem.name));
    found.map(ToString::to_string)
}

/// Returns whether the node has stopped because its state or log differs from the majority's.
fn has_diverged(member: &Member) -> bool {
    let reason = member.node.status().stopped;
    matches!(reason, Some(StopReason::Diverged { .. } | StopReason::HistoryDiverged { .. }))
}

async fn read(member: &Member, serializable: bool) -> Result<(), String> {
    // The read would wait for a leader, longer than a probe does.
    if !serializable && member.leader().is_none() {
        return Err(fault::no_leader().message().to_owned());
    }

    let key = Bytes::from_static(b"health");
    let request = RangeRequest { key, serializable, count_only: true, ..RangeRequest::default() };
    match keys::range(member.clone(), request).await {
        // A member that sheds load is alive, and restarting it would not help.
        Err(status) if serializable && status.code() == Code::ResourceExhausted => Ok(()),
        done => done.map(drop).map_err(|status| status.message().to_owned()),
    }
}

/// Returns the values of a query parameter. None of those that matter needs percent-encoding.
fn parameter<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter_map(move |(key, value)| (key == name).then_some(value))
}

fn is_excluded(query: &str, name: &str) -> bool {
    parameter(query, "exclude").any(|excluded| excluded == name)
}

fn code(is_healthy: bool) -> StatusCode {
    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

/// Answers `/health`: no alarm is active, and a read succeeds.
pub(crate) async fn health(member: &Member, query: &str) -> (StatusCode, String) {
    let serializable = parameter(query, "serializable").next() == Some("true");
    let no_space = member.summary.borrow().no_space;
    let is_full = no_space || member.node.status().room == DiskSpace::Full;
    let reason = if is_full && !is_excluded(query, "NOSPACE") {
        Some("ALARM NOSPACE".to_owned())
    } else if member.summary.borrow().is_corrupt && !is_excluded(query, "CORRUPT") {
        Some("ALARM CORRUPT".to_owned())
    } else if !serializable && member.leader().is_none() {
        Some("RAFT NO LEADER".to_owned())
    } else if !serializable && let Some(problem) = node_problem(member, &["disk_full"]) {
        Some(problem)
    } else {
        read(member, serializable).await.err().map(|why| format!("RANGE ERROR:{why}"))
    };

    let is_healthy = reason.is_none();
    member.metrics.count_health_check(is_healthy);
    let body = json!({ "health": is_healthy.to_string(), "reason": reason.unwrap_or_default() });
    (code(is_healthy), body.to_string())
}

/// Answers `/livez`, `/readyz` and their single checks, such as `/readyz/non_learner`. Returns
/// `None` for any other path.
pub(crate) async fn checks(
    member: &Member,
    path: &str,
    query: &str,
) -> Option<(StatusCode, String)> {
    let mut groups = [("/livez", LIVE), ("/readyz", READY)].into_iter();
    let (rest, group) = groups.find_map(|(root, group)| Some((path.strip_prefix(root)?, group)))?;
    let selected: Vec<_> = if rest.is_empty() {
        group.iter().filter(|check| !is_excluded(query, check.name())).collect()
    } else {
        vec![group.iter().find(|check| rest.strip_prefix('/') == Some(check.name()))?]
    };

    let mut is_healthy = true;
    let mut text = String::new();
    for check in selected {
        let outcome = check.run(member).await;
        is_healthy &= outcome.is_ok();
        match outcome {
            Ok(()) => writeln!(text, "[+]{} ok", check.name()),
            Err(why) => writeln!(text, "[-]{} failed: {why}", check.name()),
        }
        .expect("writing to a string does not fail");
    }

    if is_healthy {
        if parameter(query, "verbose").next().is_none() {
            text.clear();
        }
        text.push_str("ok\n");
    }
    Some((code(is_healthy), text))
}
