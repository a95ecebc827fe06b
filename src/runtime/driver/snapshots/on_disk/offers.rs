//! Answers a peer's request for a streamed copy, for which it would discard its state.

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot, Time};

use crate::base::problem::Problem;
use crate::equal_states::copies::{Reason, may_replace};
use crate::equal_states::visibility::Use;
use crate::runtime::driver::Env;
use crate::runtime::driver::snapshots::{Deps, Snapshots};
use crate::runtime::shared::COPY_NEEDS_QUORUM;
use crate::runtime::snapshot::frame::{CopyRequest, SnapshotFrame};
use crate::runtime::snapshot::receive::COPY_SILENCES;

/// A report counts for this many request timeouts, and the members get as long to send one.
pub(super) const REPORT_TIMEOUTS: u32 = 3;

/// The peers that wait for an intact quorum.
pub(super) type Unconfirmed = BTreeMap<ReplicaId, Waiting>;

#[derive(Debug)]
pub(super) struct Waiting {
    since: Time,
    asked_at: Time,
    /// The slot of the state that it would discard.
    #[cfg_attr(
        not(feature = "ctl"),
        expect(dead_code, reason = "only an operator's order reads it")
    )]
    discards: Slot,
}

impl Snapshots {
    pub(in super::super) fn answer_copy_request(
        &mut self,
        deps: &mut Deps<'_>,
        from: ReplicaId,
        request: CopyRequest,
        now: Time,
    ) -> SnapshotFrame {
        let CopyRequest { above, token, discards, may_stage, confirmed_at, holdings } = request;
        let nothing = SnapshotFrame::Nothing { above };

        let views = &self.views;
        let Some(on_disk) = self.on_disk.as_ref().filter(|_| views.is_enabled) else {
            return self.offer_staged(deps, from, above, may_stage, now);
        };

        let preparing = SnapshotFrame::Preparing { bytes: on_disk.state_bytes };
        let offer = views.offer_for(from, token);
        if !self.has_state_above(deps, above, now) || !self.may_copy_to(deps, from, confirmed_at) {
            return nothing;
        }

        let slot = offer.as_ref().map_or(deps.log.reported(), |meta| meta.slot);
        let keeps_holdings = !holdings.is_empty();
        // The receiver overwrites its state. If this node then failed, a cluster with too few other
        // copies would lose data (N15).
        if Slot::ZERO < discards
            && discards < slot
            && !self.may_discard(deps, from, discards, keeps_holdings, now)
        {
            return if self.await_quorum(deps, from, discards, now) {
                preparing
            } else {
                self.offer_staged(deps, from, above, may_stage, now)
            };
        }

        self.forget_unconfirmed(deps.env, |peer, _| peer == from);
        if !self.open_view_for(deps.env, from, token, holdings, now) {
            return nothing;
        }
        offer.map_or(preparing, SnapshotFrame::OfferCopy)
    }

    fn offer_staged(
        &mut self,
        deps: &mut Deps<'_>,
        to: ReplicaId,
        above: Slot,
        may_stage: bool,
        now: Time,
    ) -> SnapshotFrame {
        if may_stage {
            self.answer_ask(deps, to, above, None, now)
        } else {
            SnapshotFrame::Nothing { above }
        }
    }

    /// Returns whether this state may replace one that a majority has confirmed at this slot.
    fn may_copy_to(&self, deps: &Deps<'_>, receiver: ReplicaId, confirmed_at: Slot) -> bool {
        let source = deps.env.own_claim();
        if may_replace(Reason::MissingLog { confirmed_at, source: &source }) {
            deps.env.shared.skips().inspect(|skips| skips.rules().on_shared(true));
            return true;
        }

        // Without a peer that can be compared, a timeout would let this replay serve.
        let mut peers = deps.replica.peer_prefixes();
        let is_alone = !peers.any(|(id, prefix)| id != receiver && prefix >= self.trimmed);
        if is_alone && !source.is_in_doubt {
            let cause = format!(
                "{receiver} needs a copy, but a majority has confirmed its tables at {confirmed_at}, \
                 and nobody has compared these since they were replayed"
            );
            deps.env.withdraw_state(&cause, |own, cause| own.on_contested(cause, false));
        }
        false
    }

