//! Procedures under other circumstances: on new machines, under a name in use, and beside a replica that lags.

use core::time::Duration;
use std::path::Path;

use tokio::time::{sleep, timeout};

use super::disasters::{back_up, pick_backup};
use super::faults::Outage;
use super::tables::leave_behind;
use super::{Done, MEMBERS_MAX, PATIENCE, becomes_ready, linger};
use crate::operations::admin::Request;
use crate::operations::backup::Backup;
use crate::sim::Rng;
use crate::sim::cluster::app::{LARGE_STATE_BYTES, StateSize};
use crate::sim::cluster::checks::copies::on_copy;
use crate::sim::cluster::checks::lineage::CONTACT_TIME;
use crate::sim::cluster::clients::{groups_of, send};
use crate::sim::cluster::node::{DISK_BYTES, Node, Role};
use crate::sim::cluster::outcome::Check;
use crate::sim::cluster::site::{POLL, Site};

/// The time in which a replica must get its copy, so that its group serves again.
const COPY_TIME: Duration = Duration::from_secs(60);
/// Less than an election timeout, so that the leaders stay.
const LAG: Duration = Duration::from_millis(200);

/// Restores on new machines and any of the old ones. The lost nodes then return as they were.
pub(super) async fn restore_elsewhere(site: &Site, rng: &mut Rng) -> Done {
    let saved = pick_backup(site, rng).await?;
    let mut nodes = site.shuffled(rng);
    let lost = nodes.split_off(rng.below(nodes.len() as u64) as usize);
    let room = (MEMBERS_MAX + lost.len()).saturating_sub(site.wanted().len());
    let count = rng.between(1, lost.len() as u64).min(room as u64);
    let new: Vec<_> = (0..count).filter_map(|_| site.provision(Role::Listed)).collect();
    new.first()?;

    let configs: Vec<_> = lost.iter().map(|node| node.config.borrow().clone()).collect();
    let share_left_in_peers = *rng.pick(&[0, 0, 300]);
    for node in &lost {
        site.cut_power(node);
        if !rng.chance(share_left_in_peers) {
            site.set_role(node, Role::Stray);
        }
    }
    for node in &nodes {
        site.move_directory_away(node);
    }

    nodes.extend(new);
    let first = *rng.pick(&nodes);
    let is_restored = site.restore(first, &saved).await.is_ok();
    for node in &nodes {
        site.start(node);
    }
    let is_done = becomes_ready(site, first).await && is_restored;
    linger(rng).await;

    // A machine that another step has only just provided was never started.
    for (node, config) in lost.iter().zip(configs).filter(|(_, config)| !config.peers.is_empty()) {
        site.start_with(node, config);
    }
    let have_stopped = || lost.iter().all(|node| node.process().is_none());
    site.wait(CONTACT_TIME + PATIENCE, have_stopped).await;
    for node in lost.iter().filter(|node| node.role.get() == Role::Stray) {
        site.retire(node);
    }
    Some(is_done)
}

/// Returns whether `node` has acknowledged a request for each of its groups.
async fn serves_all_groups(site: &Site, node: &Node, rng: &mut Rng) -> bool {
    for group in groups_of(site, node) {
        let command = site.history.borrow_mut().draw(&*site.program, group, rng);
        if !matches!(timeout(PATIENCE, send(site, node, group, command)).await, Ok(Ok(_))) {
            return false;
        }
    }
    true
}

/// Backs up through a node that hears late from one peer after another, and checks rule B7.
pub(super) async fn back_up_behind(site: &Site, rng: &mut Rng) -> Done {
    let mut others = site.shuffled(rng);
    let node = others.pop().filter(|_| others.len() >= 2)?;
    let _disturbance = site.disturb();

    let mut is_done = false;
    for other in others {
        site.world.set_link_delay(&other.machine, &node.machine, LAG);
        serves_all_groups(site, other, rng).await;
        let saved = back_up(site, node, true).await;
        site.world.set_link_delay(&other.machine, &node.machine, Duration::ZERO);

        let Some(saved) = saved else { continue };
        let disk = saved.disk.as_ref().expect("the backup is in a directory");
        let dir = Path::new(saved.location.trim_start_matches("file://"));
        for (group, head) in &saved.heads {
            // A group that was replaced or retired has no such file.
            let file = dir.join(format!("{}.backup", group.number()));
            let Ok(backup) = on_copy(disk, || Backup::open(&file)) else { continue };
            let last = backup.info().last;

            is_done = true;
            if backup.info().origin.cluster == saved.cluster
                && head.last().is_some_and(|entry| entry.cx.slot() > last)
            {
                let detail = format!("{} ends at {last}, before {head}", file.display());
                site.check(Err(Check::Writes.broken("a backup lacks an earlier write", detail)));
            }
        }
    }
    Some(is_done)
}

