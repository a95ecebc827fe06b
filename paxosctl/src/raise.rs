//! `raise`: enables the commands of a newer release.

use paxos::operations::admin::{Answer, RaiseReport, Request};
use serde_json::json;

use crate::args::{OneNode, in_group};
use crate::ask::{self, RequestError};
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneNode, level: u32) -> Result<(), Failure> {
    let socket = nodes::one("raise", &target.node)?;
    match ask::one(&socket, in_group(target.group, Request::Raise { level }), target.timeout) {
        Ok(Answer::Raised(report)) => {
            if target.json {
                print_line(json!(report));
            } else {
                let RaiseReport { level, took, .. } = report;
                let machine = level.machine;
                let took = took.as_millis();
                print_line(format_args!("commands up to level {machine} are enabled ({took} ms)"));
            }
            Ok(())
        }
        Ok(_) => Err(ask::unexpected(&socket).into()),
        Err(RequestError::NoAnswer(why)) => Err(Failure::NoAnswer(format!(
            "{why}; the level may still be raised: check paxosctl status"
        ))),
        Err(error) => Err(error.into()),
    }
}
