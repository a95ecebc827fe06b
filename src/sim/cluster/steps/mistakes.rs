//! The operator's mistakes with directories and settings.

use tokio::time::sleep;

use super::{Done, MEMBERS_MAX, PATIENCE, becomes_ready, linger};
use crate::sim::Rng;
use crate::sim::cluster::node::{Config, Node, Role};
use crate::sim::cluster::outcome::Check;
use crate::sim::cluster::site::Site;

/// Returns whether the node had a directory to put back.
fn put_back(site: &Site, node: &Node) -> bool {
    let Some(old) = node.moved_away.take() else { return false };
    site.move_directory_away(node);
    site.exchange_directory(node, Some(&old));
    site.note(format_args!("  put the earlier directory of {node} back"));
    site.start(node);
    true
}

pub(super) async fn missing_volume(site: &Site, rng: &mut Rng) -> Done {
    let nodes = site.some(rng);
    for node in &nodes {
        site.cut_power(node);
        site.start_empty(node);
    }

    linger(rng).await;
    for node in &nodes {
        put_back(site, node);
    }
    Some(becomes_ready(site, nodes[0]).await)
}

pub(super) async fn return_directory(site: &Site, rng: &mut Rng) -> Done {
    let mut nodes = site.some(rng);
    nodes.retain(|node| put_back(site, node));
    Some(becomes_ready(site, nodes.first()?).await)
}

pub(super) async fn stale_peers(site: &Site, rng: &mut Rng) -> Done {
    let mut others = site.shuffled(rng);
    let node = others.pop()?;
    let share = *rng.pick(&[0, 500]);
    let known = site.nodes.iter().filter(|other| {
        *other == node
            || (other.role.get() != Role::Unused
                && other.role.get() != Role::Stray
                && rng.chance(share))
    });
    let peers = known.map(Node::address).collect();

    let outage = rng.chance(500).then(|| super::faults::Outage::any(site, &others, rng));
    site.kill(node);
    if rng.chance(600) {
        site.move_directory_away(node);
    }
    site.start_with(node, Config { peers, ..site.config() });
    let is_ready = becomes_ready(site, node).await;
    if let Some(outage) = outage {
        linger(rng).await;
        outage.end();
    }
    Some(is_ready)
}

pub(super) async fn stray(site: &Site, rng: &mut Rng) -> Done {
    let strays: Vec<_> =
        (0..rng.between(1, 3)).filter_map(|_| site.provision(Role::Stray)).collect();
    let mut config = site.config();
    if rng.chance(500) {
        config.peers =
            strays.iter().copied().chain([site.contact(rng)]).map(Node::address).collect();
    }
    for node in &strays {
        site.start_with(node, config.clone());
    }

    let is_ready = becomes_ready(site, strays.first()?).await;
    linger(rng).await;
    let may_stay = rng.chance(400);
    for node in strays {
        if may_stay && site.wanted().len() < MEMBERS_MAX {
            site.set_role(node, Role::Unlisted);
        } else {
            site.retire(node);
        }
    }
    Some(is_ready)
}

async fn expect_exit(site: &Site, node: &Node, class: &str) {
    if !site.wait(PATIENCE * 3, || node.exit.borrow().is_some()).await {
        site.check(Err(Check::OneCluster.broken(class, node)));
    }
}

pub(super) async fn clone_directory(site: &Site, rng: &mut Rng) -> Done {
    let original = site.contact(rng);
    let clone = site.provision(Role::Stray)?;
    site.note(format_args!("  copy the directory of {original} to {clone}"));
    site.exchange_directory(clone, Some(&original.machine.disk().snapshot()));

    site.start_with(clone, site.config());
    expect_exit(site, clone, "a copy runs beside its original").await;
    site.exchange_directory(clone, None);
    site.retire(clone);
    Some(true)
}

pub(super) async fn old_copy(site: &Site, rng: &mut Rng) -> Done {
    let node = site.contact(rng);
    // Only its peers can tell that a replica has forgotten something.
    let has_peers = site.setup.layout.created.is_none() || site.setup.group_replicas >= 3;
    node.seen().filter(|seen| seen.membership.voters().len() >= 3 && has_peers)?;
    let copy = node.machine.disk().snapshot();
    site.stop(node).await;
    site.start(node);
    becomes_ready(site, node).await.then_some(())?;
    sleep(PATIENCE / 5).await;

    let newest = site.exchange_directory(node, Some(&copy));
    site.note(format_args!("  give {node} an old copy of its directory"));
    site.start(node);
    expect_exit(site, node, "an old copy of a directory runs").await;
    site.exchange_directory(node, rng.chance(500).then_some(&newest));
    site.start(node);
    Some(true)
}