/// Points a running member's name to an empty node, which must not take the member's place.
pub(super) async fn reuse_name(site: &Site, rng: &mut Rng) -> Done {
    let [member, witness, ..] = site.shuffled(rng)[..] else { return None };
    let id = member.id()?;
    let is_member = || witness.seen().map(|seen| seen.membership.members().any(|one| one.id == id));
    is_member().filter(|is_member| *is_member)?;
    if site.listed() == [member] {
        // An empty node that is its own only peer founds a cluster (rule J1).
        return None;
    }

    let joiner = site.provision(Role::Stray)?;
    let _disturbance = site.disturb();
    site.note(format_args!("  the name of {member} leads to {joiner}"));
    let own_address = joiner.address.replace(member.address());
    site.correct_name(joiner);
    site.start_with(joiner, site.config());

    if site.wait(PATIENCE, || is_member() == Some(false)).await {
        site.check(Err(Check::Remedies.broken("a joiner displaces a running member", member)));
    }

    site.retire(joiner);
    joiner.address.replace(own_address);
    site.correct_name(member);
    site.note_readdressing(Duration::ZERO);
    Some(true)
}

/// Returns the three nodes of a cluster in which each of them votes in every group.
fn three_voters<'a>(site: &'a Site, rng: &mut Rng) -> Option<[&'a Node; 3]> {
    let nodes: [&Node; 3] = site.shuffled(rng).try_into().ok()?;
    let has_three = |node: &&Node| {
        let placements = node.with_host(|host| host.placements()).unwrap_or_default();
        node.seen().is_some_and(|seen| seen.membership.voters().len() == 3)
            && placements.iter().all(|placed| placed.voters.len() == 3 && !placed.is_moving)
    };
    nodes.iter().all(has_three).then_some(nodes)
}

/// Loses one of three voters while another needs a copy, perhaps without room for a staged one.
/// The two must serve, by themselves or after the command that health prints.
pub(super) async fn fail_beside_laggard(site: &Site, rng: &mut Rng) -> Done {
    let [laggard, source, lost] = three_voters(site, rng)?;
    let absence = leave_behind(site, laggard, &[source, lost], rng).await;
    let outage = Outage::crash(site, &[lost], rng);

    let state_size = site.setup.layout.size;
    if state_size != StateSize::Small && rng.chance(800) {
        site.note("  the disks have no room for a second copy");
        for disk in [laggard, source].map(|node| node.machine.disk()) {
            disk.set_capacity(Some(disk.used() + LARGE_STATE_BYTES * 2 / 3));
        }
    }
    absence.end();

    let deadline = site.now() + COPY_TIME;
    // A replica can vote before it has its copy, so the source alone would serve for a while.
    while !(serves_all_groups(site, source, rng).await
        && serves_all_groups(site, laggard, rng).await
        && laggard.is_ready())
    {
        let problems = source.health().into_iter().flat_map(|health| health.problems);
        let health = problems.map(|problem| problem.to_string()).collect::<Vec<_>>().join("\n  ");
        if site.now() > deadline {
            site.check(Err(Check::Remedies.broken("an intact majority does not serve", health)));
            break;
        }

        if health.contains("paxosctl allow-copy") && state_size != StateSize::LargeWithHoldings {
            let _allowed = site.ask(source, Request::AllowCopy).await;
        }
        sleep(POLL).await;
    }

    for node in [laggard, source] {
        node.machine.disk().set_capacity(Some(DISK_BYTES));
    }
    outage.end();
    Some(true)
}
