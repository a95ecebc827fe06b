//! Versioned reads and long polls on a link.

use super::*;
use crate::low_level::remote::client::routed::Versioned;
use crate::low_level::remote::wire::{Version, WAITS_MAX};

const VERSION: Version = Version { recoveries: 2, slot: Slot::new(9) };

fn routed(number: u64, operation: Operation) -> Frame {
    Frame::Request(Request { group: Some(GROUP), operation, ..request(number, b"") })
}

#[test]
fn golden_versioned_frames_round_trip() {
    let query = || Bytes::from_static(b"q");
    for (operation, detail, payload) in [
        (Operation::VersionedRead(None, query()), 5, &b"q"[..]),
        (Operation::VersionedRead(Some(VERSION), query()), 6, b"\x02\0\0\0\x09\0\0\0\0\0\0\0q"),
        (Operation::Wait(VERSION), 7, b"\x02\0\0\0\x09\0\0\0\0\0\0\0"),
    ] {
        let frame = routed(1, operation);
        let body = bytes_of(&frame).slice(LENGTH_BYTES..);
        assert_eq!((body[1], &body[24..]), (detail, payload));
        assert!((0..body.len() - 1).all(|end| wire::decode(body.slice(..end)).is_err()));
        assert_eq!(wire::decode(body), Ok(frame));
    }

    let answer =
        Versioned { original: GROUP, included: Slot::new(8), version: VERSION, value: query() };
    assert_eq!(answer.encode().payload, b"\x03\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x02\0\0\0q"[..]);
    assert_eq!(Versioned::decode(answer.encode()), Some(answer));
    assert_eq!(Versioned::decode(done(b"short")), None);
}

#[test]
fn client_sends_waits_beside_its_requests() {
    let mut client = Harness::new();
    let _waits =
        [(); 5].map(|()| client.push(CallKind::Attempt(GROUP, Operation::Wait(VERSION), None)));
    let _commands = [(); 3].map(|()| client.command());

    client.calls.begin(HELLO);
    client.calls.out().unwrap().clear();
    client.receive(&Frame::Welcome(Welcome { can_route: true, ..WELCOME })).unwrap();
    assert_eq!(client.sent().len(), 5 + 2);
}

#[test]
fn server_counts_waits_as_requests_only_beyond_their_own_limit() {
    let mut conn = ServerConn::new(Welcome { can_route: true, ..WELCOME }, AMPLE);
    let waits = (0..2 * WAITS_MAX as u64).map(|number| routed(number, Operation::Wait(VERSION)));
    let frames = core::iter::once(Frame::Hello(HELLO)).chain(waits);
    conn.feed(&frames.flat_map(|frame| bytes_of(&frame)).collect::<Vec<_>>());

    assert_eq!(core::iter::from_fn(|| conn.next().unwrap()).count(), WAITS_MAX + AMPLE.requests);
}

#[test]
fn feed_is_asked_only_of_a_node_that_announces_it() {
    let operation = Operation::Feed(Bytes::from_static(b"p"));
    let body = bytes_of(&routed(1, operation.clone())).slice(LENGTH_BYTES..);
    assert_eq!((body[1], &body[24..]), (8, &b"p"[..]));

    for has_feeds in [false, true] {
        let mut client = Harness::new();
        let (_, mut answered) = client.push(CallKind::Attempt(GROUP, operation.clone(), None));
        client.calls.begin(HELLO);
        client.calls.out().unwrap().clear();
        client.receive(&Frame::Welcome(Welcome { can_route: true, has_feeds, ..WELCOME })).unwrap();

        assert_eq!(client.sent().len(), usize::from(has_feeds));
        let refusal = Err(ClientError::Rejected(Rejection::NotRouted));
        assert_eq!(answered.try_recv(), (!has_feeds).then_some(refusal));
    }
}
