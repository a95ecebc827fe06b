//! `drain` and `undrain`: move a host's leaders away before a planned stop, and let them return.

use paxos::operations::admin::{Answer, DrainReport, Request};
use serde_json::json;

use crate::args::OneHost;
use crate::ask::{self, RequestError};
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &OneHost, request: Request) -> Result<(), Failure> {
    let socket = nodes::one(request.verb(), &target.host)?;
    let report = match ask::one(&socket, request, target.timeout) {
        Ok(Answer::Drained(report)) => report,
        Ok(_) => return Err(ask::unexpected(&socket).into()),
        Err(RequestError::NoAnswer(why)) => {
            let hint = "leaders may still be moving: check paxosctl groups";
            return Err(Failure::NoAnswer(format!("{why}; {hint}")));
        }
        Err(error) => return Err(error.into()),
    };

    let DrainReport { replica, draining, still_leads, took, .. } = &report;
    if target.json {
        print_line(json!(report));
    } else if !draining {
        print_line(format_args!("{replica} takes its share of the leaders again"));
    } else if still_leads.is_empty() {
        print_line(format_args!("{replica} leads no group ({} ms)", took.as_millis()));
    }

    still_leads.first().map_or(Ok(()), |first| {
        let groups = match still_leads.len() - 1 {
            0 => first.to_string(),
            others => format!("{first} and {others} other groups"),
        };
        Err(Failure::Failed(format!(
            "{replica} still leads {groups}, because no other voter can take over: the others are \
             drained, unfit or down; it stays drained, and hands over once one can; see paxosctl status"
        )))
    })
}
