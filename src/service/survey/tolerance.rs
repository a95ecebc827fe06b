//! Counts the further failures that a group survives, without I/O.

use core::cmp::Reverse;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::quorum::{QuorumRule, QuorumSystem, VoterSet};

/// Explicit sets are tried one by one, which is affordable up to this many failures.
const SEARCHED_FAILURES_MAX: usize = 4;

/// Returns how many of the voters that are `up` may fail, whichever they are. Returns `None` if
/// they are no quorum.
pub(super) fn failures_survived(membership: &Membership, up: &[ReplicaId]) -> Option<usize> {
    survived(membership.quorums(), membership.voters_where(|id| up.contains(&id)))
}

fn survived(quorums: &QuorumSystem, up: VoterSet) -> Option<usize> {
    let mut order: Vec<_> = up.iter().collect();
    match quorums.rule() {
        QuorumRule::Sets { .. } => {
            let failures = 0..=SEARCHED_FAILURES_MAX;
            return failures.take_while(|count| survives_any(quorums, up, *count, 0)).last();
        }
        QuorumRule::Weights { weights, .. } => order.sort_by_key(|voter| Reverse(weights[*voter])),
        QuorumRule::Majority | QuorumRule::Counts { .. } => {}
    }

    let remaining =
        |count: usize| order[..count].iter().fold(up, |set, voter| without(set, *voter));
    (0..=order.len()).take_while(|count| is_quorum(quorums, remaining(*count))).last()
}

/// Returns whether a quorum remains after any `count` failures among the voters from `first` on.
fn survives_any(quorums: &QuorumSystem, up: VoterSet, count: usize, first: usize) -> bool {
    let mut candidates = up.iter().filter(|voter| *voter >= first && count > 0);
    is_quorum(quorums, up)
        && candidates.all(|voter| survives_any(quorums, without(up, voter), count - 1, voter + 1))
}

fn is_quorum(quorums: &QuorumSystem, voters: VoterSet) -> bool {
    quorums.is_prepare_quorum(voters) && quorums.is_accept_quorum(voters)
}

fn without(set: VoterSet, voter: usize) -> VoterSet {
    let mut failed = VoterSet::EMPTY;
    failed.insert(voter);
    set.without(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(bits: u32) -> VoterSet {
        let mut set = VoterSet::EMPTY;
        for voter in (0..5).filter(|voter| bits >> voter & 1 == 1) {
            set.insert(voter);
        }
        set
    }

    #[test]
    fn every_rule_agrees_with_trying_all_failures() {
        let rules = [
            QuorumRule::Majority,
            QuorumRule::Counts { prepare: 4, accept: 2 },
            QuorumRule::Weights { weights: vec![1, 1, 3, 1, 1], prepare: 4, accept: 4 },
            QuorumRule::Sets {
                prepare: vec![set(0b00011), set(0b11100)],
                accept: vec![set(0b00101), set(0b01010), set(0b10001)],
            },
        ];

        for rule in rules {
            let quorums = QuorumSystem::new(5, rule).expect("a valid rule");
            for up in 0..32 {
                let fatal = (0..32_u32).filter(|failed| !is_quorum(&quorums, set(up & !failed)));
                let fewest =
                    fatal.map(|failed| failed.count_ones() as usize).min().expect("all can fail");
                assert_eq!(
                    survived(&quorums, set(up)),
                    fewest.checked_sub(1),
                    "{quorums:?} {up:b}"
                );
            }
        }
    }
}
