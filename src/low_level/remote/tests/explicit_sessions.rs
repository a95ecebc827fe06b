//! Tests of the frames and retries of caller-managed sessions.

use super::*;

const SESSION: SessionId = SessionId::new(0xabcd);

fn in_session() -> CallKind {
    let request = RequestNumber::new(5);
    let acknowledged_below = RequestNumber::new(4);
    let name = SessionRequest { session: SESSION, request, acknowledged_below };
    CallKind::InSession(name, Payload::one(Bytes::from_static(b"set")))
}

/// Starts a new link, and returns the requests sent on it.
fn reconnect(client: &mut Harness) -> Vec<Request> {
    client.calls.end();
    client.calls.begin(HELLO);
    client.receive(&Frame::Welcome(WELCOME)).unwrap();
    client.sent()
}

#[test]
fn close_and_its_feature_bit_have_the_documented_bytes() {
    let timeout = Duration::from_millis(1500);
    let operation = Operation::Close(SESSION);
    let close =
        Frame::Request(Request { number: 1, timeout, patience: None, group: None, operation });
    let head = b"\x20\0\0\0\x03\x03\0\0\xdc\x05\0\0\x01\0\0\0\0\0\0\0";
    assert_eq!(bytes_of(&close), [&head[..], b"\xcd\xab", &[0; 14]].concat());
    assert_eq!(wire::decode(bytes_of(&close).slice(LENGTH_BYTES..)), Ok(close));

    let mut body = bytes_of(&Frame::Welcome(WELCOME))[LENGTH_BYTES..].to_vec();
    assert_eq!(body[12] & 1, 1);
    // Unknown features are ignored.
    body[12] |= 0xa2;
    assert_eq!(wire::decode(body.into()), Ok(Frame::Welcome(WELCOME)));
}

#[test]
fn close_is_repeated_on_each_new_link() {
    let mut client = Harness::new();
    let _close = client.push(CallKind::Close(SESSION));
    for _ in 0..2 {
        assert_eq!(reconnect(&mut client)[0].operation, Operation::Close(SESSION));
    }
}

#[test]
fn open_is_retried_only_if_it_was_certainly_not_proposed() {
    let mut client = Harness::new();
    let (_, mut opened) = client.push(CallKind::Open(SESSION, SessionTtl::from_millis(1000)));
    let first = reconnect(&mut client).remove(0);
    client.receive(&answer(first.number, Err(no_leader()))).unwrap();
    assert_eq!(reconnect(&mut client)[0].operation, first.operation);
    assert_eq!(reconnect(&mut client), []);
    assert_eq!(opened.try_recv().unwrap(), Err(ClientError::Unknown(Uncertainty::LinkLost)));
}

#[test]
fn command_is_retried_under_its_name_and_never_moves_to_another_session() {
    let unknown = ClientError::Rejected(Rejection::SessionUnknown);
    let mut client = Harness::new();
    let (_, mut rejected) = client.push(in_session());
    let first = reconnect(&mut client).remove(0);
    client.receive(&answer(first.number, Err(unknown.clone()))).unwrap();
    assert_eq!(rejected.try_recv().unwrap(), Err(unknown.clone()));

    let (_, mut lost) = client.push(in_session());
    assert_eq!(client.sent().len(), 1);
    let again = reconnect(&mut client).remove(0);
    assert_eq!(again.operation, first.operation);
    client.receive(&answer(again.number, Err(unknown))).unwrap();
    assert_eq!(lost.try_recv().unwrap(), Err(ClientError::Unknown(Uncertainty::SessionLost)));
    assert_eq!(client.sent(), []);
}
