//! The faults that accompany a step.

use core::time::Duration;

use futures::future::{LocalBoxFuture, join};
use tokio::time::sleep;

use super::faults::{Outage, power_loss};
use super::{Done, linger};
use crate::sim::Rng;
use crate::sim::cluster::checks::quorums::{check_election, check_votes};
use crate::sim::cluster::node::Node;
use crate::sim::cluster::plan::Hazard;
use crate::sim::cluster::site::Site;

/// The time in which a leader notices that a member is down.
const DETECTION_TIME: Duration = Duration::from_secs(1);

pub(super) async fn accompany(
    site: &Site,
    hazard: Option<Hazard>,
    task: LocalBoxFuture<'_, Done>,
    rng: &mut Rng,
) -> Done {
    match hazard {
        None => task.await,
        Some(Hazard::PowerLoss) => join(power_loss(site, rng), task).await.1,
        Some(Hazard::Outage) => join(outage(site, rng), task).await.1,
        Some(Hazard::Absence) => without_minority(site, task, rng).await,
    }
}

async fn outage(site: &Site, rng: &mut Rng) {
    let latest = *rng.pick(&[30, 500, 3000]);
    sleep(Duration::from_millis(rng.below(latest))).await;

    let outage = Outage::any(site, &site.some(rng), rng);
    linger(rng).await;
    outage.end();
}

async fn without_minority(site: &Site, task: LocalBoxFuture<'_, Done>, rng: &mut Rng) -> Done {
    let mut absent = site.shuffled(rng);
    if absent.len() < 3 || site.nodes.iter().any(|node| node.is_absent.get()) {
        return task.await;
    }
    absent.truncate(*rng.pick(&[1, 1, 1, (absent.len() - 1) / 2]));

    let first = Outage::crash(site, &absent, rng);
    for node in &absent {
        node.is_absent.set(true);
    }
    let done = task.await;
    // The longest pause outlasts the waits after which votes and replicas move.
    sleep(Duration::from_secs(*rng.pick(&[0, 1, 1, 7]))).await;

    let second = rng.chance(750).then(|| Outage::crash(site, &largest_minority(site, rng), rng));
    for node in &absent {
        node.is_absent.set(false);
    }
    first.end();
    if let Some(second) = second {
        sleep(DETECTION_TIME).await;
        site.check(check_election(site).await);
        second.end();
    }
    site.check(check_votes(site).await);
    done
}

/// Picks as many running voters as the cluster can do without: the oldest, or any.
fn largest_minority<'a>(site: &'a Site, rng: &mut Rng) -> Vec<&'a Node> {
    let mut nodes = site.shuffled(rng);
    nodes.retain(|node| {
        node.seen().is_some_and(|seen| seen.membership.voter_index(seen.replica).is_some())
    });
    if rng.chance(600) {
        nodes.sort_by_key(|node| node.id());
    }

    let seen = nodes.first().and_then(|node| node.seen());
    nodes.truncate(seen.map_or(0, |seen| (seen.membership.voters().len() - 1) / 2));
    nodes
}
