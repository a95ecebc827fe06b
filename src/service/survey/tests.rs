//! Compares health with the simulated protocol, for every pattern of broken links.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use paxos_core::ids::{ClientId, ReplicaId, RequestNumber};
use paxos_core::membership::{Member, Membership};
use paxos_core::output::Role;
use paxos_core::sim::{Cluster, Options};
use paxos_core::value::Command;

use super::picture::{self, ANSWER_TIMEOUT, Route};
use super::tolerance::Tolerance;
use super::verdict::{Facts, OtherGroups, Transitions};
use crate::base::links::{Link, LinkTime, Links};
use crate::operations::admin::{ClusterState, Need, Network};

const ROUND_TRIP: Duration = Duration::from_millis(600);

/// The working links between some nodes, with one bit for each pair.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Pattern {
    nodes: u16,
    bits: u32,
}

fn bit(one: ReplicaId, other: ReplicaId) -> u32 {
    let low = one.min(other).number() - 1;
    let high = one.max(other).number() - 1;
    if low == high { 0 } else { 1 << (high * (high - 1) / 2 + low) }
}

impl Pattern {
    fn all(nodes: u16) -> impl Iterator<Item = Self> {
        (0..1 << (nodes * (nodes - 1) / 2)).map(move |bits| Self { nodes, bits })
    }

    fn ids(self) -> impl Iterator<Item = ReplicaId> {
        (1..=self.nodes).map(ReplicaId::new)
    }

    fn pairs(self) -> impl Iterator<Item = (ReplicaId, ReplicaId)> {
        self.ids().flat_map(move |one| self.ids().map(move |other| (one, other)))
    }

    fn links(self, one: ReplicaId, other: ReplicaId) -> bool {
        one == other || self.bits & bit(one, other) != 0
    }

    fn peers(self, of: ReplicaId) -> Vec<ReplicaId> {
        self.ids().filter(|id| *id != of && self.links(of, *id)).collect()
    }

    /// To the others, a node that has stopped is one without links.
    fn without(self, node: ReplicaId) -> Self {
        Self { bits: self.ids().fold(self.bits, |bits, id| bits & !bit(node, id)), ..self }
    }

    fn swapped(self, one: ReplicaId, other: ReplicaId) -> Self {
        let swap = |id| swap(id, one, other);
        let working = self.pairs().filter(|(from, to)| self.links(*from, *to));
        Self { bits: working.fold(0, |bits, (from, to)| bits | bit(swap(from), swap(to))), ..self }
    }

    fn membership(self) -> Membership {
        Membership::majority(self.ids().map(Member::new).collect()).expect("valid voters")
    }

    fn listed_by(self, lists: impl Fn(ReplicaId) -> bool) -> Links {
        let round_trip = Some(LinkTime { settled: ROUND_TRIP / 2, recent: ROUND_TRIP });
        let link = |to| Link { to, round_trip };
        let listing = self.ids().filter(|id| lists(*id));
        listing.map(|id| (id, self.peers(id).into_iter().map(link).collect())).collect()
    }

    /// Breaks the links of real replicas while the node at `place` leads. Returns the place of the
    /// node that commits a command afterwards.
    fn simulate(self, place: ReplicaId) -> Option<ReplicaId> {
        let options = Options::new(self.bits.into(), self.nodes);
        let settling = options.election_timeout() * 4;
        let mut cluster = Cluster::new(Options { codec: false, trace_capacity: None, ..options });
        let leader = |cluster: &Cluster| {
            self.ids().find(|id| cluster.status(*id).is_some_and(|of| of.role == Role::Leader))
        };
        assert!(cluster.run_until_done(settling, |cluster| leader(cluster).is_some()));

        let first = leader(&cluster).expect("just seen");
        let pattern = self.swapped(place, first);
        for (from, to) in self.pairs().filter(|(from, to)| !pattern.links(*from, *to)) {
            cluster.network().cut(from, to);
        }
        cluster.run_for(settling);

        let last = leader(&cluster)?;
        let command = Command::apply(ClientId::new(1), RequestNumber::new(1), Bytes::new());
        let slot = cluster.propose(last, &[command])?.ok()?.slot;
        cluster.run_for(settling / 16);
        assert!(cluster.violation().is_none(), "{self:?}");
        (cluster.status(last)?.committed >= slot).then_some(swap(last, place, first))
    }
}

