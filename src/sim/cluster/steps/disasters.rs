//! Backups, restores and recoveries, which the operator does in haste and sometimes without need.

use core::time::Duration;
use std::path::Path;

use futures::future::join_all;
use paxos_core::ids::GroupId;
use tokio::time::{sleep, timeout};

use super::faults::{Outage, pick_file, plan_power_cut};
use super::routine::created_group;
use super::tables::damage_pages;
use super::{Done, PATIENCE, becomes_ready, linger};
use crate::operations::admin::{Answer, Request};
use crate::operations::backup::{Backup, BackupInfo};
use crate::operations::backup_store::{BackupOptions, Destination, StoredBackup};
use crate::sim::Rng;
use crate::sim::cluster::app::{MAIN, SEGMENT, SEGMENT_FILE};
use crate::sim::cluster::checks::copies::{format_of, on_copy};
use crate::sim::cluster::checks::history::Heads;
use crate::sim::cluster::clients::send;
use crate::sim::cluster::node::{Config, LOG, Node, Role};
use crate::sim::cluster::operator::commands::{BACKUP_DIR, Saved};
use crate::sim::cluster::operator::remedies::supersede_command;
use crate::sim::cluster::outcome::Check;
use crate::sim::cluster::plan::Action;
use crate::sim::cluster::site::Site;

pub(super) async fn backup(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    node.seen()?;
    Some(back_up(site, node, rng.chance(400)).await.is_some())
}

/// Takes a backup into a directory of the node, or else the bucket, and records it.
pub(super) async fn back_up(site: &Site, node: &Node, is_local: bool) -> Option<Saved> {
    let cluster = node.seen()?.cluster;
    let heads = site.history.borrow().heads(cluster);
    let url = if is_local { format!("file://{BACKUP_DIR}") } else { site.bucket.url() };
    node.machine.disk().make_dirs(BACKUP_DIR);

    let Ok(Answer::BackedUp(report)) = site.ask(node, Request::Backup { url: Some(url) }).await
    else {
        return None;
    };
    let disk = is_local.then(|| node.machine.disk().snapshot());
    let saved = Saved { location: report.url, disk, cluster, heads };
    check_instant(site, &saved);
    site.backups.borrow_mut().push(saved.clone());
    Some(saved)
}

/// Checks that a backup in a directory has all that clients had seen before they sent any of its writes.
/// Rule B14.
fn check_instant(site: &Site, saved: &Saved) {
    let Some(disk) = &saved.disk else { return };
    let dir = Path::new(saved.location.trim_start_matches("file://"));
    // A group that was replaced or retired has no such file.
    let end_of = |group: GroupId| {
        let backup = on_copy(disk, || Backup::open(dir.join(format!("{}.backup", group.number()))));
        let info = *backup.ok()?.info();
        (info.origin.cluster == saved.cluster).then_some((group, info.last))
    };
    let ends = (0..=site.setup.groups_max()).map(GroupId::new).filter_map(end_of).collect();

    let history = site.history.borrow();
    let Some(sent_at) = history.last_sent_within(saved.cluster, &ends) else { return };
    for (group, head) in history.heads_at(saved.cluster, sent_at) {
        if let Some((entry, end)) = head.last().zip(ends.get(&group))
            && entry.cx.slot() > *end
        {
            let detail =
                format!("{group} ends at {end}, before {head}, which was seen by {sent_at:?}");
            site.check(Err(
                Check::Writes.broken("a backup has an effect without its cause", detail)
            ));
        }
    }
}

/// Exports a running, a stopped or a crashed node, and checks the file.
pub(super) async fn export(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    let bits = rng.bits();
    let location = format!("{BACKUP_DIR}/{bits:x}.backup");
    node.machine.disk().make_dirs(BACKUP_DIR);

    let (info, heads) = if rng.chance(300) {
        if bits.is_multiple_of(2) {
            site.stop(node).await;
        } else {
            site.kill(node);
        }
        let exported = export_stopped(site, node, &location).await;
        site.start(node);
        exported
    } else {
        export_running(site, node, &location, bits.is_multiple_of(4)).await
    };

    let Ok(info) = info else { return Some(false) };
    if let Some(last) = heads.get(&MAIN).and_then(|head| head.last())
        && info.last < last.cx.slot()
    {
        let detail = format!("that of {node} ends at {}, before {}", info.last, last.head);
        site.check(Err(Check::Writes.broken("an export lacks an acknowledged write", detail)));
    }

    let disk = Some(node.machine.disk().snapshot());
    site.backups.borrow_mut().push(Saved { location, disk, cluster: info.origin.cluster, heads });
    Some(true)
}

/// The outcome of an export, and the writes that it must have.
type Exported = (Result<BackupInfo, String>, Heads);

fn acknowledged(site: &Site, node: &Node) -> Heads {
    let cluster = format_of(&node.machine.disk(), LOG).map(|format| format.cluster);
    cluster.map_or_default(|cluster| site.history.borrow().heads(cluster))
}

