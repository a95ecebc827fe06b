//! `watch`: prints the leader and every change of leader.

use std::time::Instant;

use paxos::operations::admin::{Answer, LeadershipReport, Request};
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, try_print_line};

pub(crate) fn run(target: &OneNode, changes: Option<u64>) -> Result<(), Failure> {
    let socket = nodes::one("watch", &target.node)?;
    let began = Instant::now();
    let answers = ask::send(&socket, in_group(target.group, Request::Watch));
    let mut until = Some(began + target.timeout);
    let mut left = changes;

    while left != Some(0) {
        let Answer::Leadership(report) = answers.next(until)? else {
            return Err(ask::unexpected(&socket).into());
        };

        // A stable cluster sends no more lines, so only the first one has a timeout.
        until = None;
        left = left.map(|left| left - 1);

        let line = if target.json {
            json!(report).to_string()
        } else {
            format!("+{:.3} s: {}", began.elapsed().as_secs_f64(), describe(&report))
        };
        if try_print_line(line).is_err() {
            return Ok(());
        }
    }
    Ok(())
}

fn describe(report: &LeadershipReport) -> String {
    match (report.leader, report.ballot) {
        (Some(leader), Some(ballot)) => format!("{leader} leads, ballot {ballot}"),
        _ => format!("{} knows no leader", report.replica),
    }
}
