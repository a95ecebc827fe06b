//! Watches the processes and disks throughout a run, and gives the checks what it sees.

use core::time::Duration;

use tokio::time::sleep;

use super::checks::lineage::CONTACT_TIME;
use super::checks::recorder;
use super::node::{Node, Role, Seen};
use super::operator::remedies::{clusters_in, is_explained};
use super::outcome::Check;
use super::plan::Action;
use super::site::{POLL, Site};
use crate::runtime::status::Leadership;
use crate::service::ServiceError;

/// A node may know an address under two names, and dials each at most 205 times a minute.
const DIALS_PER_MINUTE_MAX: usize = 410;

pub(super) async fn run_until_broken(site: &Site) {
    while site.outcome.borrow().broken.is_none() {
        sleep(POLL).await;
        let mut has_deleted = false;
        for node in site.nodes.iter().filter(|node| node.role.get() != Role::Unused) {
            observe(site, node);
            has_deleted |= !node.machine.disk().take_deletions().is_empty();
        }

        if has_deleted {
            check_copies(site);
        }
        check_leaders(site);
        check_dials(site);
        // Tokens are promised to rise only while the clocks are right.
        for (cluster, token) in recorder::take_tokens() {
            if !site.has_begun(Action::ClockJump) {
                site.check(site.lineage.borrow_mut().check_token(cluster, token));
            }
        }
    }
}

pub(super) fn check_copies(site: &Site) {
    let disks = site.nodes.iter().map(|node| node.machine.disk());
    site.check(site.copies.borrow().check(&site.history.borrow(), disks));
    site.check(
        site.bucket
            .check_safety()
            .map_err(|detail| Check::LastCopy.broken("a needed backup was deleted", detail)),
    );
}

fn check_dials(site: &Site) {
    let dials = site.world.most_unanswered_dials();
    if dials > DIALS_PER_MINUTE_MAX {
        let detail = format!("{dials} dials in a minute");
        site.check(Err(Check::Speed.broken("a silent address is dialled too often", detail)));
    }
}

fn check_leaders(site: &Site) {
    let since = site.now().saturating_sub(CONTACT_TIME);
    if site.has_begun(Action::Restore) && site.calm_since() < since {
        site.check(site.lineage.borrow().check_replacements(&site.nodes, since));
    }

    let has_led = |node: &&Node| {
        node.seen()
            .and_then(|seen| seen.leads_since)
            .is_some_and(|began| began.max(site.calm_since()) < since)
    };
    let leaders: Vec<_> = site.nodes.iter().filter(has_led).collect();
    for node in &leaders {
        for other in leaders.iter().filter(|other| *other != node) {
            site.check(site.lineage.borrow().check_leaders(node, other, &site.nodes, since));
        }
    }
}

/// Brings the checks' knowledge of one node up to date, and ends its process if the node has stopped.
pub(super) fn observe(site: &Site, node: &Node) {
    observe_start(site, node);
    let ended = node.run.borrow_mut().take_if(|run| run.task.is_finished());
    if let Some(run) = ended {
        match run.task.take() {
            Some(error) => note_exit(site, node, &error, run.host.get().is_some()),
            None => site.note(format_args!("  {node} has lost power")),
        }
        run.task.process().kill();
    }

    let Some(is_member) = node.with_host(|host| host.hosts().is_some()) else { return };
    if is_member { observe_member(site, node) } else { observe_waiting(site, node) }
}

/// Checks what the process has recorded of its start, whether or not it still runs.
fn observe_start(site: &Site, node: &Node) {
    let run = node.run.borrow();
    let Some(run) = run.as_ref().filter(|run| run.seen.is_none()) else { return };
    if run.host.get().is_some() && node.data.borrow().has_unfinished_restore {
        let class = "a node started empty during an unfinished restore";
        site.check(Err(Check::Writes.broken(class, node)));
    }

    let Some((cluster, membership)) = run.started.get() else { return };
    site.check(site.lineage.borrow_mut().note_member(*cluster, membership, node, &site.nodes));
    let member_since = &mut node.data.borrow_mut().member_since;
    member_since.take_if(|(known, _)| known != cluster);
    member_since.get_or_insert((*cluster, site.now()));
}

fn note_exit(site: &Site, node: &Node, error: &ServiceError, has_opened: bool) {
    let text = error.to_string();
    site.note(format_args!("  {node} exits: {text}"));
    if let (ServiceError::Conflict(_), &[loser, winner, ..]) = (error, &clusters_in(&text)[..])
        && has_opened
    {
        let is_ordered = text.contains("an operator has replaced");
        site.check(site.lineage.borrow().check_stop(node, &site.nodes, loser, winner, is_ordered));
    }
    if !is_explained(&text, |action| site.has_begun(action)) {
        let detail = format!("{node}: {text}");
        site.check(Err(Check::Remedies.broken("a node exits without a cause", detail)));
    }
    node.exit.replace(Some(text));
}

fn observe_member(site: &Site, node: &Node) {
    let facts = node.with_host(|host| {
        let replica = host.parts.state.node().expect("the node is a member");
        let is_leader = matches!(replica.leadership(), Leadership::Leads(_));
        (replica.identity, replica.membership(), is_leader)
    });
    let Some((identity, membership, is_leader)) = facts else { return };
    let mut run = node.run.borrow_mut();
    let Some(run) = run.as_mut() else { return };

    let now = site.now();
    let cluster = identity.cluster;
    let previous = run.seen.take();
    if previous.is_none() {
        site.note(format_args!("  {node} runs {} of cluster {cluster}", identity.replica));
    }
    let since = previous.as_ref().map_or(now, |seen| seen.since);
    let unchanged = previous.filter(|seen| seen.membership.epoch() == membership.epoch());
    let seen = run.seen.insert(Seen {
        cluster,
        replica: identity.replica,
        membership,
        since,
        joined_at: if run.stored == Some(cluster) { Duration::ZERO } else { since },
        leads_since: is_leader.then(|| unchanged.and_then(|seen| seen.leads_since).unwrap_or(now)),
    });

    site.check(site.lineage.borrow_mut().note_member(cluster, &seen.membership, node, &site.nodes));
}

fn observe_waiting(site: &Site, node: &Node) {
    let Some(own) = node.with_host(|host| host.parts.state.describe().cluster()) else { return };
    let Some(cluster) = own else {
        // The node may have given up its replica by itself.
        node.data.borrow_mut().member_since = None;
        node.run.borrow_mut().iter_mut().for_each(|run| run.stored = None);
        return;
    };

    let Some(health) =
        node.health().filter(|health| health.waiting.as_deref() == Some("other_data"))
    else {
        return;
    };
    let cause = &health.problems[0].cause;
    for other in
        site.nodes.iter().filter(|other| cause.contains(&format!("but {} ", other.address())))
    {
        let held = other.data.borrow().member_since.map(|(held, _)| held);
        if held == clusters_in(cause).first().copied() {
            site.lineage.borrow_mut().note_wait(cluster, other.address(), site.now());
        }
    }
}
