//! Decides, without I/O, what a member does when it meets a node of another cluster. Rules J10 and
//! J15.
//!
//! # Invariants
//!
//! - Equal addresses prove nothing, because a drill may use production's host names. Only an
//!   explicit order binds without an answer to this node's own probes.
//! - Without an order, no cluster stops for one with fewer voters.
//! - Where an order names a cluster, either it binds that cluster or its holder refuses requests.

use core::cmp::Ordering;
use std::collections::BTreeSet;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;

use crate::service::protocol::addresses::{are_same, find, has_address};
use crate::service::protocol::description::{Description, Round, View, answers};
use crate::service::protocol::orders::Order;
use crate::service::protocol::profile::Source;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    Continue,
    /// Refuse requests while the two are in contact. After a recovery, `rivals` makes that last.
    Refuse,
    /// Stop, because an order binds this cluster.
    Obey,
    /// Stop, because this cluster has taken the place of an established one without an order.
    Yield,
}

/// A member of one of the two clusters.
#[derive(Clone, Copy)]
struct Side<'a> {
    node: &'a Description,
    view: &'a View,
}

impl<'a> Side<'a> {
    fn of(node: &'a Description) -> Option<Self> {
        Some(Self { node, view: node.view()? })
    }

    fn peers(self) -> &'a [String] {
        self.node.profile.as_ref().map_or(&[], |profile| &profile.peers)
    }

    fn is_majority(self, count: usize) -> bool {
        count * 2 > self.view.voter_count()
    }

    fn has_most_voters(self, matches: impl Fn(&Member) -> bool) -> bool {
        self.is_majority(
            self.view.membership.voters().iter().filter(|voter| matches(voter)).count(),
        )
    }

    /// Returns the members whose place the `order` of `holder` may take: the survivor of a recovery,
    /// if it still is a member. For a restore they are the voters, and those of the backup's time.
    fn replaced_by(self, order: &Order, holder: Self) -> impl Iterator<Item = &'a Member> {
        let survivor = order.survivor;
        let old_voters = holder.node.lineage().map_or(&[][..], |lineage| &lineage.old_voters);
        self.view.membership.members().filter(move |member| match survivor {
            Some(id) => id == member.id,
            None => {
                self.view.membership.voter_index(member.id).is_some()
                    || old_voters.iter().any(|address| has_address(member, address))
            }
        })
    }

    /// Returns whether all its voters are at the addresses of members that `other` is missing.
    fn is_within(self, other: Self) -> bool {
        self.view.membership.voters().iter().all(|voter| {
            other.view.membership.members().any(|member| {
                !other.node.is_connected_to(member.id)
                    && voter.addresses.iter().any(|address| has_address(member, address))
            })
        })
    }
}

struct Meeting<'a> {
    own: Side<'a>,
    other: Side<'a>,
    round: &'a Round,
    listed: &'a [String],
}

/// Judges a node of a related cluster. `round` has the latest answers to the probes of `own`, and
/// `listed` its resolved peers.
pub(crate) fn judge(
    own: &Description,
    other: &Description,
    round: &Round,
    listed: &[String],
) -> Verdict {
    let sides = Side::of(own).zip(Side::of(other)).filter(|_| !other.is_unstarted());
    let Some((own, other)) = sides else { return Verdict::Continue };
    let meeting = Meeting { own, other, round, listed };

    let their_order = other.node.order_for(own.view.cluster);
    let own_order = own.node.order_for(other.view.cluster);
    if their_order.is_some_and(|order| meeting.is_bound_by(order)) {
        return if own_order.is_some() { Verdict::Refuse } else { Verdict::Obey };
    }

    if !own.view.is_leader() || !other.view.is_leader() {
        return Verdict::Continue;
    }
    match (own_order, their_order) {
        (None, None) => meeting.without_order(),
        (Some(order), _) if !meeting.will_bind(order) => Verdict::Refuse,
        _ => Verdict::Continue,
    }
}

/// Returns whether a restore onto `nodes` nodes may replace a cluster of `voters` voters, of which
/// `remaining` may still be running.
pub(super) fn has_enough_nodes(nodes: usize, voters: usize, remaining: usize) -> bool {
    remaining * 2 <= voters || nodes * 2 > voters
}