async fn export_running(site: &Site, node: &Node, file: &str, as_is: bool) -> Exported {
    let heads = if as_is {
        // It has at least what its node has answered.
        let sample = timeout(PATIENCE, send(site, node, MAIN, None)).await;
        sample.into_iter().flatten().map(|sample| (MAIN, sample.head)).collect()
    } else {
        acknowledged(site, node)
    };
    (site.export(node, file, as_is).await, heads)
}

/// If the export is refused, the operator takes the state as it is.
async fn export_stopped(site: &Site, node: &Node, file: &str) -> Exported {
    let mut heads = acknowledged(site, node);
    for head in heads.values_mut() {
        *head = site.before_possible_skip(*head);
    }
    // Nothing in a stopped directory shows that it was set back.
    let setbacks = [Action::OldCopy, Action::CloneDirectory, Action::CorruptDisk];
    heads.retain(|_, _| !setbacks.into_iter().any(|action| site.has_begun(action)));

    match site.export_stopped(node, file, false).await {
        Ok(info) => (Ok(info), heads),
        Err(_) => (site.export_stopped(node, file, true).await, Heads::new()),
    }
}

pub(super) async fn prune(site: &Site, rng: &mut Rng) -> Done {
    backup(site, rng).await;
    let saved = site.scheduled().pop()?;
    let options = BackupOptions::default();
    let pruning = async {
        let newest = StoredBackup::find(&saved.location, &options).await?;
        Destination::open(&site.bucket.url(), &options)?.prune(newest.id(), 1).await
    };
    Some(timeout(PATIENCE, pruning).await.is_ok_and(|pruned| pruned.is_ok()))
}

/// Picks a backup, usually a new one.
pub(super) async fn pick_backup(site: &Site, rng: &mut Rng) -> Option<Saved> {
    let mut known = site.scheduled();
    known.extend(site.backups.borrow().iter().cloned());
    if !known.is_empty() && rng.chance(500) {
        return Some(rng.pick(&known).clone());
    }

    if known.is_empty() {
        site.wait(PATIENCE, || site.wanted().into_iter().any(Node::is_ready)).await;
    }
    let may_export = site.setup.layout.created.is_none() && rng.chance(300);
    if !may_export || export(site, rng).await != Some(true) {
        backup(site, rng).await;
    }
    sleep(Duration::from_millis(rng.below(1500))).await;
    site.backups.borrow().last().or(known.last()).cloned()
}

/// Runs a command that may lose power, and which the operator may then repeat or forget.
async fn carelessly(
    node: &Node,
    rng: &mut Rng,
    command: impl AsyncFn() -> Result<(), String>,
) -> bool {
    if rng.chance(250) {
        plan_power_cut(node, rng);
    }
    let mut is_done = command().await.is_ok();
    node.machine.cancel_power_cut();
    if rng.chance(if is_done { 50 } else { 500 }) {
        is_done |= command().await.is_ok();
    }
    is_done
}

/// Ends an outage after a while. Its nodes return with their data, or as the manual says, without.
async fn end_outage(site: &Site, outage: Outage<'_>, nodes: &[&Node], rng: &mut Rng) {
    linger(rng).await;
    linger(rng).await;
    let share = *rng.pick(&[0, 0, 500, 1000]);
    for node in nodes.iter().filter(|_| rng.chance(share)) {
        site.start_empty(node);
    }
    outage.end();
}

/// Restores on one node that lists only itself, while the others are away with their data.
async fn restore_seed(site: &Site, saved: &Saved, rng: &mut Rng) -> Done {
    let mut others = site.shuffled(rng);
    let seed = others.pop()?;
    site.move_directory_away(seed);
    let is_restored = site.restore(seed, saved).await.is_ok();

    let outage = Outage::any(site, &others, rng);
    site.start_with(seed, Config { peers: vec![seed.address()], ..site.config() });
    becomes_ready(site, seed).await;
    end_outage(site, outage, &others, rng).await;
    Some(is_restored)
}

pub(super) async fn restore(site: &Site, rng: &mut Rng) -> Done {
    let is_of_seed = rng.chance(200);
    let saved = &pick_backup(site, rng).await?;
    if is_of_seed {
        return restore_seed(site, saved, rng).await;
    }

    let mut nodes = site.shuffled(rng);
    let any_count = rng.between(1, nodes.len() as u64) as usize;
    let others = nodes.split_off(*rng.pick(&[1, any_count, any_count, nodes.len()]));
    for node in &nodes {
        site.move_directory_away(node);
    }

    let share = *rng.pick(&[0, 500, 1000, 1000]);
    let prepare = async |(index, node): (usize, &Node), mut rng: Rng| {
        let mut is_done = true;
        if rng.chance(150) {
            linger(&mut rng).await;
        }
        if index == 0 || rng.chance(share) {
            is_done = carelessly(node, &mut rng, async || site.restore(node, saved).await).await;
        }
        if rng.chance(400) {
            linger(&mut rng).await;
        }
        site.start(node);
        is_done
    };
    let restoring =
        join_all(nodes.iter().copied().enumerate().map(|node| prepare(node, rng.fork())));

    let losing = async {
        if !others.is_empty() {
            if rng.chance(500) {
                linger(rng).await;
            }
            let outage = Outage::any(site, &others, rng);
            if rng.chance(600) {
                site.wait(PATIENCE, || nodes[0].is_ready()).await;
            }
            end_outage(site, outage, &others, rng).await;
        }
    };
    let ((), done) = futures::join!(losing, restoring);
    Some(becomes_ready(site, nodes[0]).await && !done.contains(&false))
}

