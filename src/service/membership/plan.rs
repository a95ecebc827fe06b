//! Decides, without I/O, what an empty node does next: found a cluster, join one, or wait.
//!
//! docs/protocol.md §20 states the rules and why they are safe.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::{KeyPin, Member, Membership};
use paxos_core::port::Format;
use paxos_transport_quic::listen_address;
use ring::digest::{Context, SHA256};

use crate::base::problem::Problem;
use crate::service::protocol::addresses::{Spelling, are_same, canonical, has_address};
use crate::service::protocol::description::{Description, NodeState, Round, View, answers};
use crate::service::protocol::profile::Profile;
use crate::service::protocol::waiting::Waiting;

pub(super) const QUORUM_LOST: &str = "quorum_lost";
pub(super) const REMOVED: &str = "removed";

/// An empty node's next step.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    /// Probe again at once.
    Probe,
    /// Probe again after a pause. Holds the reason, for the log.
    Wait(Waiting),
    /// Probe again after a pause: all founders agree, but one has only just started (rule J6).
    Delay,
    /// Ask the leader, at the first address, to add this node with the second.
    Join { leader: String, address: String },
    /// Create the replica.
    Format(Format),
    /// Give up: the cluster uses this other codec.
    WrongCodec(String),
}

fn wait(name: &'static str, text: String) -> Step {
    Step::Wait(Waiting::new(name, text))
}

/// An empty node's settings, and its memory from one round to the next.
#[derive(Clone, Debug)]
pub(crate) struct Planner {
    process: u64,
    key: KeyPin,
    codec: String,
    profile: Profile,
    /// The resolved peers, sorted.
    founders: Vec<String>,
    /// The fewest peers with which to found a cluster.
    expected_peers: usize,
    listen: String,
    advertise: Option<String>,
    spelling: Spelling,
    /// The addresses of the members that the last round named.
    members: BTreeSet<String>,
    /// The cluster that the previous round would have founded.
    proposed: Option<Format>,
}

impl Planner {
    pub(crate) fn new(
        own: &Description,
        listen: &str,
        advertise: Option<&str>,
        spelling: Spelling,
    ) -> Self {
        let NodeState::Empty { founders, .. } = &own.node_state else {
            unreachable!("only an empty node plans");
        };

        Self {
            process: own.process,
            key: own.key,
            codec: own.codec.clone(),
            profile: own.profile.clone().unwrap_or_default(),
            founders: founders.clone(),
            expected_peers: 0,
            listen: spelling.spell(listen),
            advertise: advertise.map(|address| spelling.spell(address)),
            spelling,
            members: BTreeSet::new(),
            proposed: None,
        }
    }

    /// Sets the peers for the next round, and how many of them founding needs.
    pub(super) fn set_peers(&mut self, resolved: Vec<String>, expected: usize) {
        self.founders = resolved;
        self.expected_peers = expected;
    }

    /// Returns the address that is this node's by configuration.
    pub(super) fn advertised(&self) -> Option<&str> {
        self.advertise.as_deref()
    }

    /// Returns the addresses to probe in the next round.
    pub(crate) fn addresses(&self) -> BTreeSet<String> {
        self.founders.iter().chain(&self.members).cloned().collect()
    }

    /// Decides the next step. The probes of `round` must have started after the previous call.
    pub(crate) fn step(&mut self, round: &Round) -> Step {
        let proposed = self.proposed.take();
        let members: Vec<_> = answers(round).filter(|(_, node)| node.view().is_some()).collect();
        if !members.is_empty() {
            return self.toward_cluster(round, &members);
        }

        let is_new = |node: &Description| {
            matches!(node.node_state, NodeState::Empty { has_waited: false, .. })
        };
        match self.propose(round) {
            Ok(_) if answers(round).any(|(_, node)| is_new(node)) => Step::Delay,
            // One round is not enough: a peer may have joined a cluster, or been replaced, since it
            // answered (J1).
            Ok(format) if proposed.as_ref() == Some(&format) => Step::Format(format),
            Ok(format) => {
                self.proposed = Some(format);
                Step::Probe
            }
            Err(reason) => wait("cannot_found", reason),
        }
    }

