//! The steps and the promises of a recovered cluster's lasting refusal (rule J17).

use std::collections::BTreeSet;

use crate::describe::{address, cluster_id, incarnation, profile_of};
use crate::model::{Step, Steps};
use crate::rules::{Meeting, Rules};
use crate::service::lineage::contest::{
    order_after_meeting, order_after_stop, with_earlier_meetings,
};
use crate::service::protocol::orders::Order;
use crate::world::{CLUSTERS, MACHINES, OLD, Origin, Set, World};

/// The most times that old machines lose their power.
const RESTARTS_MAX: u8 = 2;

/// The current process of a machine in the old cluster.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Process {
    pub(crate) boot: u8,
    has_taken_write: bool,
    /// Has a bit for each incarnation that it has had a link to.
    links: u16,
}

/// What the old cluster has really done.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Aftermath {
    restarts: u8,
    /// Whether a recovered cluster has recorded that it found the old one leading.
    is_contested: bool,
    /// Whether it has taken a write since the recovery.
    has_write: bool,
    /// Whether its machines have all started together since the recovery, and have had no mishap.
    is_clean: bool,
}

fn bit(world: &World, at: usize) -> u16 {
    1 << (at + MACHINES * usize::from(world.processes[at].boot))
}

/// Links the running processes of the old cluster to each other.
pub(crate) fn linked(mut world: World) -> World {
    let running = world.running(OLD);
    let all = running.iter().fold(0, |all, at| all | bit(&world, at));
    for at in running.iter() {
        world.processes[at].links |= all & !bit(&world, at);
    }
    world
}

/// Lets old machines restart, and take a client's write, once a recovery has given them up.
pub(crate) fn old_cluster_steps(world: &World, steps: &mut Steps) {
    if world.clusters.iter().all(|cluster| cluster.origin != Origin::Recovered) {
        return;
    }

    let running = world.running(OLD);
    for machines in running.subsets().filter(|_| world.aftermath.restarts < RESTARTS_MAX) {
        let mut next = *world;
        for at in machines.iter() {
            // The log's clock shows an earlier write.
            let has_taken_write = world.aftermath.has_write;
            let boot = world.processes[at].boot + 1;
            next.processes[at] = Process { boot, has_taken_write, ..Process::default() };
        }

        let aftermath = &mut next.aftermath;
        aftermath.restarts += 1;
        aftermath.is_clean = machines == running && !aftermath.is_contested && !aftermath.has_write;
        steps.push((Step::Restart(machines), Ok(linked(next))));
    }

    for at in running.iter().filter(|_| world.leader(OLD).is_some() && !world.aftermath.has_write) {
        let mut next = *world;
        next.processes[at].has_taken_write = true;
        next.aftermath = Aftermath { has_write: true, is_clean: false, ..world.aftermath };
        steps.push((Step::Write { at }, Ok(next)));
    }
}

/// Gives an order to all running members of a cluster.
fn recorded(rules: &mut Rules, mut world: World, at: usize, order: Order) -> World {
    let mut lineage = rules.lineage(&world, at).clone();
    lineage.add(order);
    let lineage = rules.store(lineage);
    for member in world.running(world.cluster_at(at)).iter() {
        world.nodes[member].lineage = lineage;
    }
    world
}

/// Lets recovered leaders record that they have found an old one, at once or when it is overdue.
pub(crate) fn contest_steps(
    rules: &mut Rules,
    world: &World,
    up: Set,
    meeting: &Meeting,
    steps: &mut Steps,
) {
    let reachable = world.only(up);
    let is_leader = |at: usize| reachable.leader(world.cluster_at(at)) == Some(at);
    for &(at, other, verdict) in &meeting.verdicts {
        if !is_leader(at) || !is_leader(other) {
            continue;
        }

        let own = rules.describe(&reachable, at);
        let node = rules.describe(&reachable, other);
        let verdict = with_earlier_meetings(verdict, &own, &node, || true);
        if let Some(order) = order_after_meeting(&own, &node, &address(other), verdict) {
            let mut next = recorded(rules, *world, at, order);
            next.aftermath.is_contested |= world.cluster_at(other) == OLD;
            steps.push((Step::Contest { at, other }, Ok(next)));
        }
    }
}

/// Lets the old machines that stop report to the node on `winner`, as `conflict.rs` does.
pub(crate) fn after_reports(rules: &mut Rules, world: &World, told: Set, winner: usize) -> World {
    let mut next = world.stopped(told);
    for at in told.filter(|at| !world.processes[at].has_taken_write).iter() {
        let links = world.processes[at].links;
        let links = (0..u16::BITS as usize).filter(|bit| links >> bit & 1 == 1);
        let links: BTreeSet<_> =
            links.map(|bit| incarnation(bit % MACHINES, (bit / MACHINES) as u8)).collect();

        let mut node = rules.describe(world, at);
        profile_of(&mut node).stopped_idle = Some(links);
        if let Some(order) = order_after_stop(&rules.describe(&next, winner), &node) {
            next = recorded(rules, next, winner, order);
        }
    }
    next
}

/// Returns the world in which those reports are lost.
pub(crate) fn without_reports(world: &World, told: Set) -> World {
    let mut next = world.stopped(told);
    next.aftermath.is_clean = false;
    next
}

/// Returns whether each running node that replaces the old cluster refuses requests because of it.
/// Leaves out those that an explicit order has freed.
fn refusals(rules: &Rules, world: &World) -> Vec<bool> {
    let members = (1..CLUSTERS).flat_map(|cluster| world.running(cluster).iter());
    let orders = members.filter_map(|at| rules.lineage(world, at).order_for(cluster_id(OLD)));
    orders.filter(|order| !order.is_explicit).map(|order| order.open_contest().is_some()).collect()
}

pub(crate) fn refusal_outlasts_a_write(rules: &Rules, world: &World) -> bool {
    let Aftermath { is_contested, has_write, .. } = world.aftermath;
    let may_write = world.leader(OLD).is_some();
    !(is_contested && (has_write || may_write) && refusals(rules, world).contains(&false))
}

pub(crate) fn refusal_ends_without_a_write(rules: &Rules, world: &World) -> bool {
    let has_stopped = world.running(OLD) == Set::NONE;
    !(world.aftermath.is_clean && has_stopped && refusals(rules, world).contains(&true))
}
