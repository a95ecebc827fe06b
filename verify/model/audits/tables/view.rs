//! What one replica knows of the others, for the rules of both skips and audits.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};

use super::world::World;
use crate::equal_states::audit::{Group, Timeouts};
use crate::equal_states::copies::Claim;
use crate::equal_states::skips::Members;
use crate::tables::node::Library;

pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct View {
    id: ReplicaId,
    client: u64,
    leader: Option<ReplicaId>,
    peers: Vec<ReplicaId>,
    voters: Vec<ReplicaId>,
    heard: Vec<(ReplicaId, u64)>,
    /// The members that have left, each with the end of the log at that time.
    removed: Vec<(ReplicaId, Slot)>,
    claim: Claim,
    applied: Slot,
}

pub(super) fn incarnation(client: u64) -> Incarnation {
    Incarnation::new(client as u32 + 1, 0)
}

impl World {
    pub(super) fn view(&self, id: ReplicaId) -> View {
        let node = &self.nodes[&id];
        let is_peer = |peer: &ReplicaId| *peer != id && self.members.contains(peer);
        let heard = node.heard.iter().filter(|(peer, _)| is_peer(peer));
        View {
            id,
            client: node.client,
            leader: self.leader,
            peers: self.members.iter().copied().filter(is_peer).collect(),
            voters: self.voters.iter().copied().collect(),
            heard: heard.map(|(peer, client)| (*peer, *client)).collect(),
            removed: if node.runs(Library::Current) { self.removed.clone() } else { Vec::new() },
            claim: node.claim(),
            applied: node.applied,
        }
    }
}

impl Members for View {
    fn all(&self) -> impl Iterator<Item = ReplicaId> {
        self.members()
    }

    fn at(&self, slot: Slot) -> Vec<ReplicaId> {
        let later = self.removed.iter().filter(|(_, end)| slot <= *end);
        self.members().chain(later.map(|(id, _)| *id)).collect()
    }

    fn votes(&self, id: ReplicaId) -> bool {
        self.is_voter(id)
    }

    fn heard(&self, id: ReplicaId) -> Option<u64> {
        let of_peer = || self.heard.iter().find(|(peer, _)| *peer == id).map(|(_, client)| *client);
        (id == self.id).then_some(self.client).or_else(of_peer)
    }

    fn claim(&self) -> Claim {
        self.claim.clone()
    }
}

impl Group for View {
    fn id(&self) -> ReplicaId {
        self.id
    }

    fn incarnation(&self) -> Incarnation {
        incarnation(self.client)
    }

    fn leader(&self) -> Option<Ballot> {
        self.leader.map(|leader| Ballot::new(1, leader))
    }

    fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    fn peers(&self) -> &[ReplicaId] {
        &self.peers
    }

    fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id)
    }

    fn incarnations(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        self.heard.iter().map(|(peer, client)| (*peer, incarnation(*client)))
    }

    fn audited_peers(&self) -> impl Iterator<Item = (ReplicaId, Incarnation)> {
        self.incarnations()
    }

    fn is_audited(&self, _: ReplicaId) -> Option<bool> {
        Some(true)
    }

    fn committed(&self) -> Slot {
        self.applied
    }

    fn committed_by_leader(&self) -> Slot {
        self.applied
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn is_hosted(&self) -> bool {
        false
    }

    fn is_being_replaced(&self) -> bool {
        false
    }

    fn is_repairing(&self) -> bool {
        false
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts { heartbeat: TIMEOUT, election: TIMEOUT, request: TIMEOUT }
    }
}
