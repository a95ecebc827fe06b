//! `transfer-leader`: transfers leadership to another voter.

use paxos::operations::admin::{Answer, Request, TransferReport};
use paxos::types::cluster::ReplicaId;
use serde_json::json;

use crate::args::{ManyNodes, in_group};
use crate::ask::{self, RequestError};
use crate::outcome::{Failure, print_line};
use crate::status;

pub(crate) fn run(target: &ManyNodes, to: Option<ReplicaId>) -> Result<(), Failure> {
    let (socket, report) = status::find_leader(target)?;
    if to == Some(report.replica) && report.leader == to {
        let leader = report.replica;
        let ballot = report.ballot;
        let ballot = ballot.map_or("-".to_owned(), |ballot| ballot.to_string());
        if target.json {
            print_line(json!({ "leader": leader.number(), "ballot": ballot, "took_ms": 0 }));
        } else {
            print_line(format_args!("{leader} leads already, ballot {ballot}"));
        }
        return Ok(());
    }

    match ask::one(&socket, in_group(target.group, Request::Transfer { to }), target.timeout) {
        Ok(Answer::Transferred(report)) => {
            print_report(&report, target.json);
            Ok(())
        }
        Ok(_) => Err(ask::unexpected(&socket).into()),
        Err(
            RequestError::Refused(reason)
            | RequestError::NoReplica(reason)
            | RequestError::Waiting(reason),
        ) => Err(Failure::Failed(format!(
            "{reason}; paxosctl status and paxosctl members show the candidates"
        ))),
        Err(RequestError::NoAnswer(why)) => Err(Failure::NoAnswer(format!(
            "{why}; the transfer may still complete: check paxosctl status"
        ))),
    }
}

fn print_report(report: &TransferReport, json: bool) {
    if json {
        print_line(json!(report));
    } else {
        let TransferReport { leader, ballot, took, .. } = report;
        print_line(format_args!("{leader} leads, ballot {ballot} ({} ms)", took.as_millis()));
    }
}