impl Meeting<'_> {
    /// Returns the members of `side` that answered at an address that `matches`.
    fn reached(&self, side: Side<'_>, matches: impl Fn(&String) -> bool) -> BTreeSet<ReplicaId> {
        let nodes = answers(self.round).filter(|(address, _)| matches(address));
        let views = nodes.filter_map(|(_, node)| node.view());
        views.filter(|view| view.cluster == side.view.cluster).map(|view| view.replica).collect()
    }

    fn have_same_peers(&self) -> bool {
        !self.own.peers().is_empty() && are_same(self.own.peers(), self.other.peers())
    }

    fn is_bound_by(&self, order: &Order) -> bool {
        let views = answers(self.round).filter_map(|(address, node)| Some((address, node.view()?)));
        let theirs = views.filter(|(_, view)| view.cluster == self.other.view.cluster);
        let places: Vec<_> = theirs.map(|(address, view)| (address, view.replica)).collect();
        self.binds(order, self.other, self.own, &places)
    }

    /// Returns whether the other side will find itself bound once it has probed this one.
    fn will_bind(&self, order: &Order) -> bool {
        let members = self.own.view.membership.members();
        let places: Vec<_> = members
            .filter(|member| self.own.node.is_connected_to(member.id))
            .flat_map(|member| member.addresses.iter().map(|address| (address, member.id)))
            .collect();
        self.binds(order, self.own, self.other, &places)
    }

    /// Returns whether the `order` of `new`, whose members answer at `places`, binds `old`.
    fn binds(
        &self,
        order: &Order,
        new: Side<'_>,
        old: Side<'_>,
        places: &[(&String, ReplicaId)],
    ) -> bool {
        let voters = old.view.membership.voters();
        let at_voters =
            places.iter().filter(|(at, _)| voters.iter().any(|voter| has_address(voter, at)));
        let taken = at_voters.map(|(_, replica)| replica).collect::<BTreeSet<_>>().len();
        if order.is_explicit || old.is_majority(taken) {
            return true;
        }

        let is_too_few = |nodes| !has_enough_nodes(nodes, voters.len(), voters.len() - taken);
        let starters = new.node.lineage().and_then(|lineage| lineage.starters);
        if order.is_restore() && starters.is_some_and(is_too_few) {
            return false;
        }

        // Behind a shared name, nodes may have restarted with other addresses.
        let is_at_peer =
            self.have_same_peers() && places.iter().any(|(at, _)| self.listed.contains(at));
        let is_holder = new.view.cluster == self.own.view.cluster;
        let answered = self.reached(old, |_| true);
        old.replaced_by(order, new).filter(|member| !answered.contains(&member.id)).any(|member| {
            let is_at_address = places.iter().any(|(at, _)| has_address(member, at));
            if old.node.is_connected_to(member.id) {
                // After a pause, the other side still reports the connections that it had before.
                is_at_address && is_holder
            } else {
                is_at_address || is_at_peer
            }
        })
    }

    /// Decides between two clusters that no order relates. Only one that claims the other may stop,
    /// so a stranger cannot stop a cluster (J15).
    fn without_order(&self) -> Verdict {
        let Self { own, other, .. } = *self;
        let were_empty = [own, other].iter().all(|side| side.node.source() == Source::Empty);
        match own.view.voter_count().cmp(&other.view.voter_count()) {
            _ if !self.claims() => Verdict::Continue,
            Ordering::Less => Verdict::Yield,
            Ordering::Equal if self.is_claimed() && !were_empty => Verdict::Refuse,
            Ordering::Equal if self.is_claimed() && !self.is_older() => Verdict::Yield,
            Ordering::Equal | Ordering::Greater => Verdict::Continue,
        }
    }

    /// Returns whether this cluster's addresses or peers show that it was meant to be the other.
    fn claims(&self) -> bool {
        let listed = self.reached(self.other, |address| self.listed.contains(address));
        self.own.is_within(self.other)
            || self.other.has_most_voters(|voter| listed.contains(&voter.id))
    }

    fn is_claimed(&self) -> bool {
        let Self { own, other, .. } = *self;
        let their_peers = if self.have_same_peers() { self.listed } else { other.peers() };
        other.is_within(own)
            || own.has_most_voters(|voter| their_peers.iter().any(|peer| has_address(voter, peer)))
    }

    /// A cluster without a recorded origin is older than any that has one.
    fn is_older(&self) -> bool {
        let rank = |side: Side<'_>| {
            let profiles = self.own.node.profile.as_ref().zip(side.node.profile.as_ref());
            let origin = profiles.and_then(|(own, theirs)| own.origin_of(theirs));
            (origin.map(|origin| origin.founded_at), side.view.cluster)
        };
        rank(self.own) < rank(self.other)
    }
}

/// Returns whether `member` contacts one of `addresses` only because its list of peers is outdated.
pub(crate) fn is_outdated_contact(member: &Description, addresses: &[String]) -> bool {
    Side::of(member).is_some_and(|side| {
        let peers = side.peers();
        let members = peers.iter().filter(|peer| side.view.has_address(peer));
        members.count() * 2 > peers.len()
            && addresses.iter().any(|address| find(peers, address).is_some())
            && !addresses.iter().any(|address| side.view.has_address(address))
    })
}
