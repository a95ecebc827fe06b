#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Member, Membership};
use paxos_core::sim::Rng;

use super::*;
use crate::service::message::Standing;
use crate::service::profile::{Origin, Outage};

const MINUTE: Millis = 60_000;
const NOW: Millis = 1000 * MINUTE;

/// Returns the leader of a cluster with a voter at each host, founded `age` minutes ago.
fn leader(cluster: u8, hosts: &str, age: Millis, source: Source) -> Description {
    let peers: Vec<_> = hosts.chars().map(|host| format!("{host}:1")).collect();
    let voters = peers.iter().zip(1..).map(|(address, id)| Member {
        addresses: vec![address.clone()],
        ..Member::new(ReplicaId::new(id))
    });
    let replica = ReplicaId::new(1);
    let view = View {
        cluster: ClusterId::new(cluster.into()),
        replica,
        membership: Membership::majority(voters.collect()).unwrap(),
        leader: Some(replica),
    };

    let started_at = NOW - age * MINUTE;
    let origin = Some(Origin { founded_at: started_at, source });
    Description {
        process: cluster.into(),
        key: [cluster; 32],
        codec: "cbor".into(),
        is_host: false,
        standing: Standing::Member(view),
        profile: Some(Profile { peers, now: NOW, started_at, origin, ..Profile::default() }),
    }
}

fn with(mut node: Description, change: impl FnOnce(&mut Profile)) -> Description {
    change(node.profile.as_mut().unwrap());
    node
}

fn after_outage(node: Description, minutes: Millis) -> Description {
    with(node, |profile| {
        profile.started_at = NOW;
        profile.outage = Outage { from: NOW - minutes * MINUTE, until: NOW };
    })
}

fn who_stops(first: &Description, second: &Description) -> [bool; 2] {
    [lost_to(first, second, "").is_some(), lost_to(second, first, "").is_some()]
}

#[test]
fn newcomer_stops_whatever_its_size_source_or_clock() {
    let established = leader(2, "a", 500, Source::Empty);
    let slow_clock = with(leader(1, "abc", 1000, Source::Empty), |profile| profile.now = MINUTE);
    let recovered = leader(1, "a", 1, Source::Survivor);
    for newcomer in [leader(1, "abc", 1, Source::Empty), slow_clock, recovered] {
        assert_eq!(who_stops(&established, &newcomer), [false, true]);
    }

    // A power failure, after which one node boots first and without its volume.
    let restarted = after_outage(leader(2, "abc", 500, Source::Empty), 100);
    assert_eq!(who_stops(&restarted, &leader(1, "a", 5, Source::Empty)), [false, true]);
    // A copy for a drill, at other addresses.
    let drill =
        with(leader(1, "x", 90, Source::Survivor), |profile| profile.peers.push("a:1".into()));
    assert_eq!(who_stops(&restarted, &drill), [false, true]);
}

#[test]
fn older_cluster_stops_if_it_returns_to_its_replacement() {
    let returned = after_outage(leader(1, "abc", 500, Source::Empty), 100);
    for replacement in [leader(2, "a", 1, Source::Survivor), leader(2, "a", 90, Source::Empty)] {
        assert_eq!(who_stops(&returned, &replacement), [true, false]);
    }

    let stray = after_outage(leader(1, "x", 500, Source::Empty), 1);
    let stray = with(stray, |profile| profile.peers = ["a:1", "b:1", "c:1"].map(Into::into).into());
    assert_eq!(who_stops(&stray, &leader(2, "abc", 5, Source::Empty)), [true, false]);
}

#[test]
fn cluster_without_a_leader_or_with_another_name_stops_nobody() {
    let younger = leader(2, "abc", 1, Source::Empty);
    let mut leaderless = leader(1, "abc", 500, Source::Empty);
    if let Standing::Member(view) = &mut leaderless.standing {
        view.leader = None;
    }
    assert_eq!(who_stops(&leaderless, &younger), [false, false]);

    let named = |node, name: &str| with(node, |profile| profile.names.cluster = Some(name.into()));
    let older = named(leader(1, "abc", 500, Source::Empty), "production");
    assert_eq!(who_stops(&older, &named(younger, "staging")), [false, false]);
}

#[test]
fn outdated_entry_in_the_peers_neither_stops_nor_delays_a_separate_cluster() {
    let older =
        with(leader(1, "abc", 500, Source::Empty), |profile| profile.peers[2] = "x:1".into());

    assert_eq!(who_stops(&older, &leader(2, "xyz", 5, Source::Empty)), [false, false]);
    assert!(is_outdated_contact(&older, &["x:1".to_owned()]));
    assert!(!is_outdated_contact(&older, &["a:1".to_owned()]));
}

#[test]
fn earlier_release_prevails_only_with_more_voters() {
    let released = |hosts| Description { profile: None, ..leader(1, hosts, 1, Source::Empty) };

    assert!(lost_to(&leader(2, "a", 1, Source::Empty), &released("abc"), "").is_some());
    assert!(lost_to(&leader(2, "abc", 1, Source::Empty), &released("a"), "").is_none());
    assert!(lost_to(&leader(2, "a", 1, Source::Survivor), &released("abc"), "").is_none());
}

#[test]
fn exactly_one_of_two_related_leaders_stops() {
    let mut rng = Rng::new(1);
    let mut random = |cluster| {
        let mut pick = |count| rng.below(count) as usize;
        let hosts = ["a", "abc", "cde", "x"][pick(4)];
        let source = [Source::Empty, Source::Survivor][pick(2)];
        let node = leader(cluster, hosts, [1, 90, 500][pick(3)], source);
        with(after_outage(node, [0, 5, 100][pick(3)]), |profile| {
            profile.now += [0, 3000, -700 * MINUTE][pick(3)];
            profile.origin = profile.origin.filter(|_| pick(4) > 0);
            profile.peers.extend((pick(2) == 0).then(|| "c:1".to_owned()));
        })
    };

    for _ in 0..5000 {
        let pair = [random(1), random(2)];
        let [first, second] = who_stops(&pair[0], &pair[1]);
        let [one, other] = pair.each_ref().map(|node| Side::of(node).unwrap());
        assert!(!(first && second), "{pair:?}");
        assert_ne!(first || second, one.is_separate_from(other), "{pair:?}");
    }
}
