//! Maps the simulator's named partial partitions to the directed links that they cut.
//!
//! In every preset, some replica still reaches a majority in both directions.

use paxos_core::sim::{Preset, UnknownPreset};

/// A directed link, as the indexes of its endpoints.
pub(crate) type Edge = (usize, usize);

/// Applies a simulator preset to real processes.
pub(crate) trait OnProcesses {
    /// Returns whether the preset is defined for this cluster size.
    fn fits(self, nodes: usize) -> bool;
    /// Returns whether the leader loses its quorum.
    fn deposes(self) -> bool;
    /// Returns whether the links are repeatedly cut and restored.
    fn flaps(self) -> bool;
    /// Returns the links to cut. `row` lists all replicas, leader first.
    fn edges(self, row: &[usize]) -> Vec<Edge>;
}

impl OnProcesses for Preset {
    fn fits(self, nodes: usize) -> bool {
        self.sizes().iter().any(|size| usize::from(*size) == nodes)
    }

    fn deposes(self) -> bool {
        matches!(
            self,
            Self::QuorumLoss
                | Self::Constrained
                | Self::Row
                | Self::Howard
                | Self::LeaderMute
                | Self::LeaderDeaf
        )
    }

    fn flaps(self) -> bool {
        matches!(self, Self::FlappingLink | Self::FlappingFollower)
    }

    fn edges(self, row: &[usize]) -> Vec<Edge> {
        let at = |node: usize| row.iter().position(|other| *other == node).unwrap_or_default();
        // Position 0 is the leader, and 1 is the follower that the preset targets.
        let is_cut = |from: usize, to: usize| {
            let (low, high) = (from.min(to), from.max(to));
            match self {
                Self::QuorumLoss => low != 1 && high != 1,
                Self::Constrained => low == 0 || (low != 1 && high != 1),
                Self::Chained | Self::FlappingLink => (low, high) == (0, 1),
                // The leader is at one end of the row, where it loses its quorum.
                Self::Row => high - low > 1,
                // The leader is one of the two replicas with a single neighbour.
                Self::Howard => match (low, high) {
                    (0, _) => high != 1,
                    (_, 4) => low != 2,
                    _ => false,
                },
                Self::Bridge => low != 1 && low < 3 && high >= 3,
                Self::LeaderMute => from == 0,
                Self::LeaderDeaf => to == 0,
                Self::FollowerMute => from == 1,
                Self::FollowerDeaf => to == 1,
                Self::ToFollower => (from, to) == (0, 1),
                Self::FromFollower => (from, to) == (1, 0),
                Self::FlappingFollower => low == 1 || high == 1,
            }
        };
        let edges = row.iter().flat_map(|from| row.iter().map(move |to| (*from, *to)));
        edges.filter(|(from, to)| from != to && is_cut(at(*from), at(*to))).collect()
    }
}

/// Parses a preset name, or `all`.
pub(crate) fn parse(name: &str) -> Result<Vec<Preset>, String> {
    if name == "all" {
        return Ok(Preset::ALL.to_vec());
    }
    let found = name.parse().map_err(|error: UnknownPreset| format!("{error}, or all"))?;
    Ok(vec![found])
}
