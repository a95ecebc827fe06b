//! `health`: shows each node's verdict, with the causes and remedies.

use std::path::Path;

use paxos::operations::admin::{Answer, HealthReport, Request};
use serde_json::{Value, json};

use crate::args::{ManyNodes, in_group};
use crate::ask::{self, RequestError};
use crate::outcome::{Failure, print_line};
use crate::{can_stop, cluster, nodes};

type Outcome = Result<HealthReport, RequestError>;

/// With `can_stop`, the exit code says whether the node can be stopped, not whether it is ready.
pub(crate) fn run(target: &ManyNodes, can_stop: bool, is_cluster: bool) -> Result<(), Failure> {
    if can_stop && target.nodes.is_empty() {
        return Err(Failure::Usage("--can-stop needs the node that is to stop".to_owned()));
    }
    if is_cluster || cluster::is_implied(target) {
        return cluster::health(target);
    }

    let sockets = nodes::sockets_with_stopped(target)?;
    if can_stop && sockets.len() > 1 {
        return Err(Failure::Usage(format!("--can-stop takes one node, not {}", sockets.len())));
    }

    let request = in_group(target.group, Request::Health);
    let outcomes: Vec<_> = match &sockets[..] {
        [socket] if can_stop => {
            let ask = || health_in(ask::one(socket, request.clone(), target.timeout), socket);
            vec![can_stop::confirm(socket, target.timeout, ask)]
        }
        _ => {
            let answers = ask::all(&sockets, &request, target.timeout).into_iter().zip(&sockets);
            answers.map(|(answer, socket)| health_in(answer, socket)).collect()
        }
    };
    let mut nodes: Vec<_> = sockets.iter().zip(outcomes).collect();
    let has_report = nodes.iter().any(|(_, outcome)| outcome.is_ok());
    nodes
        .retain(|(_, outcome)| !(has_report && matches!(outcome, Err(RequestError::NoReplica(_)))));

    let reports = || nodes.iter().filter_map(|(_, outcome)| outcome.as_ref().ok());
    let unready = nodes.len() - reports().filter(|report| report.ready).count();
    if target.json {
        let nodes: Vec<_> =
            nodes.iter().map(|(socket, outcome)| as_json(socket, outcome)).collect();
        print_line(json!({ "ready": unready == 0, "nodes": nodes }));
    } else if has_report {
        for (socket, outcome) in &nodes {
            print_node(socket, outcome);
        }
    }

    if !has_report {
        return Err(ask::combine_errors(nodes.into_iter().map(|(_, outcome)| outcome).collect()));
    }
    let failure = if can_stop {
        let reason = reports().find_map(|report| report.needed_because.as_ref());
        reason.map(|reason| format!("do not stop this node now: {reason}"))
    } else {
        (unready > 0).then(|| format!("not ready: {unready} of {} nodes", nodes.len()))
    };
    failure.map_or(Ok(()), |text| Err(Failure::Failed(text)))
}

fn health_in(answer: Result<Answer, RequestError>, socket: &Path) -> Outcome {
    let Answer::Health(report) = answer? else { return Err(ask::unexpected(socket)) };
    Ok(report)
}

fn as_json(socket: &Path, outcome: &Outcome) -> Value {
    let node = socket.display().to_string();
    match outcome {
        Ok(report) => json!({ "node": node, "health": report }),
        Err(error) => {
            json!({ "node": node, "error": { "code": error.code(), "reason": error.to_string() } })
        }
    }
}

fn print_node(socket: &Path, outcome: &Outcome) {
    let socket = socket.display();
    let report = match outcome {
        Ok(report) => report,
        Err(error) => return print_line(format_args!("unknown: {socket}\n  {error}")),
    };
    print_report(&socket.to_string(), report);
}

pub(crate) fn print_report(place: &str, report: &HealthReport) {
    let verdict = match (report.ready, report.problems.is_empty()) {
        (true, true) => "ready",
        (true, false) => "ready, with warnings",
        (false, _) => "not ready",
    };
    let replica = report.replica.map_or_else(|| "a waiting node".to_owned(), |id| id.to_string());
    print_line(format_args!("{verdict}: {replica} at {place}"));

    for problem in &report.problems {
        print_line(format_args!("  {} ({}): {}", problem.name, problem.severity, problem.cause));
        print_line(format_args!("    remedy: {}", problem.remedy));
    }
    match (&report.needed_because, &report.stop_assumes) {
        (Some(reason), _) => print_line(format_args!("  can be stopped now: no, {reason}")),
        (None, Some(assumed)) => {
            print_line(format_args!("  can be stopped now: yes, if {assumed}"));
        }
        (None, None) => print_line("  can be stopped now: yes"),
    }
}
