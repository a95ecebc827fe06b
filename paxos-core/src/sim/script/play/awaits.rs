//! The conditions that a script can wait for.

use crate::ids::{Epoch, ReplicaId, Slot};
use crate::message::Connectivity;
use crate::output::Role;
use crate::sim::cluster::Cluster;
use crate::sim::env::kind::Kind;

/// A condition on the cluster.
#[derive(Clone, Debug)]
pub(super) enum Await {
    /// These replicas lead and reach a quorum.
    Leader(Vec<ReplicaId>),
    /// These replicas know no leader.
    Leaderless(Vec<ReplicaId>),
    /// These replicas are candidates.
    Candidate(Vec<ReplicaId>),
    /// These replicas all follow the first of them.
    Follow(Vec<ReplicaId>),
    /// A value is chosen in this slot.
    Chosen(Slot),
    /// These replicas have committed up to this slot.
    Committed(Slot, Vec<ReplicaId>),
    /// These replicas have applied every chosen value.
    Applied(Vec<ReplicaId>),
    /// These replicas have halted.
    Halted(Vec<ReplicaId>),
    /// These replicas are not running.
    Down(Vec<ReplicaId>),
    /// The newest membership that these replicas know has this epoch.
    Epoch(Epoch, Vec<ReplicaId>),
    /// A message of this kind is held back.
    Held(Kind),
    /// These replicas have a durable snapshot of this slot or a later one.
    Kept(Slot, Vec<ReplicaId>),
    /// These replicas have received part of a snapshot, but not all of it.
    Taking(Vec<ReplicaId>),
}

impl Await {
    pub(super) fn holds(&self, cluster: &mut Cluster) -> bool {
        let status = |cluster: &Cluster, id: &ReplicaId| cluster.status(*id);
        match self {
            Self::Leader(ids) => ids.iter().all(|id| {
                status(cluster, id).is_some_and(|status| {
                    status.role == Role::Leader && status.connectivity == Connectivity::Quorum
                })
            }),
            Self::Leaderless(ids) => ids
                .iter()
                .all(|id| status(cluster, id).is_some_and(|status| status.leader.is_none())),
            Self::Candidate(ids) => ids
                .iter()
                .all(|id| status(cluster, id).is_some_and(|status| status.role == Role::Candidate)),
            Self::Follow(ids) => {
                let leader = ids.first().and_then(|id| status(cluster, id)?.leader);
                leader.is_some_and(|ballot| Some(&ballot.leader()) == ids.first())
                    && ids
                        .iter()
                        .all(|id| status(cluster, id).is_some_and(|status| status.leader == leader))
            }
            Self::Chosen(slot) => cluster.check().chosen(*slot).is_some(),
            Self::Committed(slot, ids) => ids
                .iter()
                .all(|id| status(cluster, id).is_some_and(|status| status.committed >= *slot)),
            Self::Applied(ids) => {
                let prefix = cluster.check().chosen_prefix();
                let applied = |id| status(cluster, id).is_some_and(|s| s.applied == prefix);
                ids.iter().all(applied)
            }
            Self::Halted(ids) => ids.iter().all(|id| cluster.halted(*id).is_some()),
            Self::Down(ids) => ids.iter().all(|id| status(cluster, id).is_none()),
            Self::Kept(slot, ids) => ids.iter().all(|id| cluster.newest_snapshot(*id) >= *slot),
            Self::Taking(ids) => ids.iter().all(|id| cluster.is_receiving(*id)),
            Self::Epoch(epoch, ids) => ids
                .iter()
                .all(|id| status(cluster, id).is_some_and(|status| status.epoch == *epoch)),
            Self::Held(kind) => cluster.held().iter().any(|held| held.kind == *kind),
        }
    }
}
