//! Keeps a change from leaving too few voters with a state, or dropping a member that a skip needs.

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::membership::Membership;
use paxos_core::output::Role;

use super::{Changes, Deps};

impl Changes {
    /// Applies rules N16 and H26 to the promotions that end replacements.
    pub(crate) fn hold_promotions(deps: &mut Deps<'_>, now: Time) {
        let membership = deps.replica.membership();
        let promotions: Vec<_> = membership
            .joining()
            .iter()
            .filter_map(|joining| Some((joining.id, membership.promoted(*joining).ok()?)))
            .collect();

        let held = promotions
            .into_iter()
            .filter(|(_, next)| {
                Self::find_stateless_voter(deps, next, now).is_some()
                    || deps.env.shared.drops_needed_member(next)
            })
            .map(|(id, _)| id)
            .collect();
        deps.replica.hold_promotions(held);
    }

    /// If `next` drops a voter, returns one without whose state the rest would be no quorum, and
    /// which has not reported one. Asks for the missing reports. Rule N16.
    pub(super) fn find_stateless_voter(
        deps: &mut Deps<'_>,
        next: &Membership,
        now: Time,
    ) -> Option<ReplicaId> {
        let mut voters = deps.replica.membership().voters().iter();
        let drops_voter = voters.any(|voter| next.voter_index(voter.id).is_none());
        let leads = deps.replica.role() == Role::Leader;
        if !(drops_voter && leads && deps.snapshots.is_on_disk()) {
            return None;
        }

        // The replica itself refuses a change whose connected voters are no quorum.
        let mut connected: Vec<_> = deps.replica.peer_prefixes().map(|(peer, _)| peer).collect();
        let mut doubted =
            Vec::from_iter(deps.snapshots.is_replacing_state(deps.env).then_some(deps.env.id));
        // A dispute may end only once its lost voter is replaced.
        let drops_only_lost =
            next.contains(deps.env.id) && connected.iter().all(|id| next.contains(*id));
        for &peer in &connected {
            match deps.snapshots.recent_report(deps.leadership, peer, now) {
                Some(_)
                    if drops_only_lost
                        && deps.leadership.is_party_to_dispute(deps.env, deps.links, peer) => {}
                Some(report) => doubted.extend(report.is_stateless().then_some(peer)),
                None => {
                    deps.leadership.send_fitness(
                        deps.env,
                        deps.replica,
                        deps.links,
                        peer,
                        true,
                        deps.condition,
                    );
                    doubted.push(peer);
                }
            }
        }

        connected.push(deps.env.id);
        let holders = next.voters_where(|id| connected.contains(&id) && !doubted.contains(&id));
        let needed = doubted.into_iter().find(|id| next.voter_index(*id).is_some());
        needed.filter(|_| !next.quorums().is_accept_quorum(holders))
    }
}
