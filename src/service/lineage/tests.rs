//! The decisions about other clusters. A letter stands for a host.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::ids::{ClusterId, ReplicaId, Slot};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::sim::Rng;

use crate::base::floor::{ROUND_FLOOR_MIN, next_round_floor};
use crate::service::lineage::first_start::{FirstStart, Inquiry, Wait, sighting_of_caller};
use crate::service::lineage::verdict::Verdict::{self, Continue, Obey, Refuse, Yield};
use crate::service::lineage::verdict::{is_outdated_contact, judge};
use crate::service::protocol::description::{Description, NodeState, Round, View};
use crate::service::protocol::orders::{Lineage, Order, Sighting};
use crate::service::protocol::profile::{Origin, Profile, Source};

const OLD: ClusterId = ClusterId::new(1);
const BACKUP: Source = Source::Backup { cluster: OLD, last: Slot::new(7) };

fn addresses(hosts: &str) -> Vec<String> {
    hosts.chars().map(|host| format!("{host}:1")).collect()
}

/// A cluster that was founded at the time of its id. The first host that is up leads.
#[derive(Clone, Debug)]
struct Cluster {
    id: u8,
    voters: &'static str,
    up: String,
    peers: &'static str,
    source: Source,
    orders: Vec<Order>,
    starters: Option<usize>,
}

impl Cluster {
    fn founded(id: u8, voters: &'static str, up: &str, peers: &'static str) -> Self {
        Self {
            id,
            voters,
            up: up.to_owned(),
            peers,
            source: Source::Empty,
            orders: Vec::new(),
            starters: None,
        }
    }

    fn old(up: &str) -> Self {
        Self::founded(1, "abc", up, "abc")
    }

    /// Recovered from the old cluster's member at `a`.
    fn recovered(id: u8, voters: &'static str, peers: &'static str) -> Self {
        let orders = vec![Order::recovery(OLD, ReplicaId::new(1))];
        Self { source: Source::Survivor, orders, ..Self::founded(id, voters, voters, peers) }
    }

    fn restored(id: u8, voters: &'static str, peers: &'static str) -> Self {
        let orders = vec![Order::restore(OLD)];
        Self { source: BACKUP, orders, ..Self::founded(id, voters, voters, peers) }
    }

    fn node(&self, host: char) -> Description {
        let id_of = |host| ReplicaId::new(self.voters.find(host).unwrap() as u16 + 1);
        let voters = self.voters.chars().zip(addresses(self.voters));
        let voters =
            voters.map(|(host, at)| Member { addresses: vec![at], ..Member::new(id_of(host)) });
        let cluster = ClusterId::new(self.id.into());
        let has_quorum = self.up.len() * 2 > self.voters.len();
        let view = View {
            cluster,
            replica: id_of(host),
            membership: Membership::majority(voters.collect()).unwrap(),
            leader: self.up.chars().next().filter(|_| has_quorum).map(id_of),
        };

        let orders = self.orders.clone();
        let profile = Profile {
            peers: addresses(self.peers),
            origin: Some(Origin { founded_at: self.id.into(), source: self.source }),
            connected: self.up.chars().map(id_of).collect(),
            lineage: Some(Lineage {
                cluster: Some(cluster),
                orders,
                starters: self.starters,
                ..Lineage::default()
            }),
            ..Profile::default()
        };
        let mut key = [self.id; 32];
        key[0] = host as u8;
        Description {
            process: u64::from(self.id) << 8 | u64::from(host),
            key,
            codec: "cbor".into(),
            is_host: false,
            node_state: NodeState::Member(view),
            profile: Some(profile),
        }
    }

    fn first(&self) -> Description {
        self.node(self.up.chars().next().unwrap())
    }

    fn answers(&self) -> Round {
        addresses(&self.up).into_iter().zip(self.up.chars().map(|at| Ok(self.node(at)))).collect()
    }

    fn judges(&self, other: &Self, round: &Round) -> Verdict {
        judge(&self.first(), &other.first(), round, &addresses(self.peers))
    }
}

/// Returns the verdicts of two clusters on one network.
fn meet(one: &Cluster, other: &Cluster) -> [Verdict; 2] {
    let round = one.answers().into_iter().chain(other.answers()).collect();
    [one.judges(other, &round), other.judges(one, &round)]
}