    /// Returns the cluster that the founders would form, or the reason why they cannot.
    fn propose(&self, round: &Round) -> Result<Format, String> {
        if self.profile.only_joins {
            return Err(format!(
                "this node may not found a cluster (see `founding`), and no peer is a member{}",
                failures(round)
            ));
        }
        if self.founders.len() < self.expected_peers {
            return Err(format!(
                "`expected_peers` is {}, but the peers resolve only to {}",
                self.expected_peers,
                self.founders.join(",")
            ));
        }

        let mut founders: Vec<(&String, KeyPin)> = Vec::new();
        let mut obstacles = Vec::new();
        for address in &self.founders {
            match self.founder(address, round, &founders) {
                Ok(key) => founders.push((address, key)),
                Err(reason) => obstacles.push(format!("{address}: {reason}")),
            }
        }
        if !obstacles.is_empty() {
            return Err(format!(
                "{}. This node must reach a member to join a cluster, or all listed peers to found one",
                obstacles.join("; ")
            ));
        }
        let is_own = |(address, _): &(&String, _)| self.is_own(round, address);
        let index = founders.iter().position(is_own).ok_or(
            "this node is not among the listed peers, so it joins once they have founded a cluster",
        )?;
        let id = |index: usize| ReplicaId::new(index as u16 + 1);
        // All founders must store the same membership, even if they write a name in different ways.
        let is_spelled_alike =
            self.founders.iter().all(|address| self.spells_alike(round, address));
        let member = |(index, (address, key)): (usize, &(&String, KeyPin))| Member {
            id: id(index),
            addresses: vec![if is_spelled_alike { (*address).clone() } else { canonical(address) }],
            keys: vec![*key],
        };
        let membership = Membership::majority(founders.iter().enumerate().map(member).collect());
        let membership = membership.map_err(|error| error.to_string())?;
        let cluster = cluster_of(&founders);
        let group = GroupId::default();
        Ok(Format { cluster, group, replica: id(index), membership })
    }

    /// Returns whether the node at `address` writes the list of peers exactly as this one does.
    fn spells_alike(&self, round: &Round, address: &str) -> bool {
        let profile = round.get(address).and_then(|node| node.as_ref().ok()?.profile.as_ref());
        profile.is_some_and(|profile| profile.peers == self.profile.peers)
    }

    /// Returns a founder's key if it agrees to found, or else the obstacle.
    fn founder(
        &self,
        address: &str,
        round: &Round,
        others: &[(&String, KeyPin)],
    ) -> Result<KeyPin, String> {
        let node = round.get(address).ok_or("it was not asked")?.as_ref()?;
        let NodeState::Empty { founders, contact, .. } = &node.node_state else {
            unreachable!("a round with a member founds nothing");
        };

        if let Some(evidence) = node.profile.as_ref().and_then(|own| own.evidence.as_ref()) {
            Err(evidence.escape_debug().to_string())
        } else if let Some((other, _)) = others.iter().find(|(_, key)| *key == node.key) {
            Err(format!("it is the same node as {other}, or a copy of its directory"))
        } else if !are_same(founders, &self.founders) {
            Err(format!("its list of peers differs: {}", founders.join(",").escape_debug()))
        } else if node.codec != self.codec {
            Err(format!("its codec differs: {:?}", node.codec))
        } else if let Some(difference) = self.name_difference(node) {
            Err(difference)
        } else if node.profile.as_ref().is_some_and(|profile| profile.only_joins) {
            Err("its settings forbid founding".to_owned())
        } else if let Some(contact) = contact {
            Err(format!(
                "a member of an existing cluster contacted it from {}. Start that member if it is \
                 down; if its data is obsolete, restart {address} to found a new, empty cluster",
                contact.escape_debug()
            ))
        } else {
            Ok(node.key)
        }
    }

    /// Decides how to become a member of the cluster that `members` belong to.
    fn toward_cluster(&mut self, round: &Round, members: &[(&String, &Description)]) -> Step {
        let views = || {
            members
                .iter()
                .filter_map(|(member_address, node)| Some((*member_address, node.view()?)))
        };
        let (member_address, newest) =
            views().max_by_key(|(_, view)| view.membership.epoch()).expect("there is a member");
        if let Some((other_address, other)) =
            views().find(|(_, view)| view.cluster != newest.cluster)
        {
            return wait(
                "several_clusters",
                format!(
                    "the peers belong to different clusters: {member_address} to {}, and {other_address} to {}; correct \
                 the list of peers, or stop the nodes of the cluster that is obsolete",
                    newest.cluster, other.cluster
                ),
            );
        }
        if let Some((_, node)) = members.iter().find(|(_, node)| node.codec != self.codec) {
            return Step::WrongCodec(node.codec.clone());
        }
        let is_copy = |node: &Description| node.key == self.key && node.process != self.process;
        if let Some((member_address, _)) = answers(round).find(|(_, node)| is_copy(node)) {
            return wait(
                "copied_directory",
                format!(
                    "this directory is a copy of the one at {member_address}. It holds a key but no \
                 replica: start this node with a new, empty directory"
                ),
            );
        }
        let membership = &newest.membership;
        // The cluster already counts this key as a member, and joining would add it a second time
        // (J3).
        if let Some(own) = membership.members().find(|member| member.keys.contains(&self.key)) {
            let cluster = newest.cluster;
            let group = GroupId::default();
            let membership = membership.clone();
            return Step::Format(Format { cluster, group, replica: own.id, membership });
        }

        // A name that several nodes share would lead to any of them.
        let is_shared =
            |name: &String| self.profile.peers.contains(name) && !self.founders.contains(name);
        let addresses = newest.addresses().map(|address| self.spelling.spell(address));
        self.members = addresses.filter(|address| !is_shared(address)).collect();
        if !self.members.iter().all(|address| round.contains_key(address)) {
            return Step::Probe;
        }
        if let Err(reason) = self.check_intended(round, members, newest) {
            return wait(
                "other_settings",
                format!("not joining the cluster at {member_address}: {reason}"),
            );
        }

        let leader = views().find(|(_, view)| view.is_leader());
        match (leader, self.own_address(round)) {
            (Some((leader, _)), Ok(address)) => Step::Join { leader: leader.clone(), address },
            (Some(_), Err(reason)) => wait("unknown_address", reason),
            (None, _) => leaderless(newest, round),
        }
    }

