//! Checks which clusters start, serve and stop, against the operator's orders (protocol.md §20).
//!
//! Each check applies only where the rules leave no choice.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::{Member, Membership};

use crate::sim::cluster::node::{Node, Role, Seen};
use crate::sim::cluster::outcome::{Broken, Check};

/// The time without faults in which two clusters that can reach each other must have decided.
pub(crate) const CONTACT_TIME: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Origin {
    #[default]
    Founded,
    Restored,
    Recovered,
}

/// A start of a node that may begin a cluster.
pub(crate) struct Attempt {
    pub(crate) at: Duration,
    /// Its listed peers, and its own address.
    pub(crate) peers: BTreeSet<String>,
}

#[derive(Default)]
struct Cluster {
    origin: Origin,
    /// The cluster that it was restored or recovered from.
    parent: Option<ClusterId>,
    /// The clusters that its orders name, also the inherited ones.
    replaces: BTreeSet<ClusterId>,
    /// Whether it stems from a restore, which also names the clusters that it has waited for.
    may_replace_others: bool,
    is_drill: bool,
    attempts: Vec<Attempt>,
    /// The addresses whose other data it has reported, and when.
    waited_for: BTreeMap<String, Duration>,
    /// The newest membership that a node has had. `None` until it starts.
    membership: Option<Membership>,
    voters_max: usize,
    token_floor: u64,
    token_max: u64,
}

/// An order that one node is known to have stored.
pub(crate) struct Order {
    pub(crate) new: ClusterId,
    pub(crate) old: ClusterId,
    /// The index of that node.
    pub(crate) holder: usize,
    /// The recovered member, or `None` for `supersede`.
    pub(crate) survivor: Option<ReplicaId>,
    pub(crate) at: Duration,
}

#[derive(Default)]
pub(crate) struct Lineage {
    clusters: BTreeMap<ClusterId, Cluster>,
    pub(crate) orders: Vec<Order>,
    /// The clusters that `supersede` has named, whether or not it succeeded.
    superseded: BTreeSet<ClusterId>,
    /// The clusters on which it was run.
    superseding: BTreeSet<ClusterId>,
    /// Until this time, a listed address may have led to another node than it does now.
    pub(crate) readdressed_at: Duration,
}

fn is_at(member: &Member, node: &Node) -> bool {
    member.addresses.contains(&node.address())
}

impl Lineage {
    pub(crate) fn has_started(&self, cluster: ClusterId) -> bool {
        self.clusters.get(&cluster).is_some_and(|known| known.membership.is_some())
    }

    pub(crate) fn derive(
        &mut self,
        new: ClusterId,
        old: ClusterId,
        origin: Origin,
        is_drill: bool,
    ) {
        let parent = self.clusters.entry(old).or_default();
        let cluster = Cluster {
            origin,
            parent: Some(old),
            replaces: parent.replaces.iter().copied().chain([old]).collect(),
            may_replace_others: parent.may_replace_others || origin == Origin::Restored,
            is_drill,
            token_floor: parent.token_max,
            ..Cluster::default()
        };
        self.clusters.insert(new, cluster);
    }

    pub(crate) fn supersede(&mut self, new: ClusterId, old: &[ClusterId]) {
        self.clusters.entry(new).or_default().replaces.extend(old);
        self.superseded.extend(old);
        self.superseding.insert(new);
    }

    pub(crate) fn note_attempt(&mut self, cluster: ClusterId, attempt: Attempt) {
        self.clusters.entry(cluster).or_default().attempts.push(attempt);
    }

    pub(crate) fn note_wait(&mut self, cluster: ClusterId, address: String, now: Duration) {
        self.clusters.entry(cluster).or_default().waited_for.entry(address).or_insert(now);
    }

    pub(crate) fn check_token(&mut self, id: ClusterId, token: u64) -> Result<(), Broken> {
        let cluster = self.clusters.entry(id).or_default();
        cluster.token_max = cluster.token_max.max(token);
        if token > cluster.token_floor {
            return Ok(());
        }
        let detail = format!("cluster {id} has {token}, after {}", cluster.token_floor);
        Err(Check::OneCluster.broken("a fencing token fell", detail))
    }

    /// Records a running member, and checks that its cluster was allowed to start.
    pub(crate) fn note_member(
        &mut self,
        id: ClusterId,
        membership: &Membership,
        node: &Node,
        nodes: &[Node],
    ) -> Result<(), Broken> {
        let cluster = self.clusters.entry(id).or_default();
        let is_new = cluster.membership.is_none();
        cluster.voters_max = cluster.voters_max.max(membership.voters().len());
        cluster.membership.take_if(|known| known.epoch() < membership.epoch());
        cluster.membership.get_or_insert_with(|| membership.clone());

        let empty_starts = core::mem::take(&mut node.data.borrow_mut().empty_starts);
        if is_new && cluster.origin == Origin::Founded {
            cluster.attempts = empty_starts;
        }
        if is_new { self.check_start(id, nodes) } else { Ok(()) }
    }

