//! TCP-specific behaviour: hung sockets, TLS mismatches, and changing the carrier.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use paxos_core::membership::Member;
use paxos_core::port::{Lane, Sent, Transport as _, TransportEvent};
use paxos_transport_quic::{Carrier, Limits, QuicError, QuicTransport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::CARRIER;
use super::attack::{self, Aim, Attack, Raw};
use super::support::{self, Host, PATIENCE, Seat, eventually, frame, life, membership};

/// Starts a TCP proxy to `target`. Accepted sockets take the `blocked` flags in turn, and discard
/// data while their flag is set.
async fn hose<const N: usize>(target: SocketAddr, blocked: [Arc<AtomicBool>; N]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for blocked in blocked.into_iter().cycle() {
            let (from, _) = listener.accept().await.unwrap();
            let to = TcpStream::connect(target).await.unwrap();
            let (there, back) = (from.into_split(), to.into_split());
            for (mut from, mut to) in [(there.0, back.1), (back.0, there.1)] {
                let blocked = Arc::clone(&blocked);
                tokio::spawn(async move {
                    let mut buffer = [0; 4096];
                    while let Ok(count @ 1..) = from.read(&mut buffer).await {
                        // A blocked socket does not forward the close either, like a pulled cable.
                        if !blocked.load(Ordering::SeqCst)
                            && to.write_all(&buffer[..count]).await.is_err()
                        {
                            break;
                        }
                    }
                    while blocked.load(Ordering::SeqCst) {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                });
            }
        }
    });
    address
}

/// Returns two replicas linked through the proxy, and the flags that block its sockets.
async fn piped<const N: usize>(limits: &Limits) -> ([Host; 2], [Arc<AtomicBool>; N]) {
    let mut seats = [Seat::new(1), Seat::new(2)];
    let blocked: [Arc<AtomicBool>; N] = core::array::from_fn(|_| Arc::default());
    let target = seats[1].member.addresses[0].parse().unwrap();
    seats[1].member.addresses = vec![hose(target, blocked.clone()).await.to_string()];
    seats[0].member.addresses.clear();
    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let mut hosts =
        seats.map(|mut seat| Host::start(seat.options(&members).limits(limits.clone()), life(1)));
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    (hosts, blocked)
}

/// A pulled cable gives no signal, and TCP would wait for minutes. The same happens if a firewall
/// drops one of the two sockets, such as the log's, which is idle when there are no writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_silent_link_is_given_up_and_an_idle_one_is_not() {
    let limits = Limits {
        idle_timeout: Duration::from_secs(2),
        keep_alive: Duration::from_millis(50),
        ..Limits::default()
    };
    let ([mut one, mut two], blocked) = piped::<2>(&limits).await;
    let idle = one.all_within(limits.idle_timeout * 3 / 2).await;
    assert!(idle.is_empty(), "keepalives keep the link up: {idle:?}");
    for silent in [&blocked[..], &blocked[..1], &blocked[1..]] {
        // A socket is monitored only after its first keep-alive.
        let more = one.all_within(limits.keep_alive * 10).await;
        assert!(more.is_empty(), "{more:?}");
        for socket in silent {
            socket.store(true, Ordering::SeqCst);
        }
        // One side may learn of the failure from the other.
        let reasons = [one.down(2).await, two.down(1).await];
        assert!(reasons.iter().any(|reason| reason.contains("idle timeout")), "{reasons:?}");
        for socket in silent {
            socket.store(false, Ordering::SeqCst);
        }
        one.up(2).await;
        two.up(1).await;
    }
}

/// Regression: when a firewall dropped the bulk socket, the sender waited for a quarter of an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_bulk_connection_is_redialled() {
    let limits = Limits {
        idle_timeout: Duration::from_secs(2),
        keep_alive: Duration::from_millis(50),
        ..Limits::default()
    };
    let ([mut one, mut two], blocked) = piped::<3>(&limits).await;
    one.send(2, frame(Lane::Bulk, "first"));
    assert_eq!(two.frame().await, "first");
    // The third socket carries the bulk lane. It is monitored only after its first keep-alive.
    assert!(two.all_within(limits.keep_alive * 20).await.is_empty());
    blocked[2].store(true, Ordering::SeqCst);
    let deadline = Instant::now() + PATIENCE;
    let mut arrived = false;
    while !arrived {
        assert!(Instant::now() < deadline, "timed out waiting for a frame");
        one.send(2, frame(Lane::Bulk, "more"));
        let came = two.all_within(Duration::from_millis(50)).await;
        arrived = came.iter().any(|event| matches!(event, TransportEvent::Frame { .. }));
    }
    assert_eq!(one.handle.links().len(), 1, "heartbeats continued");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_mismatch_is_reported_on_both_sides() {
    let (mut seats, members) = support::seats(2);
    let other = if CARRIER == Carrier::Tcp { Carrier::TcpPlain } else { Carrier::Tcp };
    let mut one = Host::start(seats[0].options(&members), life(1));
    let mut two = Host::start(seats[1].options(&members).carrier(other), life(1));
    for host in [&mut one, &mut two] {
        let (_, reason) = host.refused("one side speaks TLS").await;
        assert!(reason.starts_with("wrong version"), "{reason}");
        host.no_up().await;
    }
}

