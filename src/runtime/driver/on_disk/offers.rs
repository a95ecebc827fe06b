//! Answers a peer's request for a streamed copy, for which it would discard its state.

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot, Time};

use crate::base::problem::Problem;
use crate::runtime::driver::Driver;
use crate::runtime::driver::upgrade::STREAMS;
use crate::runtime::snapshot::frame::{CopyRequest, SnapshotFrame};
use crate::runtime::snapshot::receive::COPY_SILENCES;

const NEEDS_QUORUM: &str = "copy_needs_quorum";
/// A report counts for this many request timeouts, and the members get as long to send one.
pub(super) const REPORT_TIMEOUTS: u32 = 3;

/// The peers that wait for an intact quorum, with the times of their first and last requests.
pub(super) type Unconfirmed = BTreeMap<ReplicaId, (Time, Time)>;

impl Driver {
    pub(in crate::runtime::driver) fn answer_copy_request(
        &mut self,
        from: ReplicaId,
        request: CopyRequest,
        now: Time,
    ) -> SnapshotFrame {
        let CopyRequest { above, token, discards, may_stage, holdings } = request;
        let nothing = SnapshotFrame::Nothing { above };
        let staged = |driver: &mut Self| {
            if may_stage { driver.answer_ask(from, above, None, now) } else { nothing.clone() }
        };
        let views = &self.snapshots.views;
        let Some(on_disk) = self.snapshots.on_disk.as_ref().filter(|_| views.is_enabled) else {
            return staged(self);
        };

        let preparing = SnapshotFrame::Preparing { bytes: on_disk.state_bytes };
        let offer = views.offer_for(from, token);
        if !self.has_state_above(above, now) {
            return nothing;
        }

        let slot = offer.as_ref().map_or(self.intake.reported, |meta| meta.slot);
        if Slot::ZERO < discards && discards < slot && !self.are_others_intact(from, discards, now)
        {
            return if self.await_quorum(from, now) { preparing } else { staged(self) };
        }

        self.forget_unconfirmed(|peer, _| peer == from);
        if !self.open_view_for(from, token, holdings, now) {
            return nothing;
        }
        offer.map_or(preparing, SnapshotFrame::OfferCopy)
    }

    /// Returns whether a quorum without `receiver` has complete states above `discards`, and asks
    /// for new reports. Rule N15.
    fn are_others_intact(&mut self, receiver: ReplicaId, discards: Slot, now: Time) -> bool {
        let is_own_intact = self.shared.is_intact() && self.intake.reported > discards;
        let mut intact = Vec::from_iter(is_own_intact.then_some(self.id));
        let peers: Vec<_> = self.replica.peer_prefixes().collect();
        for (peer, prefix) in peers.into_iter().filter(|(peer, _)| *peer != receiver) {
            // An earlier release never runs on an incomplete state.
            let reached = if self.releases.omits(peer, STREAMS) {
                Some(prefix)
            } else {
                self.send_fitness(peer, true, now);
                self.recent_report(peer, now).map(|report| report.applied)
            };
            intact.extend((reached > Some(discards)).then_some(peer));
        }

        self.replica.memberships().iter().all(|(_, membership)| {
            let voters = membership.voters_where(|id| intact.contains(&id));
            let quorums = membership.quorums();
            quorums.is_accept_quorum(voters) && quorums.is_prepare_quorum(voters)
        })
    }

    /// Returns whether the missing reports may still be on their way. If not, says so in health.
    fn await_quorum(&mut self, peer: ReplicaId, now: Time) -> bool {
        let views = &mut self.snapshots.views;
        let (first, last) = views.unconfirmed.entry(peer).or_insert((now, now));
        *last = now;
        if now.since(*first) < views.timeout * REPORT_TIMEOUTS {
            return true;
        }

        self.shared.problems.report(Problem::warning(
            NEEDS_QUORUM,
            format!(
                "{peer} must keep its old state, because the other intact replicas are no quorum, \
                 so it needs space for a staged image"
            ),
            "start the other replicas, or enlarge the volumes; if those replicas are lost, see \
             `paxosctl recover-groups` or `paxosctl recover`",
        ));
        false
    }

    pub(super) fn expire_unconfirmed(&mut self, now: Time) {
        let silence = self.snapshots.views.timeout * COPY_SILENCES;
        self.forget_unconfirmed(|_, asked_at| now.since(asked_at) >= silence);
    }

    fn forget_unconfirmed(&mut self, is_over: impl Fn(ReplicaId, Time) -> bool) {
        let unconfirmed = &mut self.snapshots.views.unconfirmed;
        if unconfirmed.is_empty() {
            return;
        }

        unconfirmed.retain(|peer, (_, last)| !is_over(*peer, *last));
        if unconfirmed.is_empty() {
            self.shared.problems.clear(NEEDS_QUORUM);
        }
    }
}
