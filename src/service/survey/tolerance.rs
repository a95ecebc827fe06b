//! Counts the further failures that a group survives, without I/O.

use core::cmp::Reverse;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::quorum::{QuorumRule, VoterSet};

use crate::base::links::Links;
use crate::operations::admin::Mesh;

/// With explicit sets or broken links, failures are tried one by one, which is affordable up to this many.
const SEARCHED_FAILURES_MAX: usize = 4;

/// How many voters may fail, whichever they are. A figure is `None` if the group does not serve.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    /// With the voters that are known to be up. A link that neither end lists counts as working.
    pub(super) failures: Option<usize>,
    /// If all that is unknown is down, and if all of it is up.
    pub(super) at_worst: Option<usize>,
    pub(super) at_best: Option<usize>,
}

impl Tolerance {
    pub(super) const NO_FURTHER_FAILURE: Self =
        Self { failures: Some(0), at_worst: Some(0), at_best: Some(0) };

    pub(super) fn of(
        membership: &Membership,
        links: &Links,
        up: &[ReplicaId],
        unknown: &[ReplicaId],
    ) -> Self {
        let maybe_up = membership.voters_where(|id| up.contains(&id) || unknown.contains(&id));
        let up = membership.voters_where(|id| up.contains(&id));
        let possible = Mesh::possible(membership, links);
        let failures = survived(&possible, up);
        Self {
            failures,
            at_worst: survived(&Mesh::known(membership, links), up),
            at_best: survived(&possible, maybe_up).max(failures),
        }
    }

    /// Lowers the figures so that one of the `answering` voters remains. Votes alone serve no request.
    pub(super) fn with_answers(self, membership: &Membership, answering: &[ReplicaId]) -> Self {
        let voters = membership.voters_where(|id| answering.contains(&id));
        let spare = Some(voters.len().saturating_sub(1));
        self.min(Self { failures: spare, at_worst: spare, at_best: spare })
    }

    /// Returns what both of two groups survive.
    pub(super) fn min(self, other: Self) -> Self {
        Self {
            failures: self.failures.min(other.failures),
            at_worst: self.at_worst.min(other.at_worst),
            at_best: self.at_best.min(other.at_best),
        }
    }
}

fn survived(mesh: &Mesh<'_>, up: VoterSet) -> Option<usize> {
    let rule = mesh.quorums.rule();
    if matches!(rule, QuorumRule::Sets { .. }) || up.iter().any(|voter| mesh.cut[voter].meets(up)) {
        let failures = 0..=SEARCHED_FAILURES_MAX;
        return failures.take_while(|count| survives_any(mesh, up, *count, 0)).last();
    }

    let mut order: Vec<_> = up.iter().collect();
    if let QuorumRule::Weights { weights, .. } = rule {
        order.sort_by_key(|voter| Reverse(weights[*voter]));
    }
    let remaining =
        |count: usize| order[..count].iter().fold(up, |set, voter| without(set, *voter));
    (0..=order.len()).take_while(|count| mesh.serves(remaining(*count))).last()
}

/// Returns whether the group serves after any `count` failures among the voters from `first` on.
fn survives_any(mesh: &Mesh<'_>, up: VoterSet, count: usize, first: usize) -> bool {
    let mut candidates = up.iter().filter(|voter| *voter >= first && count > 0);
    mesh.serves(up)
        && candidates.all(|voter| survives_any(mesh, without(up, voter), count - 1, voter + 1))
}

fn without(set: VoterSet, voter: usize) -> VoterSet {
    let mut failed = VoterSet::EMPTY;
    failed.insert(voter);
    set.without(failed)
}

#[cfg(test)]
mod tests {
    use paxos_core::quorum::QuorumSystem;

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
            let mesh = Mesh { quorums: &quorums, cut: vec![VoterSet::EMPTY; 5] };
            let is_quorum = |set| quorums.is_prepare_quorum(set) && quorums.is_accept_quorum(set);
            for up in 0..32 {
                let fatal = (0..32_u32).filter(|failed| !is_quorum(set(up & !failed)));
                let fewest =
                    fatal.map(|failed| failed.count_ones() as usize).min().expect("all can fail");
                assert_eq!(survived(&mesh, set(up)), fewest.checked_sub(1), "{quorums:?} {up:b}");
            }
        }
    }
}
