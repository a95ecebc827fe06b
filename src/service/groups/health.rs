//! Turns the state of a host's replicas into the host's problems.
//!
//! # Invariants
//!
//! - Only a starting host waits for new replicas, so a repair takes no serving host out of service.
//! - A replica makes its host unready only if another host's replica is in a better condition, so
//!   one group cannot make every host unready. The exceptions are a fault of the shared disk, and
//!   a host whose replicas are all faulty.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use paxos_core::ids::{GroupId, ReplicaId};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::base::problem::{Problem, Severity};
use crate::operations::admin::{Need, Network};
use crate::runtime::switch::CallError;
use crate::service::control::calls;
use crate::service::groups::Groups;
use crate::service::groups::error::numbers;
use crate::service::groups::removal::name_groups;
use crate::service::groups::survey::{Condition, Finding, Survey, diagnose};

pub(crate) const GROUPS_UNAVAILABLE: &str = "groups_unavailable";
/// With these problems, a replica that has the log votes, although it does not answer.
pub(crate) const SLOW_TO_APPLY: [&str; 2] = ["behind", "apply_stuck"];

/// The pause between two scans. It grows with the groups, so that an idle host stays nearly idle.
const SCAN_PAUSE: Duration = Duration::from_millis(200);
const SCAN_PAUSE_PER_GROUP: Duration = Duration::from_micros(500);
/// A starting host scans this many times as often.
const STARTING_SPEEDUP: u32 = 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of the latest scan.
#[derive(Default)]
struct Verdict {
    /// Whether any scan has found nothing to wait for.
    has_caught_up: bool,
    problems: Vec<Problem>,
}

#[derive(Default)]
pub(super) struct Monitor {
    catalog_is_current: Notify,
    verdict: watch::Sender<Verdict>,
    /// See [`Network::relayed`].
    relayed: watch::Sender<Vec<ReplicaId>>,
    /// See [`Network::unready`].
    unready: watch::Sender<Vec<ReplicaId>>,
}

/// Names the groups in the cause of a problem. Returns `None` if there are none.
fn with_group_names(groups: &[GroupId], problem: Problem) -> Option<Problem> {
    let groups = name_groups(groups.iter().copied())?;
    Some(Problem { cause: format!("{groups}: {}", problem.cause), ..problem })
}

fn blocked_problem() -> Problem {
    Problem::warning(
        "replicas_blocked",
        "this host cannot get a replica, because the files of all others are damaged",
        "find their hosts with `paxosctl groups`, and follow the health of those",
    )
}

fn unavailable_problem() -> Problem {
    Problem::warning(
        GROUPS_UNAVAILABLE,
        "the live voters are no quorum",
        "start their hosts from the old directories, or see `paxosctl recover-groups`, or \
         `paxosctl recover` if most hosts are lost",
    )
}

/// Returns one problem per name and severity, with the cause of its first group.
fn summarize(survey: Survey, better_elsewhere: &BTreeSet<GroupId>) -> Vec<Problem> {
    let faulty = survey.findings.iter().filter(|finding| finding.condition == Condition::Faulty);
    let are_all_faulty = faulty.count() == survey.assigned;

    let mut merged = BTreeMap::<_, (Problem, Vec<GroupId>)>::new();
    for Finding { group, problems, .. } in survey.findings {
        for mut problem in problems {
            let is_disk_problem = matches!(problem.name.as_str(), "disk_full" | "disk_stalled");
            if !(is_disk_problem || are_all_faulty || better_elsewhere.contains(&group)) {
                problem.severity = Severity::Warning;
            }
            let key = (problem.severity, problem.name.clone());
            merged.entry(key).or_insert((problem, Vec::new())).1.push(group);
        }
    }

    let under_replicated = Problem::warning(
        "groups_under_replicated",
        "a voter is down, stopped or behind",
        "stop no other voter until it is back. If its host is down, start or replace that",
    );
    let counted =
        [(unavailable_problem(), survey.unavailable), (under_replicated, survey.under_replicated)];
    let all = merged.into_values().chain(counted);
    all.filter_map(|(problem, groups)| with_group_names(&groups, problem)).collect()
}

