//! Authentication by key: which peers are linked, and what happens when a key is rotated or
//! removed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use paxos_core::ids::{ClusterId, ReplicaId};
use paxos_core::membership::{FormerMember, KeyPin, Member, Membership};
use paxos_core::port::{Lane, Sent, Transport as _, TransportEvent};
use paxos_transport_quic::{Authority, Identity, Limits, QuicError, QuicTransport};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::client::{ClientSessionStore, ResolvesClientCert, Resumption, Tls13ClientSessionValue};
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, SignatureScheme};

use super::attack::{self, Aim, Attack, HelloFields, Raw, hello, opening, refused_by_tls};
use super::hostile::frame_header;
use super::support::{self, Host, Seat, frame, id, life, membership};

/// t01: in TLS 1.3 the dialler's connect succeeds even if its key is then refused, so a naive
/// dialler reports a link and retries in a tight loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t01_an_unpinned_key_gets_no_link_and_both_sides_say_why() {
    let mut seats = [Seat::new(1), Seat::new(2)];
    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    // Replica 2 starts with a key that replica 1 has not pinned.
    let stranger = Identity::generate().unwrap();
    let mut own = seats[1].member.clone();
    own.keys = vec![stranger.pin()];
    // Replica 1 has no address for replica 2, so only replica 2 dials.
    let mut unreachable = seats[1].member.clone();
    unreachable.addresses.clear();
    let view_one = membership(vec![seats[0].member.clone(), unreachable]);
    let view_two = membership(vec![members.voters()[0].clone(), own]);
    seats[1].identity = Some(stranger);
    let mut one = Host::start(seats[0].options(&view_one), life(1));
    let mut two = Host::start(seats[1].options(&view_two), life(1));
    let (peer, reason) = two.refused("not pinned").await;
    assert_eq!(peer, Some(id(1)));
    assert!(reason.starts_with("wrong key: refused by the peer"), "{reason}");
    let (peer, reason) = one.refused("not pinned").await;
    assert_eq!(peer, None, "the key is unknown");
    assert!(reason.starts_with("wrong key: its key "), "{reason}");
    assert!(!reason.contains("OtherError"), "{reason}");
    one.no_up().await;
    two.no_up().await;
    assert!(one.transport.counters().handshakes_refused > 0);
    assert_eq!(one.transport.counters().links_up, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dialled_peer_with_another_key_is_refused_on_both_sides() {
    let mut seats = [Seat::new(1), Seat::new(2)];
    let stranger = Identity::generate().unwrap();
    let mut own = seats[1].member.clone();
    own.keys = vec![stranger.pin()];
    let view_one = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let mut silent = seats[0].member.clone();
    silent.addresses.clear();
    let view_two = membership(vec![silent, own]);
    seats[1].identity = Some(stranger);
    let mut one = Host::start(seats[0].options(&view_one), life(1));
    let mut two = Host::start(seats[1].options(&view_two), life(1));
    let (peer, reason) = one.refused("not pinned").await;
    assert_eq!(peer, Some(id(2)));
    assert!(reason.starts_with("wrong key: "), "{reason}");
    let (_, reason) = two.refused("not pinned").await;
    assert!(reason.starts_with("wrong key: refused by the peer"), "{reason}");
    one.no_up().await;
    two.no_up().await;
}

/// Starts `count` replicas and waits until all are linked to each other.
async fn linked(count: u16) -> (Vec<Host>, Membership) {
    let (seats, members) = support::seats(count);
    let start = |mut seat: Seat| Host::start(seat.options(&members), life(1));
    let mut hosts: Vec<_> = seats.into_iter().map(start).collect();
    for (own, host) in (1..).zip(&mut hosts) {
        for peer in (1..=count).filter(|peer| *peer != own) {
            host.up(peer).await;
        }
    }
    (hosts, members)
}

/// t02: removing a key from the configuration must also close the connections that it opened.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn t02_a_removed_key_ends_its_link_and_stays_out() {
    let (mut hosts, members) = linked(3).await;
    let without = membership(members.voters()[..2].to_vec());
    hosts[0].handle.set_membership(&without).unwrap();
    for (host, peer) in [(0, 3), (2, 1)] {
        let reason = hosts[host].down(peer).await;
        assert!(reason.contains("key was removed"), "{host}: {reason}");
    }
    let (peer, reason) = hosts[2].refused("not pinned").await;
    assert_eq!(peer, Some(id(1)));
    assert!(reason.starts_with("wrong key: refused by the peer"), "{reason}");
    assert!(hosts[0].refused("not pinned").await.1.starts_with("wrong key"));
    assert_eq!(hosts[0].send(3, frame(Lane::Log, &b"gone"[..])), Sent::Down);
    // The other link is unaffected, and the member can be added again.
    assert_eq!(hosts[0].handle.links().len(), 1);
    hosts[0].handle.set_membership(&members).unwrap();
    hosts[0].up(3).await;
    hosts[2].up(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_with_a_new_key_links_while_both_are_pinned() {
    let (mut hosts, members) = linked(2).await;
    let next = Identity::generate().unwrap();
    let mut rotating = members.voters()[1].clone();
    rotating.keys.push(next.pin());
    let both = membership(vec![members.voters()[0].clone(), rotating.clone()]);
    hosts[0].handle.set_membership(&both).unwrap();
    let events = hosts[0].all_within(Duration::from_millis(50)).await;
    assert!(events.is_empty(), "the link with the old key stays: {events:?}");
    drop(hosts.pop());
    hosts[0].down(2).await;
    let options = support::options(&support::format(id(2), &both), next).listen("127.0.0.1:0");
    let mut two = Host::start(options, life(2));
    assert_eq!(hosts[0].up(2).await, life(2));
    two.up(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_changes_its_key_without_a_restart() {
    let (mut hosts, members) = linked(2).await;
    let next = Identity::generate().unwrap();
    let refused = hosts[1].handle.set_identity(&next).unwrap_err();
    assert!(refused.to_string().contains("not among those pinned for replica 2"), "{refused}");
    let with = |keys: Vec<KeyPin>| {
        let rotating = Member { keys, ..members.voters()[1].clone() };
        membership(vec![members.voters()[0].clone(), rotating])
    };
    let old = members.voters()[1].keys[0];
    for host in &hosts {
        host.handle.set_membership(&with(vec![old, next.pin()])).unwrap();
    }
    hosts[1].handle.set_identity(&next).unwrap();
    let events = hosts[0].all_within(Duration::from_millis(50)).await;
    assert!(events.is_empty(), "the link with the old key stays: {events:?}");
    hosts[0].handle.set_membership(&with(vec![next.pin()])).unwrap();
    assert!(hosts[0].down(2).await.contains("key was removed"));
    assert_eq!(hosts[0].up(2).await, life(1), "same incarnation, new key");
}

/// Counts the session tickets that a server issues.
#[derive(Debug, Default)]
struct Tickets(AtomicUsize);

impl ClientSessionStore for Tickets {
    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(
        &self,
        _: ServerName<'static>,
        _: rustls::client::Tls12ClientSessionValue,
    ) {
    }

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<rustls::client::Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}

    fn insert_tls13_ticket(&self, _: ServerName<'static>, _: Tls13ClientSessionValue) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        None
    }
}

/// t03: a session ticket carries the old handshake's certificates past the verifier, so a revoked
/// peer could return by resumption (see `server/tls13.rs` in rustls).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t03_no_session_ticket_is_issued_and_no_early_data_accepted() {
    let mut attack = Attack::new(&Limits::default());
    let tickets = Arc::new(Tickets::default());
    let mut crypto = attack.crypto(Aim::Link);
    crypto.resumption = Resumption::store(Arc::clone(&tickets) as _);
    crypto.enable_early_data = true;
    for _ in 0..2 {
        // `Raw::connect` panics if early data is possible.
        let connecting = Raw::connect(attack.target, crypto.clone(), Aim::Link);
        let mut connection = connecting.await.unwrap();
        // Tickets are sent at the end of the handshake, so they would arrive before the link is up.
        connection.say(&opening(0, &hello())).await;
        attack.host.up(2).await;
        let ack = connection.hear(4 + 8 + 48).await;
        assert_eq!(ack[8], 0x11, "the answer is HelloAck");
        connection.hang_up();
        attack.host.down(2).await;
    }
    assert_eq!(tickets.0.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hello_with_wrong_replica_cluster_or_version_is_refused() {
    let mut attack = Attack::new(&Limits::default());
    let cases = [
        (HelloFields { replica: 1, ..hello() }, "wrong replica id", "it claims to be replica 1"),
        (HelloFields { cluster: 5, ..hello() }, "wrong cluster", "cluster 0000"),
        (
            HelloFields { version: 9, oldest: 2, ..hello() },
            "wrong version",
            "versions 2 to 9 offered",
        ),
    ];
    for (fields, kind, text) in cases {
        let mut connection = attack.connect().await;
        connection.say(&opening(0, &fields)).await;
        let reason = connection.closed().await;
        assert!(reason.contains(text), "{reason}");
        let (peer, reason) = attack.host.refused(kind).await;
        assert_eq!(peer, Some(id(2)));
        assert!(reason.contains(text), "{reason}");
    }
    // Claiming a third id is refused too, but the same kind of refusal is not reported again so
    // soon.
    let mut connection = attack.connect().await;
    connection.say(&opening(0, &HelloFields { replica: 3, ..hello() })).await;
    assert!(connection.closed().await.contains("it claims to be replica 3"));
    assert_eq!(attack.host.transport.counters().links_up, 0);
    assert_eq!(attack.host.transport.counters().handshakes_refused, 4);
}

/// Keys are checked during the TLS handshake as well as at the Hello, so an unknown peer never gets
/// a connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_not_pinned_does_not_survive_the_handshake() {
    let mut attack = Attack::new(&Limits::default());
    attack.key = KeyPair::generate().unwrap();
    attack.refused_by_tls(attack.crypto(Aim::Link)).await;
    let (peer, reason) = attack.host.refused("not pinned").await;
    assert_eq!(peer, None, "the key is unknown: {reason}");
}

/// Presents the certificate of one key and signs with another.
#[derive(Debug)]
struct Impostor(Arc<CertifiedKey>);

impl ResolvesClientCert for Impostor {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_key_with_a_wrong_signature_is_refused() {
    let attack = Attack::new(&Limits::default());
    let params = CertificateParams::new(vec!["x.internal".into()]).unwrap();
    let shown = params.self_signed(&attack.key).unwrap().der().clone();
    let other = PrivatePkcs8KeyDer::from(KeyPair::generate().unwrap().serialize_der());
    let signer = rustls::crypto::ring::sign::any_supported_type(&other.into()).unwrap();
    let mut crypto = attack.crypto(Aim::Link);
    crypto.client_auth_cert_resolver =
        Arc::new(Impostor(Arc::new(CertifiedKey::new(vec![shown], signer))));
    attack.refused_by_tls(crypto).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_major_version_is_told_apart_by_its_alpn() {
    let mut attack = Attack::new(&Limits::default());
    let mut crypto = attack.crypto(Aim::Link);
    crypto.alpn_protocols = vec![b"paxos/9".to_vec()];
    attack.refused_by_tls(crypto).await;
    let (_, reason) = attack.host.refused("wrong version").await;
    assert!(reason.contains("no common version"), "{reason}");
}

/// The key is checked when the connection opens, and again before the link is established.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_removed_during_the_hello_gets_no_link() {
    let mut attack = Attack::new(&Limits::default());
    let mut slow = attack.connect().await;
    let opening = opening(0, &hello());
    slow.say(&opening[..20]).await;
    // By the time this connection is linked, the transport is waiting for the slow one's Hello.
    let _linked = attack.link().await;
    let mut members = attack.members.clone();
    members[1].keys = vec![Identity::generate().unwrap().pin()];
    attack.host.handle.set_membership(&membership(members)).unwrap();
    attack.host.down(2).await;
    slow.say(&opening[20..]).await;
    assert!(slow.closed().await.contains("its key was removed"));
    assert!(attack.host.handle.links().is_empty());
}

/// Regression: a leaked key kept its bulk connection after it was removed, and could still send
/// frames as the replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t02_a_removed_key_loses_its_bulk_connection_too() {
    let mut attack = Attack::new(&Limits::default());
    let leaked = attack.crypto(Aim::Bulk);
    attack.rekey();
    let mut members = attack.members.clone();
    members[1].keys.push(attack.pin());
    attack.host.handle.set_membership(&membership(members.clone())).unwrap();
    let _link = attack.link().await;
    let mut bulk = Raw::connect(attack.target, leaked, Aim::Bulk).await.unwrap();
    bulk.say(&[&opening(2, &hello())[..], &frame_header(1, 3, 0, 1), b"x"].concat()).await;
    assert_eq!(attack.host.frame().await, "x");
    members[1].keys.remove(0);
    attack.host.handle.set_membership(&membership(members)).unwrap();
    assert!(bulk.closed().await.contains("its key was removed"));
    assert_eq!(attack.host.handle.links().len(), 1, "the link has the other key");
}

/// The holder of a former member's key receives only the removal notice, and its own frames are
/// ignored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_member_gets_only_the_removal_notice() {
    let (mut seats, members) = support::seats(2);
    let alone = membership(vec![seats[0].member.clone()]);
    let mut one = Host::start(seats[0].options(&alone), life(3));
    let former = FormerMember { id: id(2), keys: seats[1].member.keys.clone() };
    one.transport.set_former(&[former], &frame(Lane::Control, "farewell"));
    let mut two = Host::start(seats[1].options(&members), life(1));
    assert_eq!(two.up(1).await, life(3));
    for lane in [Lane::Control, Lane::Log, Lane::Bulk] {
        two.send(1, frame(lane, "let me in"));
    }
    assert_eq!(two.frame().await, "farewell");
    let (peer, reason) = one.refused("no longer a member").await;
    assert_eq!(peer, Some(id(2)), "{reason}");
    let events = one.all_within(Duration::from_millis(100)).await;
    let refused = |event: &TransportEvent| matches!(event, TransportEvent::Refused { .. });
    assert!(events.iter().all(refused), "{events:?}");
    assert_eq!(one.transport.counters().links_up, 0);
    // Once the key belongs to a member again, it is linked normally.
    let all: Vec<_> = members.members().cloned().collect();
    one.transport.set_members(&all);
    one.up(2).await;
}

/// A certificate authority that issues replica identities.
struct Office {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Office {
    fn open() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Returns a new key, certified for this cluster and replica until the year `until`.
    fn identity(&self, cluster: ClusterId, replica: ReplicaId, until: i32) -> Identity {
        self.certify(&KeyPair::generate().unwrap(), cluster, replica, until)
    }

    fn certify(
        &self,
        key: &KeyPair,
        cluster: ClusterId,
        replica: ReplicaId,
        until: i32,
    ) -> Identity {
        let mut params =
            CertificateParams::new(vec![Authority::name_of(cluster, replica)]).unwrap();
        params.not_after = date_time_ymd(until, 1, 1);
        let certificate = params.signed_by(key, &self.issuer).unwrap();
        let identity = Identity::from_pem(&key.serialize_pem()).unwrap();
        identity.with_certificates(&certificate.pem()).unwrap()
    }
}

/// Members without pinned keys are linked if the authority certifies them, and refused otherwise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certified_members_link_without_pins() {
    let office = Office::open();
    let seats: Vec<_> = (1..=3).map(Seat::new).collect();
    let member = |seat: &Seat| Member { keys: Vec::new(), ..seat.member.clone() };
    let members = membership(seats.iter().map(member).collect());
    let cluster = support::format(id(1), &members).cluster;
    let elsewhere = ClusterId::new(cluster.bits() + 1);
    let start = |mut seat: Seat, identity: Identity| {
        seat.identity = Some(identity);
        let authority = Authority::from_pem(cluster, &office.pem).unwrap();
        seat.options(&members).authority(authority)
    };
    let mut seats = seats.into_iter();
    let mut next = || seats.next().unwrap();
    let mut one = Host::start(start(next(), office.identity(cluster, id(1), 4000)), life(1));
    let key = KeyPair::generate().unwrap();
    let mut two = Host::start(start(next(), office.certify(&key, cluster, id(2), 4000)), life(1));
    one.up(2).await;
    two.up(1).await;
    // A member's key in a self-signed certificate is refused, since it must have been stolen.
    let target = one.transport.local_addr().unwrap();
    refused_by_tls(target, attack::showing(&key, Aim::Link)).await;
    one.handle.set_membership(&members).unwrap();
    assert_eq!(one.handle.links().len(), 1);
    // A replica does not start with a certificate that is invalid for it.
    let third = next();
    for (identity, why) in [
        (office.identity(elsewhere, id(3), 4000), "of another cluster"),
        (office.identity(cluster, id(2), 4000), "of another replica"),
        (office.identity(cluster, id(3), 2020), "expired"),
        (Office::open().identity(cluster, id(3), 4000), "of another authority"),
    ] {
        let seat = Seat { member: third.member.clone(), ..Seat::new(3) };
        let refused = QuicTransport::new(start(seat, identity)).map(drop);
        assert!(matches!(refused, Err(QuicError::OwnCertificate { .. })), "{why}: {refused:?}");
    }
    // If it trusts a different authority and so passes its own check, its peers refuse it.
    let stranger = Office::open();
    let mut seat = third;
    seat.identity = Some(stranger.identity(cluster, id(3), 4000));
    let own = Authority::from_pem(cluster, &stranger.pem).unwrap();
    let mut three = Host::start(seat.options(&members).authority(own), life(1));
    one.refused("certificate was rejected").await;
    three.no_up().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_pin_locks_out_only_a_key_that_the_authority_does_not_vouch_for() {
    let office = Office::open();
    let mut seats = [Seat::new(1), Seat::new(2)];
    let cluster = support::format(id(1), &membership(vec![seats[0].member.clone()])).cluster;
    let certified = office.identity(cluster, id(2), 4000);
    seats[1].member.keys = vec![certified.pin()];
    seats[1].identity = Some(certified);
    let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
    let mut hosts = seats.map(|mut seat| {
        let authority = Authority::from_pem(cluster, &office.pem).unwrap();
        Host::start(seat.options(&members).authority(authority), life(1))
    });
    hosts[0].up(2).await;
    hosts[1].up(1).await;
    let mut unpinned = members.voters().to_vec();
    for member in &mut unpinned {
        member.keys.clear();
    }
    // A pin overrides the authority, so the key of replica 2 would prove replica 1.
    let mut misplaced = unpinned.clone();
    misplaced[0].keys = members.members().map(|member| member.keys[0]).collect();
    for host in &hosts {
        assert_eq!(host.transport.locked_out_by(members.voters()), []);
        assert_eq!(host.transport.locked_out_by(&unpinned), [id(1)]);
        assert_eq!(host.transport.locked_out_by(&misplaced), [id(2)]);
    }
}

#[test]
fn mismatched_or_missing_certificate_is_refused_with_the_reason() {
    let office = Office::open();
    let refused = Identity::generate().unwrap().with_certificates(&office.pem).unwrap_err();
    assert!(refused.to_string().contains("not for this key"), "{refused}");
    let refused = Authority::from_pem(ClusterId::new(1), "nothing").unwrap_err();
    assert!(refused.to_string().contains("no CERTIFICATE block"), "{refused}");
    assert!(Identity::from_pem("no key").is_err());
}
