//! The faults that are aimed at tables on disk: interrupted copies, and damage.

use core::time::Duration;
use std::path::PathBuf;

use tokio::time::{sleep, timeout};

use super::faults::{Outage, pick_file, plan_power_cut};
use super::routine::in_group;
use super::{Done, PATIENCE, linger};
use crate::operations::admin::Request;
use crate::operations::backup::state_files::{DAMAGED, OWNER};
use crate::sim::Rng;
use crate::sim::cluster::app::is_state_file;
use crate::sim::cluster::clients::groups_of;
use crate::sim::cluster::node::Node;
use crate::sim::cluster::plan::Action;
use crate::sim::cluster::site::Site;

/// Much shorter than a copy or a repair, which [`Site::wait`] can miss.
const POLL: Duration = Duration::from_millis(5);

const PAGE_BYTES: usize = 4096;

/// Returns whether `holds` became true within [`PATIENCE`].
async fn happens(holds: impl Fn() -> bool) -> bool {
    let polling = async {
        while !holds() {
            sleep(POLL).await;
        }
    };
    timeout(PATIENCE, polling).await.is_ok()
}

fn has_incomplete_state(node: &Node) -> bool {
    let disk = node.machine.disk();
    let owners = disk.files().into_iter().filter(|path| path.ends_with(OWNER));
    owners
        .filter_map(|path| disk.contents(path))
        .any(|text| String::from_utf8_lossy(&text).contains("incomplete"))
}

/// Stops `node`, and returns its outage once the others have trimmed the log that it needs.
pub(super) async fn leave_behind<'a>(
    site: &'a Site,
    node: &'a Node,
    others: &[&Node],
    rng: &mut Rng,
) -> Outage<'a> {
    let absence = Outage::crash(site, &[node], rng);
    sleep(Duration::from_millis(rng.between(2000, 4000))).await;

    for other in others {
        for group in groups_of(site, other) {
            if site.ask(other, in_group(group, Request::Snapshot)).await.is_ok() {
                let _trimmed =
                    site.ask(other, in_group(group, Request::Trim { through: None })).await;
            }
        }
    }
    absence
}

/// Is complete if a node had begun to replace its state when the fault came.
pub(super) async fn interrupt_copy(site: &Site, rng: &mut Rng) -> Done {
    let mut others = site.shuffled(rng);
    let node = others.pop().filter(|_| others.len() >= 2)?;
    leave_behind(site, node, &others, rng).await.end();

    if !happens(|| has_incomplete_state(node)).await {
        return Some(false);
    }
    site.note(format_args!("  {node} is receiving a copy"));

    let loses_power = rng.chance(700);
    if loses_power {
        plan_power_cut(node, rng);
        site.wait(PATIENCE / 5, || !node.machine.is_on()).await;
        site.cut_power(node);
    }
    others.truncate(rng.between(u64::from(!loses_power), 2) as usize);
    let outage = (!others.is_empty()).then(|| Outage::any(site, &others, rng));

    site.start(node);
    if let Some(outage) = outage {
        linger(rng).await;
        outage.end();
    }
    Some(true)
}

/// Flips bits in one of the node's on-disk states, and returns its file.
pub(super) fn damage_pages(site: &Site, node: &Node, rng: &mut Rng) -> Option<PathBuf> {
    let disk = node.machine.disk();
    let path = pick_file(node, rng, is_state_file)?;
    let contents = disk.contents(&path)?;
    let pages = contents.chunks(PAGE_BYTES).enumerate();
    let written: Vec<_> =
        pages.filter(|(_, page)| **page != [0; PAGE_BYTES][..page.len()]).collect();
    written.first()?;

    site.note(format_args!("  {} on {node} is damaged", path.display()));
    site.begun.borrow_mut().insert(Action::DamageState);
    site.copies.borrow_mut().excuse_damage(&disk);
    for _ in 0..*rng.pick(&[1, 10, 100, 100]) {
        let (index, page) = *rng.pick(&written);
        let byte = index * PAGE_BYTES + rng.below(page.len() as u64) as usize;
        disk.rot(&path, byte, rng.below(8) as u8);
    }
    Some(path)
}

/// Is complete if the node finds the damage. It may instead overwrite it, or never use the page.
pub(super) async fn damage_state(site: &Site, rng: &mut Rng) -> Done {
    let node = site.shuffled(rng)[0];
    let disk = node.machine.disk();
    let path = damage_pages(site, node, rng)?;
    if rng.chance(250) {
        Outage::crash(site, &[node], rng).end();
    }

    let mark = path.with_file_name(DAMAGED);
    let is_found = happens(|| disk.contents(&mark).is_some()).await;
    if is_found && rng.chance(500) {
        site.note(format_args!("  {node} will lose power during its repair"));
        plan_power_cut(node, rng);
        site.wait(PATIENCE, || !node.machine.is_on()).await;
        site.cut_power(node);
    }
    site.start(node);
    Some(is_found)
}
