//! Quorum systems: majorities, flexible quorums, weights and explicit sets.
//!
//! Voters are identified by their index in the membership, from 0 to n − 1. See protocol.md §4 and
//! Howard, Malkhi, Spiegelman, "Flexible Paxos".
//!
//! # Invariants
//!
//! - Every prepare quorum intersects every accept quorum. No [`QuorumSystem`] can be built
//!   otherwise.
//! - Every superset of a quorum is a quorum.
//!
//! # Choosing a rule
//!
//! A replica leads only while it reaches both kinds of quorum (protocol.md §10, E2), so a cluster
//! tolerates *any* failures up to the smaller of the last two columns. A smaller accept quorum
//! makes writes wait for fewer disks and messages, at this cost:
//!
//! | rule | voters | smallest prepare quorum | smallest accept quorum | any failures that prepare survives | that accept survives |
//! |---|---|---|---|---|---|
//! | majority | 3 | 2 | 2 | 1 | 1 |
//! | majority | 4 | 3 | 3 | 1 | 1 |
//! | majority | 5 | 3 | 3 | 2 | 2 |
//! | majority | 6 | 4 | 4 | 2 | 2 |
//! | majority | 7 | 4 | 4 | 3 | 3 |
//! | accepting(1) | 3 | 3 | 1 | 0 | 2 |
//! | accepting(2) | 4 | 3 | 2 | 1 | 2 |
//! | accepting(2) | 5 | 4 | 2 | 1 | 3 |
//! | accepting(3) | 6 | 4 | 3 | 2 | 3 |
//! | accepting(3) | 7 | 5 | 3 | 2 | 4 |
//! | grid(2, 2) | 4 | 2 | 2 | 1 | 1 |
//! | grid(2, 3) | 6 | 3 | 2 | 1 | 2 |
//! | grid(3, 3) | 9 | 3 | 3 | 2 | 2 |
//! | weights(2, 1, 1) | 3 | 2 | 1 | 0 | 1 |
//! | weights(3, 1, 1, 1, 1) | 5 | 2 | 2 | 1 | 1 |
//!
//! `accepting(a)` is [`QuorumRule::accepting`] and `grid(rows, columns)` is [`QuorumRule::grid`].
//! The prepare and accept thresholds of the weighted rows are 3 and 2 (of 4), and 4 and 4 (of 7).
//!
//! Four voters under `accepting(2)` write as fast as three and tolerate as many failures. Four
//! voters under majorities write more slowly and tolerate no more. [`QuorumSystem::tolerates`]
//! computes the last two columns for any system.

mod check;
mod error;
mod rule;

use core::fmt;

pub(crate) use error::Named;
pub use error::{Phase, QuorumError};
pub use rule::QuorumRule;

/// Maximum voters in a membership.
#[doc(hidden)]
pub const VOTERS_MAX: usize = 31;
/// Maximum explicit quorums of each kind. This is enough for any rule with up to nine voters.
#[doc(hidden)]
pub const QUORUM_SETS_MAX: usize = 128;

/// A set of voters, identified by their index in the membership.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct VoterSet(u32);

impl VoterSet {
    /// The empty set.
    pub const EMPTY: Self = Self(0);

    /// Returns the set of the first `count` voters.
    pub fn first(count: usize) -> Self {
        assert!(count <= VOTERS_MAX, "a membership has at most {VOTERS_MAX} voters");
        Self((1 << count) - 1)
    }

    /// Adds a voter and returns whether it was new.
    pub fn insert(&mut self, voter: usize) -> bool {
        assert!(voter < VOTERS_MAX, "a membership has at most {VOTERS_MAX} voters");
        let before = self.0;
        self.0 |= 1 << voter;
        self.0 != before
    }

    /// Returns whether the voter is in the set.
    pub const fn contains(self, voter: usize) -> bool {
        voter < VOTERS_MAX && self.0 & (1 << voter) != 0
    }

    /// Returns whether this set is a superset of `other`.
    pub const fn contains_all(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    /// Returns whether the two sets intersect.
    pub const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the voters that are in this set but not in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the number of voters in the set.
    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Iterates over the voters in ascending order.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        let mut left = self.0;
        core::iter::from_fn(move || {
            let lowest = (left != 0).then(|| left.trailing_zeros() as usize)?;
            left &= left - 1;
            Some(lowest)
        })
    }

    /// Returns the set as a bit mask, with voter 0 in the lowest bit.
    pub(crate) const fn bits(self) -> u32 {
        self.0
    }

    /// Converts a bit mask to a set. Returns `None` if it has a bit at or above [`VOTERS_MAX`].
    pub(crate) const fn from_bits(bits: u32) -> Option<Self> {
        if bits >> VOTERS_MAX == 0 { Some(Self(bits)) } else { None }
    }
}

impl FromIterator<usize> for VoterSet {
    /// Panics if a voter is not below [`VOTERS_MAX`].
    fn from_iter<T: IntoIterator<Item = usize>>(voters: T) -> Self {
        let mut set = Self::EMPTY;
        for voter in voters {
            set.insert(voter);
        }
        set
    }
}

