//! `groups`: shows the hosts, a summary and a table of groups, merged from the hosts' reports.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, ValueEnum};
use paxos::operations::admin::{Answer, GroupReport, GroupsReport, HostReport, Request};
use paxos::storage::report::Table;
use paxos::types::cluster::{GroupId, ReplicaId};
use serde::Serialize;
use serde_json::json;

use crate::args::{self, ManyNodes};
use crate::ask;
use crate::nodes;
use crate::outcome::{Failure, print_line};

/// The options that select the rows of the table. The summary counts all groups.
#[derive(Args, Debug, Eq, PartialEq)]
pub(crate) struct Filter {
    /// List only the groups of this kind
    #[arg(long)]
    kind: Option<String>,
    /// List only the groups in this state
    #[arg(long)]
    state: Option<State>,
    /// List only the groups that this host leads
    #[arg(long, value_name = "N", value_parser = args::replica)]
    leader: Option<ReplicaId>,
    /// List only the groups that have a voter on this host
    #[arg(long, value_name = "N", value_parser = args::replica)]
    replica: Option<ReplicaId>,
    /// List at most N groups [default: 50, or all with --json]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

/// A group's state: the first of these that applies.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
enum State {
    /// A replica has stopped, or could not start
    Stopped,
    /// No replica knows a leader
    Leaderless,
    /// Its voters are being changed
    Moving,
    /// It has fewer voters than it should, because too few hosts are available
    Degraded,
    /// A replica is not idle
    Active,
    /// Every replica is idle
    Quiescent,
}

impl State {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// One group, according to all its hosts that answered.
#[derive(Serialize)]
struct Row<'a> {
    group: u64,
    kind: &'a str,
    state: State,
    leader: Option<u16>,
    voters: Vec<u16>,
    moving_to: Option<Vec<u16>>,
    applied: u64,
    /// The reason for each host whose replica has stopped.
    stopped: BTreeMap<u16, &'a str>,
}

#[derive(Serialize)]
struct HostRow {
    replica: u16,
    groups: usize,
    leads: usize,
    quiescent: usize,
    stopped: usize,
    draining: bool,
    unreachable: Vec<u16>,
    node: String,
}

fn numbers(ids: &[ReplicaId]) -> Vec<u16> {
    ids.iter().map(|id| id.number()).collect()
}

pub(crate) fn listed(numbers: &[impl ToString]) -> String {
    numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

pub(crate) fn count_groups(count: usize) -> String {
    format!("{count} {}", if count == 1 { "group" } else { "groups" })
}

impl<'a> Row<'a> {
    fn of(replicas: &[(ReplicaId, &'a GroupReport)]) -> Self {
        let reports = || replicas.iter().map(|(_, report)| *report);
        let newest =
            reports().max_by_key(|of| (of.ballot, of.applied)).expect("one has reported it");
        let reason = |(host, of): &(ReplicaId, &'a GroupReport)| {
            Some((host.number(), of.stopped.as_deref()?))
        };
        let stopped: BTreeMap<_, _> = replicas.iter().filter_map(reason).collect();
        let states = [
            (State::Stopped, !stopped.is_empty()),
            (State::Leaderless, newest.ballot.is_none()),
            (State::Moving, newest.moving_to.is_some()),
            (State::Degraded, newest.voters.len() < newest.replicas),
            (State::Active, reports().any(|of| !of.quiescent)),
        ];

        Self {
            group: newest.group.number(),
            kind: &newest.kind,
            state: states.iter().find(|(_, applies)| *applies).map_or(State::Quiescent, |of| of.0),
            leader: newest.ballot.map(|ballot| ballot.leader().number()),
            voters: numbers(&newest.voters),
            moving_to: newest.moving_to.as_deref().map(numbers),
            applied: newest.applied.number(),
            stopped,
        }
    }

    fn matches(&self, filter: &Filter, group: Option<GroupId>) -> bool {
        group.is_none_or(|group| group.number() == self.group)
            && filter.kind.as_ref().is_none_or(|kind| kind == self.kind)
            && filter.state.is_none_or(|state| state == self.state)
            && filter.leader.is_none_or(|id| Some(id.number()) == self.leader)
            && filter.replica.is_none_or(|id| self.voters.contains(&id.number()))
    }
}

impl HostRow {
    fn of(report: &GroupsReport, node: String) -> Self {
        let count =
            |holds: &dyn Fn(&&GroupReport) -> bool| report.groups.iter().filter(holds).count();
        Self {
            replica: report.replica.number(),
            groups: report.groups.len(),
            leads: count(&|of| of.ballot.is_some_and(|ballot| ballot.leader() == report.replica)),
            quiescent: count(&|of| of.quiescent),
            stopped: count(&|of| of.stopped.is_some()),
            draining: report.draining,
            unreachable: numbers(&report.unreachable),
            node,
        }
    }
}

pub(crate) fn run(target: &ManyNodes, filter: &Filter) -> Result<(), Failure> {
    let sockets = nodes::sockets_or_all(target)?;
    let mut reports = Vec::new();
    let mut hosts = Vec::new();
    let mut errors = Vec::new();
    for (socket, answer) in sockets.iter().zip(ask::all(&sockets, &Request::Groups, target.timeout))
    {
        match answer {
            Ok(Answer::Groups(mut report)) => {
                report.total += usize::from(report.main.is_some());
                report.groups.extend(report.main.take().map(|main| *main));
                hosts.push(HostRow::of(&report, socket.display().to_string()));
                reports.push(report);
            }
            other => errors.push(other.err().unwrap_or_else(|| ask::unexpected(socket))),
        }
    }

    if reports.is_empty() {
        return Err(ask::combine_errors::<()>(errors.into_iter().map(Err).collect()));
    }

    let mut replicas = BTreeMap::<_, Vec<_>>::new();
    for report in &reports {
        for group in &report.groups {
            replicas.entry(group.group).or_default().push((report.replica, group));
        }
    }

    let mut rows: Vec<_> = replicas.values().map(|replicas| Row::of(replicas)).collect();
    let total = reports.iter().map(|report| report.total).fold(rows.len(), usize::max);
    let count =
        |state: &State| (state.name(), rows.iter().filter(|row| row.state == *state).count());
    let mut summary: Vec<_> = State::value_variants().iter().rev().map(count).collect();
    summary.push(("unreported".to_owned(), total - rows.len()));
    rows.retain(|row| row.matches(filter, target.group));
    // Problems first, so that the limit does not hide them.
    rows.sort_by_key(|row| row.state.min(State::Active));

    let matching = rows.len();
    rows.truncate(filter.limit.unwrap_or(if target.json { matching } else { 50 }));
    let members = reports.iter().map(|report| &report.hosts[..]).find(|hosts| !hosts.is_empty());
    let members = members.unwrap_or_default();
    if target.json {
        let summary: BTreeMap<_, _> =
            summary.into_iter().chain([("total".into(), total)]).collect();
        let errors: Vec<_> = errors
            .iter()
            .map(|error| json!({ "code": error.code(), "reason": error.to_string() }))
            .collect();
        print_line(json!({
            "hosts": hosts, "members": members, "summary": summary, "groups": rows, "errors": errors
        }));
    } else {
        print_hosts(&hosts);
        print_zones(members);
        let counts = summary.iter().filter(|(_, count)| *count > 0);
        let counts: Vec<_> = counts.map(|(state, count)| format!(", {count} {state}")).collect();
        print_line(format_args!("\n{}{}", count_groups(total), counts.concat()));

        if matching == 0 && !replicas.is_empty() {
            print_line("no group matches the filters");
        }

        print_groups(&rows, matching);
        print_host_warnings(&hosts, members);
        for error in &errors {
            print_line(format_args!("! {error}"));
        }
    }

    match errors.len() {
        0 => Ok(()),
        silent => {
            Err(Failure::Failed(format!("{silent} of {} hosts did not answer", sockets.len())))
        }
    }
}

fn print_hosts(hosts: &[HostRow]) {
    let heading = ["replica", "groups", "leads", "quiescent", "stopped", "draining", "node"];
    let mut table = Table::new(&heading);
    for host in hosts {
        let counts = [host.replica.into(), host.groups, host.leads, host.quiescent, host.stopped];
        let rest = [if host.draining { "yes" } else { "no" }, &host.node].map(str::to_owned);
        table.row(counts.iter().map(ToString::to_string).chain(rest));
    }
    print_line(table);
}

fn print_zones(members: &[HostReport]) {
    let mut zones = BTreeMap::<_, Vec<_>>::new();
    for member in members {
        if let Some(zone) = &member.zone {
            zones.entry(zone).or_default().push(member.replica.number());
        }
    }

    for (zone, hosts) in zones {
        print_line(format_args!("zone {}: {}", zone.escape_debug(), listed(&hosts)));
    }
}

fn print_host_warnings(hosts: &[HostRow], members: &[HostReport]) {
    let mut unreachable: BTreeSet<_> = hosts.iter().flat_map(|host| &host.unreachable).collect();
    for member in members.iter().filter(|member| member.dead || member.leaving) {
        let state = if member.leaving { "being decommissioned" } else { "dead" };
        let groups = count_groups(member.groups);
        print_line(format_args!("! {} is {state}, and has {groups} left to move", member.replica));
        if member.groups == 0 {
            unreachable.remove(&member.replica.number());
        }
    }

    for id in unreachable {
        print_line(format_args!("! replica {id} is unreachable: do not stop or wipe another host"));
    }
}

fn print_groups(rows: &[Row<'_>], matching: usize) {
    let mut table = Table::new(&["group", "kind", "state", "leader", "applied", "voters"]);
    for row in rows {
        let target = row.moving_to.as_ref().map(|target| format!(" -> {}", listed(target)));
        table.row([
            row.group.to_string(),
            row.kind.escape_debug().to_string(),
            row.state.name(),
            row.leader.map_or("-".to_owned(), |leader| leader.to_string()),
            row.applied.to_string(),
            listed(&row.voters) + &target.unwrap_or_default(),
        ]);
    }

    if !rows.is_empty() {
        print_line(format_args!("\n{table}"));
    }
    if matching > rows.len() {
        print_line(format_args!("{} more: raise --limit, or filter", matching - rows.len()));
    }
    if rows.iter().any(|row| row.state == State::Degraded) {
        print_line("! degraded groups have too few voters: add a host before you stop or wipe one");
    }

    for row in rows {
        for (host, reason) in &row.stopped {
            let reason = reason.replace(char::is_control, " ");
            print_line(format_args!(
                "! group {} has stopped on replica {host}: {reason}",
                row.group
            ));
        }
    }
}
