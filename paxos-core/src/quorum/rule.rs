//! Quorum rules as plain data, with constructors for the common ones.
//!
//! See Howard, Malkhi, Spiegelman, "Flexible Paxos" (counts and grids), and Gifford, "Weighted
//! Voting for Replicated Data".

use super::{QUORUM_SETS_MAX, QuorumError, VOTERS_MAX, VoterSet};

/// A description of a membership's quorums. [`super::QuorumSystem::new`] validates it.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize, serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case", deny_unknown_fields))]
pub enum QuorumRule {
    /// More than half of the voters, in both phases.
    Majority,
    /// A minimum number of voters for each phase. The two must add up to more than the number of
    /// voters.
    Counts {
        /// The promises needed.
        prepare: u16,
        /// The votes needed.
        accept: u16,
    },
    /// A minimum total weight for each phase. Thresholds that add up to more than the total weight
    /// always intersect; others are checked by search. A voter of weight 0 stores the log but never
    /// affects a decision.
    Weights {
        /// A weight for each voter, in the membership's order.
        weights: Vec<u16>,
        /// The weight of promises needed.
        prepare: u32,
        /// The weight of votes needed.
        accept: u32,
    },
    /// Explicit minimal quorums, at most [`QUORUM_SETS_MAX`] of each kind. Any superset of one is a
    /// quorum. No set may contain another of its kind, each must intersect every set of the other
    /// kind, and every voter must be in at least one.
    Sets {
        /// The prepare quorums.
        prepare: Vec<VoterSet>,
        /// The accept quorums.
        accept: Vec<VoterSet>,
    },
}

const _: () = assert!(QUORUM_SETS_MAX >= VOTERS_MAX, "every grid fits the limit");

impl QuorumRule {
    /// Returns the rule in which `accept` votes choose a value, with the smallest safe prepare
    /// quorum.
    ///
    /// Useful for small accept quorums and for even numbers of voters:
    ///
    /// ```
    /// use paxos_core::quorum::{QuorumRule, QuorumSystem};
    ///
    /// // Four voters: a write waits for two, as with three voters; an election needs three.
    /// let even = QuorumSystem::new(4, QuorumRule::accepting(4, 2))?;
    /// // Five voters, of which two suffice for a write, and four are needed for an election.
    /// let small = QuorumSystem::new(5, QuorumRule::accepting(5, 2))?;
    /// assert_eq!(even.tolerates().prepare, 1);
    /// assert_eq!(small.tolerates().prepare, 1);
    /// # Ok::<(), paxos_core::quorum::QuorumError>(())
    /// ```
    ///
    /// The cost is that after `accept` failures no leader can be elected, and the current leader
    /// steps down because it must reach both kinds of quorum. If `accept` is 0 or above `voters`,
    /// the rule is invalid.
    pub fn accepting(voters: u16, accept: u16) -> Self {
        Self::Counts { prepare: voters.saturating_add(1).saturating_sub(accept), accept }
    }

    /// Returns a grid rule: a full row is a prepare quorum, and a full column is an accept quorum.
    ///
    /// Voters are numbered row by row, in the order in which they are passed to the membership. For
    /// `grid(2, 3)` the rows are {0, 1, 2} and {3, 4, 5}, and the columns are {0, 3}, {1, 4} and
    /// {2, 5}. With one row per data centre, an election needs any one data centre and a write
    /// needs one replica in each.
    ///
    /// One failure per row leaves no full row, and one per column no full column. Elections
    /// therefore tolerate any `rows − 1` failures and writes any `columns − 1`. Beyond that it
    /// depends on which voters fail.
    ///
    /// ```
    /// use paxos_core::quorum::{QuorumRule, QuorumSystem};
    ///
    /// let system = QuorumSystem::new(6, QuorumRule::grid(2, 3)?)?;
    /// assert!(system.is_prepare_quorum([3, 4, 5].into_iter().collect()));
    /// assert!(system.is_accept_quorum([1, 4].into_iter().collect()));
    /// assert!(!system.is_prepare_quorum([0, 1, 4, 5].into_iter().collect()));
    /// # Ok::<(), paxos_core::quorum::QuorumError>(())
    /// ```
    pub fn grid(rows: usize, columns: usize) -> Result<Self, QuorumError> {
        let fits = rows.checked_mul(columns).is_some_and(|all| (1..=VOTERS_MAX).contains(&all));
        if !fits {
            return Err(QuorumError::Grid { rows, columns });
        }

        let row = |row| (0..columns).map(|column| row * columns + column).collect();
        let column = |column| (0..rows).map(|row| row * columns + column).collect();
        let prepare = (0..rows).map(row).collect();
        let accept = (0..columns).map(column).collect();
        Ok(Self::Sets { prepare, accept })
    }

    /// Returns the rule with the voter at index `p` moved to `places[p]`. A rule that does not
    /// match the number of voters is returned unchanged, for validation to reject.
    pub(crate) fn reordered(self, places: &[usize]) -> Self {
        match self {
            Self::Weights { weights, prepare, accept } if weights.len() == places.len() => {
                let mut moved = weights.clone();
                for (weight, place) in weights.into_iter().zip(places) {
                    moved[*place] = weight;
                }
                Self::Weights { weights: moved, prepare, accept }
            }
            Self::Sets { prepare, accept } => {
                let fits = |set: &VoterSet| set.iter().all(|voter| voter < places.len());
                if places.len() > VOTERS_MAX || !prepare.iter().chain(&accept).all(fits) {
                    return Self::Sets { prepare, accept };
                }
                let moved = |sets: Vec<VoterSet>| {
                    let moved = |set: VoterSet| set.iter().map(|voter| places[voter]).collect();
                    sets.into_iter().map(moved).collect()
                };
                Self::Sets { prepare: moved(prepare), accept: moved(accept) }
            }
            Self::Majority | Self::Counts { .. } | Self::Weights { .. } => self,
        }
    }
}