    /// Returns whether `receiver` may discard its state of the slot `discards`, and asks the other
    /// members for new reports. Rule N15.
    fn may_discard(
        &self,
        deps: &mut Deps<'_>,
        receiver: ReplicaId,
        discards: Slot,
        keeps_holdings: bool,
        now: Time,
    ) -> bool {
        let is_own_intact =
            !deps.env.shared.visibility.refuses(Use::Witness) && deps.log.reported() > discards;
        if is_own_intact && self.views.allowed.get(&receiver) == Some(&discards) {
            return true;
        }

        let mut intact = Vec::from_iter(is_own_intact.then_some(deps.env.id));
        let peers: Vec<_> = deps.replica.peer_prefixes().map(|(peer, _)| peer).collect();
        for peer in peers.into_iter().filter(|peer| *peer != receiver) {
            self.report_fitness(deps, peer, true, now);
            let reached =
                self.recent_report(deps.leadership, peer, now).map(|report| report.applied);
            intact.extend((reached > Some(discards)).then_some(peer));
        }

        let has_doubts = self.views.doubts_other_than(receiver, deps.replica.membership());
        if is_own_intact && keeps_holdings && !has_doubts {
            intact.push(receiver);
        }

        deps.replica.memberships().iter().all(|(_, membership)| {
            let voters = membership.voters_where(|id| intact.contains(&id));
            let quorums = membership.quorums();
            quorums.is_accept_quorum(voters) && quorums.is_prepare_quorum(voters)
        })
    }

    /// Returns whether the missing reports may still be on their way. If not, says so in health.
    fn await_quorum(
        &mut self,
        deps: &Deps<'_>,
        peer: ReplicaId,
        discards: Slot,
        now: Time,
    ) -> bool {
        let connected: Vec<_> = deps.replica.peer_prefixes().map(|(id, _)| id).collect();
        // A member whose state is no newer may be waiting too. One without a state never waits.
        let is_behind = |id| {
            self.recent_report(deps.leadership, id, now)
                .is_some_and(|report| Slot::ZERO < report.applied && report.applied <= discards)
        };
        let may_report = deps.env.is_quorum_with(deps.replica, |id| {
            id != peer && connected.contains(&id) && !is_behind(id)
        });
        // The group may be waiting for this peer's vote, so an absent member only gets time to connect.
        let timeouts = if may_report { REPORT_TIMEOUTS } else { 1 };

        let views = &mut self.views;
        let since = views.unconfirmed.get(&peer).map_or(now, |waiting| waiting.since);
        views.unconfirmed.insert(peer, Waiting { since, asked_at: now, discards });
        if now.since(since) < views.timeout * timeouts {
            return true;
        }

        let state_bytes = self.on_disk.as_ref().map_or(0, |on_disk| on_disk.state_bytes);
        let mebibytes = state_bytes.div_ceil(1 << 20).max(1);
        deps.env.shared.problems.report(Problem::warning(
            COPY_NEEDS_QUORUM,
            format!(
                "{peer} keeps its old state, because the other intact replicas are no quorum. Its \
                 copy therefore needs about {mebibytes} MiB free here, and {} MiB there",
                2 * mebibytes
            ),
            "wait if that much is free. Otherwise start the other replicas, or enlarge the \
             volumes. To let it overwrite its old state instead, run `paxosctl allow-copy DIR` on \
             this node, which then holds the only running copy until the transfer ends",
        ));
        false
    }

    /// Lets the waiting peers discard the states that they have now.
    #[cfg(feature = "ctl")]
    pub(crate) fn allow_copies(&mut self) {
        let views = &mut self.views;
        for (peer, waiting) in &views.unconfirmed {
            tracing::warn!("an operator has allowed {peer} to overwrite its state");
            views.allowed.insert(*peer, waiting.discards);
        }
    }

    pub(super) fn expire_unconfirmed(&mut self, env: &Env, now: Time) {
        let silence = self.views.timeout * COPY_SILENCES;
        self.forget_unconfirmed(env, |_, asked_at| now.since(asked_at) >= silence);
    }

    fn forget_unconfirmed(&mut self, env: &Env, is_over: impl Fn(ReplicaId, Time) -> bool) {
        let unconfirmed = &mut self.views.unconfirmed;
        if unconfirmed.is_empty() {
            return;
        }

        unconfirmed.retain(|peer, waiting| !is_over(*peer, waiting.asked_at));
        if unconfirmed.is_empty() {
            env.shared.problems.clear(COPY_NEEDS_QUORUM);
        }
    }
}
