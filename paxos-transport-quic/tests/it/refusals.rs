//! Misconfigured peers: both sides report the problem.

use std::time::Duration;

use paxos_core::ids::ClusterId;
use paxos_core::membership::Member;
use paxos_core::port::Transport as _;

use super::support::{self, Host, KEYS, Seat, id, life, membership};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_that_lead_to_another_replica_are_noticed() {
    let mut seats = [Seat::new(1), Seat::new(2), Seat::new(3)];
    // Replica 1 has replica 2's address configured for replica 3.
    let swapped =
        Member { addresses: seats[1].member.addresses.clone(), ..seats[2].member.clone() };
    let view = membership(vec![seats[0].member.clone(), seats[1].member.clone(), swapped]);
    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let mut one = Host::start(seats[0].options(&view), life(1));
    let _two = Host::start(seats[1].options(&members), life(1));
    let part = if KEYS {
        "its key belongs to replica 2, not replica 3"
    } else {
        "it dialled replica 3, but this is replica 2"
    };
    let (peer, _) = one.refused(part).await;
    assert_eq!(peer, Some(id(3)));
    one.up(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_of_another_cluster_is_refused_on_both_sides() {
    let (mut seats, members) = support::seats(2);
    let mut one = Host::start(seats[0].options(&members), life(1));
    let mut format = support::format(id(2), &members);
    format.cluster = ClusterId::new(0xbad);
    let mut two = Host::start(seats[1].options_for(&format), life(1));
    for (host, peer) in [(&mut one, 2), (&mut two, 1)] {
        let (from, reason) = host.refused("wrong cluster").await;
        assert_eq!(from, Some(id(peer)));
        assert!(reason.contains(&ClusterId::new(0xbad).to_string()), "{reason}");
        assert!(reason.contains(&support::CLUSTER.to_string()), "{reason}");
        host.no_up().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_refusal_is_counted_each_time_and_reported_once() {
    let (mut seats, members) = support::seats(2);
    let mut one = Host::start(seats[0].options(&members), life(1));
    let mut format = support::format(id(2), &members);
    format.cluster = ClusterId::new(0xbad);
    let two = Host::start(seats[1].options_for(&format), life(1));
    support::eventually("several refusals", || {
        one.transport.counters().handshakes_refused >= 6
            && two.transport.counters().handshakes_refused >= 6
    })
    .await;
    let events = one.all_within(Duration::from_millis(20)).await;
    // At most one event as listener and one as dialler.
    assert!((1..=2).contains(&events.len()), "{events:?}");
}
