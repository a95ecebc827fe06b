//! `retire`: deletes a group on every host.

use paxos::operations::admin::{Answer, Request};
use paxos::types::cluster::GroupId;
use serde_json::json;

use crate::args::{OneHost, in_group};
use crate::ask::{self, RequestError};
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneHost, group: GroupId, yes: bool) -> Result<(), Failure> {
    let socket = nodes::one("retire", &target.host)?;
    if !yes {
        return Err(Failure::Failed(format!(
            "nothing was changed: this deletes {group} and its data on every host, for good. Save \
             it with paxosctl export --group {}, then run this again with --yes",
            group.number()
        )));
    }

    match ask::one(&socket, in_group(Some(group), Request::Retire), target.timeout) {
        Ok(Answer::Retired(report)) if target.json => print_line(json!(report)),
        Ok(Answer::Retired(_)) => print_line(format_args!("{group} is retired")),
        Ok(_) => return Err(ask::unexpected(&socket).into()),
        Err(RequestError::NoAnswer(why)) => {
            return Err(Failure::NoAnswer(format!("{why}; it is safe to run this again")));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
