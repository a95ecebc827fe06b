//! Replicas that are authenticated by a certificate authority.

use paxos_core::membership::{Member, Membership};
use paxos_core::port::Transport as _;
use paxos_transport_quic::{Authority, Identity, QuicTransport};

use super::pki::{Ca, expired, not_yet_valid};
use super::support::{CLUSTER, Host, Seat, id, life, membership};

fn unpinned(number: u16, addresses: &[&str]) -> Member {
    let addresses = addresses.iter().map(ToString::to_string).collect();
    Member { addresses, ..Member::new(id(number)) }
}

fn transport(
    number: u16,
    identity: Identity,
    members: &Membership,
    authority: Authority,
) -> Result<QuicTransport, String> {
    let mut seat = Seat { identity: Some(identity), ..Seat::new(number) };
    QuicTransport::new(seat.options(members).authority(authority))
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn own_certificate_is_refused_with_the_reason() {
    let ca = Ca::new("ca");
    let members = membership(vec![
        unpinned(1, &["One.example.:1", "shared.example:1"]),
        unpinned(2, &["two.example:1", "shared.example:2"]),
        unpinned(3, &["three.other.example:1"]),
    ]);
    let start = |number, identity| transport(number, identity, &members, ca.authority());
    start(1, ca.issue(&["one.example", "shared.example", "localhost"])).unwrap();
    let other_replica = Authority::name_of(CLUSTER, id(9));
    for (number, identity, reason) in [
        (1, ca.issue_with(&["one.example"], expired), "expired at 2020-01-01T00:00:00Z"),
        (1, ca.issue_with(&["one.example"], not_yet_valid), "not yet valid: it starts at 3000"),
        (1, Ca::new("other").issue(&["one.example"]), "unknown issuer"),
        (1, Identity::generate().unwrap(), "has no certificate"),
        (
            1,
            ca.issue(&["web.example"]),
            "wrong name: it is for web.example; it must name replica-1",
        ),
        (1, ca.issue(&["two.example"]), "it is replica 2's"),
        (1, ca.issue(&["shared.example"]), "wrong name"),
        (1, ca.issue(&["one.example", "two.example"]), "wrong name"),
        (1, ca.issue(&["one.example", &other_replica]), "wrong name"),
        (3, ca.issue(&["*.other.example"]), "wrong name"),
    ] {
        let error = start(number, identity).unwrap_err();
        assert!(error.contains(reason) && !error.contains("pinned"), "{reason}: {error}");
    }
    let strict = ca.authority().replica_names_only();
    let error = transport(1, ca.issue(&["one.example"]), &members, strict).unwrap_err();
    assert!(error.contains("wrong name"), "{error}");
}

/// Starts replica 1 at 127.0.0.1, and replica 2 at localhost with identity `two`.
fn start_pair(ca: &Ca, two: Identity, dialler: u16) -> (Host, Host, Vec<Member>) {
    let pin = two.pin();
    let mut seats = [Seat::new(1), Seat::new(2)];
    (seats[0].identity, seats[1].identity) = (Some(ca.issue(&["127.0.0.1"])), Some(two));
    let mut members = vec![
        unpinned(1, &[&seats[0].member.addresses[0]]),
        unpinned(2, &[&seats[1].member.addresses[0].replace("127.0.0.1", "localhost")]),
    ];
    // Make the dialler unreachable: Quinn refuses to dial port 0, and no TCP socket listens there.
    members[usize::from(dialler) - 1].addresses[0] =
        if dialler == 1 { "127.0.0.1:0" } else { "localhost:0" }.into();
    // Replica 2 pins its own key, so that it starts whatever its certificate.
    let mut own_view = members.clone();
    own_view[1].keys.push(pin);
    let start = |seat: &mut Seat, view| {
        Host::start(seat.options(&membership(view)).authority(ca.authority()), life(1))
    };
    (start(&mut seats[0], members.clone()), start(&mut seats[1], own_view), members)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_link_by_their_hosts_and_a_change_cannot_share_one() {
    let ca = Ca::new("ca");
    let (mut one, mut two, mut members) = start_pair(&ca, ca.issue(&["localhost"]), 1);
    one.up(2).await;
    two.up(1).await;
    members.push(unpinned(3, &["three.example:1"]));
    one.transport.admits(&members).unwrap();
    members[2] = unpinned(3, &["localhost:1"]);
    let error = one.transport.admits(&members).unwrap_err();
    assert!(error.contains("would no longer identify replica 2"), "{error}");
    // A member that moves loses the identity of its old host.
    members[1] = unpinned(2, &["two.example:1"]);
    one.handle.set_membership(&membership(members)).unwrap();
    one.down(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_report_why_a_certificate_is_refused() {
    let ca = Ca::new("ca");
    for dialler in [1, 2] {
        for (identity, reason) in [
            (ca.issue_with(&["localhost"], expired), "has expired"),
            (ca.issue_with(&["localhost"], not_yet_valid), "not yet valid"),
            (ca.issue(&["web.example"]), "wrong name"),
            (Ca::new("other").issue(&["localhost"]), "unknown issuer"),
            (Ca::new("ca").issue(&["localhost"]), "unknown issuer"),
        ] {
            let (mut one, mut two, _) = start_pair(&ca, identity, dialler);
            let (_, text) = one.refused(reason).await;
            assert!(text.starts_with("bad certificate: ") && !text.contains("pinned"), "{text}");
            let (_, text) = two.refused(reason).await;
            assert!(text.starts_with("bad certificate: refused by the peer"), "{text}");
            assert_eq!(one.transport.counters().links_up, 0);
        }
    }
}
