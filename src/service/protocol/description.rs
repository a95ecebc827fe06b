//! A node's description of itself, which others get by probing it.

use std::collections::BTreeMap;

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::{KeyPin, Member, Membership};
use serde::{Deserialize, Serialize};

use crate::service::protocol::addresses::has_address;
use crate::service::protocol::orders::{Lineage, Order};
use crate::service::protocol::profile::{Profile, Source};
use crate::service::protocol::transports::Transports;

/// A node's description of itself.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Description {
    /// Drawn at each start. By it a node recognizes which address is its own.
    pub(crate) process: u64,
    /// The key in its directory.
    pub(crate) key: KeyPin,
    pub(crate) codec: String,
    /// Whether it is a host of many groups, rather than a single node.
    #[serde(default)]
    pub(crate) is_host: bool,
    #[serde(rename = "standing")]
    pub(crate) node_state: NodeState,
    #[serde(default)]
    pub(crate) profile: Option<Profile>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum NodeState {
    /// No replica has ever run with this key.
    Empty {
        /// Its list of peers, sorted.
        founders: Vec<String>,
        /// Whether it has run long enough for any members to have contacted it.
        has_waited: bool,
        /// The address of a member that has contacted it and is not among its peers.
        contact: Option<String>,
    },
    Member(View),
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct View {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
    /// The newest membership that it knows.
    pub(crate) membership: Membership,
    pub(crate) leader: Option<ReplicaId>,
}

impl View {
    pub(crate) fn own(&self) -> Option<&Member> {
        self.membership.members().find(|member| member.id == self.replica)
    }

    pub(crate) fn own_address(&self) -> Option<&String> {
        self.own()?.addresses.first()
    }

    pub(crate) fn leader_address(&self) -> Option<&String> {
        self.membership.members().find(|member| Some(member.id) == self.leader)?.addresses.first()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader == Some(self.replica)
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.membership.voters().len()
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.membership.members().flat_map(|member| &member.addresses)
    }

    pub(crate) fn has_address(&self, address: &str) -> bool {
        self.membership.members().any(|member| has_address(member, address))
    }
}

impl Description {
    /// Returns whether `other` is a second process with this node's key.
    pub(crate) fn is_copy_of(&self, other: &Self) -> bool {
        self.key == other.key && self.process != other.process
    }

    /// Returns whether the two nodes were certainly never meant to be in one cluster.
    pub(crate) fn is_unrelated_to(&self, other: &Self) -> bool {
        let profiles = self.profile.as_ref().zip(other.profile.as_ref());
        self.is_host != other.is_host
            || profiles.is_some_and(|(own, other)| own.names.contradiction(&other.names).is_some())
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.view().map(|view| view.cluster)
    }

    pub(crate) fn is_unstarted(&self) -> bool {
        self.profile.as_ref().is_some_and(|profile| profile.is_unstarted)
    }

    /// Returns whether this is the last report of a node that has stopped for an order.
    pub(crate) fn has_stopped(&self) -> bool {
        self.profile.as_ref().is_some_and(|profile| profile.stopped_idle.is_some())
    }

    /// Returns whether `member` is this node or is connected to it.
    pub(crate) fn is_connected_to(&self, member: ReplicaId) -> bool {
        self.view().is_some_and(|view| view.replica == member)
            || self.profile.as_ref().is_some_and(|profile| profile.connected.contains(&member))
    }

    /// Returns the data that its cluster began with. An unknown origin counts as empty.
    pub(crate) fn source(&self) -> Source {
        let origin = self.profile.as_ref().and_then(|profile| profile.origin);
        origin.map_or(Source::Empty, |origin| origin.source)
    }

    pub(crate) fn transports(&self) -> Option<&Transports> {
        self.profile.as_ref()?.transports.as_deref()
    }

    pub(crate) fn paths(&self) -> Option<&[String]> {
        self.profile.as_ref()?.paths.as_deref()
    }

    pub(crate) fn lineage(&self) -> Option<&Lineage> {
        self.profile.as_ref()?.lineage.as_ref()
    }

    pub(crate) fn order_for(&self, cluster: ClusterId) -> Option<&Order> {
        self.view().and(self.lineage())?.order_for(cluster)
    }

    /// Like [`Description::order_for`], once the node may serve.
    pub(crate) fn announced_order_for(&self, cluster: ClusterId) -> Option<&Order> {
        self.order_for(cluster).filter(|_| !self.is_unstarted())
    }

    pub(crate) fn view(&self) -> Option<&View> {
        match &self.node_state {
            NodeState::Member(view) => Some(view),
            NodeState::Empty { .. } => None,
        }
    }
}

/// The result of asking a node for its description. The error is a clause about that node.
pub(crate) type Probe = Result<Description, String>;

/// The answers of one round of probes, by address.
pub(crate) type Round = BTreeMap<String, Probe>;

pub(crate) fn answers(round: &Round) -> impl Iterator<Item = (&String, &Description)> {
    round.iter().filter_map(|(address, probe)| Some((address, probe.as_ref().ok()?)))
}
