//! Exchanges the digests of the state machines, and acts on their comparison. See "Equal states" in
//! protocol.md; etcd has a similar check.
//!
//! # Invariants
//!
//! - A node stops only itself.
//! - A request gets at most one reply, and a reply gets none.

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::port::Lane;

use super::{Comparisons, Deps};
use crate::base::problem::Problem;
use crate::equal_states::audit::{Audit, Mismatch, Outcome};
use crate::equal_states::visibility::Use;
use crate::runtime::driver::Env;
use crate::runtime::history::HistoryConflict;
use crate::runtime::mailbox::SlotDigest;
use crate::runtime::status::{ComparisonStatus, Difference};
use crate::runtime::wire::frame::HostFrame;
use crate::types::error::StopReason;

const DISPUTED: &str = "state_disputed";

impl Comparisons {
    pub(crate) fn comparison_status(&self, history: Option<HistoryConflict>) -> ComparisonStatus {
        let difference =
            |Mismatch { slot, own, peer, theirs }| Difference { slot, own, peer, theirs };
        ComparisonStatus {
            newest: self.digests.newest(),
            confirmed: self.digests.confirmed(),
            differing: self.digests.differing().map(difference),
            history,
        }
    }

    /// Sends a new digest to all peers, and asks for theirs where missing. A lagging peer sends its
    /// own when it reaches the slot.
    pub(crate) fn on_own_digest(
        &mut self,
        deps: &mut Deps<'_>,
        slot_digest: SlotDigest,
    ) -> Option<StopReason> {
        self.digests.record_own(slot_digest.slot, slot_digest.digest);
        for index in 0..deps.replica.peers().len() {
            let peer = deps.replica.peers()[index];
            if deps.links.releases().has_announced(peer) {
                let asks = self.digests.received(peer, slot_digest.slot).is_none();
                Self::send_digest(deps, peer, slot_digest, asks);
            }
        }
        self.compare_digests(deps, slot_digest.slot, None)
    }

    /// Handles a peer's digest.
    pub(crate) fn on_peer_digest(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        slot_digest: SlotDigest,
        asks: bool,
    ) -> Option<StopReason> {
        if !deps.replica.peers().contains(&from) {
            return None;
        }

        self.digests.record_received(from, slot_digest.slot, slot_digest.digest);
        let digest = self.digests.own(slot_digest.slot)?;
        deps.env.shared.meters.digests_compared.add(1);

        if asks {
            Self::send_digest(deps, from, SlotDigest { slot: slot_digest.slot, digest }, false);
        }
        self.compare_digests(deps, slot_digest.slot, Some(from))
    }

    fn send_digest(deps: &mut Deps<'_>, to: ReplicaId, slot_digest: SlotDigest, asks: bool) {
        let SlotDigest { slot, digest } = slot_digest;
        let frame = HostFrame::Mark { origin: deps.env.incarnation, slot, digest, asks };
        // A lost digest skips one comparison.
        let _ = deps.links.send_frame(deps.env, to, Lane::Control, &frame);
    }

    /// Records that a majority had this node's state at `slot`.
    pub(super) fn confirm_state(&mut self, env: &Env, slot: Slot) {
        self.outvoted.take_if(|outvoted| outvoted.0 <= slot);
        if self.digests.confirm(slot) {
            env.shared.problems.clear(DISPUTED);
        }
    }

    /// Makes this node unready if it yields to a peer with another state, and no audit decides.
    fn dispute_state(&mut self, deps: &Deps<'_>, slot: Slot) {
        let Some(peer) = self.digests.preferred_peer(deps.env.id, slot, deps.replica.peers())
        else {
            return;
        };
        if self.is_audited_with(deps, &[peer]) {
            return;
        }

        self.digests.dispute(slot);
        let cause = format!(
            "the state differs from that of {peer} after {slot}, and neither has a majority"
        );
        let remedy = "start all members; if no majority forms, keep one state and replace the \
                      members that differ from it";
        deps.env.shared.problems.report(Problem::unready(DISPUTED, cause, remedy).quoting_data());
    }

    /// Compares the digests of a slot, and logs a difference. Returns why this node must stop.
    fn compare_digests(
        &mut self,
        deps: &mut Deps<'_>,
        slot: Slot,
        reporter: Option<ReplicaId>,
    ) -> Option<StopReason> {
        let previous = self.digests.differing();
        let outcome = self.digests.judge(slot, deps.replica.peers());
        if self.digests.differing() != previous
            && let Some(Mismatch { slot, own, peer, theirs }) = self.digests.differing()
        {
            deps.env.shared.meters.digests_differing.add(1);
            deps.env.mark_status_changed();
            tracing::error!(
                replica = deps.env.id.number(), slot = slot.number(), %own, %peer, %theirs,
                "the state of {peer} differs after {slot}: one of the two replicas has diverged"
            );
        }

        match outcome {
            Outcome::Open => self.dispute_state(deps, slot),
            Outcome::Equal => {
                self.confirm_state(deps.env, slot);
                let differs = |peer: &ReplicaId| {
                    let theirs = self.digests.received(*peer, slot);
                    theirs.is_some() && theirs != self.digests.own(slot)
                };
                if let Some(peer) = reporter.filter(differs) {
                    tracing::error!(
                        replica = deps.env.id.number(), slot = slot.number(), %peer,
                        "{peer} has diverged: a majority has this replica's state"
                    );
                }
            }
            Outcome::Diverged(others, holders) => {
                let own = self.digests.own(slot).expect("a compared slot has a local digest");
                let is_audited = self.is_audited_with(deps, &holders);
                let reason = StopReason::Diverged { slot, own, others, holders };
                if !is_audited {
                    return Some(reason);
                }

                // An audit can repair the state, which a stop would prevent.
                self.outvoted.get_or_insert_with(|| Box::new((slot, reason)));
                if !deps.env.shared.visibility.refuses(Use::Reply) {
                    self.request_check(deps);
                }
            }
        }
        None
    }

    /// Returns why a node that differs from a majority must stop, once its audit agrees.
    pub(crate) fn take_outvoted(&mut self, env: &Env) -> Option<StopReason> {
        let outvoted =
            self.outvoted.take_if(|_| env.read_audit(Audit::yields_to_majority) == Some(true));
        outvoted.map(|outvoted| outvoted.1)
    }
}
