//! The comparison of histories: sends the frames of [`HistoryCheck`], and decides whom this node may
//! learn from, when it may serve, and when it must stop.

use paxos_core::ballot::Ballot;
use paxos_core::ids::ReplicaId;
use paxos_core::message::{Body, Message};
use paxos_core::replica::Replica;

use crate::runtime::driver::{Env, Links};
use crate::runtime::history::{HistoryCheck, HistoryConflict, HistoryFrame};
use crate::runtime::wire::frame::HostFrame;
use crate::types::error::StopReason;

impl HistoryCheck {
    /// Sends the reports that are due. Returns whether this call verified the history, which releases
    /// the requests that were held.
    pub(super) fn exchange_digests(
        &mut self,
        env: &Env,
        replica: &Replica,
        links: &mut Links,
        is_periodic: bool,
    ) -> bool {
        let verified_now = !self.is_verified() && self.has_support(env, replica);
        if verified_now {
            self.set_verified();
        }

        // Every peer gets the leader's digest, so an equal one would tell it nothing.
        let leader = env.leader.map(Ballot::leader).filter(|_| env.is_hosted);
        let is_periodic = is_periodic && !leader.is_some_and(|leader| self.is_level_with(leader));

        let mut unannounced = Vec::new();
        for peer in links.connected() {
            if links.releases().has_announced(peer) {
                self.tend(peer, is_periodic);
            } else if is_periodic && !self.is_verified() {
                unannounced.push(peer);
            }
        }

        for peer in unannounced {
            links.announce(env, peer, true);
        }

        for (peer, frame) in self.take_frames() {
            if links.releases().has_announced(peer) {
                links.reply(env, peer, &HostFrame::History { origin: env.incarnation, frame });
            }
        }

        verified_now
    }

    /// Returns whether a quorum, or a leader that has one, has the same history as this node. Rule
    /// H5.
    fn has_support(&self, env: &Env, replica: &Replica) -> bool {
        if !self.has_reached_target() {
            return false;
        }

        let supports = |peer| self.is_supported_by(peer, env.leads);
        if let Some(leader) = env.leader.map(Ballot::leader).filter(|_| !env.leads) {
            if supports(leader) && self.has_verified(leader) {
                return true;
            }
            // Followers that agree with each other must not serve beside a leader whose history
            // differs.
            if self.conflicts(&[leader]).next().is_some() {
                return false;
            }
        }

        replica.memberships().iter().any(|(_, membership)| {
            let voters = membership.voters_where(|id| id == env.id || supports(id));
            let quorums = membership.quorums();
            quorums.is_accept_quorum(voters) || quorums.is_prepare_quorum(voters)
        })
    }

    /// Logs new conflicts, and returns why to stop if most members disagree with this node. Rule H6.
    pub(super) fn judge_conflicts(&mut self, env: &Env, replica: &Replica) -> Option<StopReason> {
        for HistoryConflict { peer, slot } in self.take_new_conflicts() {
            env.shared.meters.digests_differing.add(1);
            env.mark_status_changed();
            tracing::error!(
                replica = env.id.number(), %peer, slot = slot.number(),
                "{peer} committed different values than this replica at or before {slot}: a data \
                 directory was probably restored from an old copy; start all members, and the \
                 replica that disagrees with the majority will stop and must be replaced"
            );
        }

        let members = replica.peers().len() + 1;
        let conflicts = || self.conflicts(replica.peers());
        let located =
            conflicts().filter(|(_, located)| *located).map(|(conflict, _)| conflict.slot);
        let slot = located.min().filter(|_| conflicts().count() * 2 > members)?;
        let peers = conflicts().map(|(conflict, _)| conflict.peer).collect();
        Some(StopReason::HistoryDiverged { slot, peers })
    }

    /// Asks `peer` for whatever H8 still needs before this node may learn from it. The peer's
    /// announcement or report may have been lost, or forgotten when the link was replaced, and an
    /// idle peer does not repeat them.
    pub(super) fn prepare_to_learn_from(&mut self, env: &Env, links: &mut Links, peer: ReplicaId) {
        if self.may_learn_from(peer) {
            return;
        }

        if links.releases().has_announced(peer) {
            self.request_missing_report(peer);
        } else {
            links.announce(env, peer, true);
        }
    }

    /// Returns whether `message` carries fetched values that must be dropped. Rule H8.
    pub(super) fn distrusts_message(&self, from: ReplicaId, message: &Message) -> bool {
        matches!(message.body, Body::Fetched(_)) && !self.may_learn_from(from)
    }

    pub(super) fn on_history_frame(
        &mut self,
        env: &Env,
        links: &mut Links,
        from: ReplicaId,
        frame: HistoryFrame,
    ) {
        // The peer's announcement was lost, and it may be waiting for this node's digest. Ask now,
        // because the next retry can be many election timeouts away.
        if !links.releases().has_announced(from) {
            links.announce(env, from, true);
        }
        self.on_frame(from, frame);
    }

    /// Returns the conflict at the lowest slot.
    pub(super) fn lowest_conflict(&self, replica: &Replica) -> Option<HistoryConflict> {
        let conflicts = self.conflicts(replica.peers());
        conflicts.map(|(conflict, _)| conflict).min_by_key(|conflict| conflict.slot)
    }
}

#[cfg(test)]
mod tests;