fn swap(id: ReplicaId, one: ReplicaId, other: ReplicaId) -> ReplicaId {
    match id {
        _ if id == one => other,
        _ if id == other => one,
        _ => id,
    }
}

/// The nodes that end up leading under each pattern, depending on which one led before.
struct Oracle(BTreeMap<Pattern, Vec<ReplicaId>>);

impl Oracle {
    /// Simulates one of the patterns that differ only in the numbering of the nodes.
    fn new(nodes: u16) -> Self {
        let mut known = BTreeMap::new();
        for pattern in Pattern::all(nodes) {
            if known.contains_key(&pattern) {
                continue;
            }
            let leaders: Vec<_> = pattern.ids().filter_map(|id| pattern.simulate(id)).collect();
            assert!(leaders.is_empty() || leaders.len() == usize::from(nodes), "{pattern:?}");

            let mut pending = vec![(pattern, leaders)];
            while let Some((pattern, leaders)) = pending.pop() {
                if known.insert(pattern, leaders.clone()).is_none() {
                    let first = ReplicaId::new(1);
                    pending.extend(pattern.ids().map(|other| {
                        let leaders = leaders.iter().map(|id| swap(*id, first, other));
                        (pattern.swapped(first, other), leaders.collect())
                    }));
                }
            }
        }
        Self(known)
    }

    fn serves(&self, pattern: Pattern) -> bool {
        !self.0[&pattern].is_empty()
    }

    fn tolerates(&self, pattern: Pattern) -> Option<usize> {
        let next = pattern.ids().map(|id| pattern.without(id)).filter(|next| *next != pattern);
        self.serves(pattern).then(|| {
            next.map(|next| self.tolerates(next)).min().flatten().map_or(0, |count| count + 1)
        })
    }
}

/// Checks what a node says in a survey. `answered` are the nodes whose reports it gets.
fn check_survey(oracle: &Oracle, pattern: Pattern, heard: &Links, answered: &[ReplicaId]) {
    let peers: Vec<_> = answered.iter().map(|id| (*id, pattern.peers(*id))).collect();
    let links = picture::completed(heard, peers.iter().map(|(id, peers)| (*id, Some(&peers[..]))));
    let silent: Vec<_> = pattern.ids().filter(|id| !answered.contains(id)).collect();
    let tolerance = Tolerance::of(&pattern.membership(), &links, answered, &silent);
    let tolerated = oracle.tolerates(pattern);
    assert!((tolerance.failures..=tolerance.at_best).contains(&tolerated), "{pattern:?}");

    let is_whole = pattern.pairs().all(|(one, other)| pattern.links(one, other));
    let expected = match tolerated {
        None => ClusterState::Unavailable,
        Some(_) if is_whole => ClusterState::Healthy,
        Some(_) => ClusterState::Degraded,
    };
    for index in 0..usize::from(pattern.nodes) {
        let leader = oracle.0[&pattern].get(index);
        let is_ready = |id: &ReplicaId| leader.is_some_and(|leader| pattern.links(*id, *leader));
        let (ready, unready) = answered.iter().copied().partition(is_ready);
        let facts = Facts {
            links: &links,
            ready,
            unready,
            voting: Vec::new(),
            silent: silent.clone(),
            transitions: Transitions::default(),
            has_leader: leader.is_some_and(|leader| answered.contains(leader)),
            has_warnings: false,
            tolerance,
            groups: OtherGroups::None,
        };

        let (state, summary) = facts.judge();
        if facts.is_uncertain() {
            assert!(!silent.is_empty(), "{pattern:?}");
            assert!(state == expected || summary.contains("cannot tell"), "{pattern:?}: {summary}");
        } else {
            assert_eq!((state, tolerance.failures), (expected, tolerated), "{pattern:?}");
        }
    }
}

