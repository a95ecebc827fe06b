//! Asks the library's decisions, as `start_checks`, `rivals` and `contact` do, and caches the answers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ahash::AHashMap;

use crate::describe::{address, addresses, cluster_id, describe, lineage_of, machines, profile_of};
use crate::service::lineage::advice::Advice;
use crate::service::lineage::first_start::{FirstStart, Inquiry, Wait, sighting_of_caller};
use crate::service::lineage::verdict::{Verdict, judge};
use crate::service::protocol::description::{Description, Round};
use crate::service::protocol::orders::{Lineage, Sighting};
use crate::world::{CLUSTERS, MACHINES, OLD, Origin, Set, Stage, World};

/// Stands for a lineage, so that a world is small. The default stands for the empty one.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct LineageId(u32);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Decision {
    Run,
    Join,
    Wait(Remedy),
}

/// What a node's health tells the operator to do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Remedy {
    Supersede(Set),
    StartEmpty,
    StopOthers,
    Nothing,
}

impl Remedy {
    fn named_in(text: &str) -> Self {
        if let Some((_, rest)) = text.split_once("`paxosctl supersede /node ") {
            let ids = rest.split('`').next().unwrap_or_default();
            let is_named = |cluster: &usize| ids.contains(&cluster_id(*cluster).to_string());
            Self::Supersede((0..CLUSTERS).filter(is_named).collect())
        } else if text.contains("start it empty") {
            Self::StartEmpty
        } else if text.contains("stop the") {
            Self::StopOthers
        } else {
            Self::Nothing
        }
    }
}

/// The result of the probes of a node that has not started.
#[derive(Clone, Copy)]
struct Probed {
    decision: Decision,
    answered: Set,
    lineages: [LineageId; MACHINES],
}

/// The verdicts of the running members on each other.
pub(crate) struct Meeting {
    pub(crate) old_peers: Set,
    /// Each has the judging machine, and the judged one.
    pub(crate) verdicts: Vec<(usize, usize, Verdict)>,
}

pub(crate) struct Rules {
    /// The lists of peers that the old cluster may have.
    old_lists: Vec<Set>,
    advice: Advice,
    remedies: Vec<(Wait, Remedy)>,
    lineages: Vec<Lineage>,
    ids: AHashMap<Lineage, LineageId>,
    probes: AHashMap<(World, usize), Probed>,
    calls: AHashMap<(World, usize, usize), LineageId>,
    meetings: AHashMap<World, Arc<[Meeting]>>,
}

impl Rules {
    pub(crate) fn new(old_lists: Vec<Set>) -> Self {
        Self {
            old_lists,
            advice: Advice::for_path(Path::new("/node")),
            remedies: Vec::new(),
            lineages: vec![Lineage::default()],
            ids: AHashMap::from([(Lineage::default(), LineageId::default())]),
            probes: AHashMap::new(),
            calls: AHashMap::new(),
            meetings: AHashMap::new(),
        }
    }

    pub(crate) fn lineage(&self, world: &World, at: usize) -> &Lineage {
        &self.lineages[world.nodes[at].lineage.0 as usize]
    }

    pub(crate) fn store(&mut self, mut lineage: Lineage) -> LineageId {
        lineage.seen.sort_by_key(Sighting::id);
        *self.ids.entry(lineage).or_insert_with_key(|lineage| {
            self.lineages.push(lineage.clone());
            LineageId(self.lineages.len() as u32 - 1)
        })
    }

    pub(crate) fn describe(&self, world: &World, at: usize) -> Description {
        describe(world, at, self.lineage(world, at).clone())
    }

