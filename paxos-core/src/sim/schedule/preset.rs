//! Named partial partitions for measuring downtime. The seed decides which replica plays which
//! role.
//!
//! The topologies come from the Omni-Paxos artifact (quorum loss, constrained, chained) and from
//! the five-server example in Howard and Abraham, "Raft does not guarantee liveness in the face of
//! network faults".
//!
//! # Invariants
//!
//! - Under every preset some replica has two-way links to a prepare and an accept quorum, so a
//!   leader is possible.

use core::fmt;
use core::str::FromStr;
use core::time::Duration;

use crate::ids::ReplicaId;
use crate::sim::cluster::Cluster;
use crate::sim::env::network::Shape;

/// A named permanent partial partition.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub enum Preset {
    /// One follower keeps all its links, and every other link is cut. Needs five replicas: with
    /// three it equals [`Preset::Chained`].
    QuorumLoss,
    /// Like `QuorumLoss`, but the leader is isolated and the connected follower lacks the newest
    /// part of the log.
    Constrained,
    /// The link between the leader and one follower is cut.
    Chained,
    /// Five replicas form a line and reach only their neighbours. The leader may be anywhere in it.
    Row,
    /// Three of five replicas reach each other. Each of the other two reaches only one of the
    /// three.
    Howard,
    /// Five replicas are split into two halves, and only one follower reaches both.
    Bridge,
    /// The leader cannot send.
    LeaderMute,
    /// The leader cannot receive.
    LeaderDeaf,
    /// One follower cannot send.
    FollowerMute,
    /// One follower cannot receive.
    FollowerDeaf,
    /// Messages from the leader to one follower are lost.
    ToFollower,
    /// Messages from one follower to the leader are lost.
    FromFollower,
    /// The link between the leader and one follower goes up and down periodically.
    FlappingLink,
    /// All links of one follower go up and down periodically.
    FlappingFollower,
}

impl Preset {
    /// Every preset.
    pub const ALL: [Self; 14] = [
        Self::QuorumLoss,
        Self::Constrained,
        Self::Chained,
        Self::Row,
        Self::Howard,
        Self::Bridge,
        Self::LeaderMute,
        Self::LeaderDeaf,
        Self::FollowerMute,
        Self::FollowerDeaf,
        Self::ToFollower,
        Self::FromFollower,
        Self::FlappingLink,
        Self::FlappingFollower,
    ];

    /// Returns the cluster sizes at which this preset is a distinct topology.
    pub const fn sizes(self) -> &'static [u16] {
        match self {
            Self::QuorumLoss | Self::Row | Self::Howard | Self::Bridge => &[5],
            Self::Constrained
            | Self::Chained
            | Self::LeaderMute
            | Self::LeaderDeaf
            | Self::FollowerMute
            | Self::FollowerDeaf
            | Self::ToFollower
            | Self::FromFollower
            | Self::FlappingLink
            | Self::FlappingFollower => &[3, 5],
        }
    }

    /// Partitions a cluster led by `leader`. Calls `meanwhile` to let time pass.
    pub(crate) fn apply(
        self,
        cluster: &mut Cluster,
        leader: ReplicaId,
        mut meanwhile: impl FnMut(&mut Cluster, Duration),
    ) {
        let mut left: Vec<ReplicaId> = cluster.ids().filter(|id| *id != leader).collect();
        let mut draw =
            |cluster: &mut Cluster| left.swap_remove(cluster.rng.below(left.len() as u64) as usize);
        let other = draw(cluster);

        let shape = match self {
            Self::QuorumLoss => Shape::QuorumLoss { hub: other },
            Self::Constrained => {
                // Let the follower lag, but for less than an election timeout.
                cluster.network.shape(&Shape::Chained(leader, other));
                let timeout = cluster.options.config.election_timeout;
                let lag = cluster.rng.duration(timeout / 5, timeout * 4 / 5);
                meanwhile(cluster, lag);
                Shape::Constrained { leader, hub: other }
            }
            Self::Chained => Shape::Chained(leader, other),
            Self::Row => Shape::Row(shuffled(cluster)),
            Self::Howard => {
                let row = shuffled(cluster);
                Shape::Arms([(row[0], row[1]), (row[2], row[3])])
            }
            // The halves are the odd and the even ids, so only an odd bridge splits the others two
            // and two.
            Self::Bridge => {
                let ids: Vec<ReplicaId> = cluster.ids().collect();
                let odd = |id: &ReplicaId| id.number() % 2 == 1 && *id != leader;
                let bridges: Vec<ReplicaId> = ids.into_iter().filter(odd).collect();
                Shape::Bridge(*cluster.rng.pick(&bridges))
            }
            Self::LeaderMute => Shape::Mute(leader),
            Self::LeaderDeaf => Shape::Deaf(leader),
            Self::FollowerMute => Shape::Mute(other),
            Self::FollowerDeaf => Shape::Deaf(other),
            Self::ToFollower => Shape::OneWay(leader, other),
            Self::FromFollower => Shape::OneWay(other, leader),
            Self::FlappingLink => return flap(cluster, other, &[leader]),
            Self::FlappingFollower => {
                let others: Vec<ReplicaId> = cluster.ids().filter(|id| *id != other).collect();
                return flap(cluster, other, &others);
            }
        };
        cluster.remark(format!("{self}: {shape:?}"));
        cluster.network.shape(&shape);
    }
}