#[test]
fn recovery_binds_only_in_the_place_of_a_survivor_that_is_gone() {
    let recovered = Cluster::recovered(2, "a", "abc");
    assert_eq!(meet(&Cluster::old("bc"), &recovered), [Obey, Continue]);
    assert_eq!(meet(&Cluster::old("c"), &recovered), [Obey, Continue]);

    // After a pause, the old leader still believes that the survivor is connected.
    let resumed = Cluster::old("bca");
    assert_eq!(recovered.judges(&resumed, &Cluster::old("bc").answers()), Continue);

    let shared_name = Cluster::founded(1, "abc", "bc", "bcx");
    assert_eq!(meet(&shared_name, &Cluster::recovered(2, "x", "bcx")), [Obey, Continue]);
    assert_eq!(meet(&Cluster::old("bc"), &Cluster::recovered(2, "x", "abc")), [Continue, Refuse]);
    assert_eq!(meet(&Cluster::old("ba"), &Cluster::recovered(2, "c", "abc")), [Continue, Refuse]);

    let cancelled = Cluster { orders: vec![Order::recovery(OLD, ReplicaId::new(9))], ..recovered };
    assert_eq!(meet(&Cluster::old("bc"), &cancelled), [Continue, Refuse]);
}

#[test]
fn restore_binds_from_the_place_of_any_voter() {
    for restored in [("ab", "abc"), ("a", "a"), ("axy", "axy")] {
        let restored = Cluster::restored(2, restored.0, restored.1);
        assert_eq!(meet(&Cluster::old("c"), &restored), [Obey, Continue]);
    }

    let grown = Cluster::founded(1, "abcde", "cde", "abc");
    assert_eq!(meet(&grown, &Cluster::restored(2, "ab", "abc")), [Obey, Continue]);
    let shared_name = Cluster::founded(1, "abc", "bc", "bcx");
    assert_eq!(meet(&shared_name, &Cluster::restored(2, "x", "bcx")), [Obey, Continue]);
}

#[test]
fn restore_binds_in_the_place_of_a_voter_that_a_standby_has_replaced() {
    let old = Cluster::founded(1, "bcd", "bcd", "bc");
    let restored = Cluster::restored(2, "axy", "axy");
    let round = old.answers().into_iter().chain(restored.answers()).collect();

    let mut leader = old.first();
    let view = leader.view().unwrap().clone();
    let demoted = Member { addresses: addresses("a"), ..Member::new(ReplicaId::new(9)) };
    let membership = view.membership.changed(Change::AddObserver(demoted)).unwrap();
    leader.node_state = NodeState::Member(View { membership, ..view });

    // A drill on a machine that never voted stops nothing.
    for (old_voters, verdict) in [("abc", Obey), ("bcd", Continue)] {
        let mut rival = restored.first();
        lineage_of(&mut rival).old_voters = addresses(old_voters);
        assert_eq!(judge(&leader, &rival, &round, &addresses("bc")), verdict);
    }
}

#[test]
fn restored_member_stops_for_the_old_cluster_only_on_an_order() {
    let lineage = Lineage { orders: vec![Order::restore(OLD)], ..Lineage::default() };
    assert!(lineage.overrules_concession(OLD, false));
    assert!(!lineage.overrules_concession(OLD, true));
    assert!(!lineage.overrules_concession(ClusterId::new(9), false));
}

#[test]
fn restore_at_other_addresses_refuses_requests_while_it_meets_the_old_cluster() {
    for peers in ["x", "abc"] {
        let restored = Cluster::restored(2, "x", peers);
        assert_eq!(meet(&Cluster::old("abc"), &restored), [Continue, Refuse]);
        assert_eq!(meet(&Cluster::old("a"), &restored), [Continue, Continue]);
    }
}

#[test]
fn restore_binds_a_majority_only_with_as_many_nodes_or_from_an_earlier_release() {
    let restored = |starters| Cluster { starters, ..Cluster::restored(2, "a", "a") };
    assert_eq!(meet(&Cluster::old("bc"), &restored(Some(1))), [Continue, Refuse]);
    assert_eq!(meet(&Cluster::old("bc"), &restored(Some(2))), [Obey, Continue]);
    assert_eq!(meet(&Cluster::old("bc"), &restored(None)), [Obey, Continue]);

    let pair = Cluster::founded(1, "ab", "b", "ab");
    assert_eq!(meet(&pair, &restored(Some(1))), [Obey, Continue]);
}

#[test]
fn drill_with_the_same_host_names_stops_nothing() {
    let ordered = Lineage { orders: vec![Order::explicit(OLD, Vec::new())], ..Lineage::default() };
    let inherited = ordered.inherited_by(ClusterId::new(2)).orders;

    for production in [Cluster::old("abc"), Cluster::old("bc"), Cluster::founded(1, "a", "a", "a")]
    {
        for voters in ["a", "abc", "abcde"] {
            let restored = Cluster::restored(2, voters, "abc");
            let unnamed = Cluster { orders: Vec::new(), ..restored.clone() };
            let copy = Cluster { orders: inherited.clone(), ..restored.clone() };
            for drill in [restored, unnamed, copy, Cluster::recovered(2, voters, "abc")] {
                assert_eq!(production.judges(&drill, &production.answers()), Continue, "{drill:?}");
            }
        }
    }
}

