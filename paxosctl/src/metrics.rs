//! `metrics`: prints a node's Prometheus text.

use std::time::Duration;

use paxos::operations::admin::{Answer, Request};
use paxos::types::cluster::GroupId;

use crate::args::in_group;
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(node: &str, group: Option<GroupId>, timeout: Duration) -> Result<(), Failure> {
    let socket = nodes::one("metrics", node)?;
    let Answer::Metrics(text) = ask::one(&socket, in_group(group, Request::Metrics), timeout)?
    else {
        return Err(ask::unexpected(&socket).into());
    };
    print_line(text.trim_end());
    Ok(())
}
