//! `decommission`: empties hosts and removes them, and shows the progress.

use paxos::operations::admin::{
    Answer, DecommissionReport, DecommissionStep, MemberReport, Request,
};
use paxos::types::cluster::ReplicaId;
use serde_json::json;

use crate::args::OneHost;
use crate::ask::{self, RequestError};
use crate::groups::count_groups;
use crate::outcome::{Failure, print_line};
use crate::{nodes, removed};

pub(crate) fn run(target: &OneHost, hosts: &[ReplicaId], cancel: bool) -> Result<(), Failure> {
    let socket = nodes::one("decommission", &target.host)?;
    let mut members = removed::members(&socket, target.timeout)?;
    let mut former = hosts.to_vec();
    former.retain(|id| members.iter().all(|member| member.id != *id));

    let mut step = if cancel { DecommissionStep::Cancel } else { DecommissionStep::Start };
    let mut shown = Vec::new();
    loop {
        let request = Request::Decommission { hosts: hosts.to_vec(), step };
        let report = match ask::one(&socket, request, target.timeout) {
            Ok(Answer::Decommissioning(report)) => report,
            Ok(_) => return Err(ask::unexpected(&socket).into()),
            Err(RequestError::NoAnswer(why)) => {
                let hint = "it is safe to run this again, on any host";
                return Err(Failure::NoAnswer(format!("{why}; {hint}")));
            }
            Err(error) => return Err(error.into()),
        };

        // A machine may join again meanwhile. A host that has removed itself no longer answers.
        let mut current = removed::members(&socket, target.timeout).unwrap_or_default();
        current.retain(|member| !members.contains(member));
        members.extend(current);

        let lines = if target.json {
            let mut object = json!(report);
            object["former"] = former.iter().map(|id| id.number()).collect();
            vec![object.to_string()]
        } else {
            describe(hosts, &former, &members, &report, cancel)
        };
        lines.iter().filter(|line| !shown.contains(*line)).for_each(print_line);
        if cancel || report.remaining.is_empty() {
            return Ok(());
        }

        shown = lines;
        step = DecommissionStep::Wait;
    }
}

fn describe(
    hosts: &[ReplicaId],
    former: &[ReplicaId],
    members: &[MemberReport],
    report: &DecommissionReport,
    cancel: bool,
) -> Vec<String> {
    let line = |id: &ReplicaId| match report.remaining.iter().find(|host| host.replica == *id) {
        None if former.contains(id) => format!(
            "! {id} is no longer a member, so nothing was done for it. Its machine may hold \
             replicas under a new id: look for its address in paxosctl members"
        ),
        None => removed::describe(*id, members),
        Some(_) if cancel => format!("{id} stays in the cluster"),
        Some(host) if host.groups == 0 => format!("{id} is empty, and is being removed"),
        Some(host) => format!("{id} has {} left to move", count_groups(host.groups)),
    };
    let obstacle =
        report.obstacle.iter().filter(|_| !cancel).map(|why| format!("! waiting: {why}"));
    hosts.iter().map(line).chain(obstacle).collect()
}