/// Flips a bit in one of the segments of a stopped node.
fn damage_segment(site: &Site, node: &Node, rng: &mut Rng) {
    let path = pick_file(node, rng, |path| path.ends_with(SEGMENT_FILE));
    let Some(path) = path.filter(|_| !node.is_busy()) else { return };
    let disk = node.machine.disk();

    site.note(format_args!("  {} on {node} is damaged", path.display()));
    site.begun.borrow_mut().insert(Action::DamageState);
    site.copies.borrow_mut().excuse_damage(&disk);
    disk.rot(&path, rng.below(SEGMENT.len() as u64) as usize, rng.below(8) as u8);
}

pub(super) async fn recover(site: &Site, has_damage: bool, rng: &mut Rng) -> Done {
    let has_segments = has_damage && site.setup.layout.has_segments;
    // A damaged segment can only be taken from a second survivor.
    let counts = if has_segments { [1, 2, 2, 2] } else { [1, 1, 1, 2] };
    let mut survivors = site.shuffled(rng);
    let lost = survivors.split_off(survivors.len().min(*rng.pick(&counts)));
    let early_outage = rng.chance(800).then(|| Outage::any(site, &lost, rng));
    sleep(Duration::from_millis(rng.below(1500))).await;
    for node in &survivors {
        site.stop(node).await;
    }

    if has_damage {
        let node = *rng.pick(&survivors);
        if has_segments && rng.chance(600) {
            damage_segment(site, node, rng);
        } else {
            damage_pages(site, node, rng);
        }
    }

    // With two survivors, the operator may recover each on its own.
    let (recovered, copied) = survivors.split_at(if rng.chance(300) { survivors.len() } else { 1 });
    let mut is_done = true;
    for node in recovered {
        is_done &= carelessly(node, rng, async || site.recover(node, copied).await).await;
        site.start(node);
    }
    for node in copied {
        site.start_empty(node);
    }

    // A damaged state may keep the node from becoming ready.
    is_done &= becomes_ready(site, survivors[0]).await || has_damage;
    let outage = early_outage.unwrap_or_else(|| Outage::any(site, &lost, rng));
    end_outage(site, outage, &lost, rng).await;
    Some(is_done)
}

pub(super) async fn recover_groups(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    let group = created_group(site, node, rng)?;
    let voters = node.with_host(|host| host.placement(group))??.voters;
    let mut lost = site.shuffled(rng);
    lost.retain(|other| *other != node && other.id().is_some_and(|id| voters.contains(&id)));
    lost.truncate(voters.len().div_ceil(2));

    let outage = Outage::any(site, &lost, rng);
    sleep(Duration::from_millis(rng.between(500, 4000))).await;
    let reports = site.recover_groups(node).await;
    end_outage(site, outage, &lost, rng).await;
    Some(reports.iter().any(|report| report.successor.is_some()))
}

pub(super) async fn supersede(site: &Site, rng: &mut Rng) -> Done {
    let command = |node: &Node| {
        let problems = node.health().into_iter().flat_map(|health| health.problems);
        let mut texts =
            problems.map(|problem| problem.to_string()).chain(node.exit.borrow().clone());
        texts.find_map(|text| supersede_command(&text))
    };
    let nodes = site.shuffled(rng);
    site.wait(PATIENCE, || nodes.iter().any(|node| command(node).is_some())).await;
    let (node, clusters) = nodes.iter().find_map(|node| Some((*node, command(node)?)))?;

    if rng.chance(300) {
        site.stop(node).await;
    }
    let ordering =
        async || site.supersede(node, clusters.clone()).await.then_some(()).ok_or_else(String::new);
    let is_done = carelessly(node, rng, ordering).await;
    site.start(node);
    Some(is_done)
}

pub(super) async fn drill(site: &Site, rng: &mut Rng) -> Done {
    let saved = if rng.chance(600) { pick_backup(site, rng).await } else { None };
    let node = site.provision(Role::Stray)?;
    node.is_drill.set(true);
    let prepared = if let Some(saved) = saved {
        site.restore(node, &saved).await
    } else {
        site.exchange_directory(node, Some(&site.contact(rng).machine.disk().snapshot()));
        site.recover(node, &[]).await
    };

    if prepared.is_ok() {
        site.start_with(node, Config { peers: vec![node.address()], ..site.config() });
    }
    let is_done = becomes_ready(site, node).await;
    linger(rng).await;
    site.retire(node);
    Some(is_done)
}
