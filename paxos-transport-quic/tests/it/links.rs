//! Links: one per peer regardless of which side dials, across restarts and membership changes.

use std::time::Duration;

use paxos_core::port::{Lane, Sent, Transport as _, TransportEvent};
use paxos_transport_quic::{Identity, Limits};

use super::support::{self, Host, PATIENCE, Seat, eventually, frame, id, life, membership};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_replicas_link_up_with_each_other() {
    let mut hosts = support::cluster(5, &Limits::default());
    for at in 0..5_u16 {
        for peer in 1..=5 {
            if peer != at + 1 {
                assert_eq!(hosts[usize::from(at)].up(peer).await, life(1));
            }
        }
    }
    assert!(hosts.iter().all(|host| host.handle.links().len() == 4));
}

/// t09: if both sides dial at once and each closes the other's connection, they never link. anemo
/// and aranya use tie-breaks for the same reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t09_dialling_at_once_leaves_exactly_one_link() {
    dial_at_once(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for over a minute"]
async fn t09_many_rounds_of_dialling_at_once_leave_one_link() {
    dial_at_once(27).await;
}

async fn dial_at_once(rounds: usize) {
    for round in 0..rounds {
        let mut hosts = support::cluster(2, &Limits::default());
        hosts[0].up(2).await;
        hosts[1].up(1).await;
        eventually("one connection on each side", || {
            hosts.iter().all(|host| host.handle.connections() == 1)
        })
        .await;
        let [one, other] = [&hosts[0], &hosts[1]].map(|host| host.handle.links());
        assert_eq!(one[0].dialled_by, other[0].dialled_by, "both sides agree");
        for host in &mut hosts {
            let events = host.all_within(Duration::from_millis(5)).await;
            assert!(events.is_empty(), "round {round}: {events:?}");
            assert_eq!(host.transport.counters().links_up, 1);
        }
    }
}

/// t10: when a peer restarts with the same id, the old connection must not count as alive until its
/// idle timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t10_new_incarnation_replaces_the_old_link_immediately() {
    let (mut seats, members) = support::seats(2);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key.pem");
    let identity = Identity::load_or_generate(&path).unwrap();
    seats[0].member.keys = vec![identity.pin()];
    let members = membership(vec![seats[0].member.clone(), members.voters()[1].clone()]);
    let mut two = Host::start(seats[1].options(&members), life(1));
    seats[0].identity = Some(identity);
    let mut old = Host::start(seats[0].options(&members), life(1));
    assert_eq!(two.up(1).await, life(1));
    old.up(2).await;
    // The old incarnation hangs: it is not dropped and does not close its connection.
    let format = support::format(id(1), &members);
    let options = support::options(&format, Identity::load(&path).unwrap()).listen("127.0.0.1:0");
    let mut new = Host::start(options, life(2));
    assert!(two.down(1).await.contains("replaced"));
    assert_eq!(two.up(1).await, life(2));
    new.up(2).await;
    assert_eq!(new.send(2, frame(Lane::Log, &b"new life"[..])), Sent::Queued);
    assert_eq!(&two.frame().await[..], b"new life");
    // Both sides report that the old incarnation is outdated.
    assert!(old.refused("wrong incarnation").await.1.contains("earlier run"));
    assert!(two.refused("wrong incarnation").await.1.contains("earlier run"));
    assert_eq!(two.handle.links().len(), 1);
    assert_eq!(two.handle.links()[0].incarnation, life(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_restarts_on_its_port_is_linked_without_waiting_for_a_backoff() {
    let (mut seats, members) = support::seats(2);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key.pem");
    let identity = Identity::load_or_generate(&path).unwrap();
    seats[0].member.keys = vec![identity.pin()];
    let members = membership(vec![seats[0].member.clone(), members.voters()[1].clone()]);
    seats[0].identity = Some(identity);
    let address = seats[0].member.addresses[0].clone();
    let format = support::format(id(1), &members);
    // The test gives up before this backoff ends.
    let limits = Limits { backoff: (3 * PATIENCE, 3 * PATIENCE), ..Limits::default() };
    let mut two = Host::start(seats[1].options(&members).limits(limits), life(1));
    let mut one = Host::start(seats[0].options(&members), life(1));
    two.up(1).await;
    for boot in 2..5 {
        one.up(2).await;
        drop(one);
        two.down(1).await;
        let transport = support::rebind(|| {
            support::options(&format, Identity::load(&path).unwrap()).listen(address.clone())
        })
        .await;
        one = Host::wrap(transport, life(boot));
        // A connection that the old incarnation completed while stopping may briefly become a link.
        while two.up(1).await != life(boot) {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_peer_sends_a_close_reason() {
    let mut hosts = support::cluster(2, &Limits::default());
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    eventually("one connection on each side", || {
        hosts.iter().all(|host| host.handle.connections() == 1)
    })
    .await;
    drop(hosts.remove(0));
    let reason = hosts[0].down(1).await;
    assert!(reason.contains("the replica is stopping"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_dialling_side_is_enough() {
    let mut seats = [Seat::new(1), Seat::new(2)];
    // Replica 1 has no address, and the first address of replica 2 does not resolve.
    seats[0].member.addresses.clear();
    let name = "no-such-host.invalid:7101".to_owned();
    seats[1].member.addresses.insert(0, name);
    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let [mut one, mut two] = seats.map(|mut seat| Host::start(seat.options(&members), life(1)));
    one.up(2).await;
    two.up(1).await;
    assert_eq!(one.handle.links()[0].dialled_by, id(1));
    for (from, to, peer) in [(&mut one, &mut two, 2)] {
        assert_eq!(from.send(peer, frame(Lane::Bulk, &b"bulk"[..])), Sent::Queued);
        assert_eq!(&to.frame().await[..], b"bulk");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_bulk_connection_is_closed_and_dialled_again() {
    let limits = Limits { bulk_idle: Duration::from_secs(1), ..Limits::default() };
    let mut hosts = support::cluster(2, &limits);
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    for _ in 0..3 {
        assert_eq!(hosts[0].send(2, frame(Lane::Bulk, &b"bulk"[..])), Sent::Queued);
        assert_eq!(&hosts[1].frame().await[..], b"bulk");
        eventually("the bulk connection", || hosts[1].handle.connections() == 2).await;
        eventually("its end", || hosts.iter().all(|host| host.handle.connections() == 1)).await;
    }
    let events = hosts[1].all_within(Duration::from_millis(5)).await;
    assert!(events.is_empty(), "the link stays: {events:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_are_rejected_after_link_down() {
    let mut hosts = support::cluster(2, &Limits::default());
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    for _ in 0..2000 {
        hosts[0].send(2, frame(Lane::Log, vec![1; 500]));
    }
    eventually("some frames", || hosts[1].transport.counters().frames_received > 0).await;
    drop(hosts.remove(0));
    let mut frames = 0;
    loop {
        match hosts[0].next_within(PATIENCE).await {
            Some(TransportEvent::Frame { .. }) => frames += 1,
            Some(TransportEvent::Down { .. }) => break,
            event => panic!("expected a frame or Down, got {event:?} after {frames} frames"),
        }
    }
    let after = hosts[0].all_within(Duration::from_millis(50)).await;
    assert!(after.is_empty(), "{after:?}");
}

/// Regression: a caller outside the runtime panicked while holding a lock that every link needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_can_be_set_from_any_thread() {
    let mut seats = [Seat::new(1), Seat::new(2)];
    let alone = membership(vec![seats[0].member.clone()]);
    let both = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let mut one = Host::start(seats[0].options(&alone), life(1));
    let (handle, later) = (one.handle.clone(), both.clone());
    let said = std::thread::spawn(move || handle.set_membership(&later).map_err(drop));
    assert_eq!(said.join().unwrap(), Ok(()));
    let _two = Host::start(seats[1].options(&both), life(1));
    one.up(2).await;
}
