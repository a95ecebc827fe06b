//! Stops the timers of an idle group, and lets its host's heartbeats stand in for its own. See
//! "Quiescence" in protocol.md.
//!
//! # Invariants
//!
//! - A quiescent driver resumes, and renews the heartbeats that stand, before it handles any input.
//! - The driver becomes quiescent only in a step in which its heartbeat was due, and unchanged
//!   apart from a move.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, Priority, ReplicaId, Time};
use paxos_core::message::{Body, Heartbeat, Message};
use paxos_core::replica::Replica;
use smallvec::SmallVec;

use super::{Deps, Hosted, Hosting, entry};
use crate::runtime::driver::links::upgrade::SINCE_0_1_10;
use crate::runtime::wire::quiescence::{Agreement, Due, Newest};
use crate::runtime::wire::switch_frame::SwitchFrame;

impl Hosted {
    /// Returns whether the peer's host is unreachable or does not run the group.
    pub(super) fn is_gone(&self, peer: ReplicaId) -> bool {
        self.agreements.iter().any(|(id, agreement)| *id == peer && agreement.is_gone())
    }

    /// Returns whether every running peer lets a heartbeat stand while its slots move. A peer of an
    /// earlier release would wait for the next heartbeat, and then elect another leader. Rule Z14.
    pub(super) fn may_move(&self, deps: &Deps<'_>) -> bool {
        let knows_moves = |peer| deps.links.releases().knows(peer, SINCE_0_1_10);
        deps.replica.peers().iter().all(|&peer| knows_moves(peer) || self.is_gone(peer))
    }
}

fn find_agreement(
    agreements: &mut [(ReplicaId, Agreement)],
    peer: ReplicaId,
) -> Option<&mut Agreement> {
    agreements.iter_mut().find(|(id, _)| *id == peer).map(|(_, agreement)| agreement)
}

impl Hosting {
    /// Brings the replica up to date with its host. Returns whether the host is drained, if that
    /// may have changed or the timers are due. `wake_at` is the replica's next timeout.
    pub(crate) fn look_at_host(
        &mut self,
        deps: &mut Deps<'_>,
        wake_at: Option<Time>,
        has_controls: bool,
        now: Time,
    ) -> Option<bool> {
        let hosted = self.hosted.as_deref_mut()?;
        let has_notice = hosted.link.has_notice();
        let was_slowed = hosted.slowdown.is_active() || hosted.rest.until.is_some();
        if has_notice || has_controls {
            hosted.slowdown.alert(deps.env.config.election_timeout, now);
            hosted.rest.end_by(now);
        }
        let is_deferred = hosted.slowdown.defers(now) || hosted.rest.defers(now);
        hosted.ran_timers = wake_at.is_none_or(|at| at <= now) && !is_deferred;
        hosted.sent_heartbeat = false;

        let was_quiescent = core::mem::take(&mut hosted.is_quiescent);
        let is_stale = now.since(hosted.synced_at) >= deps.env.config.heartbeat_interval / 2;
        // The timers have not run, and the replica would take that silence for the failure of its
        // peers.
        if was_quiescent || was_slowed {
            deps.replica.resume(now);
        }
        if was_quiescent {
            deps.env.mark_status_changed();
        }
        let needs_priority = was_quiescent || hosted.ran_timers || has_notice;
        if !needs_priority && !is_stale {
            return None;
        }

        let agreements = &mut hosted.agreements;
        let mut reaches = SmallVec::<_, 4>::new();
        let peers = deps.replica.peers();
        agreements.retain(|(id, _)| peers.contains(id));

        let slowdown = &mut hosted.slowdown;
        slowdown.extensions.retain(|(id, _)| peers.contains(id));
        let host =
            hosted.link.look(peers, slowdown.is_busy, |peer, reach| reaches.push((peer, reach)));

        deps.timing.set_round_trips(reaches.iter().map(|(peer, reach)| (reach.round_trip, *peer)));

        for (peer, reach) in reaches {
            let agreement = entry(agreements, peer);
            let extension = entry(&mut slowdown.extensions, peer);

            if let Some((incarnation, at)) = agreement.on_reach(reach) {
                deps.replica.renew_heartbeat(peer, incarnation, at, now);
                extension.confirm(incarnation, at);
                if hosted.own.as_ref().is_some_and(|own| agreement.is_complete(own)) {
                    deps.links.forget_heartbeats_of(peer);
                } else {
                    deps.links.renew_heartbeat_of(peer, at);
                }
            }
            if let Some((incarnation, at)) =
                extension.renew(reach, host.stretch, deps.env.config.election_timeout)
            {
                deps.replica.renew_heartbeat(peer, incarnation, at, now);
                deps.links.renew_heartbeat_of(peer, at);
            }
        }

        slowdown.stretch = host.stretch;
        hosted.synced_at = now;
        hosted.memory_bytes = host.memory_bytes;
        deps.replica.limit_cache(host.memory_bytes / 2);

        needs_priority.then_some(host.is_draining)
    }

