//! The driver's part in a host of many groups: quiescence, leader balancing and the memory budget.
//!
//! A plain node has none of this. See "Quiescence" in protocol.md.
//!
//! # Invariants
//!
//! - A quiescent driver resumes, and renews the heartbeats that stand, before it handles any input.
//! - The driver becomes quiescent only in a step in which its heartbeat was due and unchanged.

use paxos_core::ballot::Ballot;
use paxos_core::ids::{GroupId, Incarnation, Priority, ReplicaId, Time};
use paxos_core::membership::Membership;
use paxos_core::message::{Body, Heartbeat, Message};
use paxos_core::port::DiskSpace;

use crate::runtime::driver::Driver;
use crate::runtime::driver::returning_clients::ReturningClients;
use crate::runtime::driver::slowdown::Slowdown;
use crate::runtime::shared::Closing;
use crate::runtime::switch::GroupLink;
use crate::runtime::wire::link_load::LinkLoad;
use crate::runtime::wire::quiescence::{Agreement, Due, Newest};
use crate::runtime::wire::switch_frame::SwitchFrame;
use crate::types::cluster::replica_ids::{host_in, host_of};

/// The number of priorities that balancing uses for each configured priority.
const RANKS: u8 = 16;

/// The state of a group that runs on a host.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Hosted {
    link: GroupLink,
    balances_leaders: bool,
    /// The host that the program wants to lead, instead of the one that the group's id selects.
    preferred_host: Option<ReplicaId>,
    agreements: Vec<(ReplicaId, Agreement)>,
    own: Option<Newest>,
    is_quiescent: bool,
    /// Whether this step has run the replica's timers, and whether that sent a heartbeat.
    ran_timers: bool,
    pub(super) sent_heartbeat: bool,
    /// The time at which the driver last read its host's state.
    synced_at: Time,
    pub(super) slowdown: Slowdown,
    pub(super) returning_clients: ReturningClients,
    /// The group's share of the host's memory, half for cached values and half for proposals.
    memory_bytes: usize,
}

impl Hosted {
    pub(super) fn has_notice(&self) -> bool {
        self.link.has_notice()
    }

    pub(super) fn load_to(&self, host: ReplicaId) -> LinkLoad {
        self.link.load_to(host)
    }

    /// Returns whether the peer's host is unreachable or does not run the group.
    pub(super) fn is_gone(&self, peer: ReplicaId) -> bool {
        self.agreements.iter().any(|(id, agreement)| *id == peer && agreement.is_gone())
    }

    /// Returns whether the peer is a host of many groups, and so certainly not an old release.
    pub(super) fn is_host(&self, peer: ReplicaId) -> bool {
        self.agreements.iter().any(|(id, agreement)| *id == peer && agreement.is_host())
    }
}

fn find_agreement(
    agreements: &mut [(ReplicaId, Agreement)],
    peer: ReplicaId,
) -> Option<&mut Agreement> {
    agreements.iter_mut().find(|(id, _)| *id == peer).map(|(_, agreement)| agreement)
}

/// Returns the priority that spreads the leaders of consecutive groups evenly over their voters.
/// The second choice varies too, so the groups of a host that is down are also spread evenly.
/// The catalog's `preferred_leader` predicts the first choice, unless `preferred_host` overrides it.
fn balanced_priority(
    base: Priority,
    group: GroupId,
    own: ReplicaId,
    membership: &Membership,
    preferred_host: Option<ReplicaId>,
) -> Priority {
    let own = host_in(membership, own);
    let mut voters: Vec<_> = membership.voters().iter().map(host_of).collect();
    voters.sort_unstable();

    let mut digits = group.number();
    let mut rank = RANKS - 1;
    while rank > 1 && !voters.is_empty() {
        let count = voters.len() as u64;
        let preferred = voters.iter().position(|host| Some(*host) == preferred_host);
        if voters.remove(preferred.unwrap_or((digits % count) as usize)) == own {
            break;
        }
        digits /= count;
        rank -= 1;
    }
    with_rank(base, rank)
}

fn with_rank(base: Priority, rank: u8) -> Priority {
    Priority::new(base.number().min(RANKS - 1) * RANKS + rank)
}

impl Driver {
    /// Makes this the driver of a host's main group, which keeps its own heartbeats and timers.
    pub(crate) fn attach_as_main(&mut self, link: GroupLink) {
        self.main_link = Some(link);
    }

    /// Returns whether the transport is a host's switch.
    pub(super) fn shares_transport(&self) -> bool {
        self.hosted.is_some() || self.main_link.is_some()
    }

