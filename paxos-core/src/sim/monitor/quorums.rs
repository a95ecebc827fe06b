//! The monitor's own implementation of quorum systems.
//!
//! A system has either weights and two thresholds, which also covers majorities and counts, or
//! explicit lists of sets.
//!
//! # Invariants
//!
//! - Every prepare quorum intersects every accept quorum (rule Q1).

use std::collections::BTreeSet;

use super::event::Acceptor;

/// A set of acceptors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Set(u64);

impl Set {
    pub(super) fn insert(&mut self, acceptor: Acceptor) {
        self.0 |= 1 << acceptor.0;
    }

    pub(super) fn contains(self, acceptor: Acceptor) -> bool {
        self.0 & (1 << acceptor.0) != 0
    }

    pub(super) fn with(mut self, acceptor: Acceptor) -> Self {
        self.insert(acceptor);
        self
    }

    /// Creates a set from a bit mask.
    pub(super) const fn of(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the members of this set that are not in `other`.
    pub(super) fn without(self, other: Self) -> impl Iterator<Item = Acceptor> {
        (0..64).map(Acceptor).filter(move |a| self.contains(*a) && !other.contains(*a))
    }
}

/// The quorum system of a membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorums(Rule);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    /// The weight of each acceptor, by number. Non-voters weigh 0.
    Weighted { weights: Vec<u64>, prepare: u64, accept: u64 },
    /// The voters and the minimal quorums, as bit masks by acceptor number.
    Listed { voters: u64, prepare: Vec<u64>, accept: Vec<u64> },
}

impl Quorums {
    /// Creates a system whose prepare quorums weigh at least `prepare` and whose accept quorums
    /// weigh at least `accept`. `weights` is indexed by acceptor number and has at most 64 entries.
    ///
    /// Returns `None` if a threshold is unreachable, or a prepare and an accept quorum can be
    /// disjoint.
    pub fn weighted(weights: Vec<u64>, prepare: u64, accept: u64) -> Option<Self> {
        let total: u64 = weights.iter().try_fold(0_u64, |sum, w| sum.checked_add(*w))?;
        let reachable = (1..=total).contains(&prepare) && (1..=total).contains(&accept);
        if weights.len() > 64 || !reachable {
            return None;
        }

        // Thresholds that sum to more than the total always intersect. Otherwise look for a subset
        // that reaches one threshold and leaves enough for the other.
        let apart = |weight: u64| weight >= prepare && total - weight >= accept;
        let meet = prepare.checked_add(accept).is_none_or(|sum| sum > total)
            || !subset_weights(&weights).into_iter().any(apart);
        meet.then_some(Self(Rule::Weighted { weights, prepare, accept }))
    }

    /// Creates a system whose prepare quorums contain a set from `prepare` and whose accept quorums
    /// contain a set from `accept`. All sets are bit masks by acceptor number.
    ///
    /// Returns `None` if a list is empty, a set includes a non-voter, or a prepare and an accept
    /// set are disjoint.
    pub fn listed(voters: u64, prepare: Vec<u64>, accept: Vec<u64>) -> Option<Self> {
        let known = prepare.iter().chain(&accept).all(|set| set & !voters == 0);
        let meet = prepare.iter().all(|first| accept.iter().all(|second| first & second != 0));
        let some = !prepare.is_empty() && !accept.is_empty();
        (known && meet && some).then_some(Self(Rule::Listed { voters, prepare, accept }))
    }

    /// Creates a majority system over `voters`, a bit mask by acceptor number.
    pub fn majority(voters: u64) -> Option<Self> {
        let last = 64 - voters.leading_zeros();
        let weights = (0..last).map(|number| voters >> number & 1).collect();
        let majority = u64::from(voters.count_ones() / 2 + 1);
        Self::weighted(weights, majority, majority)
    }

    pub(super) fn voters(&self) -> Set {
        match &self.0 {
            Rule::Weighted { weights, .. } => {
                let voters = (0..).zip(weights).filter(|(_, weight)| **weight > 0);
                voters.fold(Set::default(), |set, (number, _)| set.with(Acceptor(number)))
            }
            Rule::Listed { voters, .. } => Set(*voters),
        }
    }

    pub(super) fn votes(&self, acceptor: Acceptor) -> bool {
        match &self.0 {
            Rule::Weighted { weights, .. } => {
                weights.get(usize::from(acceptor.0)).is_some_and(|w| *w > 0)
            }
            Rule::Listed { voters, .. } => Set(*voters).contains(acceptor),
        }
    }

    pub(super) fn is_prepare(&self, set: Set) -> bool {
        match &self.0 {
            Rule::Weighted { weights, prepare, .. } => weigh(weights, set) >= *prepare,
            Rule::Listed { prepare, .. } => prepare.iter().any(|one| one & !set.0 == 0),
        }
    }

    pub(super) fn is_accept(&self, set: Set) -> bool {
        match &self.0 {
            Rule::Weighted { weights, accept, .. } => weigh(weights, set) >= *accept,
            Rule::Listed { accept, .. } => accept.iter().any(|one| one & !set.0 == 0),
        }
    }
}

fn weigh(weights: &[u64], set: Set) -> u64 {
    (0_u8..).zip(weights).filter(|(a, _)| set.contains(Acceptor(*a))).map(|(_, w)| w).sum()
}

/// Returns the weights of all subsets of the acceptors.
fn subset_weights(weights: &[u64]) -> BTreeSet<u64> {
    let mut reached = BTreeSet::from([0]);
    for weight in weights {
        let more: Vec<u64> = reached.iter().map(|sum| sum + weight).collect();
        reached.extend(more);
    }
    reached
}
