//! Decides, without I/O, whether a restored or recovered replica may run for the first time.
//! Rules J9 and J16.
//!
//! # Invariants
//!
//! - Silence ends no wait: only an answer or an explicit order does.
//! - A peer counts for a node only once it has durably recorded that node.

use std::collections::BTreeSet;

use paxos_core::ids::ClusterId;
use paxos_core::membership::KeyPin;

use crate::service::lineage::verdict::{has_enough_nodes, is_outdated_contact};
use crate::service::protocol::addresses::{find, has_address};
use crate::service::protocol::description::{Description, Round, answers};
use crate::service::protocol::orders::{Lineage, Order, Sighting};
use crate::service::protocol::profile::Source;

/// What to do with a restored or recovered replica that has never run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum FirstStart {
    Run,
    /// The node at this address already runs the same backup: join that one.
    Join {
        address: String,
    },
}

/// The reason why it does neither yet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Wait {
    /// The node at this address has the same backup, and starts first.
    Sibling { address: String },
    /// This cluster holds an order that names this node's.
    Superseded { cluster: ClusterId },
    /// Nodes of these clusters may have writes that this one lacks. `sighting` is one of them.
    OtherData { sighting: Sighting, is_silent: bool, clusters: Vec<ClusterId> },
    /// Too few of the listed peers are known to have nothing newer.
    Majority { agreeing: usize, listed: usize, replaced: ClusterId },
    /// A majority of the voters of `replaced` may be running, and no other nodes take their place.
    OldVoters { silent: Vec<String>, replaced: ClusterId },
}

impl Wait {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Sibling { .. } => "sibling_starts",
            Self::Superseded { .. } => "superseded",
            Self::OtherData { .. } => "other_data",
            Self::Majority { .. } => "no_majority",
            Self::OldVoters { .. } => "old_voter_silent",
        }
    }
}

/// Returns what `own`, which is empty or has not started, must record before it answers a caller.
pub(crate) fn sighting_of_caller(
    own: &Description,
    address: &str,
    caller: &Description,
) -> Option<Sighting> {
    let matters = match own.view() {
        None => caller.is_unstarted(),
        Some(view) => {
            let own_addresses: Vec<_> = view.addresses().cloned().collect();
            own.is_unstarted()
                && (caller.is_unstarted() || !is_outdated_contact(caller, &own_addresses))
        }
    };
    sighting(own, address, caller).filter(|_| matters)
}

/// Returns a sighting if `node` has data that `own` must not start beside.
fn sighting(own: &Description, address: &str, node: &Description) -> Option<Sighting> {
    let view = node.view().filter(|view| Some(view.cluster) != own.cluster())?;
    if own.is_unrelated_to(node) {
        return None;
    }

    // A recovery gives up the members that have no quorum without the survivor. Once they have had
    // one, any of them may hold later writes.
    let has_served = own.lineage().is_some_and(|lineage| lineage.has_seen(view.cluster));
    if is_recovered_from(own, view.cluster) && !own.is_copy_of(node) && !has_served {
        let others = view.membership.voters_where(|id| {
            let is_survivor = own.view().is_some_and(|own| own.replica == id);
            let is_known = node.profile.is_some();
            !is_survivor && (node.is_connected_to(id) || !is_known)
        });
        if !view.is_leader() || !view.membership.quorums().is_accept_quorum(others) {
            return None;
        }
    }
    Some(Sighting { cluster: view.cluster, key: node.key, address: address.to_owned() })
}

fn is_recovered_from(own: &Description, cluster: ClusterId) -> bool {
    own.source() == Source::Survivor && own.order_for(cluster).is_some()
}

/// One round of probes by a node that has not started.
pub(crate) struct Inquiry {
    pub(crate) own: Description,
    /// Its own address answers as itself.
    pub(crate) round: Round,
    /// Its resolved peers.
    pub(crate) listed: Vec<String>,
    pub(crate) expected_peers: usize,
    /// The sightings that it knew before the round. Any other may be newer than an answer.
    pub(crate) earlier: BTreeSet<(ClusterId, KeyPin)>,
}

