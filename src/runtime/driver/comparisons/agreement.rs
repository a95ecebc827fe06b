//! Exchanges the digests of tables after each slot, while the voters' builds differ. Rule H28.
//!
//! A lost digest delays an answer until the next slot, or the next audit.

use paxos_core::ids::{ReplicaId, Slot};

use super::{Comparisons, Deps};
use crate::equal_states::agreement::Opinion;
use crate::equal_states::audit::AuditFrame;
use crate::runtime::driver::Env;
use crate::runtime::driver::links::upgrade::AGREEMENT;
use crate::runtime::mailbox::ApplyMsg;

fn send_opinion(deps: &mut Deps<'_>, slot: Slot, opinion: Opinion) {
    for &peer in deps.replica.peers() {
        if deps.links.releases().knows(peer, AGREEMENT) {
            deps.links.send_audit_frame(deps.env, peer, slot, AuditFrame::Opinion(opinion));
        }
    }
}

fn have_voters_one_build(env: &Env, slot: Slot) -> bool {
    let Some(skips) = env.shared.skips.get() else { return false };
    skips.rules().builds_differ_at(slot, |id| env.shared.is_voter(id)) == Some(false)
}

/// Lets the replies and reads up to this slot go.
pub(super) fn release_through(env: &Env, slot: Slot) {
    if env.shared.skips.get().is_some() && env.shared.agreed.advance(slot) {
        env.apply_tx.send(ApplyMsg::Read(Slot::ZERO, Vec::new()));
    }
}

impl Comparisons {
    pub(crate) fn on_own_opinion(&mut self, deps: &mut Deps<'_>, slot: Slot, opinion: Opinion) {
        send_opinion(deps, slot, opinion);
        match opinion {
            Some(digest) => {
                self.agreement.on_own(slot, digest);
                self.judge_agreement(deps, slot);
            }
            None => release_through(deps.env, slot),
        }
    }

    pub(super) fn on_peer_opinion(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        slot: Slot,
        opinion: Opinion,
    ) {
        if !deps.replica.peers().contains(&from) {
            return;
        }

        let shared = &deps.env.shared;
        if shared.is_voter(from) {
            // That peer waits for this replica's digests.
            shared.agreed.hint();
        } else if opinion.is_some() && have_voters_one_build(deps.env, slot) {
            // Digests would cost the voters a sync for each batch, and make them wait for each other.
            deps.links.send_audit_frame(deps.env, from, slot, AuditFrame::Opinion(None));
        }
        self.agreement.on_peer(from, slot, opinion);
        self.judge_agreement(deps, slot);
    }

    /// Tells the peers not to wait for tables that cannot apply the log.
    pub(super) fn abstain_if_unusable(&mut self, deps: &mut Deps<'_>) {
        let shared = &deps.env.shared;
        let is_stuck = self.is_stuck();
        let is_unusable = || {
            let awaits_copy =
                deps.snapshots.is_repairing() || deps.snapshots.is_replacing_state(deps.env);
            is_stuck || awaits_copy || !shared.is_intact()
        };
        if let Some(slot) = self.agreement.take_abstention(is_unusable) {
            send_opinion(deps, slot, None);
        }
    }

    fn judge_agreement(&mut self, deps: &Deps<'_>, slot: Slot) {
        let membership = deps.env.shared.membership();
        let voters: Vec<_> = membership.voters().iter().map(|voter| voter.id).collect();
        let agrees_anyway = |id| id == deps.env.id || deps.links.releases().omits(id, AGREEMENT);
        let is_quorum = |ids: &[ReplicaId]| {
            membership.quorums().is_accept_quorum(membership.voters_where(|id| ids.contains(&id)))
        };
        if let Some(agreed) = self.agreement.judge(slot, &voters, agrees_anyway, is_quorum) {
            release_through(deps.env, agreed);
        }
    }
}
