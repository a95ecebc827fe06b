//! Chooses the three or five hosts that vote in group 0 once the catalog is elastic (rule G4).

use core::cmp::Reverse;
use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::quorum::QuorumRule;

use super::{Policy, Presence, VOTERS_MIN, as_standby, unmarked};
use crate::service::groups::Roster;
use crate::types::cluster::standby::is_standby;

const CATALOG_VOTERS_MAX: usize = 5;

/// Returns up to five hosts that could vote, such that every prefix is spread evenly over the zones.
fn best_hosts(
    membership: &Membership,
    presence: &Presence,
    roster: &Roster,
    leader: ReplicaId,
    policy: &Policy,
) -> Vec<ReplicaId> {
    let standbys = membership.observers().iter().filter(|observer| is_standby(observer));
    let mut candidates: Vec<_> = membership.voters().iter().chain(standbys).collect();
    candidates
        .retain(|host| presence.is_up_for(host, Duration::ZERO) && roster.is_eligible(host.id));

    // Ties go to the stronger claim (rule J14), and then to voters.
    candidates.sort_by_key(|host| Reverse(policy.claim(membership, host, leader)));
    let mut chosen = Vec::new();
    for _ in 0..CATALOG_VOTERS_MAX {
        let unused = candidates.iter().map(|host| host.id).filter(|host| !chosen.contains(host));
        let best = unused.min_by_key(|host| (roster.zone_peers(*host, &chosen), *host != leader));
        chosen.extend(best);
    }
    chosen
}

/// Returns whether no voter is down for a short time or yet to register, and no promotion is near.
pub(super) fn is_steady(membership: &Membership, presence: &Presence, roster: &Roster) -> bool {
    let is_known = |voter: &Member| {
        roster.is_excluded(voter.id)
            || presence.is_up_for(voter, Duration::ZERO) && roster.is_eligible(voter.id)
    };
    membership.voters().iter().all(is_known) && !presence.is_promotion_near(membership)
}

/// Returns the change to the best voters, unless they vote already or are fewer than three.
pub(super) fn change(
    membership: &Membership,
    presence: &Presence,
    roster: &Roster,
    leader: ReplicaId,
    policy: &Policy,
) -> Option<Change> {
    let voters_max = policy.voters_max;
    let best = best_hosts(membership, presence, roster, leader, policy);
    let survives_a_zone = |voters: &[ReplicaId]| {
        voters.iter().all(|voter| roster.zone_peers(*voter, voters) < voters.len() / 2)
    };
    let three = best.get(..VOTERS_MIN)?;
    let has_five = best.len().min(voters_max) == CATALOG_VOTERS_MAX;
    let chosen =
        if has_five && (survives_a_zone(&best) || !survives_a_zone(three)) { &best } else { three };

    let is_voter = |id| membership.voter_index(id).is_some();
    let current = membership.voters().len();
    let is_done = chosen.len() == current && chosen.iter().copied().all(is_voter);
    if is_done || chosen.len() > voters_max.max(current) {
        return None;
    }

    let (voters, others): (Vec<_>, Vec<_>) =
        membership.members().partition(|host| chosen.contains(&host.id));
    let observer = |host: &Member| if is_voter(host.id) { as_standby(host) } else { host.clone() };
    Some(Change::Set {
        voters: voters.into_iter().map(unmarked).collect(),
        observers: others.into_iter().map(observer).collect(),
        rule: QuorumRule::Majority,
    })
}
