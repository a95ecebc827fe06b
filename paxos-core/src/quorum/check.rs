//! Validates quorum rules and computes their fault tolerance.
//!
//! Each rejection includes a counterexample. None of this runs while votes are counted. Weight
//! thresholds whose sum does not exceed the total need a meet-in-the-middle search, which for 31
//! voters covers 2^15 + 2^16 subsets and takes a few milliseconds.

use super::{Phase, QUORUM_SETS_MAX, QuorumError, VOTERS_MAX, VoterSet};

/// Checks that each threshold is between 1 and `total`.
pub(super) fn thresholds((prepare, accept): (u64, u64), total: u64) -> Result<(), QuorumError> {
    for (phase, needs) in [(Phase::Prepare, prepare), (Phase::Accept, accept)] {
        if needs == 0 {
            return Err(QuorumError::Nobody(phase));
        }
        if needs > total {
            return Err(QuorumError::Unreachable { phase, needs, total });
        }
    }
    Ok(())
}

/// Checks that two disjoint quorums do not fit among the voters.
pub(super) fn counts(prepare: usize, accept: usize, voters: usize) -> Result<(), QuorumError> {
    if prepare + accept <= voters {
        let first = VoterSet::first(prepare);
        let next = VoterSet::first(prepare + accept).without(first);
        return Err(QuorumError::Apart { prepare: first, accept: next });
    }
    Ok(())
}

/// Searches for a prepare quorum whose complement is an accept quorum, and fails if one exists.
pub(super) fn weights(weights: &[u16], prepare: u32, accept: u32) -> Result<(), QuorumError> {
    let total: u32 = weights.iter().map(|weight| u32::from(*weight)).sum();
    let least = u64::from(prepare);
    let most = u64::from(total).saturating_sub(u64::from(accept));
    if least > most {
        return Ok(());
    }

    let half = weights.len() / 2;
    let mut upper: Vec<(u64, u32)> = sums(&weights[half..]).collect();
    upper.sort_unstable();

    for (weight, voters) in sums(&weights[..half]) {
        let at = upper.partition_point(|(other, _)| weight + other < least);
        if let Some((other, others)) = upper.get(at)
            && weight + other <= most
        {
            let bits = voters | others << half;
            let heavy = VoterSet::from_bits(bits).expect("each weight belongs to a voter");
            let rest = VoterSet::first(weights.len()).without(heavy);
            return Err(QuorumError::Apart { prepare: heavy, accept: rest });
        }
    }
    Ok(())
}

/// Returns each subset of the voters as its weight and bit mask.
fn sums(weights: &[u16]) -> impl Iterator<Item = (u64, u32)> {
    (0..1_u32 << weights.len()).map(|bits| {
        let weight =
            |(voter, weight): (usize, &u16)| u64::from(*weight) * u64::from(bits >> voter & 1);
        (weights.iter().enumerate().map(weight).sum(), bits)
    })
}

/// Checks that explicit quorums are within the limit, name only existing voters, intersect, are
/// minimal, and together include every voter.
pub(super) fn sets(
    prepare: &[VoterSet],
    accept: &[VoterSet],
    voters: usize,
) -> Result<(), QuorumError> {
    for (phase, sets) in [(Phase::Prepare, prepare), (Phase::Accept, accept)] {
        if sets.is_empty() {
            return Err(QuorumError::NoSets(phase));
        }
        if sets.len() > QUORUM_SETS_MAX {
            return Err(QuorumError::TooManySets { phase, sets: sets.len() });
        }
        if sets.contains(&VoterSet::EMPTY) {
            return Err(QuorumError::Nobody(phase));
        }
        if let Some(voter) = sets.iter().flat_map(|set| set.iter()).find(|voter| *voter >= voters) {
            return Err(QuorumError::Stranger { phase, voter, voters });
        }
    }

    for first in prepare {
        if let Some(second) = accept.iter().find(|second| !first.meets(**second)) {
            return Err(QuorumError::Apart { prepare: *first, accept: *second });
        }
    }

    for (phase, sets) in [(Phase::Prepare, prepare), (Phase::Accept, accept)] {
        for (index, larger) in sets.iter().enumerate() {
            let redundant = |(other, smaller): &(usize, &VoterSet)| {
                *other != index && larger.contains_all(**smaller)
            };
            if let Some((_, smaller)) = sets.iter().enumerate().find(redundant) {
                return Err(QuorumError::Redundant { phase, smaller: *smaller, larger: *larger });
            }
        }
    }

    let used = |voter: &usize| prepare.iter().chain(accept).any(|set| set.contains(*voter));
    match (0..voters).find(|voter| !used(voter)) {
        Some(idle) => Err(QuorumError::Idle(idle)),
        None => Ok(()),
    }
}

/// Returns how many of the heaviest voters can fail and still leave a weight of `needs`.
pub(super) fn spare_weight(weights: &[u16], needs: u32) -> usize {
    let mut heaviest: Vec<u32> = weights.iter().map(|weight| u32::from(*weight)).collect();
    heaviest.sort_unstable_by(|left, right| right.cmp(left));

    let mut left: u32 = heaviest.iter().sum();
    let mut spare = 0;
    for weight in heaviest {
        left -= weight;
        if left < needs {
            break;
        }
        spare += 1;
    }
    spare
}

/// Returns one less than the fewest failures that break every quorum.
pub(super) fn spare_sets(sets: &[VoterSet]) -> usize {
    (1..=VOTERS_MAX).find(|count| can_break(sets, VoterSet::EMPTY, *count)).unwrap_or(1) - 1
}

/// Returns whether `count` more failures can break every intact quorum. One of them must be in the
/// first intact quorum, so only its voters are tried.
fn can_break(sets: &[VoterSet], failed: VoterSet, count: usize) -> bool {
    let Some(whole) = sets.iter().find(|set| !set.meets(failed)) else {
        return true;
    };

    count > 0
        && whole.iter().any(|voter| {
            let mut failed = failed;
            failed.insert(voter);
            can_break(sets, failed, count - 1)
        })
}