    /// Describes a name in which `node` differs. A node that only joins accepts missing names.
    fn name_difference(&self, node: &Description) -> Option<String> {
        let own = &self.profile.names;
        let theirs = &node.profile.as_ref()?.names;
        if self.profile.only_joins { own.contradiction(theirs) } else { own.difference(theirs) }
    }

    /// Checks that this node's settings describe the cluster of `members`. Rule J8.
    fn check_intended(
        &self,
        round: &Round,
        members: &[(&String, &Description)],
        view: &View,
    ) -> Result<(), String> {
        // While a name is being added, only some members have it.
        let named = members.iter().filter(|(_, node)| node.profile.is_some());
        let differences: Option<Vec<_>> =
            named.map(|(_, node)| self.name_difference(node)).collect();
        if let Some(difference) = differences.and_then(|mut all| all.pop()) {
            return Err(difference);
        }

        let view_at = |address: &String| round.get(address)?.as_ref().ok()?.view();
        let others: Vec<_> =
            self.founders.iter().filter(|peer| !self.is_own(round, peer)).collect();
        let live = others.iter().filter(|peer| view_at(peer).is_some()).count();
        let is_listed = |voter: &Member| {
            self.founders.iter().any(|peer| {
                has_address(voter, peer)
                    || view_at(peer).is_some_and(|view| view.replica == voter.id)
            })
        };

        let mut profiles = members.iter().filter_map(|(_, node)| node.profile.as_ref());
        let has_same_peers = profiles.any(|profile| are_same(&profile.peers, &self.profile.peers));
        let lists_only_members = match others[..] {
            [] => self.founders.iter().all(|own| view.has_address(own)),
            _ => others.iter().all(|peer| view.has_address(peer) || view_at(peer).is_some()),
        };
        let lists_all_voters = view.membership.voters().iter().all(is_listed);
        let is_founder = others.len() < self.founders.len() && !self.profile.only_joins;
        let lists_enough_live = if is_founder { live * 2 > others.len() } else { live > 0 };
        if has_same_peers || lists_only_members || lists_all_voters || lists_enough_live {
            return Ok(());
        }

        let addresses: Vec<_> = view.addresses().map(String::as_str).collect();
        Err(format!(
            "its members ({}) contradict this node's peers ({}). To join it, list its members as \
             peers. To found a separate cluster, give each cluster its own `cluster_name`, or use \
             addresses that the other does not know",
            addresses.join(","),
            self.founders.join(",")
        ))
    }

    fn is_own(&self, round: &Round, address: &str) -> bool {
        matches!(round.get(address), Some(Ok(node)) if node.process == self.process)
    }

    /// Returns the address to join with. A member's is preferred, so that the member is replaced.
    fn own_address(&self, round: &Round) -> Result<String, String> {
        let known = self.members.iter().chain(&self.advertise).chain(&self.founders);
        let own: Vec<_> = known.filter(|address| self.is_own(round, address)).collect();
        // A stale DNS record must not make this node replace a member that is only restarting.
        let mut names = own.iter().filter(|address| listen_address(address) != ***address);
        if let Some(first) = names.next()
            && let Some(second) = names.find(|name| *name != first)
        {
            return Err(format!(
                "both {first} and {second} lead to this node: a DNS record is out of date, or the \
                 peers know this node under another name than its settings"
            ));
        }

        if let Some(address) = own.first() {
            return Ok((*address).clone());
        }
        if let Some(address) = &self.advertise {
            return Err(format!("another node answers at {address}: correct `advertise`"));
        }

        let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
        // A name that does not answer may be this node's, with a DNS record that is not there yet.
        let may_be_own = |address: &&String| {
            **address != self.listen
                && address.parse::<SocketAddr>().is_err()
                && port(address) == port(&self.listen)
        };

        let silent = round.iter().filter(|(_, probe)| probe.is_err()).map(|(address, _)| address);
        let doubtful: Vec<_> = silent.filter(may_be_own).map(String::as_str).collect();
        let is_wildcard =
            self.listen.parse().is_ok_and(|socket: SocketAddr| socket.ip().is_unspecified());
        if !is_wildcard && doubtful.is_empty() {
            return Ok(self.listen.clone());
        }

        let unless = match doubtful[..] {
            [] => String::new(),
            _ => format!(", unless it is {}, which does not answer", doubtful.join(" or ")),
        };
        Err(format!(
            "none of the peers' addresses leads to this node{unless}; add its address to the list \
             of peers, or set `advertise` (PAXOS_ADVERTISE)"
        ))
    }
}