    pub(super) fn host_link(&self) -> Option<&GroupLink> {
        self.hosted.as_ref().map(|hosted| &hosted.link).or(self.main_link.as_ref())
    }

    /// Makes this the driver of a group on a host. Call it before the first poll.
    pub(crate) fn attach(&mut self, link: GroupLink, balances_leaders: bool) {
        self.hosted = Some(Box::new(Hosted {
            link,
            balances_leaders,
            preferred_host: None,
            agreements: Vec::new(),
            own: None,
            // So that the first step looks at the host.
            is_quiescent: true,
            ran_timers: false,
            sent_heartbeat: false,
            synced_at: Time::ZERO,
            slowdown: Slowdown::default(),
            returning_clients: ReturningClients::default(),
            memory_bytes: 0,
        }));
    }

    pub(crate) fn is_quiescent(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.is_quiescent)
    }

    /// Brings the replica up to date with its host. The first thing in every step.
    pub(super) fn sync_with_host(&mut self, now: Time) {
        if let Some(is_draining) = self.main_link.as_ref().and_then(GroupLink::take_drain_notice) {
            self.set_drained(is_draining, now);
        }

        let Some(hosted) = self.hosted.as_deref_mut() else { return };
        let has_notice = hosted.has_notice();
        let was_slowed = hosted.slowdown.is_active();
        if has_notice || !self.intake.controls.is_empty() {
            hosted.slowdown.alert(self.config.election_timeout, now);
        }
        hosted.ran_timers =
            self.timer.wake_at.is_none_or(|at| at <= now) && !hosted.slowdown.defers(now);
        hosted.sent_heartbeat = false;

        let was_quiescent = core::mem::take(&mut hosted.is_quiescent);
        let is_stale = now.since(hosted.synced_at) >= self.config.heartbeat_interval / 2;
        if was_quiescent || was_slowed {
            self.replica.resume(now);
        }
        if was_quiescent {
            self.timer.published = None;
        } else if !hosted.ran_timers && !has_notice && !is_stale {
            return;
        }

        let agreements = &mut hosted.agreements;
        let mut reaches = Vec::new();
        let peers = self.replica.peers();
        agreements.retain(|(id, _)| peers.contains(id));

        let slowdown = &mut hosted.slowdown;
        slowdown.extensions.retain(|id, _| peers.contains(id));
        let host =
            hosted.link.look(peers, slowdown.is_busy, |peer, reach| reaches.push((peer, reach)));

        self.timing.measured.clear();
        self.timing.measured.extend(reaches.iter().map(|(peer, reach)| (reach.round_trip, *peer)));

        for (peer, reach) in reaches {
            if find_agreement(agreements, peer).is_none() {
                agreements.push((peer, Agreement::default()));
            }
            let agreement = find_agreement(agreements, peer).expect("it was just added");
            let extension = slowdown.extensions.entry(peer).or_default();

            if let Some((incarnation, at)) = agreement.on_reach(reach) {
                self.replica.renew_heartbeat(peer, incarnation, at, now);
                extension.confirm(incarnation, at);
                if agreement.is_complete() {
                    self.heartbeats.forget(peer);
                }
            }
            if let Some((incarnation, at)) =
                extension.renew(reach, host.stretch, self.config.election_timeout)
            {
                self.replica.renew_heartbeat(peer, incarnation, at, now);
                self.heartbeats.renew(peer, at);
            }
        }

        slowdown.stretch = host.stretch;
        hosted.synced_at = now;
        hosted.memory_bytes = host.memory_bytes;
        self.replica.limit_cache(host.memory_bytes / 2);

        self.handover.is_draining = host.is_draining;
        self.update_priority();
    }

    pub(super) fn prefer_leader(&mut self, host: Option<ReplicaId>) {
        if let Some(hosted) = &mut self.hosted {
            hosted.preferred_host = host;
            self.update_priority();
        }
    }

    /// Sets the priority that this replica announces.
    pub(super) fn update_priority(&mut self) {
        let priority = self.priority();
        self.replica.set_priority(priority);
    }

    fn priority(&self) -> Priority {
        match &self.hosted {
            _ if self.handover.is_draining || self.handover.avoids_leading => Priority::new(0),
            Some(hosted) if hosted.balances_leaders && !self.handover.is_distant_follower() => {
                let base = self.config.priority;
                let membership = self.replica.membership();
                balanced_priority(base, self.group, self.id, membership, hosted.preferred_host)
            }
            Some(_) | None => self.unranked_priority(),
        }
    }

    /// Returns the least that a fit voter announces if its configured priority is this replica's.
    pub(super) fn unranked_priority(&self) -> Priority {
        let base = self.config.priority;
        match &self.hosted {
            Some(hosted) if hosted.balances_leaders => with_rank(base, 1),
            Some(_) => Priority::new(base.number().saturating_add(1)),
            None => base,
        }
    }

    /// Returns whether the program wants this replica to lead.
    pub(super) fn is_preferred(&self) -> bool {
        let balanced = self.hosted.as_ref().filter(|hosted| hosted.balances_leaders);
        let preferred = balanced.and_then(|hosted| hosted.preferred_host);
        preferred.is_some_and(|host| host == host_in(self.replica.membership(), self.id))
    }

    /// Returns whether the group's proposals in flight have used up its share of the host's memory.
    /// One proposal is always allowed.
    pub(super) fn exceeds_memory_share(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| {
            self.rounds.iter().map(|round| round.bytes).sum::<usize>() > hosted.memory_bytes / 2
        })
    }

    /// Sends this replica's heartbeat to the peers that need it, with an offer if it is idle.
    pub(super) fn send_hosted_heartbeat(&mut self, message: &Message, now: Time) {
        let (Some(hosted), Body::Heartbeat(heartbeat)) =
            (self.hosted.as_deref_mut(), &message.body)
        else {
            unreachable!("only a hosted group's heartbeat is sent this way");
        };

        hosted.sent_heartbeat = true;
        if Newest::record(&mut hosted.own, heartbeat) {
            hosted.agreements.iter_mut().for_each(|(_, agreement)| agreement.on_own_change());
        }

        let own = hosted.own.as_ref();
        let is_idle = self.replica.is_idle();
        let due = self.replica.peers().iter().map(|&peer| {
            let known = find_agreement(&mut hosted.agreements, peer).zip(own);
            (peer, known.map_or(Due::Heartbeat, |(agreement, own)| agreement.on_due(own, is_idle)))
        });
        for (peer, due) in due.collect::<Vec<_>>() {
            if due != Due::Nothing {
                self.send_one(peer, message, now);
            }
            if let Due::HeartbeatAndOffer(offer) = due {
                // A lost offer is repeated.
                let _ = self.send_host(
                    peer,
                    SwitchFrame::Offer(offer).encode(self.group, self.incarnation),
                );
            }
        }
    }

    pub(super) fn on_hosted_heartbeat(
        &mut self,
        from: ReplicaId,
        incarnation: Incarnation,
        heartbeat: &Heartbeat,
    ) {
        if let Some(hosted) = &mut self.hosted
            && let Some(agreement) = find_agreement(&mut hosted.agreements, from)
        {
            agreement.on_heartbeat(incarnation, heartbeat);
        }
    }

    /// Handles a frame of the host channel if it belongs to quiescence. Returns whether it did.
    pub(super) fn on_switch_frame(&mut self, from: ReplicaId, bytes: &[u8]) -> bool {
        let Some(hosted) = self.hosted.as_deref_mut() else { return false };
        let Some((origin, frame)) = SwitchFrame::decode(bytes) else { return false };
        let Some((agreement, own)) =
            find_agreement(&mut hosted.agreements, from).zip(hosted.own.as_ref())
        else {
            return true;
        };

        match frame {
            SwitchFrame::Offer(offer) => {
                agreement.on_offer(origin, offer, self.replica.newest_heartbeat(from), own);
            }
            SwitchFrame::Absent { epoch, sequence } => agreement.on_absent(epoch, sequence, own),
            // The switch handles these.
            SwitchFrame::Heartbeat(_) | SwitchFrame::Stretch(_) => {}
        }
        true
    }

    /// Stops the replica's timers if nothing is left to do. Rule Z2.
    pub(super) fn quiesce_if_idle(&mut self, now: Time) {
        let Some(hosted) = self.hosted.as_deref() else { return };
        if !hosted.ran_timers || !self.are_heartbeats_settled(hosted) || !self.has_no_work() {
            return;
        }

        let is_auditing = self.read_audit(|audit| audit.is_busy(now)) == Some(true)
            || self.skipping.wake_at().is_some();
        if is_auditing || self.repair.is_busy() || !self.settle_snapshots(now) {
            return;
        }

        let Some(hosted) = self.hosted.as_deref_mut() else { return };
        for (peer, _) in hosted.agreements.iter().filter(|(_, agreement)| agreement.is_gone()) {
            // The peer announces itself when it starts the group or reconnects.
            self.releases.on_down(*peer);
        }

        hosted.is_quiescent = true;
        hosted.slowdown.is_busy = false;
        hosted.link.quiesce(self.leader.map(Ballot::leader));
        self.replica.limit_cache(0);
        self.timer.published = None;
    }

    /// Returns whether every peer has this replica's current heartbeat or is gone, and no peer is
    /// about to time out.
    fn are_heartbeats_settled(&self, hosted: &Hosted) -> bool {
        let peers = self.replica.peers();
        let committed = self.replica.committed();
        // `prefer_leader` changes the priority after this step's heartbeat was made.
        let is_current = |own: &Newest| {
            own.is_stable()
                && own.heartbeat.held == committed
                && own.heartbeat.priority == self.priority()
        };
        let is_settled = |(peer, agreement): &(ReplicaId, Agreement)| {
            agreement.is_complete() || agreement.is_gone() && !self.replica.hears(*peer)
        };
        peers.is_empty()
            || hosted.sent_heartbeat
                && hosted.own.as_ref().is_some_and(is_current)
                && hosted.agreements.len() == peers.len()
                && hosted.agreements.iter().all(is_settled)
    }

    /// Returns whether a group on a host has no reason to keep asking its peers to compare histories.
    /// Replicas that lack a quorum would otherwise wake each other forever. A request ends this.
    pub(super) fn is_idle_without_leader(&self) -> bool {
        self.hosted.is_some() && self.leader.is_none() && self.has_no_work()
    }

    fn has_no_work(&self) -> bool {
        let has_requests = self.shared.waiting() > 0
            || self.shared.call_started().is_some()
            || !self.queue.is_empty()
            || !self.reads.is_empty()
            || self.leads && self.scheduler.needs_attention()
            || self.forwarder.unanswered() > 0;

        let is_comparing = self.history_conflict().is_some()
            || !self.history.is_verified() && self.leader.is_some();
        !(has_requests || is_comparing)
            && self.backlog.is_empty()
            && self.disk_space == DiskSpace::Ample
            && self.shared.closing() == Closing::No
            && self.replica.is_idle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::cluster::replica_ids::member_on;

    #[test]
    fn balancing_spreads_leaders_evenly_with_all_hosts_and_with_one_down() {
        let ids = [4, 1, 9].map(ReplicaId::new);
        let membership = Membership::voters_only(ids).expect("valid voters");
        for up in [&ids[..], &ids[1..], &ids[..2]] {
            let leaders = (0..600).map(GroupId::new).map(|group| {
                up.iter().max_by_key(|id| {
                    balanced_priority(Priority::new(0), group, **id, &membership, None)
                })
            });
            let leaders: Vec<_> = leaders.flatten().collect();
            for id in up {
                assert_eq!(leaders.iter().filter(|leader| **leader == id).count(), 600 / up.len());
            }
        }
    }

    #[test]
    fn returned_replica_has_the_rank_of_its_host() {
        let [one, two, returned] = [1, 2, 40_000].map(ReplicaId::new);
        let first = Membership::voters_only([one, two]).expect("valid voters");
        let voters = vec![member_on(one, returned), member_on(two, two)];
        let later = Membership::majority(voters).expect("valid voters");

        let of =
            |id, members| balanced_priority(Priority::new(0), GroupId::new(2), id, members, None);
        assert_eq!([of(returned, &later), of(two, &later)], [of(one, &first), of(two, &first)]);
    }

    #[test]
    fn preferred_host_ranks_first_if_it_votes() {
        let ids = [1, 2, 3].map(ReplicaId::new);
        let membership = Membership::voters_only(ids).expect("valid voters");
        for (preferred, first) in [(2, 2), (3, 3), (4, 1)] {
            let host = Some(ReplicaId::new(preferred));
            let of = |id: &ReplicaId| {
                balanced_priority(Priority::new(0), GroupId::new(0), *id, &membership, host)
            };
            assert_eq!(ids.into_iter().max_by_key(of), Some(ReplicaId::new(first)));
        }
    }

    #[test]
    fn configured_priority_outranks_balancing() {
        let ids = [1, 2, 3].map(ReplicaId::new);
        let membership = Membership::voters_only(ids).expect("valid voters");
        let of = |base, id| {
            balanced_priority(Priority::new(base), GroupId::new(0), id, &membership, None)
        };
        assert!(of(0, ids[0]) > of(0, ids[2]) && of(1, ids[2]) > of(0, ids[0]));
        assert!(of(0, ids[2]) > Priority::new(0) && of(255, ids[0]) == Priority::new(255));
    }
}
