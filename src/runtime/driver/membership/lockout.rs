//! Refuses membership changes that would lock the cluster out.
//!
//! The replica checks that a quorum of the new voters is reachable. But it ignores keys, and it
//! counts a peer as reachable for an election timeout after the link was cut. A change that wrongly
//! passes for either reason cannot be undone, because undoing it takes a quorum.
//!
//! # Invariants
//!
//! - The voters with a recent heartbeat, a link and a valid key form a prepare and an accept
//!   quorum.
//! - A joining member, which the leader promotes without further checks, keeps its key.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::output::ReconfigureError as Refused;

use crate::types::error::ReconfigureError;

/// The decision on a requested change.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    /// Hand it to the replica, which runs further checks.
    Propose,
    /// Ask again: a link has just ended, and may come back.
    Wait,
    Refuse(ReconfigureError),
}

/// The leader's view of its peers.
#[derive(Debug)]
pub(crate) struct Reachability {
    pub(crate) leader: ReplicaId,
    /// Peers with a recent heartbeat.
    pub(crate) heard: Vec<ReplicaId>,
    /// Peers with a link.
    pub(crate) linked: Vec<ReplicaId>,
    /// Replicas whose current key the new membership rejects.
    pub(crate) locked_out: Vec<ReplicaId>,
}

impl Reachability {
    /// Decides whether `next` may be proposed. Returns [`Verdict::Wait`] only if `may_wait`.
    pub(super) fn verdict(&self, next: &Membership, may_wait: bool) -> Verdict {
        let is_quorum = |counts: &dyn Fn(ReplicaId) -> bool| {
            let voters = next.voters_where(counts);
            next.quorums().is_prepare_quorum(voters) && next.quorums().is_accept_quorum(voters)
        };

        let heard = |id| id == self.leader || self.heard.contains(&id);
        let just_lost = |id| self.heard.contains(&id) && !self.linked.contains(&id);
        let keeps_key = |id| !self.locked_out.contains(&id);
        if !is_quorum(&heard) {
            // The replica refuses this, and knows the more precise reason.
            return Verdict::Propose;
        }

        let joining = || next.joining().iter().map(|joining| joining.id);
        if let Some(id) = joining().find(|id| !keeps_key(*id)) {
            return Verdict::Refuse(ReconfigureError::Links(format!(
                "{id} is about to become a voter, and the key it uses now would no longer be \
                 valid: check the pin, or change the key after the promotion"
            )));
        }

        if !is_quorum(&|id| heard(id) && keeps_key(id)) {
            return Verdict::Refuse(ReconfigureError::Links(self.explain(next)));
        }

        let keeps_quorum = is_quorum(&|id| heard(id) && keeps_key(id) && !just_lost(id));
        if keeps_quorum && !joining().any(just_lost) {
            Verdict::Propose
        } else if may_wait {
            Verdict::Wait
        } else {
            Verdict::Refuse(ReconfigureError::Refused(Refused::Unreachable))
        }
    }

    fn explain(&self, next: &Membership) -> String {
        let voters = next.voters().iter().map(|member| member.id);
        let locked_out: Vec<_> =
            voters.filter(|id| self.locked_out.contains(id)).map(|id| id.to_string()).collect();
        format!(
            "the change would invalidate the key in use by {}, and the other connected voters are \
             not a quorum; nothing has changed. Check the pin. To rotate a key, pin both the old \
             and the new one, restart the member with the new key (or call set_identity and make \
             it the leader), then remove the old pin",
            locked_out.join(" and ")
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use paxos_core::membership::{Change, Member};
    use paxos_core::quorum::QuorumRule;

    use super::*;

    fn ids(numbers: &[u16]) -> Vec<ReplicaId> {
        numbers.iter().copied().map(ReplicaId::new).collect()
    }

    fn voters(numbers: &[u16]) -> Membership {
        Membership::voters_only(ids(numbers)).unwrap()
    }

    /// Returns the view of replica 1.
    fn reach(heard: &[u16], linked: &[u16], locked_out: &[u16]) -> Reachability {
        let leader = ReplicaId::new(1);
        Reachability { leader, heard: ids(heard), linked: ids(linked), locked_out: ids(locked_out) }
    }

    fn blames_keys(verdict: &Verdict) -> bool {
        matches!(verdict, Verdict::Refuse(ReconfigureError::Links(_)))
    }

    #[test]
    fn a_minority_may_lose_its_keys_and_a_quorum_may_not() {
        let three = voters(&[1, 2, 3]);
        for locked_out in [1, 2, 3] {
            assert_eq!(
                reach(&[2, 3], &[2, 3], &[locked_out]).verdict(&three, true),
                Verdict::Propose
            );
        }

        assert!(blames_keys(&reach(&[2, 3], &[2, 3], &[2, 3]).verdict(&three, true)));
        assert!(blames_keys(&reach(&[2], &[2], &[2]).verdict(&three, true)));
        assert!(blames_keys(&reach(&[2], &[2], &[1]).verdict(&three, true)));
        assert!(blames_keys(&reach(&[], &[], &[1]).verdict(&voters(&[1]), true)));
    }

    #[test]
    fn both_quorums_of_a_flexible_rule_must_survive() {
        for (prepare, accept) in [(3, 1), (1, 3)] {
            let rule = QuorumRule::Counts { prepare, accept };
            let next = voters(&[1, 2, 3]).changed(Change::Quorums(rule)).unwrap();
            assert!(blames_keys(&reach(&[2, 3], &[2, 3], &[3]).verdict(&next, true)));
        }
    }

    #[test]
    fn a_voter_that_is_still_heard_after_its_link_ended_does_not_count() {
        let view = reach(&[2, 3], &[2], &[]);
        let next = voters(&[1, 3]);
        assert_eq!(view.verdict(&next, true), Verdict::Wait);
        let unreachable = ReconfigureError::Refused(Refused::Unreachable);
        assert_eq!(view.verdict(&next, false), Verdict::Refuse(unreachable));
        assert_eq!(view.verdict(&voters(&[1, 2]), true), Verdict::Propose);
    }

    #[test]
    fn a_joining_member_keeps_its_key_but_need_not_run_yet() {
        let next = voters(&[1]).changed(Change::AddVoter(Member::new(ReplicaId::new(2)))).unwrap();
        assert!(blames_keys(&reach(&[2], &[2], &[2]).verdict(&next, true)));
        assert_eq!(reach(&[2], &[], &[]).verdict(&next, true), Verdict::Wait);
        assert_eq!(reach(&[], &[], &[]).verdict(&next, true), Verdict::Propose);
    }
}
