//! The operator's commands, and an operator who only does what health says.

use ahash::AHashSet;

use crate::describe::{addresses, cluster_id, replica_id};
use crate::rules::{Decision, Remedy, Rules};
use crate::service::lineage::explicit_order;
use crate::service::lineage::verdict::Verdict;
use crate::service::protocol::orders::{Lineage, Order};
use crate::world::{Backup, CLUSTERS, Origin, Set, Stage, World};

/// The most steps, of nodes and of the operator, on the way back to service.
const STEPS_MAX: usize = 40;

/// Where a command creates a cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Target {
    pub(crate) at: usize,
    pub(crate) cluster: usize,
    pub(crate) peers: Set,
}

pub(crate) fn restore(rules: &mut Rules, world: &World, target: Target, backup: Backup) -> World {
    let Target { at, cluster, peers } = target;
    let parent = backup.cluster.into();
    let mut next =
        if world.nodes[at].stage == Stage::Empty { *world } else { world.wiped(at, peers) };
    let mut lineage = Lineage {
        cluster: Some(cluster_id(cluster)),
        contents: Some(String::new()),
        old_voters: addresses(backup.voters),
        ..rules.lineage(&next, at).of_empty_node()
    };
    if let Some(member) = world.running(parent).iter().next() {
        for order in rules.lineage(world, member).orders.iter().rev() {
            lineage.add(Order::restore(order.cluster));
        }
    }
    lineage.add(Order::restore(cluster_id(parent)));

    next.nodes[at].disk = 1 + cluster as u8;
    next.nodes[at].peers = peers;
    next.nodes[at].lineage = rules.store(lineage);
    next.begin(at, cluster, Origin::Restored(backup), Some(parent));
    next.clusters[cluster].history.given_up = Set::NONE;
    next
}

pub(crate) fn recover(rules: &mut Rules, world: &World, target: Target) -> World {
    let Target { at, cluster, peers } = target;
    let parent = world.cluster_at(at);
    let mut lineage = rules.lineage(world, at).inherited_by(cluster_id(cluster));
    lineage.add(Order::recovery(cluster_id(parent), replica_id(at, world.nodes[at].disk)));

    let mut next = *world;
    next.nodes[at].peers = peers;
    next.nodes[at].lineage = rules.store(lineage);
    next.begin(at, cluster, Origin::Recovered, Some(parent));
    let history = &mut next.clusters[cluster].history;
    history.given_up = history.given_up.with(parent);
    next
}

/// Gives the order to a node that has met the machines `met`. Returns `None` if it refuses.
pub(crate) fn supersede(
    rules: &mut Rules,
    world: &World,
    at: usize,
    clusters: Set,
    met: Set,
) -> Option<World> {
    let own = world.cluster_at(at);
    let ids: Vec<_> = clusters.iter().map(cluster_id).collect();
    let rivals = met.and(world.alive()).filter(|other| clusters.has(world.cluster_at(other)));
    let rivals: Vec<_> = rivals.iter().map(|other| rules.describe(world, other)).collect();
    let mut lineage = rules.lineage(world, at).clone();
    let is_unstarted = world.nodes[at].stage == Stage::Unstarted;
    explicit_order::add(&mut lineage, cluster_id(own), &ids, &rivals, is_unstarted).ok()?;

    let mut next = *world;
    let lineage = rules.store(lineage);
    for member in world.running(own).with(at).iter() {
        next.nodes[member].lineage = lineage;
    }
    let history = &mut next.clusters[own].history;
    history.given_up = history.given_up.or(clusters);
    Some(next)
}

/// Follows the advice of nodes that can all reach each other.
pub(crate) struct Operator {
    backup: Backup,
    peers: Set,
    /// The worlds from which that is known to lead to service.
    solved: AHashSet<World>,
}

enum Progress {
    /// A cluster serves, and no node waits or refuses requests.
    Served,
    Next(World),
    Stuck,
}

impl Operator {
    pub(crate) fn new(backup: Backup, peers: Set) -> Self {
        Self { backup, peers, solved: AHashSet::new() }
    }

    pub(crate) fn reaches_service(&mut self, rules: &mut Rules, mut world: World) -> bool {
        let mut path = Vec::new();
        while !self.solved.contains(&world) {
            path.push(world);
            match self.step(rules, &world) {
                Progress::Served => break,
                Progress::Next(next) if path.len() < STEPS_MAX => world = next,
                Progress::Next(_) | Progress::Stuck => return false,
            }
        }
        self.solved.extend(path);
        true
    }

    fn step(&self, rules: &mut Rules, world: &World) -> Progress {
        let mut complaints = Vec::new();
        for at in world.in_stage(Stage::Unstarted).iter() {
            match rules.inquire(world, at, Set::ALL) {
                (next, Decision::Wait(remedy)) if next == *world => {
                    complaints.push((at, remedy, Set::NONE));
                }
                (next, _) => return Progress::Next(next),
            }
        }
        let mut contests = Vec::new();
        for &(at, other, verdict) in &rules.meetings(world, Set::ALL)[0].verdicts {
            match verdict {
                Verdict::Obey | Verdict::Yield => {
                    return Progress::Next(world.stopped(world.running(world.cluster_at(at))));
                }
                Verdict::Refuse => {
                    contests.push((at, world.cluster_at(other)));
                }
                Verdict::Continue => {}
            }
        }
        for at in world.in_stage(Stage::Running).iter() {
            let lasting = rules.lineage(world, at).open_contest().map(|(rival, _)| rival);
            let rivals = (0..CLUSTERS).filter(|rival| Some(cluster_id(*rival)) == lasting);
            contests.extend(rivals.map(|rival| (at, rival)));
        }
        for (at, rival) in contests {
            complaints.push((at, rules.remedy_for_contest(world, at, rival), world.running(rival)));
        }

        for &(at, remedy, others) in &complaints {
            let next = match remedy {
                Remedy::Supersede(clusters) => supersede(rules, world, at, clusters, Set::ALL),
                Remedy::StartEmpty => Some(world.wiped(at, self.peers)),
                Remedy::StopOthers => Some(world.stopped(others)),
                Remedy::Nothing => continue,
            };
            return next.map_or(Progress::Stuck, Progress::Next);
        }
        if !complaints.is_empty() {
            Progress::Stuck
        } else if (0..CLUSTERS).any(|cluster| world.leader(cluster).is_some()) {
            Progress::Served
        } else {
            self.replace_quorum(rules, world).map_or(Progress::Stuck, Progress::Next)
        }
    }

    /// Recovers a directory, or restores the backup if none is left.
    fn replace_quorum(&self, rules: &mut Rules, world: &World) -> Option<World> {
        let cluster = world.unused_clusters().iter().next()?;
        let first = |stage| {
            let at = world.in_stage(stage).iter().next()?;
            Some(Target { at, cluster, peers: self.peers })
        };
        Some(match first(Stage::Running).or_else(|| first(Stage::Stopped)) {
            Some(survivor) => recover(rules, world, survivor),
            None => restore(
                rules,
                world,
                first(Stage::Empty).unwrap_or(Target { at: 0, cluster, peers: self.peers }),
                self.backup,
            ),
        })
    }
}
