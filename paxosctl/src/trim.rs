//! `trim`: deletes a prefix of a node's log.

use paxos::operations::admin::{Answer, Request, TrimReport};
use paxos::types::cluster::Slot;
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneNode, through: Option<Slot>) -> Result<(), Failure> {
    let socket = nodes::one("trim", &target.node)?;
    match ask::one(&socket, in_group(target.group, Request::Trim { through }), target.timeout) {
        Ok(Answer::Trimmed(report)) => {
            if target.json {
                print_line(json!(report));
            } else {
                let TrimReport { replica, trimmed, .. } = report;
                print_line(format_args!("the log of {replica} begins after {trimmed}"));
            }
            Ok(())
        }
        Ok(_) => Err(ask::unexpected(&socket).into()),
        Err(error) => Err(error.into()),
    }
}