/// A validated quorum rule that decides which sets of voters are prepare and accept quorums.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct QuorumSystem {
    voters: usize,
    rule: QuorumRule,
}

/// The number of arbitrary voter failures that each kind of quorum survives.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Tolerance {
    /// The most failures that always leave a prepare quorum.
    pub prepare: usize,
    /// The most failures that always leave an accept quorum.
    pub accept: usize,
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "prepare survives any {} failures, accept any {}", self.prepare, self.accept)
    }
}

impl QuorumSystem {
    /// Creates the system of `voters` voters under `rule`, if its quorums intersect. Explicit sets
    /// are sorted, so that equivalent systems compare equal.
    pub fn new(voters: usize, mut rule: QuorumRule) -> Result<Self, QuorumError> {
        if voters == 0 || voters > VOTERS_MAX {
            return Err(QuorumError::VoterCount(voters));
        }

        match &mut rule {
            QuorumRule::Majority => {}
            QuorumRule::Counts { prepare, accept } => {
                let needs = (u64::from(*prepare), u64::from(*accept));
                check::thresholds(needs, voters as u64)?;
                check::counts(usize::from(*prepare), usize::from(*accept), voters)?;
            }
            QuorumRule::Weights { weights, prepare, accept } => {
                if weights.len() != voters {
                    return Err(QuorumError::WeightCount { weights: weights.len(), voters });
                }
                let total = weights.iter().map(|weight| u64::from(*weight)).sum();
                check::thresholds((u64::from(*prepare), u64::from(*accept)), total)?;
                check::weights(weights, *prepare, *accept)?;
            }
            QuorumRule::Sets { prepare, accept } => {
                check::sets(prepare, accept, voters)?;
                prepare.sort_unstable();
                accept.sort_unstable();
            }
        }
        Ok(Self { voters, rule })
    }

    /// Returns the number of voters.
    pub fn voters(&self) -> usize {
        self.voters
    }

    /// Returns the rule.
    pub fn rule(&self) -> &QuorumRule {
        &self.rule
    }

    /// Returns whether promises from these voters elect a leader.
    pub fn is_prepare_quorum(&self, set: VoterSet) -> bool {
        match &self.rule {
            QuorumRule::Majority => self.count(set) > self.voters / 2,
            QuorumRule::Counts { prepare, .. } => self.count(set) >= usize::from(*prepare),
            QuorumRule::Weights { weights, prepare, .. } => weight(weights, set) >= *prepare,
            QuorumRule::Sets { prepare, .. } => holds_one(prepare, set),
        }
    }

    /// Returns whether votes from these voters choose a value.
    pub fn is_accept_quorum(&self, set: VoterSet) -> bool {
        match &self.rule {
            QuorumRule::Majority => self.count(set) > self.voters / 2,
            QuorumRule::Counts { accept, .. } => self.count(set) >= usize::from(*accept),
            QuorumRule::Weights { weights, accept, .. } => weight(weights, set) >= *accept,
            QuorumRule::Sets { accept, .. } => holds_one(accept, set),
        }
    }

    /// Returns how many arbitrary voter failures the system tolerates.
    ///
    /// Meant for operators and tests: with explicit sets, the running time is exponential in the
    /// answer.
    ///
    /// ```
    /// use paxos_core::quorum::{QuorumRule, QuorumSystem};
    ///
    /// let small = QuorumSystem::new(5, QuorumRule::accepting(5, 2))?;
    /// assert_eq!(small.tolerates().to_string(), "prepare survives any 1 failures, accept any 3");
    /// # Ok::<(), paxos_core::quorum::QuorumError>(())
    /// ```
    pub fn tolerates(&self) -> Tolerance {
        let both = |prepare: usize, accept: usize| Tolerance { prepare, accept };
        match &self.rule {
            QuorumRule::Majority => both((self.voters - 1) / 2, (self.voters - 1) / 2),
            QuorumRule::Counts { prepare, accept } => {
                both(self.voters - usize::from(*prepare), self.voters - usize::from(*accept))
            }
            QuorumRule::Weights { weights, prepare, accept } => {
                both(check::spare_weight(weights, *prepare), check::spare_weight(weights, *accept))
            }
            QuorumRule::Sets { prepare, accept } => {
                both(check::spare_sets(prepare), check::spare_sets(accept))
            }
        }
    }

    fn count(&self, set: VoterSet) -> usize {
        debug_assert!(
            set.iter().all(|voter| voter < self.voters),
            "only voters of the membership are counted"
        );
        set.len()
    }
}

fn weight(weights: &[u16], set: VoterSet) -> u32 {
    set.iter().filter_map(|voter| weights.get(voter)).map(|weight| u32::from(*weight)).sum()
}

fn holds_one(quorums: &[VoterSet], set: VoterSet) -> bool {
    quorums.iter().any(|quorum| set.contains_all(*quorum))
}
