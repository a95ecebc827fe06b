//! The record of the clusters that this one replaces, and of those that a new node has seen.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::KeyPin;
use serde::{Deserialize, Serialize};

use crate::base::floor::{FLOOR_EPOCH_MILLIS, MILLIS_PER_ROUND, next_round_floor};

const ORDERS_MAX: usize = 64;
const IDLE_MEMBERS_MAX: usize = 32;
const SIGHTINGS_MAX: usize = 1024;

/// Returns the wall time at which a floor was set, if the clock was right.
pub(crate) fn millis_of_floor(floor: u64) -> u64 {
    let elapsed = floor.saturating_mul(MILLIS_PER_ROUND.unsigned_abs());
    elapsed.saturating_add(FLOOR_EPOCH_MILLIS.unsigned_abs())
}

/// An operator's decision to give up a cluster.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Order {
    pub(crate) cluster: ClusterId,
    /// The member whose directory was recovered, if one was.
    pub(crate) survivor: Option<ReplicaId>,
    /// Whether `paxosctl supersede` gave it to the very cluster that holds it.
    pub(crate) is_explicit: bool,
    /// Where to deliver an explicit order.
    pub(crate) addresses: Vec<String>,
    /// Where the cluster was found leading despite this recovery, until rule J17 ends that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) contest: Option<String>,
    /// The incarnations that were found leading. It is empty if one of them is unknown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) leaders: BTreeSet<u64>,
    /// Each incarnation of a member that has stopped for good without having taken a client's
    /// command, with those that it has ever had a link to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) idle: BTreeMap<u64, BTreeSet<u64>>,
}

impl Order {
    pub(crate) fn restore(cluster: ClusterId) -> Self {
        Self {
            cluster,
            survivor: None,
            is_explicit: false,
            addresses: Vec::new(),
            contest: None,
            leaders: BTreeSet::new(),
            idle: BTreeMap::new(),
        }
    }

    pub(crate) fn recovery(cluster: ClusterId, survivor: ReplicaId) -> Self {
        Self { survivor: Some(survivor), ..Self::restore(cluster) }
    }

    pub(crate) fn explicit(cluster: ClusterId, addresses: Vec<String>) -> Self {
        Self { is_explicit: true, addresses, ..Self::restore(cluster) }
    }

    pub(crate) fn is_restore(&self) -> bool {
        self.survivor.is_none() && !self.is_explicit
    }

    /// Returns the address of the contest, unless an explicit order has ended it.
    pub(crate) fn open_contest(&self) -> Option<&String> {
        self.contest.as_ref().filter(|_| !self.is_explicit)
    }

    /// Returns whether the leaders have stopped without a write, and all that they had a path to.
    fn has_stopped_idle(&self) -> bool {
        let mut reached = self.leaders.clone();
        let mut unchecked = Vec::from_iter(&self.leaders);
        while let Some(incarnation) = unchecked.pop() {
            let Some(links) = self.idle.get(incarnation) else { return false };
            unchecked.extend(links.iter().filter(|link| reached.insert(**link)));
        }
        !reached.is_empty()
    }

    /// Returns this order after its cluster was found leading at `address`, in that incarnation.
    pub(crate) fn contested(&self, address: &str, leader: Option<u64>) -> Self {
        let leaders = leader.into_iter().collect();
        Self { contest: Some(address.to_owned()), leaders, ..self.clone() }
    }

    pub(crate) fn with_idle_member(&self, incarnation: u64, links: BTreeSet<u64>) -> Self {
        Self { idle: [(incarnation, links)].into(), ..self.clone() }
    }

    /// Adds what another record of the same order has.
    fn extend(&mut self, other: Self) {
        self.survivor = self.survivor.or(other.survivor);
        self.is_explicit |= other.is_explicit;
        self.addresses.extend(other.addresses.iter().cloned());
        self.addresses.sort();
        self.addresses.dedup();

        let has_unknown_leader = |order: &Self| order.contest.is_some() && order.leaders.is_empty();
        if has_unknown_leader(self) || has_unknown_leader(&other) {
            self.leaders.clear();
        } else {
            self.leaders.extend(other.leaders);
        }
        self.contest = self.contest.take().max(other.contest);

        let room = IDLE_MEMBERS_MAX.saturating_sub(self.idle.len());
        let new = other.idle.into_iter().filter(|(member, _)| !self.idle.contains_key(member));
        let new: Vec<_> = new.take(room).collect();
        self.idle.extend(new);
        // After a rollback, release 0.1.6 would take it for an open one.
        if self.has_stopped_idle() {
            self.contest = None;
        }
    }
}

/// A node that was seen with the data of another cluster.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Sighting {
    pub(crate) cluster: ClusterId,
    pub(crate) key: KeyPin,
    pub(crate) address: String,
}

impl Sighting {
    /// Identifies the replica, at whichever address.
    pub(crate) fn id(&self) -> (ClusterId, KeyPin) {
        (self.cluster, self.key)
    }
}

