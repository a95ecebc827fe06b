//! The state of five machines, and the changes to it that involve no decision.

use core::fmt;

use crate::recoveries::{Aftermath, Process};
use crate::rules::LineageId;

pub(crate) const MACHINES: usize = 5;
/// The old cluster, one for each command, and two for the way back to service.
pub(crate) const CLUSTERS: usize = 5;
pub(crate) const OLD: usize = 0;

/// A set of machines, or of clusters.
#[derive(Clone, Copy, Default, Eq, Hash, PartialEq)]
pub(crate) struct Set(u8);

impl Set {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const SEED: Self = Self(0b1);
    pub(crate) const OLD_VOTERS: Self = Self(0b111);
    pub(crate) const ALL: Self = Self(0b1_1111);

    pub(crate) fn of(index: usize) -> Self {
        Self(1 << index)
    }

    pub(crate) fn has(self, index: usize) -> bool {
        self.0 >> index & 1 == 1
    }

    pub(crate) fn with(self, index: usize) -> Self {
        self.or(Self::of(index))
    }

    pub(crate) fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub(crate) fn meets(self, other: Self) -> bool {
        self.and(other) != Self::NONE
    }

    pub(crate) fn covers(self, other: Self) -> bool {
        self.and(other) == other
    }

    pub(crate) fn count(self) -> u32 {
        self.0.count_ones()
    }

    /// Returns whether it is as large as a majority of `voters`.
    pub(crate) fn has_quorum_size(self, voters: Self) -> bool {
        self.count() * 2 > voters.count()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = usize> {
        (0..MACHINES).filter(move |index| self.has(*index))
    }

    pub(crate) fn filter(self, matches: impl Fn(usize) -> bool) -> Self {
        self.iter().filter(|index| matches(*index)).collect()
    }

    /// Returns all subsets but the empty one.
    pub(crate) fn subsets(self) -> impl Iterator<Item = Self> {
        (1..=self.0).map(Self).filter(move |subset| self.covers(*subset))
    }
}

impl FromIterator<usize> for Set {
    fn from_iter<I: IntoIterator<Item = usize>>(indexes: I) -> Self {
        indexes.into_iter().fold(Self::NONE, Self::with)
    }
}

impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Stage {
    /// It does not answer.
    #[default]
    Silent,
    Empty,
    /// Restored or recovered, before its first start.
    Unstarted,
    Running,
    /// It has stopped for another cluster, and keeps its data.
    Stopped,
}

#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Node {
    pub(crate) stage: Stage,
    pub(crate) cluster: u8,
    /// Tells apart the directories, and so the keys, that its machine has had. The first is 0.
    pub(crate) disk: u8,
    /// Unused in the old cluster, whose list is chosen at each step.
    pub(crate) peers: Set,
    pub(crate) lineage: LineageId,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Backup {
    pub(crate) cluster: u8,
    pub(crate) voters: Set,
    pub(crate) is_later: bool,
}

#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) enum Origin {
    #[default]
    Unused,
    Founded,
    Restored(Backup),
    Recovered,
}

#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Cluster {
    pub(crate) origin: Origin,
    pub(crate) voters: Set,
    /// The directory with which each voter joined.
    pub(crate) disks: [u8; MACHINES],
    pub(crate) history: History,
}

/// What really happened. The promises read it, and the library's rules do not.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct History {
    /// The clusters that its data came from.
    pub(crate) ancestors: Set,
    /// The clusters that the operator has given up for it, with `recover` or `supersede`.
    pub(crate) given_up: Set,
    /// The number of machines without data that answered when its restore started.
    pub(crate) starters: u8,
    /// The peers that it started among, if it is one of them and no disk has been lost since.
    pub(crate) started_among: Set,
}

#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct World {
    pub(crate) nodes: [Node; MACHINES],
    pub(crate) clusters: [Cluster; CLUSTERS],
    pub(crate) processes: [Process; MACHINES],
    pub(crate) aftermath: Aftermath,
}