#[test]
fn health_agrees_with_the_protocol_for_every_pattern_of_broken_links() {
    for &nodes in testkit::few_or_all(&[3][..], &[3, 5]) {
        let oracle = Oracle::new(nodes);
        for (pattern, own) in Pattern::all(nodes).flat_map(|of| of.ids().map(move |id| (of, id))) {
            let is_linked = |id| pattern.links(own, id);
            let heard = pattern.listed_by(is_linked);
            let answers = |id: &ReplicaId| picture::route(&heard, own, *id).0 != Route::Dial;
            let answered: Vec<_> = pattern.ids().filter(answers).collect();
            check_survey(&oracle, pattern, &heard, &answered);

            let network =
                Network { links: Arc::new(heard), relayed: answered, unready: Vec::new() };
            let is_spare = oracle.serves(pattern.without(own));
            let is_right = match Need::of(own, &pattern.membership(), is_linked, &network) {
                Need::Spare => is_spare,
                Need::ForLinks | Need::ForQuorum => !is_spare,
                // Only a link between two nodes that it does not reach is hidden from it.
                Need::Unknown => pattern.ids().filter(|id| !is_linked(*id)).count() >= 2,
                Need::SpareIfLinked | Need::ForAnswers => false,
            };
            assert!(is_right, "{pattern:?}, asked at {own}");
        }
    }
}

#[test]
fn node_may_stop_with_a_doubt_beside_peers_that_list_no_links() {
    let whole = Pattern { nodes: 3, bits: 0b111 };
    let need = |listing: u16, live: u16| {
        let links = Arc::new(whole.listed_by(|id| id.number() <= listing));
        let network = Network { links, ..Network::default() };
        Need::of(ReplicaId::new(1), &whole.membership(), |id| id.number() <= live, &network)
    };

    let expected = [Need::SpareIfLinked, Need::SpareIfLinked, Need::Spare];
    assert_eq!([0, 1, 2].map(|listing| need(listing, 3)), expected);
    assert_eq!([0, 1, 2].map(|listing| need(listing, 2)), [Need::ForQuorum; 3]);
}

#[test]
fn voter_behind_a_broken_link_counts_only_once_it_has_reported() {
    let [middle, own, far] = [1, 2, 3].map(ReplicaId::new);
    let chain = Pattern { nodes: 3, bits: 0b011 };
    let need = |relayed| {
        let links = Arc::new(chain.listed_by(|id| id != far));
        let network = Network { links, relayed, unready: Vec::new() };
        Need::of(own, &chain.membership(), |id| id == middle, &network)
    };
    assert_eq!([vec![], vec![far]].map(need), [Need::Unknown, Need::Spare]);
}

#[test]
fn survey_dials_only_without_a_usable_link_and_waits_for_the_round_trips() {
    let [middle, own, far] = [1, 2, 3].map(ReplicaId::new);
    let chain = Pattern { nodes: 3, bits: 0b011 };
    let after = |round_trips: u32| ANSWER_TIMEOUT + ROUND_TRIP * round_trips;

    let links = chain.listed_by(|id| id != far);
    assert_eq!(picture::route(&links, own, middle), (Route::Call(middle), after(4)));
    assert_eq!(picture::route(&links, own, far), (Route::Call(middle), after(8)));

    let beside_earlier_release = chain.listed_by(|id| id == own);
    assert_eq!(picture::route(&beside_earlier_release, own, middle), (Route::Dial, after(4)));
    assert_eq!(picture::route(&beside_earlier_release, own, far), (Route::Dial, after(0)));
}
