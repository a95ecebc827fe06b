//! `members`: shows the current membership.

use paxos::operations::admin::{Answer, JoiningReport, MemberReport, MembersReport, Request};
use paxos::storage::report::Table;
use paxos::types::cluster::ReplicaId;
use serde_json::json;

use crate::args::{ManyNodes, in_group};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

pub(crate) fn run(target: &ManyNodes) -> Result<(), Failure> {
    let sockets = nodes::sockets(target)?;
    let answers = ask::all(&sockets, &in_group(target.group, Request::Members), target.timeout);
    let of = |(socket, answer)| match answer {
        Ok(Answer::Members(report)) => Ok(*report),
        Ok(_) => Err(ask::unexpected(socket)),
        Err(error) => Err(error),
    };
    let answers: Vec<_> =
        sockets.iter().map(std::path::PathBuf::as_path).zip(answers).map(of).collect();

    // Within an epoch, prefer the leader: it is the first to know of a pending change.
    let leads = |report: &MembersReport| report.leader == Some(report.replica);
    let reports = answers.iter().filter_map(|answer| answer.as_ref().ok());
    let Some(report) = reports.max_by_key(|report| (report.epoch, leads(report))) else {
        return Err(ask::combine_errors(answers));
    };

    if target.json {
        print_line(json!(report));
    } else {
        print_line(table(report));
        print_line(summary(report));
    }
    Ok(())
}

fn table(report: &MembersReport) -> Table {
    let mut table = Table::new(&["replica", "votes", "reached", "leads", "address"]);
    let voters = report.voters.iter().map(|member| (member, "yes"));
    let joins = |member: &MemberReport| report.joining.iter().find(|other| other.id == member.id);
    let observers = report.observers.iter().map(|member| match joins(member) {
        Some(_) => (member, "soon"),
        None if member.is_standby => (member, "standby"),
        None => (member, "no"),
    });

    for (member, votes) in voters.chain(observers) {
        let MemberReport { id, addresses, .. } = member;
        let leads = if report.leader == Some(*id) { "leads" } else { "-" };
        let addresses = if addresses.is_empty() { "-".to_owned() } else { addresses.join(" ") };
        table.row([
            id.number().to_string(),
            votes.to_owned(),
            reached(report, *id).to_owned(),
            leads.to_owned(),
            addresses.escape_debug().to_string(),
        ]);
    }
    table
}

/// Returns whether the reporting node is connected to member `id`.
fn reached(report: &MembersReport, id: ReplicaId) -> &'static str {
    if id == report.replica {
        "self"
    } else if report.connected.contains(&id) {
        "yes"
    } else {
        "no"
    }
}

/// Describes the membership changes that are still in progress.
fn pending_changes(report: &MembersReport) -> String {
    let mut lines = Vec::new();
    for JoiningReport { id, replaces, behind, awaits_copy, .. } in &report.joining {
        let place = replaces.map_or(String::new(), |old| format!(", replacing {old}"));
        let promotion = format!("{id} becomes a voter once it has caught up{place}");
        lines.push(if *awaits_copy {
            format!("\n{promotion}: it has yet to copy the state")
        } else {
            format!("\n{promotion}: it is {behind} slots behind")
        });
    }

    if let [.., old, new] = &report.governs[..] {
        let from = new.from.map_or("a future slot".to_owned(), |from| from.to_string());
        let new = new.epoch;
        let old = old.epoch;
        let wait = "keep its voters running until this line disappears";
        lines.push(format!("\n{new} is in effect from {from}; {old} is still needed: {wait}"));
    }
    lines.concat()
}

/// Describes how many voter failures the cluster tolerates.
pub(crate) fn fault_tolerance(report: &MembersReport) -> String {
    let quorums = &report.quorums;
    // A leader steps down when it could not be re-elected, so writes also need an election quorum.
    let elections = quorums.elections_survive;
    let writes = quorums.writes_survive.min(elections);
    format!("voter failures tolerated: {elections} for elections, {writes} for writes")
}

fn summary(report: &MembersReport) -> String {
    let quorums = &report.quorums;
    let text = format!(
        "{} according to {}: {} (rule: {})\n{}; up to {} slots in flight",
        report.epoch,
        report.replica,
        quorums.text,
        quorums.rule,
        fault_tolerance(report),
        report.window
    );

    let text = text + &pending_changes(report);
    match report.lease {
        Some(lease) => text + &format!("; leases of {} ms", lease.as_millis()),
        None => text,
    }
}