    /// Sends this replica's heartbeat to the peers that need it, with an offer if it is idle.
    pub(crate) fn send_hosted_heartbeat(
        &mut self,
        deps: &mut Deps<'_>,
        message: &Message,
        now: Time,
    ) {
        let (Some(hosted), Body::Heartbeat(heartbeat)) =
            (self.hosted.as_deref_mut(), &message.body)
        else {
            unreachable!("only a hosted group's heartbeat is sent this way");
        };

        hosted.sent_heartbeat = true;
        let may_move = hosted.may_move(deps);
        if Newest::record(&mut hosted.own, heartbeat, may_move) {
            hosted.agreements.iter_mut().for_each(|(_, agreement)| agreement.on_own_change());
        }

        let own = hosted.own.as_ref();
        hosted.rest.on_own_heartbeat(deps.env, own.is_some_and(|own| own.has_moved), now);
        let is_idle = deps.replica.is_idle();
        let due = deps.replica.peers().iter().map(|&peer| {
            let known = find_agreement(&mut hosted.agreements, peer).zip(own);
            (peer, known.map_or(Due::Heartbeat, |(agreement, own)| agreement.on_due(own, is_idle)))
        });
        for (peer, due) in due.collect::<Vec<_>>() {
            if due != Due::Nothing {
                deps.links.send_one(deps.env, deps.replica, peer, message, now);
            }
            if let Due::HeartbeatAndOffer(offer) = due {
                // A lost offer is repeated.
                let _ = deps.links.send_host(
                    deps.env,
                    peer,
                    SwitchFrame::Offer(offer).encode(deps.env.group, deps.env.incarnation),
                );
            }
        }
    }

    /// Returns whether this replica's heartbeat and the peer's still stand.
    pub(crate) fn on_hosted_heartbeat(
        &mut self,
        from: ReplicaId,
        incarnation: Incarnation,
        heartbeat: &Heartbeat,
    ) -> bool {
        let Some(hosted) = self.hosted.as_deref_mut() else { return false };
        let Some(agreement) = find_agreement(&mut hosted.agreements, from) else { return false };
        agreement.on_heartbeat(incarnation, heartbeat);
        agreement.is_standing()
    }

    /// Handles a frame of the host channel if it belongs to quiescence. Returns whether it did.
    pub(crate) fn on_switch_frame(
        &mut self,
        replica: &Replica,
        from: ReplicaId,
        bytes: &[u8],
    ) -> bool {
        let Some(hosted) = self.hosted.as_deref_mut() else { return false };
        let Some((origin, frame)) = SwitchFrame::decode(bytes) else { return false };
        let Some((agreement, own)) =
            find_agreement(&mut hosted.agreements, from).zip(hosted.own.as_ref())
        else {
            return true;
        };

        match frame {
            SwitchFrame::Offer(offer) => {
                agreement.on_offer(origin, offer, replica.newest_heartbeat(from), own);
            }
            SwitchFrame::Absent { epoch, sequence } => agreement.on_absent(epoch, sequence, own),
            // The switch handles these.
            SwitchFrame::Heartbeat(_) | SwitchFrame::Stretch(_) => {}
        }
        true
    }

    /// Returns whether this step has run the timers, and no peer needs another heartbeat.
    pub(crate) fn may_quiesce(&self, replica: &Replica, priority: impl Fn() -> Priority) -> bool {
        self.hosted.as_deref().is_some_and(|hosted| {
            hosted.ran_timers && Self::are_heartbeats_settled(replica, hosted, priority)
        })
    }

    /// Stops the replica's timers. Nothing may be left to do, because only an input resumes them (Z2).
    pub(crate) fn quiesce(&mut self, deps: &mut Deps<'_>) {
        let Some(hosted) = self.hosted.as_deref_mut() else { return };
        for (peer, _) in hosted.agreements.iter().filter(|(_, agreement)| agreement.is_gone()) {
            deps.links.stop_asking(*peer);
        }

        hosted.is_quiescent = true;
        hosted.slowdown.is_busy = false;
        hosted.link.quiesce(deps.env.leader.map(Ballot::leader));
        deps.replica.limit_cache(0);
        deps.env.mark_status_changed();
    }

    /// Returns whether every peer has this replica's current heartbeat or is gone, and no peer is
    /// about to time out.
    fn are_heartbeats_settled(
        replica: &Replica,
        hosted: &Hosted,
        priority: impl Fn() -> Priority,
    ) -> bool {
        let peers = replica.peers();
        let committed = replica.committed();
        // `prefer_leader` changes the priority after this step's heartbeat was made.
        let is_current = |own: &Newest| {
            own.is_stable()
                && own.heartbeat.held == committed
                && own.heartbeat.priority == priority()
        };
        let is_settled = |(peer, agreement): &(ReplicaId, Agreement)| {
            hosted.own.as_ref().is_some_and(|own| agreement.is_complete(own))
                || agreement.is_gone() && !replica.hears(*peer)
        };
        peers.is_empty()
            || hosted.sent_heartbeat
                && hosted.own.as_ref().is_some_and(is_current)
                && hosted.agreements.len() == peers.len()
                && hosted.agreements.iter().all(is_settled)
    }
}