    /// Rules J1 and J9: silence is no evidence that a peer's data is gone.
    fn check_start(&self, id: ClusterId, nodes: &[Node]) -> Result<(), Broken> {
        let cluster = &self.clusters[&id];
        let other_data = |address: &String, since: Duration| {
            let node = nodes.iter().find(|node| node.address() == *address)?;
            let (other, held_since) = node.data.borrow().member_since?;
            (other != id && held_since.max(self.readdressed_at) < since).then_some(other)
        };
        // A restored node also takes the explicit orders of its siblings.
        let is_ordered =
            self.superseding.iter().any(|other| self.clusters[other].parent == cluster.parent);
        let is_allowed = |attempt: &Attempt| {
            let taken =
                attempt.peers.iter().filter_map(|peer| other_data(peer, attempt.at)).count();
            match cluster.origin {
                Origin::Founded => taken == 0,
                Origin::Restored => taken * 2 < attempt.peers.len() || is_ordered,
                Origin::Recovered => true,
            }
        };

        if !cluster.attempts.is_empty() && !cluster.attempts.iter().any(is_allowed) {
            let detail = format!(
                "cluster {id} ({:?}) had no order that gives up their writes",
                cluster.origin
            );
            return Err(
                Check::Writes.broken("a cluster started although its peers had other data", detail)
            );
        }
        for (address, since) in &cluster.waited_for {
            if other_data(address, *since).is_some_and(|other| !self.superseded.contains(&other)) {
                let detail = format!("cluster {id} started, and {address} still has other data");
                return Err(Check::Writes.broken("a wait ended without an order", detail));
            }
        }
        Ok(())
    }

    fn may_name(&self, new: ClusterId, old: ClusterId) -> bool {
        self.clusters
            .get(&new)
            .is_none_or(|new| new.may_replace_others || new.replaces.contains(&old))
    }

    /// Returns whether an order binds the old cluster, once that reaches the order's holder.
    fn binds(&self, order: &Order, holder: &Node) -> bool {
        let Some(old) = self.clusters.get(&order.old) else { return false };
        let mut members = old.membership.iter().flat_map(Membership::members);
        let is_in_place = order
            .survivor
            .is_none_or(|id| members.any(|member| member.id == id && is_at(member, holder)));
        let is_mutual = old.replaces.contains(&order.new)
            || (order.survivor.is_none() && old.may_replace_others);
        is_in_place && !is_mutual && holder.data.borrow().since <= order.at
    }

    /// Rule J10: checks a write that `node` has acknowledged. No fault has lasted since `calm_since`.
    pub(crate) fn check_write(
        &self,
        node: &Node,
        nodes: &[Node],
        sent_at: Duration,
        calm_since: Duration,
    ) -> Result<(), Broken> {
        let Some(own) = node.seen() else { return Ok(()) };
        for order in self.orders.iter().filter(|order| order.old == own.cluster) {
            let holder = &nodes[order.holder];
            let Some(theirs) = holder.seen().filter(|theirs| theirs.cluster == order.new) else {
                continue;
            };

            // A member that restarts asks its peers before it serves, so its own start is no excuse.
            let in_contact_since = calm_since.max(order.at).max(theirs.since).max(own.joined_at);
            if self.binds(order, holder)
                && node.reaches(holder)
                && in_contact_since + CONTACT_TIME < sent_at
            {
                let detail = format!(
                    "{node} serves cluster {}, which {holder} has replaced with {}",
                    order.old, order.new
                );
                return Err(
                    Check::OneCluster.broken("a replaced cluster acknowledges writes", detail)
                );
            }
        }
        Ok(())
    }

    /// Checks that no restored cluster is ready beside the one that it replaces, if it has run at the
    /// address of one of that one's voters since `since`, without faults.
    pub(crate) fn check_replacements(&self, nodes: &[Node], since: Duration) -> Result<(), Broken> {
        let mut members: Vec<_> =
            nodes.iter().filter_map(|node| Some((node, node.seen()?))).collect();
        members.retain(|(_, seen)| seen.since < since);

        for (new, theirs) in &members {
            let cluster = &self.clusters[&theirs.cluster];
            let replaced = cluster.parent.filter(|_| cluster.origin == Origin::Restored);
            for (old, own) in members.iter().filter(|(_, own)| Some(own.cluster) == replaced) {
                if own.membership.voters().iter().any(|voter| is_at(voter, new))
                    && old.config.borrow().has_new_secret == new.config.borrow().has_new_secret
                    && old.is_ready()
                    && new.is_ready()
                {
                    let class = "a cluster and its restored replacement are both ready";
                    return Err(Check::OneCluster.broken(class, old.summary() + &new.summary()));
                }
            }
        }
        Ok(())
    }