/// In a rolling change, each replica is restarted first to also listen on the new carrier, and then
/// to dial it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn carrier_can_be_changed_one_replica_at_a_time() {
    // Use the same port number for both carriers, as an operator would.
    let mut seats = [Seat::new(1), Seat::new(2)];
    let udp = seats.each_ref().map(|seat| {
        let address: SocketAddr = seat.member.addresses[0].parse().unwrap();
        std::net::UdpSocket::bind(address)
    });
    let Ok(udp) = udp.into_iter().collect::<Result<Vec<_>, _>>() else {
        panic!("the UDP ports must be free too");
    };
    let members: Vec<Member> = seats.iter().map(|seat| seat.member.clone()).collect();
    let members = membership(members);
    // Replica 1 already dials QUIC and replica 2 still dials TCP. Both listen on both carriers.
    let mut udp = udp.into_iter();
    let mut next = |seat: &mut Seat| seat.options(&members).socket(udp.next().unwrap());
    let options = next(&mut seats[0]).carrier(Carrier::Quic).also_listen(CARRIER);
    let mut one = Host::start(options, life(1));
    let options = next(&mut seats[1]).also_listen(Carrier::Quic);
    let mut two = Host::start(options, life(1));
    one.up(2).await;
    two.up(1).await;
    for lane in [Lane::Control, Lane::Log, Lane::Bulk] {
        assert_eq!(one.send(2, frame(lane, &b"by QUIC"[..])), Sent::Queued);
        assert_eq!(&two.frame().await[..], b"by QUIC");
        assert_eq!(two.send(1, frame(lane, &b"by TCP"[..])), Sent::Queued);
        assert_eq!(&one.frame().await[..], b"by TCP");
    }
    eventually("one link", || one.handle.links().len() == 1).await;
    assert_eq!(one.transport.counters().links_up, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_record_ends_the_link_with_a_reason() {
    let mut attack = Attack::new(&Limits::default());
    // An unknown kind, an excessive length, and a wrong checksum.
    let cases = [
        (vec![0, 0, 9, 0, 0, 0, 0, 0], "invalid kind or length"),
        (vec![255, 255, 0, 0, 0, 0, 0, 0], "invalid kind or length"),
        (vec![1, 0, 0, 0, 1, 2, 3, 4, 5], "damaged in transit"),
    ];
    for (bytes, text) in cases {
        let mut connection = attack.link().await;
        if let Raw::Tcp { sockets, .. } = &mut connection {
            attack::write(&mut sockets[0], &bytes).await;
        }
        let reason = connection.closed().await;
        assert!(reason.contains(text), "{reason}");
        attack.host.down(2).await;
    }
}

/// A token by itself, for example one leaked in a log, is not enough: the second socket must use
/// the same key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_socket_needs_the_same_token_and_key() {
    let mut attack = Attack::new(&Limits::default());
    let first = attack.crypto(Aim::Link);
    let _control = attack::socket(attack.target, &first, 0, 7).await.unwrap();
    let refused = attack::socket(attack.target, &first, 1, 8).await;
    assert!(refused.is_err(), "the token differs");
    if CARRIER == Carrier::Tcp {
        // Another key of the same member, which would be valid for a separate connection.
        attack.rekey();
        let mut members = attack.members.clone();
        members[1].keys.push(attack.pin());
        attack.host.handle.set_membership(&membership(members)).unwrap();
        let second = attack.crypto(Aim::Link);
        let refused = attack::socket(attack.target, &second, 1, 7).await;
        assert!(refused.is_err(), "the key differs");
    }
    attack::socket(attack.target, &first, 1, 7).await.unwrap();
}

/// Both listeners would need the same port.
#[tokio::test]
async fn listening_on_both_tls_and_plain_tcp_is_refused() {
    let mut seat = Seat::new(1);
    let alone = membership(vec![seat.member.clone()]);
    let other = if CARRIER == Carrier::Tcp { Carrier::TcpPlain } else { Carrier::Tcp };
    let error = QuicTransport::new(seat.options(&alone).also_listen(other)).unwrap_err();
    assert!(matches!(error, QuicError::OneTcp), "{error}");
    assert!(error.to_string().contains("switch between them by way of QUIC"), "{error}");
}