/// Derives the cluster id from the founders, so that they compute the same one. Rule J2.
fn cluster_of(founders: &[(&String, KeyPin)]) -> ClusterId {
    let mut hash = Context::new(&SHA256);
    for (address, key) in founders {
        let address = canonical(address);
        hash.update(key);
        hash.update(&(address.len() as u64).to_le_bytes());
        hash.update(address.as_bytes());
    }

    let digest = hash.finish();
    let (first, _) = digest.as_ref().split_first_chunk().expect("SHA-256 yields 32 bytes");
    ClusterId::new(u128::from_le_bytes(*first))
}

/// Returns the voters whose address now leads to an empty node with another key.
fn wiped<'a>(view: &'a View, round: &Round) -> Vec<&'a Member> {
    let is_wiped = |voter: &&Member| {
        let mut nodes = answers(round).filter(|(address, _)| has_address(voter, address));
        nodes.any(|(_, node)| node.view().is_none() && !voter.keys.contains(&node.key))
    };
    view.membership.voters().iter().filter(is_wiped).collect()
}

/// Returns whether the voters that are not empty are too few to elect a leader.
fn has_lost_quorum(view: &View, round: &Round) -> bool {
    let wiped = wiped(view, round);
    let rest = view.membership.voters_where(|id| wiped.iter().all(|voter| voter.id != id));
    let quorums = view.membership.quorums();
    !(quorums.is_prepare_quorum(rest) && quorums.is_accept_quorum(rest))
}

/// Returns a warning if the nodes at the other members' addresses show that this member, whose view
/// is `own`, cannot reconnect without an operator.
pub(super) fn needs_operator(own: &View, round: &Round, dir: &Path) -> Option<Problem> {
    if own.leader.is_none() && has_lost_quorum(own, round) {
        return Some(lost_quorum(own, round, &dir.to_string_lossy()));
    }

    let mut views = answers(round).filter_map(|(address, node)| Some((address, node.view()?)));
    views.find_map(|(address, theirs)| {
        let is_removed = theirs.cluster == own.cluster
            && theirs.membership.epoch() > own.membership.epoch()
            && !theirs.membership.contains(own.replica);
        (own.leader.is_none() && is_removed).then(|| {
            let cause = format!("this node was removed while it was down, as {address} reports");
            let remedy = "keep it running until the others are ready, because the removal may need \
                          its vote. It can then join again with an empty directory";
            Problem::warning(REMOVED, cause, remedy)
        })
    })
}

/// Explains what to do about voters that are empty. `dir` is a member's directory.
fn lost_quorum(view: &View, round: &Round, dir: &str) -> Problem {
    let wiped = wiped(view, round);
    let addresses = wiped.iter().flat_map(|voter| &voter.addresses).map(String::as_str);
    let cause = format!(
        "cluster {} has lost its quorum and serves nothing: {} of its {} voters have an empty \
         directory ({})",
        view.cluster,
        wiped.len(),
        view.voter_count(),
        addresses.collect::<Vec<_>>().join(", ")
    );
    let remedy = format!(
        "to recover, put their directories back. If those are gone, stop a node that still has its \
         data, run `paxosctl recover {dir}` on its directory and start it again. Writes that it \
         lacks are lost. Every other node then joins it with an empty directory; keep the old \
         ones, which may hold those writes"
    );
    Problem::warning(QUORUM_LOST, cause, remedy)
}

/// Explains to an empty node why a cluster has no leader.
fn leaderless(view: &View, round: &Round) -> Step {
    if has_lost_quorum(view, round) {
        return wait(QUORUM_LOST, lost_quorum(view, round, "DIR").to_string());
    }

    let cluster = view.cluster;
    let text =
        format!("cluster {cluster} has no leader that could add this node{}", failures(round));
    wait("no_leader", text)
}

/// Lists the failed probes, each after a semicolon.
fn failures(round: &Round) -> String {
    let failures =
        round.iter().filter_map(|(address, probe)| Some((address, probe.as_ref().err()?)));
    let failures: Vec<_> =
        failures.map(|(address, reason)| format!("; {address}: {reason}")).collect();
    failures.concat()
}

#[cfg(test)]
mod tests;
