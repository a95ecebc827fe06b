//! Decides, without I/O, what a member does when it meets a node of another cluster. Rules J10 and
//! J15.
//!
//! # Invariants
//!
//! - Equal addresses prove nothing, because a drill may use production's host names. Only an
//!   explicit order binds without an answer to this node's own probes.
//! - Without an order, no cluster stops for one with fewer voters.
//! - A restored cluster gives way to the cluster that it replaces only on a later order.

use core::cmp::Ordering;
use std::collections::BTreeSet;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Member;

use crate::service::protocol::addresses::has_address;
use crate::service::protocol::description::{Description, Round, View, answers};
use crate::service::protocol::orders::Order;
use crate::service::protocol::profile::Source;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    Continue,
    /// Refuse requests while the two are in contact.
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

    fn has_address_of(self, member: &Member) -> bool {
        member.addresses.iter().any(|address| self.view.has_address(address))
    }

    /// Returns the members whose place the `order` of `holder` may take: the survivor of a recovery,
    /// if it still is a member. For a restore they are the voters, those of the backup's time, and
    /// the listed peers, which get their votes back.
    fn replaced_by(self, order: &Order, holder: Self) -> impl Iterator<Item = &'a Member> {
        let survivor = order.survivor;
        let old_voters = holder.node.lineage().map_or(&[][..], |lineage| &lineage.old_voters);
        self.view.membership.members().filter(move |member| match survivor {
            Some(id) => id == member.id,
            None => {
                self.view.membership.voter_index(member.id).is_some()
                    || self.peers().iter().chain(old_voters).any(|at| has_address(member, at))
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

    let both_lead = own.view.is_leader() && other.view.is_leader();
    if !both_lead || own_order.is_some_and(|order| meeting.will_bind(order)) || !meeting.claims() {
        return Verdict::Continue;
    }

    match (own_order, their_order) {
        (Some(order), None) if order.is_restore() => return Verdict::Continue,
        (None, Some(order)) if order.is_restore() && meeting.is_claimed() => {
            return Verdict::Refuse;
        }
        _ => {}
    }

    let were_empty = [own, other].iter().all(|side| side.node.source() == Source::Empty);
    match own.view.voter_count().cmp(&other.view.voter_count()) {
        // A copy of this cluster does not replace it by outgrowing it.
        Ordering::Less if their_order.is_none() => Verdict::Yield,
        Ordering::Greater => Verdict::Continue,
        _ if !meeting.is_claimed() => Verdict::Continue,
        Ordering::Equal if were_empty && meeting.is_older() => Verdict::Continue,
        Ordering::Equal if were_empty => Verdict::Yield,
        Ordering::Less | Ordering::Equal => Verdict::Refuse,
    }
}

impl Meeting<'_> {
    /// Returns the members of `side` that answered at an address that `matches`.
    fn reached(&self, side: Side<'_>, matches: impl Fn(&String) -> bool) -> BTreeSet<ReplicaId> {
        let nodes = answers(self.round).filter(|(address, _)| matches(address));
        let views = nodes.filter_map(|(_, node)| node.view());
        views.filter(|view| view.cluster == side.view.cluster).map(|view| view.replica).collect()
    }

    fn have_same_peers(&self) -> bool {
        !self.own.peers().is_empty() && self.own.peers() == self.other.peers()
    }

    fn is_bound_by(&self, order: &Order) -> bool {
        let Self { own, other, .. } = *self;
        let voters = own.view.membership.voters();
        let taken =
            self.reached(other, |address| voters.iter().any(|voter| has_address(voter, address)));
        if order.is_explicit || own.is_majority(taken.len()) {
            return true;
        }

        // Behind a shared name, nodes may have restarted with other addresses.
        let is_at_peer = self.have_same_peers()
            && !self.reached(other, |address| self.listed.contains(address)).is_empty();
        own.replaced_by(order, other).any(|member| {
            let is_running = own.node.is_connected_to(member.id)
                || self.reached(own, |_| true).contains(&member.id);
            let in_its_place = self.reached(other, |address| has_address(member, address));
            !is_running && (is_at_peer || !in_its_place.is_empty())
        })
    }

    /// Returns whether the other side will find itself bound once it has probed this one. Its list
    /// of connected members does not count, because that is outdated after a pause.
    fn will_bind(&self, order: &Order) -> bool {
        let Self { own, other, .. } = *self;
        if order.is_explicit || other.has_most_voters(|voter| own.has_address_of(voter)) {
            return true;
        }

        let is_at_peer =
            self.have_same_peers() && self.listed.iter().any(|peer| own.view.has_address(peer));
        other.replaced_by(order, own).any(|member| {
            (is_at_peer || own.has_address_of(member))
                && !self.reached(other, |_| true).contains(&member.id)
        })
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
            && addresses.iter().any(|address| peers.contains(address))
            && !addresses.iter().any(|address| side.view.has_address(address))
    })
}