/// The contents of `lineage.json`, which a node also tells its peers.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Lineage {
    /// The cluster that holds the orders, or `None` on an empty node.
    pub(crate) cluster: Option<ClusterId>,
    /// At most one for each cluster, newest first.
    pub(crate) orders: Vec<Order>,
    /// Tells apart backups with equal origins, if the cluster was restored from one.
    pub(crate) contents: Option<String>,
    /// The addresses of the voters when that backup was taken, if it has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) old_voters: Vec<String>,
    /// The number of nodes that the restore started with. Releases before 0.1.6 record none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) starters: Option<usize>,
    /// The lowest round that gives a fencing token.
    pub(crate) round_floor: u64,
    /// What this node saw while it was empty or had not started.
    pub(crate) seen: Vec<Sighting>,
    /// The node for which this one gave up its copy of a backup, until it has joined that node.
    pub(crate) joins_at: Option<String>,
    /// The cluster whose order stopped this node.
    pub(crate) superseded_by: Option<ClusterId>,
}

impl Lineage {
    pub(crate) fn order_for(&self, cluster: ClusterId) -> Option<&Order> {
        self.orders.iter().find(|order| order.cluster == cluster)
    }

    /// Returns the cluster because of which a recovery's refusal lasts, and where it was found.
    pub(crate) fn open_contest(&self) -> Option<(ClusterId, &String)> {
        self.orders.iter().find_map(|order| Some((order.cluster, order.open_contest()?)))
    }

    /// Returns whether an explicit order names `cluster`.
    pub(crate) fn supersedes(&self, cluster: ClusterId) -> bool {
        self.order_for(cluster).is_some_and(|order| order.is_explicit)
    }

    /// Returns whether a member ignores its leader's call to stop for `winner`. A leader of release
    /// 0.1.4 gives way without an order, even to the cluster that its restore replaced.
    pub(crate) fn overrules_concession(&self, winner: ClusterId, is_ordered: bool) -> bool {
        self.order_for(winner)
            .is_some_and(|order| order.is_explicit || (order.is_restore() && !is_ordered))
    }

    /// Adds an order, or extends the one for the same cluster.
    pub(crate) fn add(&mut self, order: Order) {
        if let Some(known) = self.orders.iter_mut().find(|known| known.cluster == order.cluster) {
            known.extend(order);
        } else if self.cluster != Some(order.cluster) {
            self.orders.insert(0, order);
            self.orders.truncate(ORDERS_MAX);
        }
    }

    /// Returns whether it has anything that the other members need.
    pub(crate) fn is_worth_sharing(&self) -> bool {
        !self.orders.is_empty() || self.round_floor > 0
    }

    /// Adds what another member of the same cluster has recorded.
    pub(crate) fn merge(&mut self, other: &Self) {
        if other.cluster != self.cluster {
            return;
        }

        for order in other.orders.iter().rev() {
            // Two full lists must not displace each other's entries for ever.
            if order.is_explicit || self.orders.len() < ORDERS_MAX {
                self.add(order.clone());
            }
        }
        self.contents = self.contents.take().or_else(|| other.contents.clone());
        if self.old_voters.is_empty() {
            self.old_voters.clone_from(&other.old_voters);
        }
        self.starters = self.starters.or(other.starters);
        self.round_floor = self.round_floor.max(other.round_floor);
    }

    /// Returns the lineage of `cluster`, which starts from this one's data. No order stays explicit,
    /// because the new cluster may be a drill.
    pub(crate) fn inherited_by(&self, cluster: ClusterId) -> Self {
        let others = self.orders.iter().filter(|order| order.cluster != cluster);
        let orders =
            others.map(|order| Order { survivor: order.survivor, ..Order::restore(order.cluster) });
        Self {
            cluster: Some(cluster),
            orders: orders.collect(),
            starters: self.starters,
            round_floor: self.round_floor,
            ..Self::default()
        }
    }

    /// Returns the part that holds for an empty node.
    pub(crate) fn of_empty_node(&self) -> Self {
        Self { seen: self.seen.clone(), joins_at: self.joins_at.clone(), ..Self::default() }
    }

    /// Raises the floor above the tokens of this cluster, and of another with the floor `other`.
    pub(crate) fn raise_floor(&mut self, other: u64, now_millis: i64) {
        self.round_floor = next_round_floor(self.round_floor.max(other), now_millis);
    }

    pub(crate) fn has_seen(&self, cluster: ClusterId) -> bool {
        self.seen.iter().any(|sighting| sighting.cluster == cluster)
    }

    pub(crate) fn see(&mut self, sighting: Sighting) {
        let is_new = self.seen.iter().all(|known| known.id() != sighting.id());
        if is_new && self.seen.len() < SIGHTINGS_MAX {
            self.seen.push(sighting);
        }
    }
}
