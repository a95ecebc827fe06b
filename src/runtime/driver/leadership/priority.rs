//! The priority that a replica announces, by which a host spreads the leaders of its groups.

use paxos_core::ids::{GroupId, Priority, ReplicaId};
use paxos_core::membership::Membership;
use paxos_core::replica::Replica;

use super::{Deps, Leadership};
use crate::runtime::driver::Env;
use crate::types::cluster::replica_ids::{host_in, host_of};

/// The number of priorities that balancing uses for each configured priority.
const RANKS: u8 = 16;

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

impl Leadership {
    pub(crate) fn prefer_leader(&mut self, deps: &mut Deps<'_>, host: Option<ReplicaId>) {
        if deps.env.is_hosted {
            self.preferred_host = host;
            self.update_priority(deps.env, deps.replica);
        }
    }

    /// Sets the priority that this replica announces.
    pub(super) fn update_priority(&self, env: &Env, replica: &mut Replica) {
        let priority = self.priority(env, replica);
        replica.set_priority(priority);
    }

    pub(crate) fn priority(&self, env: &Env, replica: &Replica) -> Priority {
        if self.handover.is_draining || self.handover.avoids_leading {
            Priority::new(0)
        } else if self.balances_leaders && !self.handover.is_distant_follower() {
            let membership = replica.membership();
            balanced_priority(
                env.config.priority,
                env.group,
                env.id,
                membership,
                self.preferred_host,
            )
        } else {
            self.unranked_priority(env)
        }
    }

    /// Returns the least that a fit voter announces if its configured priority is this replica's.
    pub(super) fn unranked_priority(&self, env: &Env) -> Priority {
        let base = env.config.priority;
        if self.balances_leaders {
            with_rank(base, 1)
        } else if env.is_hosted {
            // Zero is reserved for a hosted replica that is drained or unfit.
            Priority::new(base.number().saturating_add(1))
        } else {
            base
        }
    }

    /// Returns whether the program wants this replica to lead.
    pub(super) fn is_preferred(&self, env: &Env, replica: &Replica) -> bool {
        let preferred = self.preferred_host.filter(|_| self.balances_leaders);
        preferred.is_some_and(|host| host == host_in(replica.membership(), env.id))
    }

    /// Follows the drain of a hosted group's host, which the peers learn of from the priority.
    pub(crate) fn follow_host(&mut self, env: &Env, replica: &mut Replica, is_draining: bool) {
        self.handover.is_draining = is_draining;
        self.update_priority(env, replica);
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
