//! `clear-alarm`: clears a node's divergence alarm.

use paxos::operations::admin::{Answer, Request};
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneNode) -> Result<(), Failure> {
    let socket = nodes::one("clear-alarm", &target.node)?;
    let request = in_group(target.group, Request::ClearAlarm);
    let Answer::AlarmCleared(report) = ask::one(&socket, request, target.timeout)? else {
        return Err(ask::unexpected(&socket).into());
    };

    match report.cleared {
        _ if target.json => print_line(json!(report)),
        0 => print_line(format_args!("{} has no divergence alarm", report.replica)),
        1 => print_line(format_args!("cleared the alarm of {}", report.replica)),
        count => print_line(format_args!("cleared {count} alarms of {}", report.replica)),
    }
    Ok(())
}