impl Inquiry {
    fn related(&self) -> impl Iterator<Item = (&String, &Description)> {
        answers(&self.round).filter(|(_, node)| !self.own.is_unrelated_to(node))
    }

    /// Returns the node that answers with the data of `sighting`.
    fn holder_of(&self, sighting: &Sighting) -> Option<(&String, &Description)> {
        self.related()
            .find(|(_, node)| node.key == sighting.key && node.cluster() == Some(sighting.cluster))
    }

    /// Returns the addresses of the old voters, spelled as this node lists them.
    fn old_voters(&self, lineage: &Lineage) -> BTreeSet<String> {
        let spell = |address: &String| find(&self.listed, address).unwrap_or(address).clone();
        lineage.old_voters.iter().map(spell).collect()
    }

    fn has_address_in(&self, addresses: &BTreeSet<String>) -> bool {
        self.own
            .view()
            .is_some_and(|view| addresses.iter().any(|address| view.has_address(address)))
    }

    fn is_restored(&self) -> bool {
        matches!(self.own.source(), Source::Backup { .. })
    }

    /// Returns the old voters, unless this node neither has nor lists the address of one. A drill
    /// must not call production.
    pub(crate) fn voters_to_ask(&self) -> BTreeSet<String> {
        let old = self.own.lineage().map_or_default(|lineage| self.old_voters(lineage));
        let is_listed = self.listed.iter().any(|address| old.contains(address));
        if is_listed || self.has_address_in(&old) { old } else { BTreeSet::new() }
    }

    /// Records the data that the round has shown, and forgets what it has shown to be gone.
    pub(crate) fn record(&self, lineage: &mut Lineage) {
        for (address, node) in self.related().filter(|(_, node)| node.process != self.own.process) {
            if let Some(sighting) = sighting(&self.own, address, node) {
                if self.is_restored() && !node.is_unstarted() && self.listed.contains(address) {
                    lineage.add(Order::restore(sighting.cluster));
                }
                lineage.see(sighting);
            }

            // The operator cannot know which sibling starts.
            if let Some(theirs) = node.lineage().filter(|_| self.is_sibling(node)) {
                for order in theirs.orders.iter().filter(|order| order.is_explicit) {
                    lineage.add(order.clone());
                }
            }

            let is_witness = node.view().is_none() || node.is_unstarted();
            for reported in node.lineage().filter(|_| is_witness).iter().flat_map(|of| &of.seen) {
                let is_own = Some(reported.cluster) == self.own.cluster();
                if !is_own && !is_recovered_from(&self.own, reported.cluster) {
                    lineage.see(reported.clone());
                }
            }
        }

        lineage.seen.retain_mut(|sighting| {
            if let Some((address, _)) = self.holder_of(sighting) {
                sighting.address.clone_from(address);
                return true;
            }
            let has_answered = answers(&self.round)
                .any(|(address, node)| *address == sighting.address || node.key == sighting.key);
            !(has_answered && self.earlier.contains(&sighting.id()))
        });
        if self.is_restored() {
            lineage.starters = Some(self.count_starters(lineage));
        }
    }

    /// Decides from a lineage that includes this round and every caller that has been answered.
    pub(crate) fn decide(&self, lineage: &Lineage) -> Result<FirstStart, Wait> {
        let own_cluster = self.own.cluster().expect("the directory holds a replica");
        let mut obstacles = Vec::new();
        let mut precedence = None;
        for sighting in lineage.seen.iter().filter(|seen| !lineage.supersedes(seen.cluster)) {
            match self.holder_of(sighting) {
                Some((address, node)) if self.may_join(node) => {
                    return Ok(FirstStart::Join { address: address.clone() });
                }
                Some((_, node)) if node.announced_order_for(own_cluster).is_some() => {
                    precedence = Some(Wait::Superseded { cluster: sighting.cluster });
                }
                Some((address, node))
                    if self.is_sibling(node) && sighting.cluster < own_cluster =>
                {
                    precedence = Some(Wait::Sibling { address: address.clone() });
                }
                Some((_, node)) if self.agrees(node) => {}
                Some(_) | None => obstacles.push(sighting),
            }
        }

        if let Some(wait) = precedence {
            return Err(wait);
        }
        if let Some(&sighting) = obstacles.first() {
            let clusters: BTreeSet<_> = obstacles.iter().map(|sighting| sighting.cluster).collect();
            return Err(Wait::OtherData {
                sighting: sighting.clone(),
                is_silent: self.holder_of(sighting).is_none(),
                clusters: Vec::from_iter(clusters),
            });
        }
        self.check_majority(lineage).map(|()| FirstStart::Run)
    }

