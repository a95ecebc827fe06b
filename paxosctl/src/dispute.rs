//! `keep-state`: settles a dispute between states in favour of one node.

use paxos::operations::admin::{Answer, Request};
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneNode) -> Result<(), Failure> {
    let socket = nodes::one("keep-state", &target.node)?;
    let request = in_group(target.group, Request::KeepState);
    let Answer::StateKept(report) = ask::one(&socket, request, target.timeout)? else {
        return Err(ask::unexpected(&socket).into());
    };

    if target.json {
        print_line(json!(report));
    } else {
        print_line(format_args!("kept the state of {}", report.replica));
    }
    Ok(())
}
