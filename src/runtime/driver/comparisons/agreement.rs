//! Exchanges the digests of tables after each slot, while the voters' builds differ. Rule H28.
//!
//! A lost digest delays an answer until the next slot, or the next audit.

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::Membership;
use paxos_core::replica::Replica;

use super::{Comparisons, Deps};
use crate::equal_states::agreement::{TablesDigest, Tally, Voters};
use crate::equal_states::audit::AuditFrame;
use crate::equal_states::visibility::{Facts, Use};
use crate::runtime::driver::Env;
use crate::runtime::mailbox::ApplyMsg;

struct Electorate<'a> {
    own: ReplicaId,
    replica: &'a Replica,
    membership: &'a Membership,
    voters: Vec<ReplicaId>,
}

impl Voters for Electorate<'_> {
    fn own(&self) -> ReplicaId {
        self.own
    }

    fn all(&self) -> &[ReplicaId] {
        &self.voters
    }

    fn hears(&self, id: ReplicaId) -> bool {
        self.replica.hears(id)
    }

    fn is_accept_quorum(&self, ids: &[ReplicaId]) -> bool {
        let voters = self.membership.voters_where(|id| ids.contains(&id));
        self.membership.quorums().is_accept_quorum(voters)
    }
}

fn send(deps: &mut Deps<'_>, to: ReplicaId, slot: Slot, digest: TablesDigest) {
    if deps.links.releases().has_announced(to) {
        deps.links.send_audit_frame(deps.env, to, slot, AuditFrame::Digest(digest));
    }
}

fn broadcast(deps: &mut Deps<'_>, slot: Slot, digest: TablesDigest) {
    for index in 0..deps.replica.peers().len() {
        send(deps, deps.replica.peers()[index], slot, digest);
    }
}

fn have_voters_one_build(env: &Env, slot: Slot) -> bool {
    let Some(skips) = env.shared.skips() else { return false };
    skips.rules().builds_differ_at(slot, |id| env.shared.is_voter(id)) == Some(false)
}

/// Has the apply task look at the replies that it holds.
fn release_held(env: &Env) {
    env.apply_tx.send(ApplyMsg::Read(Slot::ZERO, Vec::new()));
}

fn act_on(env: &Env, slot: Slot, tally: Tally) {
    match tally {
        Tally::Open => {}
        Tally::Agreed => release_held(env),
        // A and B have answered a command that C has refused. B is upgraded, and the next command
        // parts it from A. With three states and one vote each, the verdict could keep C's.
        Tally::Outvoted => {
            let cause = format!("most voters have computed {slot} otherwise, under another build");
            env.withdraw_state(&cause, |status, cause| status.on_outvoted(slot, cause));
        }
    }
}

/// Takes an audit's confirmation as an agreement.
pub(super) fn on_confirmed(env: &Env, slot: Slot) {
    if env.shared.skips().is_some() {
        env.shared.visibility.change(|facts| facts.on_agreed(slot));
        release_held(env);
    }
}

impl Comparisons {
    pub(crate) fn on_own_tables(&mut self, deps: &mut Deps<'_>, slot: Slot, digest: TablesDigest) {
        act_on(deps.env, slot, self.agreement.on_own(slot, digest));
        self.tend_agreement(deps);
    }

    pub(super) fn on_peer_tables(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        slot: Slot,
        digest: TablesDigest,
    ) {
        if !deps.replica.peers().contains(&from) {
            return;
        }

        let is_voter = deps.env.shared.is_voter(from);
        if is_voter {
            // That peer waits for this replica's digests.
            deps.env.shared.visibility.change(Facts::on_hint);
        }
        if digest.is_some() && have_voters_one_build(deps.env, slot) {
            // Digests for an observer would cost the voters a sync for each batch, so they abstain.
            let answer = if is_voter {
                deps.env.shared.visibility.change(|facts| self.agreement.last_before(slot, facts))
            } else {
                Some((slot, None))
            };
            if let Some((slot, digest)) = answer {
                send(deps, from, slot, digest);
            }
        }
        self.agreement.on_peer(from, slot, digest);
        self.judge_agreement(deps, slot);
    }

    /// Sends this replica's digest if it may, or tells the peers not to wait for tables that cannot
    /// apply the log.
    pub(super) fn tend_agreement(&mut self, deps: &mut Deps<'_>) {
        let visibility = &deps.env.shared.visibility;
        if self.agreement.has_unsent()
            && let Some((slot, digest)) = visibility.change(|facts| self.agreement.take_own(facts))
        {
            broadcast(deps, slot, digest);
            self.judge_agreement(deps, slot);
        }

        let is_stuck = self.is_stuck();
        let is_unusable = || {
            let awaits_copy =
                deps.snapshots.is_repairing() || deps.snapshots.is_replacing_state(deps.env);
            is_stuck || awaits_copy || visibility.refuses(Use::Witness)
        };
        if let Some(slot) = self.agreement.take_abstention(is_unusable) {
            broadcast(deps, slot, None);
        }
    }

    fn judge_agreement(&mut self, deps: &Deps<'_>, slot: Slot) {
        let membership = &deps.env.shared.membership();
        let voters = membership.voters().iter().map(|voter| voter.id).collect();
        let electorate = Electorate { own: deps.env.id, replica: deps.replica, membership, voters };
        let visibility = &deps.env.shared.visibility;
        let tally = visibility.change(|facts| self.agreement.judge(slot, &electorate, facts));
        act_on(deps.env, slot, tally);
    }
}
