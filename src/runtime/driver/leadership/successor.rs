//! Chooses the voter to which a leader transfers leadership, for any reason. Does no I/O.
//! Rules E13, E18 and E20.

use core::cmp::Reverse;

use paxos_core::ids::{Priority, ReplicaId};

use crate::runtime::wire::fitness::Fitness;

/// A voter that rule E8 allows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) id: ReplicaId,
    pub(super) priority: Option<Priority>,
    pub(super) is_distant: bool,
    /// Its place among the voters that are much nearer to their quorum than the leader is.
    pub(super) nearer_rank: Option<usize>,
    /// What is known of its fitness, which may be outdated.
    pub(super) presumed: Fitness,
    /// Its fitness, if it has just reported that and keeps up with the log.
    pub(super) confirmed: Option<Fitness>,
    /// Whether an unfit leader may try it without a report.
    pub(super) needs_no_report: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Reason {
    /// An operator has asked, or the leader is stopping. Any successor is better than none.
    Leaving,
    Drained,
    /// The leader has only this fitness.
    Impaired(Fitness),
    Distant,
}

/// Returns the successor, or `None` if the leader stays. Successive attempts rotate through equally
/// fit voters, because one may fail to take over.
pub(super) fn choose(
    reason: Reason,
    mut candidates: Vec<Candidate>,
    attempt: usize,
) -> Option<ReplicaId> {
    candidates.sort_by_key(|voter| (Reverse(voter.priority), voter.is_distant));
    let best_confirmed = candidates.iter().filter_map(|voter| voter.confirmed).max();
    let best_presumed = candidates.iter().map(|voter| voter.presumed).max();

    candidates.retain(|voter| match reason {
        Reason::Drained if voter.presumed == Fitness::Unfit => false,
        Reason::Leaving | Reason::Drained => Some(voter.presumed) == best_presumed,
        Reason::Impaired(own) if best_confirmed > Some(own) => voter.confirmed == best_confirmed,
        Reason::Impaired(own) => own == Fitness::Unfit && voter.needs_no_report,
        Reason::Distant => voter.nearer_rank.is_some() && voter.confirmed == Some(Fitness::Fit),
    });
    if reason == Reason::Distant {
        candidates.sort_by_key(|voter| voter.nearer_rank);
    }
    Some(candidates[attempt.checked_rem(candidates.len())?].id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the leaders in turn, if each hands over when it is drained or distant.
    fn leaders(voters: u16, drained: u32, far: u32, first: u16) -> Vec<u16> {
        let has = |set: u32, voter: u16| set >> voter & 1 == 1;
        let mut leaders = vec![first];
        while let Some(&leader) = leaders.last().filter(|_| leaders.len() < 10) {
            let candidate = |voter: u16| {
                let fitness = if has(drained, voter) { Fitness::Unfit } else { Fitness::Fit };
                Candidate {
                    id: ReplicaId::new(voter + 1),
                    priority: Some(Priority::new(0)),
                    is_distant: has(far, voter),
                    nearer_rank: (has(far, leader) && !has(far, voter)).then_some(voter.into()),
                    presumed: fitness,
                    confirmed: Some(fitness),
                    needs_no_report: false,
                }
            };
            let others = (0..voters).filter(|voter| *voter != leader).map(candidate).collect();
            let reason = if has(drained, leader) { Reason::Drained } else { Reason::Distant };
            let Some(next) = choose(reason, others, 0) else { break };
            leaders.push(next.number() - 1);
        }
        leaders
    }

    /// **E20** A drained leader transfers leadership only to a voter that is not known to be drained or
    /// unfit, and otherwise stays.
    #[test]
    fn e20_one_transfer_reaches_the_best_leader_for_every_set_of_drained_and_far_voters() {
        for voters in [3, 5] {
            let all = (1_u32 << voters) - 1;
            for (drained, far) in (0..=all).flat_map(|one| (0..=all).map(move |other| (one, other)))
            {
                let usable = all & !drained;
                let best = [usable & !far, usable].into_iter().find(|set| *set != 0);

                for first in 0..voters {
                    let leaders = leaders(voters, drained, far, first);
                    let stays = best.is_none_or(|best| best >> first & 1 == 1);
                    assert_eq!(leaders.len(), if stays { 1 } else { 2 }, "{drained:b} {far:b}");
                    assert!(stays || best.is_some_and(|best| best >> leaders[1] & 1 == 1));
                }
            }
        }
    }
}
