//! `recover-groups`: replaces the groups of a running cluster that have lost their quorum.

use clap::Args;
use paxos::operations::admin::{Answer, LostGroupReport, RecoveryRequest, Request};
use paxos::types::cluster::{GroupId, ReplicaId};
use serde_json::json;

use crate::args::{self, OneHost, YES};
use crate::outcome::{Failure, print_line};
use crate::{export, progress};

pub(crate) const LOSSES: &str = "\
lost: every write that only the lost hosts accepted, and all client sessions. A transaction or a \
split across groups may be kept in one and lost in another. If that is unacceptable, restore a backup";

#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct Arguments {
    /// Perform the recovery, instead of only reporting what it would do
    #[arg(long = YES.trim_start_matches('-'))]
    yes: bool,
    /// Recover only this group
    #[arg(long, value_name = "N", value_parser = args::group)]
    group: Option<GroupId>,
    /// Take its data from this backup file, on the node's machine
    #[arg(long, value_name = "FILE", requires = "group")]
    from: Option<String>,
    /// Replace each group that has no survivor with an empty one
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    target: OneHost,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut request = RecoveryRequest::default();
    request.confirmed = arguments.yes;
    request.only = arguments.group;
    request.file = arguments.from.as_deref().map(export::absolute).transpose()?;
    request.allow_empty = arguments.allow_empty;
    let reports = progress::ask(&arguments.target, Request::RecoverGroups(request), |answer| {
        if let Answer::LostGroups(reports) = answer { Some(reports) } else { None }
    })?;

    if arguments.target.json {
        print_line(json!(reports));
    } else if reports.is_empty() {
        print_line("found no group that has lost its quorum");
    } else {
        reports.iter().map(describe).for_each(print_line);
        print_line(LOSSES);
        print_line(
            "after the recovery, keep the hosts that are down off and remove them: paxosctl remove",
        );
    }

    match reports.iter().filter(|report| report.successor.is_none()).count() {
        0 => Ok(()),
        count if arguments.yes => Err(Failure::Failed(format!("groups not recovered: {count}"))),
        _ => Err(Failure::Failed(format!("nothing was changed; to recover, add {YES}"))),
    }
}

pub(crate) fn numbers(hosts: &[ReplicaId]) -> String {
    hosts.iter().map(|host| host.number().to_string()).collect::<Vec<_>>().join(", ")
}

fn describe(report: &LostGroupReport) -> String {
    let outcome = match (report.successor, &report.error, report.survivor) {
        (Some(successor), ..) => format!("replaced by {successor}"),
        (None, Some(error), _) => format!("not recovered: {error}"),
        (None, None, Some(host)) => {
            format!("host {} has it up to {}", host.number(), report.committed)
        }
        (None, None, None) => "no survivor, so it needs --from or --allow-empty".to_owned(),
    };
    let lost = numbers(&report.lost);
    let line = format!("{} ({:?}) lost hosts {lost}: {outcome}", report.group, report.kind);
    if report.damaged.is_empty() || report.successor.is_some() {
        return line;
    }

    format!(
        "{line}. Recovering it deletes the damaged replicas on hosts {}, whose logs may have later writes",
        numbers(&report.damaged)
    )
}