    /// Counts this node, and those that agree at an address that `matches`.
    fn count_agreeing(&self, matches: impl Fn(&String) -> bool) -> usize {
        let others = self.related().filter(|(address, node)| matches(address) && self.agrees(node));
        others.map(|(_, node)| node.key).chain([self.own.key]).collect::<BTreeSet<_>>().len()
    }

    fn count_starters(&self, lineage: &Lineage) -> usize {
        let old = self.old_voters(lineage);
        self.count_agreeing(|address| self.listed.contains(address) || old.contains(address))
    }

    fn check_majority(&self, lineage: &Lineage) -> Result<(), Wait> {
        let Source::Backup { cluster, .. } = self.own.source() else { return Ok(()) };
        if lineage.orders.iter().any(|order| order.is_explicit) {
            return Ok(());
        }

        let replaced = lineage.orders.first().map_or(cluster, |order| order.cluster);
        let peers = || self.related().filter(|(address, _)| self.listed.contains(address));
        let is_listed = peers().any(|(_, node)| node.process == self.own.process);
        let listed = (self.listed.len() + usize::from(!is_listed)).max(self.expected_peers);
        let agreeing = self.count_agreeing(|address| self.listed.contains(address));
        if agreeing * 2 <= listed {
            return Err(Wait::Majority { agreeing, listed, replaced });
        }

        let old = self.old_voters(lineage);
        let is_in_place = self.has_address_in(&old)
            || peers().any(|(address, node)| old.contains(address) && self.agrees(node));
        let is_silent = |address: &&String| !matches!(self.round.get(*address), Some(Ok(_)));
        let silent: Vec<_> = old.iter().filter(is_silent).cloned().collect();
        let is_apart = !is_in_place && !silent.iter().any(|address| self.listed.contains(address));

        // Nodes count only if the order binds, which it does from the address of an old voter.
        let nodes = if is_in_place { self.count_starters(lineage) } else { 0 };
        if is_apart || has_enough_nodes(nodes, old.len(), silent.len()) {
            return Ok(());
        }
        Err(Wait::OldVoters { silent, replaced })
    }

    /// Returns whether `node` has no other data, and will tell every later restore about this one.
    /// Earlier releases record nothing.
    fn agrees(&self, node: &Description) -> bool {
        let record = node.lineage().zip(self.own.cluster());
        (node.view().is_none() || self.is_sibling(node))
            && record.is_none_or(|(lineage, own_cluster)| lineage.has_seen(own_cluster))
    }

    fn is_sibling(&self, node: &Description) -> bool {
        node.is_unstarted() && self.has_same_backup(node)
    }

    fn has_same_backup(&self, node: &Description) -> bool {
        let contents_of = |node: &Description| node.lineage()?.contents.clone();
        let contents = contents_of(&self.own).zip(contents_of(node));
        self.is_restored()
            && node.source() == self.own.source()
            && contents.is_none_or(|(own, theirs)| own == theirs)
    }

    /// Returns whether `node` serves the same backup, and this node was not restored over one of its
    /// members in order to undo its writes.
    fn may_join(&self, node: &Description) -> bool {
        let Some(view) = node.view().filter(|view| view.leader.is_some()) else { return false };
        let mut own_answers = self.related().filter(|(_, node)| node.process == self.own.process);
        let replaces_member = own_answers.any(|(address, _)| {
            let mut members = view.membership.members();
            members
                .any(|member| has_address(member, address) && !member.keys.contains(&self.own.key))
        });
        self.has_same_backup(node) && !replaces_member
    }
}
