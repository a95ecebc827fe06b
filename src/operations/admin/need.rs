//! Decides whether a group serves without one of its voters, without I/O.
//!
//! A group serves if some live voter has links to a quorum of live voters (rules E2 and E3), and some
//! live voter answers. A replica votes as soon as it has stored a slot, long before it may have applied it.

use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use paxos_core::quorum::{QuorumSystem, VoterSet};

use crate::base::links::Links;
use crate::types::cluster::replica_ids::{host_in, host_of};

/// What a node knows beyond its own links. A node of the low-level API knows nothing.
#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) links: Arc<Links>,
    /// The hosts without a link to this one that have just reported, through another, that they keep up.
    pub(crate) relayed: Vec<ReplicaId>,
    /// The hosts that have reported that they are not ready. Empty if this one is not ready either.
    pub(crate) unready: Vec<ReplicaId>,
}

/// Whether a group needs a voter, from the least reason to keep it running to the most.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Need {
    Spare,
    /// The other live voters are a quorum, but do not list the links between them.
    SpareIfLinked,
    /// The other live voters have a quorum, but none of them is ready.
    ForAnswers,
    /// It depends on voters that this one does not reach.
    Unknown,
    /// The other live voters are enough, but none has links to a quorum of them.
    ForLinks,
    ForQuorum,
}

impl Need {
    /// `is_live` says whether a peer is connected to `own` and keeps up.
    pub(crate) fn of(
        own: ReplicaId,
        membership: &Membership,
        is_live: impl Fn(ReplicaId) -> bool,
        network: &Network,
    ) -> Self {
        if membership.voter_index(own).is_none() {
            return Self::Spare;
        }

        let Network { links, relayed, unready } = network;
        let host = |id| host_in(membership, id);
        let live_or = |counts: &dyn Fn(ReplicaId) -> bool| {
            membership.voters_where(|id| id != own && (is_live(id) || counts(host(id))))
        };
        let is_cut_off = |other| links.works(host(own), other) == Some(false);

        let confirmed = live_or(&|other| is_cut_off(other) && relayed.contains(&other));
        if Mesh::known(membership, links).serves(confirmed) {
            let answering = membership.voters_where(|id| !unready.contains(&host(id)));
            return if confirmed.meets(answering) { Self::Spare } else { Self::ForAnswers };
        }

        let possible = Mesh::possible(membership, links);
        if possible.serves(live_or(&|_| false)) {
            Self::SpareIfLinked
        } else if possible.serves(live_or(&is_cut_off)) {
            Self::Unknown
        } else if is_quorum(membership.quorums(), confirmed) {
            Self::ForLinks
        } else {
            Self::ForQuorum
        }
    }
}

/// The links between a group's voters.
pub(crate) struct Mesh<'a> {
    pub(crate) quorums: &'a QuorumSystem,
    /// For each voter, those to which it has no link.
    pub(crate) cut: Vec<VoterSet>,
}

impl<'a> Mesh<'a> {
    /// Counts the links that are known to work.
    pub(crate) fn known(membership: &'a Membership, links: &Links) -> Self {
        Self::new(membership, |one, other| links.works(one, other) == Some(true))
    }

    /// Counts the links that are not known to be broken.
    pub(crate) fn possible(membership: &'a Membership, links: &Links) -> Self {
        Self::new(membership, |one, other| links.works(one, other) != Some(false))
    }

    fn new(membership: &'a Membership, works: impl Fn(ReplicaId, ReplicaId) -> bool) -> Self {
        let cut_from = |host| membership.voters_where(|id| !works(host, host_in(membership, id)));
        let cut = membership.voters().iter().map(host_of).map(cut_from).collect();
        Self { quorums: membership.quorums(), cut }
    }

    /// Returns whether one of the voters that are `up` can lead.
    pub(crate) fn serves(&self, up: VoterSet) -> bool {
        up.iter().any(|voter| is_quorum(self.quorums, up.without(self.cut[voter])))
    }
}

/// Returns whether the voters can both elect a leader and commit.
pub(super) fn is_quorum(quorums: &QuorumSystem, voters: VoterSet) -> bool {
    quorums.is_prepare_quorum(voters) && quorums.is_accept_quorum(voters)
}
