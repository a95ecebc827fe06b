//! Ends the faults, and then does what health says until the cluster serves.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use tokio::time::sleep;

use super::remedies::{self, Remedies, Remedy};
use super::repairs::Repairs;
use crate::sim::Rng;
use crate::sim::cluster::app::corrupt_next_apply;
use crate::sim::cluster::checks::quorums::{check_election, owes_vote};
use crate::sim::cluster::clients::{groups_of, send};
use crate::sim::cluster::node::Node;
use crate::sim::cluster::outcome::{Broken, Check};
use crate::sim::cluster::site::{POLL, Site};

const REMEDIES_MAX: usize = 30;

/// The longest that a problem may last without a remedy that applies.
const STUCK_AFTER: Duration = Duration::from_secs(45);

/// The time in which a correct service must serve without any remedy.
const CORRECT_AFTER: Duration = Duration::from_secs(20);

/// The pause before a remedy that changed nothing is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(4);

/// The time in which the schedule must recover. It covers the timeout of a request that hangs.
const BACKUP_TIME: Duration = Duration::from_secs(200);

/// Something that a node reports.
struct Complaint<'a> {
    node: &'a Node,
    name: String,
    text: String,
    remedies: Remedies,
}

/// Call it when no other step runs. Steps end their own network faults, freezes and full disks.
pub(crate) async fn settle(site: &Site, rng: &mut Rng) {
    site.note("the faults end");
    site.bucket.heal();
    corrupt_next_apply(false);
    for node in &site.nodes {
        node.machine.disk().clear_faults();
        if node.clock_error.get() != 0 {
            node.machine.jump_clock(-node.clock_error.take());
        }
    }

    let calm_since = site.now();
    site.check(check_election(site).await);
    site.check(follow_remedies(site, calm_since, rng).await);
}

async fn follow_remedies(site: &Site, calm_since: Duration, rng: &mut Rng) -> Result<(), Broken> {
    let mut repairs = Repairs::new(site, rng.fork());
    let mut applied = Vec::new();
    let mut acted_at = site.now();
    let mut first_seen = BTreeMap::new();
    let mut tried_at = BTreeMap::new();

    loop {
        let mut complaints = read_complaints(site, calm_since)?;
        complaints.extend(unfinished_correction(site, complaints.is_empty()));
        if complaints.is_empty() {
            let Err(complaint) = try_requests(site, rng).await else {
                site.note("the cluster serves");
                return Ok(());
            };
            complaints.push(complaint);
        }

        let now = site.now();
        if applied.len() > REMEDIES_MAX {
            let class = format!("a remedy does not help ({})", applied[REMEDIES_MAX]);
            return Err(Check::Remedies.broken(class, describe(site, &complaints)));
        }
        if now > acted_at + STUCK_AFTER {
            let names: BTreeSet<_> =
                complaints.iter().map(|complaint| complaint.name.as_str()).collect();
            let class = format!("no remedy applies ({})", Vec::from_iter(names).join(", "));
            return Err(Check::Remedies.broken(class, describe(site, &complaints)));
        }

        let earlier = core::mem::take(&mut first_seen);
        let mut due = Vec::new();
        for complaint in &complaints {
            let key = (complaint.node.index, complaint.name.clone());
            let since: Duration = earlier.get(&key).copied().unwrap_or(now);
            first_seen.insert(key, since);
            let waited = now.saturating_sub(since.max(acted_at)).as_secs();
            due.extend(
                complaint
                    .remedies
                    .iter()
                    .filter(|(_, patience)| *patience <= waited)
                    .map(|&(remedy, patience)| (patience, remedy, complaint)),
            );
        }
        due.sort_by_key(|(patience, ..)| *patience);

        for (_, remedy, Complaint { node, name, text, .. }) in due {
            if tried_at.get(&(node.index, remedy)).is_some_and(|at| now < *at + RETRY_PAUSE) {
                continue;
            }
            tried_at.insert((node.index, remedy), now);
            if site.setup.correct.is_some() && now > calm_since + CORRECT_AFTER {
                let class = format!("a correct service needs a remedy ({name})");
                return Err(Check::Remedies.broken(class, describe(site, &complaints)));
            }
            if site.setup.correct.is_none() && repairs.apply(remedy, node, text).await {
                let label = format!("{name}: {remedy:?}");
                site.note(format_args!("that was for {node}, {label}"));
                *site.outcome.borrow_mut().coverage.remedies.entry(label.clone()).or_default() += 1;
                applied.push(label);
                acted_at = site.now();
                break;
            }
        }
        sleep(POLL * 2).await;
    }
}

/// A faulty build needs a copy for each command that only the correction applies, so the cluster may
/// not become healthy before the rollout ends. The remedies of `stuck_at_panic` get their turn first.
fn unfinished_correction(site: &Site, is_healthy: bool) -> Option<Complaint<'_>> {
    let node = site.wanted().into_iter().find(|node| node.build() != site.build.get())?;
    let remedies: Remedies =
        if is_healthy { &[(Remedy::CorrectBuild, 0)] } else { &[(Remedy::CorrectBuild, 10)] };
    Some(Complaint { node, name: "lacks the correction".to_owned(), text: String::new(), remedies })
}

