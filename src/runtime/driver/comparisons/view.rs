//! The group as the rules of audits and skips see it.

use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::replica::Replica;

use super::{Comparisons, Deps};
use crate::equal_states::audit::{Group, Timeouts};
use crate::equal_states::copies::Claim;
use crate::equal_states::skips::Members;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::links::upgrade::audit_feature;
use crate::runtime::driver::{Env, Links, ProgressTracker, Snapshots, client_id};

/// Clients count as using one member if it takes this share of the batches of requests.
const BUSIEST_PERCENT: u64 = 80;

pub(super) struct View<'a> {
    env: &'a Env,
    replica: &'a Replica,
    links: &'a Links,
    progress: &'a ProgressTracker,
    snapshots: &'a Snapshots,
    batches: &'a BTreeMap<ReplicaId, u64>,
}

impl Comparisons {
    pub(super) fn view<'a>(&'a self, deps: &'a Deps<'_>) -> View<'a> {
        let Deps { env, replica, links, progress, snapshots, .. } = deps;
        View { env, replica, links, progress, snapshots, batches: &self.batches }
    }
}

impl Group for View<'_> {
    fn id(&self) -> ReplicaId {
        self.env.id
    }

    fn incarnation(&self) -> Incarnation {
        self.env.incarnation
    }

    fn leader(&self) -> Option<Ballot> {
        self.env.leader
    }

    fn leads(&self) -> bool {
        self.env.leads
    }

    fn peers(&self) -> &[ReplicaId] {
        self.replica.peers()
    }

    fn is_voter(&self, id: ReplicaId) -> bool {
        let memberships = self.env.shared.memberships();
        memberships.iter().flat_map(|(_, known)| known.voters()).any(|voter| voter.id == id)
    }

    fn incarnations(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        self.links.incarnations().iter().map(|(id, incarnation)| (*id, *incarnation))
    }

    fn audited_peers(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        let peers = self.replica.peers().iter().copied();
        let feature = audit_feature(self.env);
        peers
            .filter(move |peer| {
                self.links.releases().knows(*peer, feature) && self.replica.hears(*peer)
            })
            .filter_map(|peer| Some((peer, self.links.incarnation_of(peer)?)))
    }

    fn is_audited(&self, id: ReplicaId) -> Option<bool> {
        let releases = self.links.releases();
        if id == self.env.id {
            return Some(true);
        }
        releases.has_announced(id).then(|| releases.knows(id, audit_feature(self.env)))
    }

    fn committed(&self) -> Slot {
        self.replica.committed()
    }

    fn committed_by_leader(&self) -> Slot {
        self.env.leader.map_or(Slot::ZERO, |ballot| self.progress.committed_by(ballot.leader()))
    }

    fn applied(&self) -> Slot {
        self.env.shared.applied()
    }

    fn is_hosted(&self) -> bool {
        self.env.is_hosted
    }

    fn is_being_replaced(&self) -> bool {
        self.snapshots.is_replacing_state(self.env)
    }

    fn is_repairing(&self) -> bool {
        self.snapshots.is_repairing()
    }

    fn busiest(&self) -> Option<ReplicaId> {
        let batches = self.batches;
        let total: u64 = batches.values().sum();
        let (id, _) = batches.iter().find(|(_, count)| **count * 100 >= total * BUSIEST_PERCENT)?;
        // A diverged leader serves again only after a check.
        (!self.env.shared.visibility.refuses(Use::Reply)).then_some(*id)
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts {
            heartbeat: self.env.config.heartbeat_interval,
            election: self.env.config.election_timeout,
            request: self.env.options.request_timeout,
        }
    }
}

impl Members for View<'_> {
    fn all(&self) -> impl Iterator<Item = ReplicaId> {
        self.members()
    }

    fn at(&self, slot: Slot) -> Vec<ReplicaId> {
        let before = Slot::new(slot.number().saturating_sub(1));
        let memberships = self.replica.memberships_above(before).unwrap_or_default();
        memberships.iter().flat_map(|one| one.membership.members()).map(|one| one.id).collect()
    }

    fn votes(&self, id: ReplicaId) -> bool {
        self.is_voter(id)
    }

    fn heard(&self, id: ReplicaId) -> Option<u64> {
        let of_peer = || self.links.incarnation_of(id).filter(|_| self.replica.hears(id));
        let incarnation = if id == self.env.id { self.env.incarnation } else { of_peer()? };
        Some(client_id(id, incarnation).number())
    }

    fn claim(&self) -> Claim {
        let claim = self.env.own_claim();
        Claim {
            is_in_doubt: claim.is_in_doubt || self.env.shared.visibility.refuses(Use::Witness),
            ..claim
        }
    }
}