#[test]
fn explicit_order_binds_anywhere_unless_it_is_mutual() {
    let naming = |id| vec![Order::explicit(ClusterId::new(id), Vec::new())];
    let fresh = Cluster { orders: naming(1), ..Cluster::founded(2, "x", "x", "abc") };
    assert_eq!(meet(&Cluster::old("abc"), &fresh), [Obey, Continue]);

    let mutual = Cluster { orders: naming(2), ..Cluster::old("abc") };
    assert_eq!(meet(&mutual, &fresh), [Refuse, Refuse]);
}

#[test]
fn equal_clusters_are_decided_by_age_only_if_both_were_founded_empty() {
    let founded = |id, host| Cluster::founded(id, host, host, "abc");
    assert_eq!(meet(&founded(2, "a"), &founded(3, "b")), [Continue, Yield]);

    let recovered = |id, host| Cluster::recovered(id, host, "abc");
    assert_eq!(meet(&recovered(2, "a"), &recovered(3, "b")), [Refuse, Refuse]);

    let neighbour = Cluster::founded(2, "axy", "axy", "axy");
    assert_eq!(meet(&Cluster::old("bc"), &neighbour), [Continue, Continue]);
}

#[test]
fn two_clusters_never_both_stop_and_none_yields_to_a_smaller_one() {
    const HOSTS: [&str; 7] = ["a", "b", "ab", "abc", "cde", "abcde", "x"];
    let mut rng = Rng::new(1);
    let mut pick = |count| rng.below(count) as usize;
    let mut stops = 0;

    for _ in 0..5000 {
        let voters = HOSTS[pick(7)];
        let peers = HOSTS[pick(7)];
        let new = match pick(3) {
            0 => Cluster::founded(2, voters, voters, peers),
            1 => Cluster::recovered(2, voters, peers),
            _ => Cluster::restored(2, voters, peers),
        };
        let mut old = Cluster::founded(1, HOSTS[pick(7)], "", HOSTS[pick(7)]);
        old.up = old.voters.chars().filter(|host| !voters.contains(*host) && pick(5) > 0).collect();
        if old.up.is_empty() {
            continue;
        }

        let verdicts = meet(&old, &new);
        let stopping = verdicts.iter().filter(|verdict| matches!(verdict, Obey | Yield)).count();
        assert!(stopping == 0 || verdicts.contains(&Continue), "{verdicts:?} {old:?} {new:?}");
        assert!(verdicts[0] != Yield || old.voters.len() < voters.len(), "{old:?} {new:?}");
        assert!(verdicts[1] != Yield || voters.len() <= old.voters.len(), "{old:?} {new:?}");
        if new.source == BACKUP {
            let is_in_place = old.voters.chars().any(|host| voters.contains(host));
            assert!(matches!(verdicts[1], Continue | Refuse), "{old:?} {new:?}");
            assert!(!is_in_place || verdicts == [Obey, Continue], "{old:?} {new:?}");
        }
        stops += stopping;
    }
    assert!(stops > 500, "only {stops} meetings ended a cluster");
}

#[test]
fn outdated_entry_in_the_peers_neither_stops_nor_delays_a_separate_cluster() {
    let older = Cluster::founded(1, "abc", "abc", "abx");

    assert_eq!(meet(&older, &Cluster::founded(2, "xyz", "xyz", "xyz")), [Continue, Continue]);
    assert!(is_outdated_contact(&older.first(), &addresses("x")));
    assert!(!is_outdated_contact(&older.first(), &addresses("a")));
}

fn lineage_of(node: &mut Description) -> &mut Lineage {
    node.profile.as_mut().unwrap().lineage.as_mut().unwrap()
}

fn unstarted(cluster: &Cluster) -> Description {
    let mut node = cluster.first();
    node.profile.as_mut().unwrap().is_unstarted = true;
    node.node_state = NodeState::Member(View { leader: None, ..node.view().unwrap().clone() });
    node
}

fn restored(id: u8, host: &'static str) -> Description {
    unstarted(&Cluster::restored(id, host, "abc"))
}

fn empty(host: &'static str) -> Description {
    let node_state = NodeState::Empty { founders: Vec::new(), has_waited: true, contact: None };
    Description { node_state, ..Cluster::founded(0, host, host, "abc").first() }
}