    /// Rule J15: checks two nodes that have both led their clusters since `since`, without faults.
    pub(crate) fn check_leaders(
        &self,
        node: &Node,
        other: &Node,
        nodes: &[Node],
        since: Duration,
    ) -> Result<(), Broken> {
        let Some((own, theirs)) = node.seen().zip(other.seen()) else { return Ok(()) };
        let voters = theirs.membership.voters();
        let is_their_voter = |seen: Seen| {
            seen.cluster == theirs.cluster
                && seen.since < since
                && theirs.membership.voter_index(seen.replica).is_some()
        };
        let listed = nodes
            .iter()
            .filter(|peer| node.reaches(peer) && peer.seen().is_some_and(is_their_voter))
            .count();
        if own.cluster == theirs.cluster || listed == 0 {
            return Ok(());
        }

        let has_order = self.may_name(own.cluster, theirs.cluster)
            || self.may_name(theirs.cluster, own.cluster);
        let is_reported = node.health().is_none_or(|health| {
            health.problems.iter().any(|problem| {
                ["other_cluster", "contested", "waiting"].contains(&problem.name.as_str())
            })
        });
        let class = if !has_order
            && listed * 2 > voters.len()
            && own.membership.voters().len() < voters.len()
        {
            "a smaller cluster keeps the place of a larger one"
        } else if !is_reported {
            "health does not name a second cluster"
        } else {
            return Ok(());
        };
        Err(Check::OneCluster.broken(
            class,
            format!("{node} leads cluster {}, and {other} leads {}", own.cluster, theirs.cluster),
        ))
    }

    /// Returns whether `node` stopped for a restore that cannot have had as many nodes as a majority
    /// of its voters, although such a majority has kept its data.
    fn is_outnumbered(&self, restored: &Cluster, node: &Node, nodes: &[Node]) -> bool {
        let run = node.run.borrow();
        let seen = run.as_ref().and_then(|run| run.seen.as_ref());
        let Some((own, first)) = seen.zip(restored.attempts.first()) else { return false };
        let (intact, others): (Vec<_>, Vec<_>) =
            nodes.iter().filter(|other| other.role.get() != Role::Unused).partition(|other| {
                let held = other.data.borrow().member_since;
                held.is_some_and(|(cluster, since)| cluster == own.cluster && since < first.at)
            });

        let voters = own.membership.voters();
        let kept = voters.iter().filter(|voter| intact.iter().any(|other| is_at(voter, other)));
        restored.origin == Origin::Restored
            && !self.superseded.contains(&own.cluster)
            && kept.count() * 2 > voters.len()
            && others.len() * 2 <= voters.len()
    }

    /// Checks that `node` was right to stop its cluster, `loser`, for `winner`.
    pub(crate) fn check_stop(
        &self,
        node: &Node,
        nodes: &[Node],
        loser: ClusterId,
        winner: ClusterId,
        is_ordered: bool,
    ) -> Result<(), Broken> {
        let Some((own, theirs)) = self.clusters.get(&loser).zip(self.clusters.get(&winner)) else {
            return Ok(());
        };
        let voters = own.membership.as_ref().map_or(0, |newest| newest.voters().len());
        let has_replaced_winner = self.orders.iter().any(|order| {
            let is_own = order.new == loser && order.old == winner && order.holder == node.index;
            is_own
                && order.survivor.is_some()
                && self.readdressed_at < order.at
                && self.binds(order, node)
        });

        let class = if theirs.is_drill {
            "a drill stopped another cluster"
        } else if is_ordered && !self.may_name(winner, loser) {
            "a cluster stopped for an order that nobody gave"
        } else if is_ordered && self.is_outnumbered(theirs, node, nodes) {
            "a majority stopped for a restore onto fewer nodes"
        } else if !is_ordered && has_replaced_winner {
            "a recovered cluster stopped for the one that it replaces"
        } else if !is_ordered && own.origin == Origin::Restored && own.parent == Some(winner) {
            "a restored cluster stopped for the one that it replaces"
        } else if !is_ordered && (1..voters).contains(&theirs.voters_max) {
            "a cluster stopped for a smaller one"
        } else {
            return Ok(());
        };
        Err(Check::Writes.broken(class, format!("{node} of cluster {loser} stopped for {winner}")))
    }
}
