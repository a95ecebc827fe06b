//! The last verdict of an audit that this replica gave as the leader.

use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId};

use super::Leadership;
use crate::equal_states::audit::Action;
use crate::runtime::driver::{Env, Links};

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    suspended: Vec<(ReplicaId, Incarnation)>,
    /// The leadership that gave it.
    ballot: Option<Ballot>,
}

impl Verdict {
    pub(crate) fn new(
        ballot: Option<Ballot>,
        judged: &BTreeMap<ReplicaId, Incarnation>,
        actions: &[(ReplicaId, Action)],
    ) -> Self {
        let mut suspended = Vec::new();
        for (id, action) in actions {
            if matches!(action, Action::Suspend { .. }) {
                suspended.push((*id, judged[id]));
            }
        }
        Self { suspended, ballot }
    }

    /// The verdict of an earlier leadership may be about another dispute.
    fn has_suspended(&self, ballot: Option<Ballot>, id: ReplicaId, own: Incarnation) -> bool {
        self.ballot == ballot && self.suspended.contains(&(id, own))
    }
}

impl Leadership {
    /// Returns whether a peer has reported a complete state to a dispute that is still open here.
    pub(crate) fn is_party_to_dispute(&self, env: &Env, links: &Links, peer: ReplicaId) -> bool {
        let is_suspended = |own| self.verdict.has_suspended(env.leader, peer, own);
        env.read_audit(|audit| audit.status.findings.is_suspended) == Some(true)
            && links.incarnation_of(peer).is_some_and(is_suspended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspension_counts_only_for_its_leadership_and_incarnation() {
        let peer = ReplicaId::new(2);
        let [first, second] = [1, 2].map(|number| Incarnation::new(number, 0));
        let [earlier, later] = [1, 2].map(|round| Some(Ballot::new(round, ReplicaId::new(1))));

        let suspension = Action::Suspend { field: None, is_outdated: false };
        let verdict =
            Verdict::new(earlier, &BTreeMap::from([(peer, first)]), &[(peer, suspension)]);
        assert!(verdict.has_suspended(earlier, peer, first));
        assert!(!verdict.has_suspended(later, peer, first));
        assert!(!verdict.has_suspended(earlier, peer, second));
    }
}