/// Runs one round of `own`, in which `others` answer and record it.
fn inquire(own: &mut Description, others: &mut [&mut Description]) -> Result<FirstStart, Wait> {
    let address_of = |node: &Description| format!("{}:1", char::from(node.key[0]));
    let mut round = Round::from([(address_of(own), Ok(own.clone()))]);
    for other in others {
        if let Some(sighting) = sighting_of_caller(other, &address_of(own), own) {
            lineage_of(other).see(sighting);
        }
        round.insert(address_of(other), Ok(other.clone()));
    }

    let earlier = lineage_of(own).seen.iter().map(Sighting::id).collect();
    let listed = addresses("abc");
    let inquiry = Inquiry { own: own.clone(), round, listed, expected_peers: 0, earlier };
    inquiry.record(lineage_of(own));
    inquiry.decide(lineage_of(own))
}

fn waits_for_data(decision: &Result<FirstStart, Wait>) -> bool {
    matches!(decision, Err(Wait::OtherData { .. }))
}

#[test]
fn two_restores_that_cannot_meet_do_not_both_count_one_peer() {
    let mut witness = empty("b");
    let mut first = restored(3, "a");
    assert!(matches!(inquire(&mut first, &mut []), Err(Wait::Majority { agreeing: 1, .. })));
    assert_eq!(inquire(&mut first, &mut [&mut witness]), Ok(FirstStart::Run));

    let mut second = restored(2, "c");
    assert!(waits_for_data(&inquire(&mut second, &mut [&mut witness])));
    let mut started = Cluster::restored(3, "a", "abc").first();
    assert_eq!(
        inquire(&mut second, &mut [&mut started]),
        Ok(FirstStart::Join { address: "a:1".to_owned() })
    );
}

#[test]
fn of_two_restores_that_meet_one_starts_and_only_with_equal_backups() {
    let mut first = restored(2, "a");
    let mut second = restored(3, "b");
    assert_eq!(inquire(&mut first, &mut [&mut second]), Ok(FirstStart::Run));
    assert!(waits_for_data(&inquire(&mut second, &mut [&mut empty("c")])));
    assert!(matches!(inquire(&mut second, &mut [&mut first]), Err(Wait::Sibling { .. })));

    lineage_of(&mut first).contents = Some("0.backup".to_owned());
    lineage_of(&mut second).contents = Some("7.backup".to_owned());
    assert!(waits_for_data(&inquire(&mut first, &mut [&mut second])));
    assert!(waits_for_data(&inquire(&mut second, &mut [&mut first])));
}

#[test]
fn second_restore_waits_until_each_node_that_it_saw_answers_without_its_data() {
    let mut own = restored(3, "a");
    let mut member = Cluster::restored(2, "abc", "abc").node('b');
    assert!(waits_for_data(&inquire(&mut own, &mut [&mut member])));
    assert!(waits_for_data(&inquire(&mut own, &mut [&mut empty("c")])));

    assert_eq!(inquire(&mut own, &mut [&mut empty("b")]), Ok(FirstStart::Run));
    assert!(own.order_for(ClusterId::new(2)).is_some());
}

#[test]
fn restore_waits_for_a_listed_old_voter_unless_it_starts_in_the_place_of_another() {
    let decide = |old_voters| {
        let mut own = restored(2, "a");
        lineage_of(&mut own).old_voters = addresses(old_voters);
        inquire(&mut own, &mut [&mut empty("b")])
    };

    for old_voters in ["cde", "abcde"] {
        let wait = Wait::OldVoters { silent: addresses("cde"), replaced: OLD };
        assert_eq!(decide(old_voters), Err(wait));
    }
    for old_voters in ["acd", "bcd", "xyz", ""] {
        assert_eq!(decide(old_voters), Ok(FirstStart::Run));
    }
}

#[test]
fn recovered_node_waits_only_for_an_old_quorum_that_does_not_need_it() {
    let mut own = unstarted(&Cluster::recovered(2, "a", "abc"));
    for up in ["b", "ba"] {
        assert_eq!(inquire(&mut own, &mut [&mut Cluster::old(up).first()]), Ok(FirstStart::Run));
    }

    assert!(waits_for_data(&inquire(&mut own, &mut [&mut Cluster::old("bc").first()])));
    assert!(waits_for_data(&inquire(&mut own, &mut [&mut Cluster::old("c").first()])));
    assert!(waits_for_data(&inquire(&mut own, &mut [&mut empty("b")])));
}

#[test]
fn floors_rise_with_the_clock_and_despite_a_wrong_one() {
    const YEAR_2060: i64 = 2_840_140_800_000;
    let floor = next_round_floor(0, YEAR_2060);
    assert!(floor << 16 < 1 << 53);
    assert_eq!(next_round_floor(floor, YEAR_2060 + 5000), floor + 500);
    assert_eq!(next_round_floor(floor, YEAR_2060), floor + 100);

    assert_eq!(next_round_floor(floor, 0), floor + ROUND_FLOOR_MIN);
    assert_eq!(next_round_floor(0, 0), ROUND_FLOOR_MIN);
    assert!(next_round_floor(0, i64::MAX) < 1 << 47);
}
