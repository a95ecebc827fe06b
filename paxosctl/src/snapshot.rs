//! `snapshot`: takes a snapshot on a node.

use paxos::operations::admin::{Answer, Request, SnapshotReport};
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneNode) -> Result<(), Failure> {
    let socket = nodes::one("snapshot", &target.node)?;
    let Answer::Snapshot(report) =
        ask::one(&socket, in_group(target.group, Request::Snapshot), target.timeout)?
    else {
        return Err(ask::unexpected(&socket).into());
    };

    if target.json {
        print_line(json!(report));
    } else {
        print_line(format_args!("{} ({} ms)", describe(&report), report.took.as_millis()));
    }
    Ok(())
}

pub(crate) fn describe(report: &SnapshotReport) -> String {
    let SnapshotReport { replica, slot, bytes, digest, .. } = report;
    format!("snapshot of {slot} of {replica}: {bytes} bytes, digest {digest}")
}