/// Reads every node's health or last error, and starts those that have not been tried since the faults.
fn read_complaints(site: &Site, calm_since: Duration) -> Result<Vec<Complaint<'_>>, Broken> {
    let mut complaints = Vec::new();
    for node in site.wanted() {
        if node.started_at.get() <= calm_since
            || node.exit.borrow().is_none() && node.run.borrow().is_none()
        {
            site.start(node);
        }
        let unmapped =
            |class: String, text: &str| Check::Remedies.broken(class, format!("{node}: {text}"));

        if let Some(text) = node.exit.borrow().clone() {
            let found = remedies::for_exit(&text, |action| site.has_begun(action));
            let (name, remedies) = found.ok_or_else(|| {
                unmapped("a node exits without a cause or a remedy".to_owned(), &text)
            })?;
            complaints.push(Complaint { node, name: name.to_owned(), text, remedies });
            continue;
        }
        let Some(health) = node.health() else {
            complaints.push(Complaint {
                node,
                name: "opening".to_owned(),
                text: String::new(),
                remedies: &[],
            });
            continue;
        };

        for problem in health
            .problems
            .iter()
            .filter(|problem| problem.is_unready() || !remedies::may_last(&problem.name))
        {
            let text = problem.to_string();
            let (name, remedies) =
                match health.waiting.as_ref().filter(|_| problem.name == "waiting") {
                    Some(reason) => {
                        (format!("waiting/{reason}"), remedies::for_waiting(reason, &text))
                    }
                    None => (problem.name.clone(), remedies::for_problem(&problem.name, &text)),
                };
            let remedies = remedies
                .ok_or_else(|| unmapped(format!("no remedy is known for {name}"), &text))?;
            complaints.push(Complaint { node, name, text, remedies });
        }
    }
    Ok(complaints)
}

/// Checks that healthy nodes are one cluster, and serve each group with one state.
async fn try_requests<'a>(site: &'a Site, rng: &mut Rng) -> Result<(), Complaint<'a>> {
    let nodes = site.wanted();
    let node = nodes[0];
    let complaint =
        |name: &str, text| Complaint { node, name: name.to_owned(), text, remedies: &[] };
    let Some(cluster) =
        node.cluster().filter(|_| nodes.iter().all(|other| other.cluster() == node.cluster()))
    else {
        // Clusters that do not list each other cannot know of each other.
        return Err(Complaint {
            remedies: &[(Remedy::CorrectSettings, 2)],
            ..complaint("healthy, but in several clusters", String::new())
        });
    };

    if nodes.iter().any(|node| owes_vote(site, node)) {
        return Err(complaint("healthy, but a joiner has a listed member's vote", String::new()));
    }

    site.history.borrow_mut().end_forks_at(site.now());
    let groups: BTreeSet<_> =
        site.history.borrow().heads(cluster).into_keys().chain(groups_of(site, node)).collect();
    for group in groups {
        let failed = |error| complaint("healthy, but requests fail", format!("{group}: {error}"));
        let command = site.history.borrow_mut().draw(&*site.program, group, rng);
        send(site, rng.pick::<&Node>(&nodes), group, command).await.map_err(failed)?;

        let samples = try_join_all(nodes.iter().map(|node| send(site, node, group, None)))
            .await
            .map_err(failed)?;
        if samples.iter().any(|sample| sample.corruption != samples[0].corruption) {
            return Err(complaint("healthy, but the states differ", group.to_string()));
        }
    }

    // Other hosts serve such a group, and health shows it only after the host has asked them.
    let has_stopped_replica = |node: &&Node| {
        node.with_host(|host| Some(host.parts.state.groups.get()?.has_stopped_replica()))
            == Some(Some(true))
    };
    if nodes.iter().any(has_stopped_replica) {
        return Err(complaint("healthy, but a replica has stopped", String::new()));
    }
    Ok(())
}

fn describe(site: &Site, complaints: &[Complaint<'_>]) -> String {
    let mut lines = Vec::new();
    for node in site.wanted() {
        lines.push(node.summary());
        let own = complaints.iter().filter(|complaint| complaint.node == node);
        lines.extend(own.map(|Complaint { name, text, .. }| format!("\n    {name}: {text}")));
    }
    lines.concat()
}

/// Checks that the schedule of a healthy cluster takes a new backup, and cleans up.
pub(crate) async fn check_backups(site: &Site) {
    let Some((keep, cluster)) = site.setup.backups_kept.zip(site.wanted()[0].cluster()) else {
        return;
    };
    let before = site.bucket.completed().len();
    let state = || {
        if site.bucket.completed().len() == before {
            return Err(Check::Backups.broken("no new backup appears", cluster));
        }
        site.bucket
            .check_tidy(cluster, keep)
            .map_err(|detail| Check::Backups.broken("the bucket is not cleaned up", detail))?;

        let mut problems =
            site.wanted().into_iter().filter_map(Node::health).flat_map(|health| health.problems);
        let lasting = problems.find(|problem| problem.name.starts_with("backup_"));
        lasting.map_or(Ok(()), |problem| {
            Err(Check::Backups.broken(format!("{} lasts", problem.name), problem))
        })
    };

    site.wait(BACKUP_TIME, || state().is_ok()).await;
    site.check(state());
}