    /// Lets an unstarted node probe while only the machines `up` answer, and carries out its decision.
    pub(crate) fn inquire(&mut self, world: &World, at: usize, up: Set) -> (World, Decision) {
        // An empty node that cannot be asked makes no difference.
        let seen = up.iter().flat_map(|other| &self.lineage(world, other).seen);
        let known = seen.map(|seen| &seen.address).chain(&self.lineage(world, at).old_voters);
        let unknown = world.in_stage(Stage::Empty).minus(world.nodes[at].peers.or(machines(known)));
        let key = (world.seen_by(up.minus(unknown)), at);
        let probed = self.probes.get(&key).copied().unwrap_or_else(|| {
            let probed = self.probe(&key.0, at);
            *self.probes.entry(key).or_insert(probed)
        });

        let mut next = *world;
        let starters = probed.answered.minus(world.in_stage(Stage::Running));
        for other in starters.iter() {
            next.nodes[other].lineage = probed.lineages[other];
        }

        let node = &mut next.nodes[at];
        let cluster = &mut next.clusters[world.cluster_at(at)];
        match probed.decision {
            Decision::Run => node.stage = Stage::Running,
            Decision::Join => node.stage = Stage::Empty,
            Decision::Wait(_) => {}
        }
        if let (Decision::Run, Origin::Restored(backup)) = (probed.decision, cluster.origin) {
            let intended = node.peers.or(backup.voters).with(at);
            cluster.history.starters = starters.and(intended).count() as u8;
            if node.peers.has(at) && cluster.history.given_up == Set::NONE {
                cluster.history.started_among = node.peers;
            }
        }
        (next, probed.decision)
    }

    /// Repeats the round of probes until it shows nothing new.
    fn probe(&mut self, world: &World, at: usize) -> Probed {
        let peers = world.nodes[at].peers;
        let mut inquiry = Inquiry {
            own: self.describe(world, at),
            round: Round::new(),
            listed: addresses(peers),
            expected_peers: 0,
            earlier: self.lineage(world, at).seen.iter().map(Sighting::id).collect(),
        };
        let mut lineage = self.lineage(world, at).clone();
        let mut lineages = world.nodes.map(|node| node.lineage);
        let mut asked = Set::NONE;
        let mut wanted = peers.with(at).or(machines(lineage.seen.iter().map(|seen| &seen.address)));

        let decision = loop {
            for other in wanted.minus(asked).iter() {
                asked = asked.with(other);
                if !world.alive().has(other) {
                    continue;
                }
                let mut node = self.describe(world, other);
                if let Some(sighting) = sighting_of_caller(&node, &address(at), &inquiry.own) {
                    lineage_of(&mut node).see(sighting);
                    lineages[other] = self.store(lineage_of(&mut node).clone());
                }
                wanted = wanted.or(machines(node.view().and_then(|view| view.leader_address())));
                inquiry.round.insert(address(other), Ok(node));
            }

            inquiry.record(&mut lineage);
            let decision = inquiry.decide(&lineage);
            wanted = wanted.or(machines(&inquiry.voters_to_ask()));
            wanted = wanted.or(machines(lineage.seen.iter().map(|seen| &seen.address)));
            let known = inquiry.earlier.len();
            inquiry.earlier.extend(lineage.seen.iter().map(Sighting::id));
            if wanted == asked && inquiry.earlier.len() == known {
                break decision;
            }
            lineage_of(&mut inquiry.own).clone_from(&lineage);
        };

        // Fields that are never read again would only multiply the states.
        let (decision, lineage) = match decision {
            Ok(FirstStart::Run) => (Decision::Run, Lineage { seen: Vec::new(), ..lineage }),
            Ok(FirstStart::Join { .. }) => (Decision::Join, lineage.of_empty_node()),
            Err(wait) => {
                let remedy = self.remedy_for_wait(wait);
                let starters = self.lineage(world, at).starters;
                (Decision::Wait(remedy), Lineage { starters, ..lineage })
            }
        };
        lineages[at] = self.store(lineage);
        Probed { decision, answered: asked.and(world.alive()), lineages }
    }

    /// Lets a member that is connected to the machines `up` probe an unstarted node.
    pub(crate) fn call(&mut self, world: &World, from: usize, at: usize, up: Set) -> World {
        let seen = world.seen_by(up.with(at));
        let key = (seen, from, at);
        let mut next = *world;
        next.nodes[at].lineage = self.calls.get(&key).copied().unwrap_or_else(|| {
            let own = self.describe(&seen, at);
            let mut caller = self.describe(&seen, from);
            let mut lists =
                self.old_lists.iter().filter(|old| self.probed_by(&seen, from, **old).has(at));
            let sighting = lists.find_map(|old| {
                profile_of(&mut caller).peers = addresses(peers_of(&seen, from, *old));
                sighting_of_caller(&own, &address(from), &caller)
            });

            let mut lineage = self.lineage(&seen, at).clone();
            if let Some(sighting) = sighting {
                lineage.see(sighting);
            }
            let id = self.store(lineage);
            *self.calls.entry(key).or_insert(id)
        });
        next
    }