/// Makes the links between `one` and `others` flap together.
fn flap(cluster: &mut Cluster, one: ReplicaId, others: &[ReplicaId]) {
    let flap = cluster.draw_flap();
    cluster.remark(format!("links of {one} to {others:?} flap: {flap:?}"));
    for other in others {
        cluster.network.flap(one, *other, flap);
        cluster.network.flap(*other, one, flap);
    }
}

fn shuffled(cluster: &mut Cluster) -> Vec<ReplicaId> {
    let mut left: Vec<ReplicaId> = cluster.ids().collect();
    let mut row = Vec::new();
    while !left.is_empty() {
        row.push(left.swap_remove(cluster.rng.below(left.len() as u64) as usize));
    }
    row
}

impl fmt::Display for Preset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::QuorumLoss => "quorum-loss",
            Self::Constrained => "constrained",
            Self::Chained => "chained",
            Self::Row => "row",
            Self::Howard => "howard",
            Self::Bridge => "bridge",
            Self::LeaderMute => "leader-mute",
            Self::LeaderDeaf => "leader-deaf",
            Self::FollowerMute => "follower-mute",
            Self::FollowerDeaf => "follower-deaf",
            Self::ToFollower => "to-follower",
            Self::FromFollower => "from-follower",
            Self::FlappingLink => "flapping-link",
            Self::FlappingFollower => "flapping-follower",
        })
    }
}

/// The error for an unknown preset name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UnknownPreset(pub String);

impl fmt::Display for UnknownPreset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown preset `{}`; expected one of:", self.0)?;
        Preset::ALL.iter().try_for_each(|preset| write!(f, " {preset}"))
    }
}

impl std::error::Error for UnknownPreset {}

impl FromStr for Preset {
    type Err = UnknownPreset;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|preset| preset.to_string() == name);
        found.ok_or_else(|| UnknownPreset(name.to_owned()))
    }
}

/// A preset at one cluster size.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Case {
    /// The partition.
    pub preset: Preset,
    /// The number of voters: one of [`Preset::sizes`].
    pub replicas: u16,
}

impl Case {
    /// Returns every preset at each of its sizes.
    pub fn all() -> Vec<Self> {
        Preset::ALL.into_iter().flat_map(Self::of).collect()
    }

    /// Returns one preset at each of its sizes.
    pub fn of(preset: Preset) -> impl Iterator<Item = Self> {
        preset.sizes().iter().map(move |replicas| Self { preset, replicas: *replicas })
    }
}
