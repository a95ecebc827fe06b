//! Tests of the node's end of a connection.

use super::*;

pub(super) fn greeted_conn(limits: LinkLimits) -> ServerConn {
    let mut conn = ServerConn::new(WELCOME, limits);
    conn.feed(&bytes_of(&Frame::Hello(HELLO)));
    assert_eq!(conn.next(), Ok(None));
    assert_eq!(conn.out().split(), bytes_of(&Frame::Welcome(WELCOME)));
    conn
}

pub(super) const AMPLE: LinkLimits =
    LinkLimits { requests: 100, request_bytes: 1000, answer_bytes: 1000 };

#[test]
fn server_accepts_requests_up_to_its_limits_and_answers_each_once() {
    for limits in [
        LinkLimits { requests: 2, ..AMPLE },
        LinkLimits { request_bytes: 4, ..AMPLE },
        LinkLimits { answer_bytes: 1, ..AMPLE },
    ] {
        let mut conn = greeted_conn(limits);
        let requests: Vec<_> = (1..=5).map(|number| request(number, b"abc")).collect();
        let stream: Vec<u8> = requests
            .iter()
            .flat_map(|request| bytes_of(&Frame::Request(request.clone())).to_vec())
            .collect();
        assert!(conn.wants_bytes());

        conn.feed(&stream);
        assert_eq!(conn.next(), Ok(Some(requests[0].clone())));
        assert_eq!(conn.next(), Ok(Some(requests[1].clone())));

        if limits.answer_bytes == 1 {
            // Unsent answers also apply backpressure.
            conn.answer(1, Ok(done(b"")));
        }

        assert_eq!(conn.next(), Ok(None));
        assert!(!conn.wants_bytes(), "the other requests are already buffered");
        conn.answer(2, Ok(done(b"two")));
        assert!(conn.out().split().ends_with(b"two"));
        assert_eq!(conn.next(), Ok(Some(requests[2].clone())));
    }
}

#[test]
fn oversized_reply_is_reported_as_not_kept() {
    let mut conn = ServerConn::new(WELCOME, AMPLE);
    conn.feed(&bytes_of(&Frame::Hello(Hello { frame_max: 0, ..HELLO })));
    assert_eq!(conn.next(), Ok(None));
    drop(conn.out().split());

    let stream = [request(1, b"a"), read(2, Consistency::Linearizable)];
    for request in stream {
        conn.feed(&bytes_of(&Frame::Request(request)));
        assert!(conn.next().unwrap().is_some());
    }

    let large = Done { slot: Slot::new(6), payload: Bytes::from(vec![0; 3000]) };
    conn.answer(1, Ok(large.clone()));

    let lost = answer(1, Err(ClientError::ReplyNotKept { slot: Slot::new(6) }));
    assert_eq!(conn.out().split(), bytes_of(&lost));
    conn.answer(2, Ok(large));

    let body = conn.out().split().freeze().slice(LENGTH_BYTES..);
    let Ok(Frame::Answer(Answer { outcome: Err(error), .. })) = wire::decode(body) else {
        panic!("an error is answered");
    };
    assert!(matches!(error, ClientError::Rejected(Rejection::Answer(_))), "{error}");
    assert!(!conn.leave() && conn.out().split().ends_with(&[0; 12]) && conn.leave());
}
