//! Keeps replicas that vote without a state from counting as copies of it.

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::membership::Membership;
use paxos_core::output::Role;

use super::offers::REPORT_TIMEOUTS;
use crate::runtime::driver::Driver;
use crate::runtime::driver::upgrade::STREAMS;
use crate::runtime::wire::fitness::FitnessReport;

impl Driver {
    /// Tells the peers while this replica's state is incomplete or being repaired, and once more
    /// afterwards. Otherwise they would drop its image as soon as its log advances.
    pub(super) fn announce_if_stateless(&mut self, now: Time) {
        let needs_state = self.state_wanted_above().is_some();
        let announce_at = &mut self.snapshots.incoming.announce_at;
        if !announce_at.map_or(needs_state, |at| at <= now) {
            return;
        }

        *announce_at = needs_state.then(|| now.after(self.config.election_timeout));
        let peers: Vec<_> = self.incarnations.keys().copied().collect();
        for peer in peers {
            self.send_fitness(peer, false, now);
        }
    }

    pub(super) fn recent_report(&self, peer: ReplicaId, now: Time) -> Option<FitnessReport> {
        self.handover.recent_report(peer, self.snapshots.views.timeout * REPORT_TIMEOUTS, now)
    }

    pub(in crate::runtime::driver) fn is_stateless(&self, peer: ReplicaId, now: Time) -> bool {
        self.snapshots.on_disk.is_some()
            && self.recent_report(peer, now).is_some_and(FitnessReport::is_stateless)
    }

    /// Applies rules N16 and H26 to the promotions that end replacements.
    pub(in crate::runtime::driver) fn hold_promotions(&mut self, now: Time) {
        let membership = self.replica.membership();
        let promotions: Vec<_> = membership
            .joining()
            .iter()
            .filter_map(|joining| Some((joining.id, membership.promoted(*joining).ok()?)))
            .collect();

        let held = promotions
            .into_iter()
            .filter(|(_, next)| {
                self.find_stateless_voter(next, now).is_some()
                    || self.shared.drops_needed_member(next)
            })
            .map(|(id, _)| id)
            .collect();
        self.replica.hold_promotions(held);
    }

    /// If `next` drops a voter, returns one without whose state the rest would be no quorum, and
    /// which has not reported one. Asks for the missing reports. Rule N16.
    pub(in crate::runtime::driver) fn find_stateless_voter(
        &mut self,
        next: &Membership,
        now: Time,
    ) -> Option<ReplicaId> {
        let mut voters = self.replica.membership().voters().iter();
        let drops_voter = voters.any(|voter| next.voter_index(voter.id).is_none());
        let leads = self.replica.role() == Role::Leader;
        if !(drops_voter && leads && self.snapshots.on_disk.is_some()) {
            return None;
        }

        // The replica itself refuses a change whose connected voters are no quorum.
        let mut connected: Vec<_> = self.replica.peer_prefixes().map(|(peer, _)| peer).collect();
        let mut doubted = Vec::from_iter(self.is_replacing_state().then_some(self.id));
        // A dispute may end only once its lost voter is replaced.
        let drops_only_lost =
            next.contains(self.id) && connected.iter().all(|id| next.contains(*id));
        for &peer in &connected {
            match self.recent_report(peer, now) {
                Some(_) if drops_only_lost && self.is_party_to_dispute(peer) => {}
                Some(report) => doubted.extend(report.is_stateless().then_some(peer)),
                None if self.releases.lacks(peer, STREAMS) => {}
                None => {
                    self.send_fitness(peer, true, now);
                    doubted.push(peer);
                }
            }
        }

        connected.push(self.id);
        let holders = next.voters_where(|id| connected.contains(&id) && !doubted.contains(&id));
        let needed = doubted.into_iter().find(|id| next.voter_index(*id).is_some());
        needed.filter(|_| !next.quorums().is_accept_quorum(holders))
    }
}
