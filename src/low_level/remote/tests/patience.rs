//! Requests with a patience, and the frames with which a node says that it is still working.

use super::*;
use crate::low_level::remote::RemoteOptions;

const SECOND: Duration = Duration::from_secs(1);

fn linked_client() -> Harness {
    let mut client = Harness::new();
    client.calls = Calls::new(Timeouts::of(&RemoteOptions::new(CLUSTER)));
    client.calls.begin(HELLO);
    client.receive(&Frame::Welcome(WELCOME)).unwrap();
    client
}

impl Harness {
    /// Lets time pass, in which the node says that it is working.
    fn hear_working(&mut self, duration: Duration) {
        for _ in 0..10 {
            self.now += duration / 10;
            self.receive(&Frame::Working).unwrap();
        }
    }

    fn limits_of_next_read(&mut self) -> (Duration, Option<Duration>) {
        let _read = self.read();
        let request = self.sent().remove(0);
        (request.timeout, request.patience)
    }
}

#[test]
fn golden_frames_with_a_patience() {
    let patience = Some(Duration::from_millis(0x0102));
    let request = Frame::Request(Request { patience, group: Some(GROUP), ..request(1, b"c") });
    let golden: [(Frame, &[u8]); 2] = [
        (request, b"\x03\0\0\x03\xdc\x05\0\0\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x02\x01\0\0c"),
        (Frame::Working, b"\x08\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"),
    ];

    for (frame, body) in golden {
        assert_eq!(bytes_of(&frame)[LENGTH_BYTES..], *body);
        assert_eq!(wire::decode(Bytes::from_static(body)), Ok(frame));
    }
    assert_eq!(bytes_of(&Frame::Welcome(WELCOME))[LENGTH_BYTES + 12] & 16, 16);
}

#[test]
fn read_has_all_its_time_and_the_patience_of_one_attempt() {
    assert_eq!(linked_client().limits_of_next_read(), (5 * SECOND, Some(2 * SECOND)));
}

#[test]
fn node_says_that_it_is_working_only_while_it_is_alive_and_was_asked_to() {
    let mut conn = greeted_conn(AMPLE);
    let mut accept = |request: Request| {
        conn.feed(&bytes_of(&Frame::Request(request.clone())));
        assert_eq!(conn.next(), Ok(Some(request)));
        conn.needs_ticks()
    };
    assert!(!accept(request(1, b"")), "the request has no patience");
    assert!(accept(Request { patience: Some(SECOND), ..request(2, b"") }));

    let frames = [true, true, false, true].map(|is_alive| {
        assert_eq!(conn.tick(is_alive), SECOND / 10);
        conn.out().split() == bytes_of(&Frame::Working)
    });
    assert_eq!(frames, [false, true, false, true]);

    conn.answer(2, Ok(done(b"")));
    assert!(!conn.needs_ticks());
}

#[test]
fn client_leaves_a_node_that_stops_saying_that_it_is_working() {
    let mut client = linked_client();
    let _read = client.read();
    client.sent();
    assert_eq!(client.calls.leaves_at(client.now), Some(client.now + SECOND * 5 / 2));
    client.hear_working(3 * SECOND);
    assert_eq!(client.calls.leaves_at(client.now), Some(client.now + 2 * SECOND));

    client.now += 2 * SECOND;
    assert!(client.calls.detach(client.now).is_none(), "a silent link is closed");
}

#[test]
fn slow_query_does_not_make_the_client_more_patient() {
    let mut client = linked_client();
    let _read = client.read();
    let number = client.sent()[0].number;
    client.hear_working(3 * SECOND);
    client.receive(&answer(number, Ok(b""))).unwrap();

    assert_eq!(client.limits_of_next_read(), (5 * SECOND, Some(2 * SECOND)));
}

#[test]
fn slow_query_stays_on_the_link_that_the_client_leaves_unless_that_fails() {
    for is_answered in [true, false] {
        let mut client = linked_client();
        let (_, mut slow) = client.read();
        let _cheap = client.read();
        let sent = client.sent();
        client.hear_working(3 * SECOND);
        client.receive(&answer(sent[1].number, Err(no_leader()))).unwrap();

        assert!(client.calls.leaves_at(client.now) <= Some(client.now));
        let former = client.calls.detach(client.now).unwrap();
        client.link();
        assert_eq!(client.sent().len(), 1);

        let frame = bytes_of(&answer(sent[0].number, Ok(b"a")));
        let bytes = is_answered.then_some(&frame[..]);
        assert!(client.calls.feed_former(former, bytes, client.now).is_none());
        assert_eq!(slow.try_recv(), is_answered.then(|| Ok(done(b"a"))));
        assert_eq!(client.sent().len(), usize::from(!is_answered));
    }
}