    /// Returns the machines that a member probes of its own accord.
    fn probed_by(&self, world: &World, at: usize, old_peers: Set) -> Set {
        let cluster = world.cluster_at(at);
        let mut probed = world.clusters[cluster].voters.or(peers_of(world, at, old_peers));
        if world.leader(cluster) == Some(at) {
            for order in &self.lineage(world, at).orders {
                let is_named = |other| cluster_id(world.cluster_at(other)) == order.cluster;
                probed = probed.or(machines(&order.addresses).filter(is_named));
            }
        }
        probed.minus(world.running(cluster))
    }

    /// Returns the distinct results of letting the members on the machines `up` probe each other.
    pub(crate) fn meetings(&mut self, world: &World, up: Set) -> Arc<[Meeting]> {
        let world = world.seen_by(up.and(world.in_stage(Stage::Running)));
        if let Some(known) = self.meetings.get(&world) {
            return Arc::clone(known);
        }

        let old = world.running(OLD);
        let mut nodes: BTreeMap<_, _> =
            world.alive().iter().map(|at| (at, self.describe(&world, at))).collect();
        let mut meetings: Vec<Meeting> = Vec::new();
        for &old_peers in self.old_lists.iter().take(if old == Set::NONE { 1 } else { usize::MAX })
        {
            for (_, node) in nodes.iter_mut().filter(|(at, _)| old.has(**at)) {
                profile_of(node).peers = addresses(old_peers);
            }
            let verdicts = self.verdicts(&world, &nodes, old_peers);
            if meetings.iter().all(|known| known.verdicts != verdicts) {
                meetings.push(Meeting { old_peers, verdicts });
            }
        }
        Arc::clone(self.meetings.entry(world).or_insert(meetings.into()))
    }

    fn verdicts(
        &self,
        world: &World,
        nodes: &BTreeMap<usize, Description>,
        old_peers: Set,
    ) -> Vec<(usize, usize, Verdict)> {
        let mut contacts = [Set::NONE; MACHINES];
        for at in world.alive().iter() {
            for other in self.probed_by(world, at, old_peers).and(world.alive()).iter() {
                // A member probes each caller of another cluster, and its leader.
                let sides = [at, other]
                    .map(|at| Set::from_iter(world.leader(world.cluster_at(at))).with(at));
                for (own, theirs) in [(sides[0], sides[1]), (sides[1], sides[0])] {
                    own.iter().for_each(|at| contacts[at] = contacts[at].or(theirs));
                }
            }
        }

        let mut verdicts = Vec::new();
        for (&at, own) in nodes {
            let round =
                contacts[at].iter().map(|at| (address(at), Ok(nodes[&at].clone()))).collect();
            let listed = addresses(peers_of(world, at, old_peers));
            for other in contacts[at].iter() {
                verdicts.push((at, other, judge(own, &nodes[&other], &round, &listed)));
            }
        }
        verdicts
    }

    fn remedy_for_wait(&mut self, wait: Wait) -> Remedy {
        if let Some((_, remedy)) = self.remedies.iter().find(|(known, _)| *known == wait) {
            return *remedy;
        }
        let remedy = Remedy::named_in(&self.advice.explain(&wait));
        self.remedies.push((wait, remedy));
        remedy
    }

    /// Returns the advice of a member that refuses requests because of the cluster `rival`.
    pub(crate) fn remedy_for_contest(&self, world: &World, at: usize, rival: usize) -> Remedy {
        let own = cluster_id(world.cluster_at(at));
        let mut others = world.running(rival).iter();
        let is_named = others.any(|other| self.lineage(world, other).order_for(own).is_some());
        let lineage = self.lineage(world, at);
        Remedy::named_in(&self.advice.choose(own, cluster_id(rival), lineage, is_named))
    }
}

pub(crate) fn peers_of(world: &World, at: usize, old_peers: Set) -> Set {
    if world.cluster_at(at) == OLD { old_peers } else { world.nodes[at].peers }
}