impl World {
    /// Returns three old voters, and two empty machines that list `peers`.
    pub(crate) fn new(peers: Set) -> Self {
        let empty = Node { stage: Stage::Empty, peers, ..Node::default() };
        let voter = Node { stage: Stage::Running, ..Node::default() };
        let mut world = Self { nodes: [voter, voter, voter, empty, empty], ..Self::default() };
        world.clusters[OLD].origin = Origin::Founded;
        world.clusters[OLD].voters = Set::OLD_VOTERS;
        world
    }

    pub(crate) fn in_stage(&self, stage: Stage) -> Set {
        Set::ALL.filter(|at| self.nodes[at].stage == stage)
    }

    /// Returns the nodes that can answer.
    pub(crate) fn alive(&self) -> Set {
        Set::ALL.filter(|at| !matches!(self.nodes[at].stage, Stage::Silent | Stage::Stopped))
    }

    pub(crate) fn cluster_at(&self, at: usize) -> usize {
        self.nodes[at].cluster.into()
    }

    pub(crate) fn running(&self, cluster: usize) -> Set {
        self.in_stage(Stage::Running).filter(|at| self.cluster_at(at) == cluster)
    }

    /// Returns the first running voter, if a quorum runs.
    pub(crate) fn leader(&self, cluster: usize) -> Option<usize> {
        let running = self.running(cluster);
        running.iter().next().filter(|_| running.has_quorum_size(self.clusters[cluster].voters))
    }

    pub(crate) fn unused_clusters(&self) -> Set {
        (0..CLUSTERS).filter(|cluster| self.clusters[*cluster].origin == Origin::Unused).collect()
    }

    /// Returns the world in which all other machines are silent.
    pub(crate) fn only(mut self, machines: Set) -> Self {
        for at in Set::ALL.minus(machines).iter() {
            self.nodes[at] = Node::default();
        }
        self
    }

    /// Returns no more than the nodes on `machines` can observe.
    pub(crate) fn seen_by(&self, machines: Set) -> Self {
        let mut seen = Self::default();
        for at in machines.and(self.alive()).iter() {
            seen.nodes[at] = self.nodes[at];
            let cluster = self.cluster_at(at);
            seen.clusters[cluster] =
                Cluster { history: History::default(), ..self.clusters[cluster] };
        }
        seen
    }

    pub(crate) fn wiped(mut self, at: usize, peers: Set) -> Self {
        self.nodes[at] = Node { stage: Stage::Empty, disk: 1, peers, ..Node::default() };
        for cluster in &mut self.clusters {
            cluster.history.started_among = Set::NONE;
        }
        self
    }

    pub(crate) fn stopped(mut self, machines: Set) -> Self {
        for at in machines.iter() {
            self.nodes[at].stage = Stage::Stopped;
        }
        self
    }

    /// Makes an empty node a voter in the cluster of `leader`, in place of any at its address.
    pub(crate) fn joined(mut self, at: usize, leader: usize) -> Self {
        let Node { disk, peers, .. } = self.nodes[at];
        self.nodes[at] = Node { disk, peers, ..self.nodes[leader] };
        self.add_voter(at);
        self
    }

    /// Makes a node the only voter of a new cluster, with the data of `parent`.
    pub(crate) fn begin(
        &mut self,
        at: usize,
        cluster: usize,
        origin: Origin,
        parent: Option<usize>,
    ) {
        let history = parent.map_or_else(History::default, |parent| {
            let history = self.clusters[parent].history;
            History {
                ancestors: history.ancestors.with(parent),
                started_among: Set::NONE,
                ..history
            }
        });
        self.clusters[cluster] = Cluster { origin, history, ..Cluster::default() };
        self.nodes[at].cluster = cluster as u8;
        self.nodes[at].stage = if parent.is_some() { Stage::Unstarted } else { Stage::Running };
        self.add_voter(at);
    }

    fn add_voter(&mut self, at: usize) {
        let cluster = &mut self.clusters[usize::from(self.nodes[at].cluster)];
        cluster.voters = cluster.voters.with(at);
        cluster.disks[at] = self.nodes[at].disk;
    }
}