impl Groups {
    /// Returns the problems that the latest scan found.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.monitor.verdict.borrow().problems.clone()
    }

    /// Names the groups without a live quorum. For use during a restore, before the scans begin.
    pub(crate) fn unavailable_groups(&self) -> Option<Problem> {
        with_group_names(&self.survey().unavailable, unavailable_problem())
    }

    /// Names the groups that need this host most, if any may need it.
    pub(crate) fn dependent_groups(&self) -> Option<(Need, String)> {
        let dependent = self.survey().dependent;
        let most = dependent.iter().map(|(need, _)| *need).max()?;
        let groups = dependent.into_iter().filter(|(need, _)| *need == most);
        Some((most, name_groups(groups.map(|(_, group)| group))?))
    }

    pub(crate) fn network(&self) -> Network {
        let links = self.host.resources().switch.links();
        let relayed = self.monitor.relayed.borrow().clone();
        Network { links, relayed, unready: self.monitor.unready.borrow().clone() }
    }

    pub(crate) fn set_peers(&self, relayed: Vec<ReplicaId>, unready: Vec<ReplicaId>) {
        self.monitor.relayed.send_replace(relayed);
        self.monitor.unready.send_replace(unready);
    }

    /// Waits until this host's replicas vote and have caught up. The catalog must be current.
    pub(crate) async fn wait_until_caught_up(&self) {
        self.monitor.catalog_is_current.notify_one();
        // Cannot fail: `self` holds the sender.
        drop(self.monitor.verdict.subscribe().wait_for(|verdict| verdict.has_caught_up).await);
    }

    /// Scans the groups until it is cancelled.
    pub(super) async fn monitor_health(&self) {
        self.monitor.catalog_is_current.notified().await;
        let mut has_caught_up = false;
        let mut was_unready = false;
        loop {
            let mut survey = self.survey();
            let mut pending = core::mem::take(&mut survey.pending);
            let blocked = self.blocked_among(&pending).await;
            pending.retain(|group| !blocked.contains(group));
            has_caught_up |= survey.has_current_hosts && pending.is_empty();
            let mut pause = SCAN_PAUSE + SCAN_PAUSE_PER_GROUP * survey.total as u32;

            let better_elsewhere = self.better_elsewhere(&survey.findings).await;
            let mut problems = summarize(survey, &better_elsewhere);
            problems.extend(self.dead_hosts_problem().into_iter().chain(self.zone_problem()));
            problems.extend(with_group_names(&blocked, blocked_problem()));
            let unready = problems.iter().find(|problem| problem.is_unready());
            if let Some(problem) = unready.filter(|_| !was_unready && !self.is_closed()) {
                tracing::warn!(problem = problem.name, "this host is not ready: {problem}");
            }
            was_unready = unready.is_some();

            if !has_caught_up {
                let catching_up = Problem::unready(
                    "replicas_catching_up",
                    "a replica is being rebuilt or is catching up",
                    "keep the other hosts running, and see `paxosctl groups` if it lasts",
                );
                problems.extend(with_group_names(&pending, catching_up));
                pause /= STARTING_SPEEDUP;
            }
            self.monitor.verdict.send_replace(Verdict { has_caught_up, problems });
            sleep(pause).await;
        }
    }

    fn dead_hosts_problem(&self) -> Option<Problem> {
        let dead: Vec<_> = self.catalog().roster().dead.iter().copied().collect();
        dead.first()?;

        let cause = format!("these hosts have been down for `host.dead_after`: {}", numbers(&dead));
        Some(Problem::warning("hosts_dead", cause, "start them, or run `paxosctl decommission`"))
    }

    /// Reports the groups that the loss of one zone would stop, if there are several zones.
    fn zone_problem(&self) -> Option<Problem> {
        if self.catalog().roster().zone_count() < 2 {
            return None;
        }

        let hosts = self.hosts.membership();
        let catalog = self.catalog();
        let others = catalog.entries().map(|(group, entry)| (group, &entry.membership));
        let (groups, zones): (Vec<_>, BTreeSet<_>) = core::iter::once((GroupId::default(), &hosts))
            .chain(others)
            .filter_map(|(group, voters)| Some((group, catalog.roster().critical_zone(voters)?)))
            .unzip();

        let cause =
            format!("the quorum depends on one zone ({})", Vec::from_iter(zones).join(", "));
        let remedy =
            "run hosts in at least three zones, and give each group three replicas or more";
        with_group_names(&groups, Problem::warning("groups_zone_dependent", cause, remedy))
    }

    /// Returns the groups that are in a better condition on another voter's host.
    async fn better_elsewhere(&self, findings: &[Finding]) -> BTreeSet<GroupId> {
        let mut by_host = BTreeMap::<_, Vec<_>>::new();
        for finding in findings.iter().filter(|finding| finding.condition != Condition::Serving) {
            for host in &finding.other_voters {
                by_host.entry(*host).or_default().push((finding.group, finding.condition));
            }
        }

        let calls = by_host.into_iter().map(|(host, local)| self.better_on(host, local));
        join_all(calls).await.into_iter().flatten().collect()
    }

    async fn better_on(&self, host: ReplicaId, local: Vec<(GroupId, Condition)>) -> Vec<GroupId> {
        let request = local.iter().flat_map(|(group, _)| group.number().to_le_bytes()).collect();
        let switch = &self.host.resources().switch;
        let remote = match calls::call(switch, host, calls::CONDITIONS, request, CALL_TIMEOUT).await
        {
            Ok(reply) if reply.len() == local.len() => reply,
            Err(CallError::Unreachable(_)) => return Vec::new(),
            // The host is busy, or is starting. Its replicas count as intact, so that a release
            // that breaks them here is not rolled out further.
            Ok(_) | Err(_) => vec![Condition::Leaderless as u8; local.len()].into(),
        };

        let pairs = local.into_iter().zip(remote);
        pairs.filter_map(|((group, own), remote)| (remote > own as u8).then_some(group)).collect()
    }

    /// Returns the condition of this host's replica of each group in the request.
    pub(crate) fn answer_conditions(&self, request: &[u8]) -> Bytes {
        let replicas = self.replicas();
        let network = self.network();
        let condition = |number: &[u8; 8]| {
            let diagnosis =
                diagnose(&replicas, GroupId::new(u64::from_le_bytes(*number)), &network);
            diagnosis.as_ref().map_or(Condition::Faulty, Condition::of) as u8
        };
        request.as_chunks().0.iter().map(condition).collect()
    }
}
