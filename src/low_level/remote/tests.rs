//! Tests of the frames and of both ends' state machines, without a network.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod explicit_sessions;
#[cfg(feature = "service")]
mod routed;
#[cfg(feature = "service")]
mod versions;

use core::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, RequestNumber, SessionId, SessionTtl, Slot};
use tokio::sync::{Semaphore, oneshot};

use crate::low_level::remote::client::call::{Call, CallKind, Phase, Progress};
use crate::low_level::remote::client::calls::{Calls, Timeouts};
use crate::low_level::remote::server::connection::{LinkLimits, ServerConn};
use crate::low_level::remote::wire::{
    self, Answer, Assembler, Done, Frame, Hello, LENGTH_BYTES, Operation, ProtocolError, Request,
    Welcome,
};
use crate::runtime::wire::payload::Payload;
use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::request::{Consistency, SessionRequest};

const CLUSTER: ClusterId = ClusterId::new(0xc1);
const GROUP: GroupId = GroupId::new(3);
const HELLO: Hello =
    Hello { cluster: CLUSTER, group: GROUP, frame_max: 1 << 20, removes_defaults: false };
const WELCOME: Welcome = Welcome {
    cluster: CLUSTER,
    group: GROUP,
    frame_max: 4096,
    requests_max: 2,
    replica: ReplicaId::new(2),
    leader: Some(ReplicaId::new(1)),
    can_close: false,
    can_route: false,
    has_versions: false,
};

fn request(number: u64, payload: &'static [u8]) -> Request {
    let operation = Operation::Command(None, Payload::one(Bytes::from_static(payload)));
    Request { number, timeout: Duration::from_millis(1500), group: None, operation }
}

fn read(number: u64, consistency: Consistency) -> Request {
    let operation = Operation::Read(consistency, Bytes::from_static(b"q"));
    Request { number, timeout: Duration::from_secs(5), group: None, operation }
}

fn done(payload: &'static [u8]) -> Done {
    Done { slot: Slot::new(6), payload: Bytes::from_static(payload) }
}

fn answer(number: u64, outcome: Result<&'static [u8], ClientError>) -> Frame {
    Frame::Answer(Answer { number, outcome: outcome.map(done) })
}

fn bytes_of(frame: &Frame) -> Bytes {
    let mut out = BytesMut::new();
    wire::encode(&mut out, frame);
    out.freeze()
}

fn errors() -> Vec<ClientError> {
    let rejections = [
        Rejection::NoLeader,
        Rejection::Busy,
        Rejection::TooLarge { bytes: 7 << 33, bytes_max: 9 },
        Rejection::StorageFull,
        Rejection::Superseded,
        Rejection::TimedOut,
        Rejection::Stopped,
        Rejection::Codec("no".to_owned()),
        Rejection::Answer(String::new()),
        Rejection::Unreachable,
        Rejection::SessionUnknown,
        Rejection::StaleRequest,
        Rejection::NoQuorum,
        Rejection::Unsettled { slot: Slot::new(9) },
        Rejection::Level { needed: 7, raised: 1 << 31 },
    ];

    let uncertainties = [
        Uncertainty::Timeout,
        Uncertainty::Stopped,
        Uncertainty::LeaderChanged,
        Uncertainty::LinkLost,
        Uncertainty::SessionLost,
        Uncertainty::Skipped,
    ];

    let rejections = rejections.into_iter().map(ClientError::Rejected);
    let kept = [ClientError::ReplyNotKept { slot: Slot::new(8) }];
    rejections.chain(uncertainties.map(ClientError::Unknown)).chain(kept).collect()
}

fn frames() -> Vec<Frame> {
    let leaderless = Welcome { leader: None, ..WELCOME };
    let mut frames = vec![Frame::Hello(HELLO), Frame::Welcome(WELCOME), Frame::Welcome(leaderless)];
    frames.extend([request(1, b"set"), request(u64::MAX, b"")].map(Frame::Request));

    let session = SessionId::new(0xabcd);
    let name = SessionRequest {
        session,
        request: RequestNumber::new(5),
        acknowledged_below: RequestNumber::new(4),
    };
    for operation in [
        Operation::Command(Some(name), Payload::one(Bytes::from_static(b"set"))),
        Operation::Command(Some(name), Payload::new(Bytes::from_static(b"set"), true)),
        Operation::Open(session, SessionTtl::from_millis(1000)),
    ] {
        let timeout = Duration::from_millis(1500);
        frames.push(Frame::Request(Request { number: 1, timeout, group: None, operation }));
    }

    let levels = [
        Consistency::Linearizable,
        Consistency::AtLeast(Slot::new(12)),
        Consistency::Stale { lag_max: Duration::from_millis(250) },
        Consistency::Quorum,
    ];

    frames.extend(levels.map(|level| Frame::Request(read(2, level))));
    frames.extend([answer(1, Ok(b"done")), answer(2, Ok(b""))]);
    frames.push(Frame::Goodbye);
    frames.extend(errors().into_iter().map(|error| answer(3, Err(error))));
    frames
}

/// Pins the bytes of docs/formats/client.md, which must stay compatible across releases. For errors
/// it checks every code, and one full frame with numeric fields.
#[test]
fn golden_frames() {
    let golden = [
        "2800000001505843030000000000100000000000c10000000000000000000000000000000300000000000000",
        "3000000002505843030002000010000000000000c1000000000000000000000000000000030000000000000002\
         00000001000100",
        "3000000002505843030002000010000000000000c1000000000000000000000000000000030000000000000002\
         00000000000000",
        "1300000003000000dc0500000100000000000000736574",
        "1000000003000000dc050000ffffffffffffffff",
        "3300000003010000dc0500000100000000000000cdab0000000000000000000000000000\
         05000000000000000400000000000000736574",
        "3300000003010100dc0500000100000000000000cdab0000000000000000000000000000\
         05000000000000000400000000000000736574",
        "2800000003020000dc0500000100000000000000cdab0000000000000000000000000000\
         e803000000000000",
        "19000000040000008813000002000000000000000000000000000000\
         71",
        "1900000004010000881300000200000000000000\
         0c0000000000000071",
        "1900000004020000881300000200000000000000\
         fa0000000000000071",
        "1900000004030000881300000200000000000000\
         000000000000000071",
        "1c000000050000000000000001000000000000000600000000000000646f6e65",
        "1800000005000000000000000200000000000000\
         0600000000000000",
        "1000000007000000000000000000000000000000",
    ];

    let hex = |frame: &Frame| {
        bytes_of(frame).iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    };
    for (frame, golden) in frames().iter().zip(golden) {
        assert_eq!(hex(frame), golden, "{frame:?}");
    }

    let details =
        frames()[golden.len()..].iter().map(|frame| bytes_of(frame)[5]).collect::<Vec<_>>();
    let codes = [
        1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 0x81, 0x82, 0x83, 0x84, 0x85, 0x86, 0x40,
    ];
    assert_eq!(details, codes);

    let sized = "2000000006030000000000000300000000000000000000000e0000000900000000000000";
    assert_eq!(hex(&frames()[golden.len() + 2]), sized);
}

#[test]
fn frames_round_trip_and_truncation_never_panics() {
    for frame in frames() {
        let body = bytes_of(&frame).slice(LENGTH_BYTES..);
        assert_eq!(wire::decode(body.clone()), Ok(frame.clone()));
        for len in 0..body.len() {
            if let Ok(other) = wire::decode(body.slice(..len)) {
                assert_ne!(other, frame, "cut at {len}");
            }
        }
    }

    let message = "\u{e9}".repeat(2000);
    let long = answer(1, Err(ClientError::Rejected(Rejection::Codec(message))));
    let body = bytes_of(&long).slice(LENGTH_BYTES..);
    let Ok(Frame::Answer(Answer { outcome: Err(error), .. })) = wire::decode(body) else {
        panic!("a truncated message must decode");
    };
    let cut = ClientError::Rejected(Rejection::Codec("\u{e9}".repeat(512)));
    assert_eq!(error, cut);
}

#[test]
fn mutated_frames_never_panic_and_reencode_identically() {
    let goods: Vec<Bytes> =
        frames().iter().map(|frame| bytes_of(frame).slice(LENGTH_BYTES..)).collect();
    let mut state = 1_u64;
    let mut decoded = 0;

    for round in 0..60_000 {
        let mut bytes = goods[round % goods.len()].to_vec();
        for _ in 0..=round % 3 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let place = (state >> 33) as usize % bytes.len();
            bytes[place] = (state >> 24) as u8;
        }

        if let Ok(frame @ (Frame::Request(_) | Frame::Answer(_))) =
            wire::decode(bytes.clone().into())
        {
            decoded += 1;
            assert_eq!(bytes_of(&frame)[LENGTH_BYTES..], bytes[..], "{frame:?}");
        }
    }
    assert!(decoded > 10_000, "{decoded}");
}

#[test]
fn assembles_frames_split_anywhere_and_refuses_oversized_ones() {
    let stream: Vec<u8> = frames().iter().flat_map(|frame| bytes_of(frame).to_vec()).collect();
    for piece in [1, 2, 3, 7, 64, stream.len()] {
        let mut assembler = Assembler::new(64);
        let mut found = Vec::new();
        for mut bytes in stream.chunks(piece) {
            while let Some(body) = assembler.next(&mut bytes).unwrap() {
                found.push(wire::decode(body).unwrap());
            }
            assert!(bytes.is_empty());
        }
        assert_eq!(found, frames());
    }

    let mut assembler = Assembler::new(64);
    let refused = assembler.next(&mut &[65, 0, 0, 0][..]);
    assert_eq!(refused, Err(ProtocolError::TooLarge { bytes: 65, bytes_max: 64 }));

    let mut assembler = Assembler::new(64);
    assert_eq!(assembler.next(&mut &[0, 0, 0, 0][..]), Ok(Some(Bytes::new())));
}

// ---------------------------------------------------------------------------------------------
// The node's side

fn greeted_conn(limits: LinkLimits) -> ServerConn {
    let mut conn = ServerConn::new(WELCOME, limits);
    conn.feed(&bytes_of(&Frame::Hello(HELLO)));
    assert_eq!(conn.next(), Ok(None));
    assert_eq!(conn.out().split(), bytes_of(&Frame::Welcome(WELCOME)));
    conn
}

const AMPLE: LinkLimits = LinkLimits { requests: 100, request_bytes: 1000, answer_bytes: 1000 };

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
    conn.out().clear();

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

// ---------------------------------------------------------------------------------------------
// The client's side

type Answered = oneshot::Receiver<Result<Done, ClientError>>;

struct Harness {
    calls: Calls,
    now: Instant,
}

impl Harness {
    fn new() -> Self {
        let attempt = Duration::from_secs(2);
        let session_ttl = Duration::from_secs(1);
        Self {
            calls: Calls::new(Timeouts { attempt, attempt_min: None, session_ttl }),
            now: Instant::now(),
        }
    }

    fn push(&mut self, kind: CallKind) -> (Progress, Answered) {
        let (answer, answered) = oneshot::channel();
        let progress = Progress::new();
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let deadline = self.now + Duration::from_secs(5);
        let number = None;
        let uncertainty = None;
        let told = progress.clone();
        let call = Call { kind, deadline, progress: told, answer, permit, number, uncertainty };
        self.calls.push(call);
        (progress, answered)
    }

    fn command(&mut self) -> (Progress, Answered) {
        self.push(CallKind::AtMostOnce(Payload::one(Bytes::from_static(b"c"))))
    }

    fn once(&mut self) -> (Progress, Answered) {
        self.push(CallKind::ExactlyOnce(Payload::one(Bytes::from_static(b"o"))))
    }

    fn read(&mut self) -> (Progress, Answered) {
        self.push(CallKind::Read(Consistency::Linearizable, Bytes::from_static(b"q")))
    }

    fn link(&mut self) {
        self.calls.begin(HELLO);
        assert!(self.sent().is_empty(), "no request precedes the node's greeting");
        self.receive(&Frame::Welcome(WELCOME)).unwrap();
    }

    fn receive(&mut self, frame: &Frame) -> Result<(), ProtocolError> {
        self.calls.feed(&bytes_of(frame), self.now)
    }

    /// Returns the requests that the client sends now.
    fn sent(&mut self) -> Vec<Request> {
        self.calls.fill(self.now);
        let out = self.calls.out().unwrap().split();
        let mut assembler = Assembler::new(1 << 20);
        let mut rest = &out[..];
        let mut requests = Vec::new();
        while let Some(body) = assembler.next(&mut rest).unwrap() {
            if let Frame::Request(request) = wire::decode(body).unwrap() {
                requests.push(request);
            }
        }
        requests
    }
}

fn no_leader() -> ClientError {
    ClientError::Rejected(Rejection::NoLeader)
}

#[test]
fn c3_outside_a_session_only_calls_without_effect_are_retried() {
    let mut client = Harness::new();
    let (_, mut lost) = client.command();
    let (_, mut asked) = client.read();
    let (_, mut late) = client.command();
    client.link();

    let sent = client.sent();
    assert_eq!(sent.len(), 2, "limited by the node's requests_max");
    assert_eq!(sent[0].timeout, Duration::from_secs(5), "a command has all its time");
    assert_eq!(sent[1].timeout, Duration::from_secs(2), "a read can be asked elsewhere");

    client.calls.end();
    assert_eq!(lost.try_recv().unwrap(), Err(ClientError::Unknown(Uncertainty::LinkLost)));
    client.link();

    let sent = client.sent();
    let operation: Vec<_> = sent.iter().map(|request| request.operation.clone()).collect();
    let command = Bytes::from_static(b"c");
    let query = Bytes::from_static(b"q");
    let level = Consistency::Linearizable;
    assert_eq!(
        operation,
        [Operation::Read(level, query), Operation::Command(None, Payload::one(command))]
    );

    // A node without a leader has proposed nothing, so the command can go to another node.
    client.receive(&answer(sent[1].number, Err(no_leader()))).unwrap();
    assert_eq!(client.calls.leaves_at(client.now), Some(client.now + Duration::from_secs(2)));
    assert!(client.sent().is_empty(), "the client is leaving this node");

    client.receive(&answer(sent[0].number, Ok(b"a"))).unwrap();
    assert_eq!(asked.try_recv().unwrap(), Ok(done(b"a")));
    assert_eq!(client.calls.leaves_at(client.now), Some(client.now));
    client.calls.end();
    client.link();

    let sent = client.sent();
    assert_eq!(sent.len(), 1);

    // Any other outcome is final.
    let changed = ClientError::Unknown(Uncertainty::LeaderChanged);
    client.receive(&answer(sent[0].number, Err(changed.clone()))).unwrap();
    assert_eq!(late.try_recv().unwrap(), Err(changed));
    assert_eq!(client.calls.leaves_at(client.now), None);
}

#[test]
fn at_most_once_command_ends_on_any_non_retryable_error() {
    for error in errors() {
        let again = [Rejection::NoLeader, Rejection::Stopped].map(ClientError::Rejected);
        if again.contains(&error) {
            continue;
        }
        let mut client = Harness::new();
        let (_, mut answered) = client.command();
        client.link();
        let number = client.sent()[0].number;
        client.receive(&answer(number, Err(error.clone()))).unwrap();
        assert_eq!(answered.try_recv().unwrap(), Err(error));
    }
}

#[test]
fn c4_a_call_is_withdrawn_before_it_is_sent_and_not_after() {
    let mut client = Harness::new();
    let (early, _answered) = client.command();
    let (late, _kept) = client.command();
    assert_eq!(early.withdraw(), Phase::Waiting(Rejection::Unreachable));
    client.link();

    let sent = client.sent();
    assert_eq!(sent.len(), 1);
    assert_eq!(late.withdraw(), Phase::Sent);

    // A rejection makes the call withdrawable again.
    client.receive(&answer(sent[0].number, Err(no_leader()))).unwrap();
    assert_eq!(late.withdraw(), Phase::Waiting(Rejection::NoLeader));

    client.calls.end();
    client.link();
    assert!(client.sent().is_empty());
}

#[test]
fn expired_and_abandoned_calls_are_not_sent() {
    let mut client = Harness::new();
    let (_, answered) = client.command();
    drop(answered);

    let (progress, _answered) = client.command();
    client.now += Duration::from_secs(5);
    client.link();
    assert!(client.sent().is_empty());
    assert_eq!(progress.withdraw(), Phase::Waiting(Rejection::Unreachable));

    let (_, _answered) = client.command();
    client.calls.sweep(client.now);
    assert!(client.calls.has_waiting());
    client.calls.sweep(client.now + Duration::from_secs(5));
    assert!(!client.calls.has_waiting());
}

#[test]
fn client_detects_protocol_violations() {
    let mut client = Harness::new();
    client.calls.begin(HELLO);

    let foreign = Welcome { cluster: ClusterId::new(2), ..WELCOME };
    assert_eq!(client.receive(&Frame::Welcome(foreign)), Err(ProtocolError::WrongCluster));
    assert_eq!(client.receive(&answer(1, Ok(b""))), Err(ProtocolError::Number(1)));

    client.receive(&Frame::Welcome(WELCOME)).unwrap();
    assert_eq!(client.receive(&Frame::Welcome(WELCOME)), Err(ProtocolError::UnexpectedFrame));
    assert_eq!(client.receive(&Frame::Hello(HELLO)), Err(ProtocolError::UnexpectedFrame));
    assert_eq!(
        client.receive(&Frame::Request(request(1, b""))),
        Err(ProtocolError::UnexpectedFrame)
    );
    assert_eq!(client.receive(&answer(9, Ok(b""))), Err(ProtocolError::Number(9)));
}

/// A request that a stopping node did not accept was not proposed, so it must not end as unknown.
#[test]
fn requests_not_accepted_before_goodbye_are_retried() {
    let mut conn = greeted_conn(AMPLE);
    let mut client = Harness::new();
    let (_, mut taken) = client.command();
    let (left, _answered) = client.command();
    client.link();

    let sent = client.sent();
    conn.feed(&bytes_of(&Frame::Request(sent[0].clone())));
    assert_eq!(conn.next(), Ok(Some(sent[0].clone())));
    assert!(!conn.leave(), "one request is unanswered");

    conn.answer(sent[0].number, Ok(done(b"")));
    assert!(!conn.leave(), "output is still pending");
    conn.feed(&bytes_of(&Frame::Request(sent[1].clone())));
    assert_eq!(conn.next(), Ok(None), "no request is accepted after Goodbye");

    let said = conn.out().split();
    assert!(conn.leave());
    client.calls.feed(&said, client.now).unwrap();
    assert_eq!(taken.try_recv().unwrap(), Ok(done(b"")));
    assert_eq!(client.calls.leaves_at(client.now), Some(client.now));

    client.calls.end();
    client.link();
    assert_eq!(client.sent().len(), 1);
    assert_eq!(left.withdraw(), Phase::Sent);
}

// ---------------------------------------------------------------------------------------------
// Commands in the session

impl Harness {
    /// Opens the session.
    fn open(&mut self) -> SessionId {
        let sent = self.sent();
        let Some(Request { number, operation: Operation::Open(session, ttl), .. }) = sent.first()
        else {
            panic!("the session is opened first: {sent:?}");
        };

        assert_eq!(*ttl, SessionTtl::from_millis(1000));
        self.receive(&answer(*number, Ok(b""))).unwrap();
        *session
    }

    /// Returns the link-level number and session header of the only request that is sent now.
    fn named(&mut self) -> (u64, SessionRequest) {
        let sent = self.sent();
        match sent.as_slice() {
            [Request { number, operation: Operation::Command(Some(name), _), timeout, .. }] => {
                assert_eq!(*timeout, Duration::from_secs(2), "another node can be asked");
                (*number, *name)
            }
            other => panic!("one command: {other:?}"),
        }
    }
}

fn name(session: SessionId, request: u64, below: u64) -> SessionRequest {
    let request = RequestNumber::new(request);
    let below = RequestNumber::new(below);
    SessionRequest { session, request, acknowledged_below: below }
}

#[test]
fn c3_uncertain_command_is_retried_with_the_same_number() {
    let uncertainties = [Uncertainty::LeaderChanged, Uncertainty::LinkLost, Uncertainty::Timeout]
        .map(ClientError::Unknown);
    let mut client = Harness::new();
    let (progress, mut answered) = client.once();
    client.link();

    let session = client.open();
    let (mut number, first) = client.named();
    assert_eq!(first, name(session, 1, 1));

    for uncertainty in uncertainties {
        client.receive(&answer(number, Err(uncertainty))).unwrap();
        client.calls.end();
        client.link();
        let (again, same) = client.named();
        assert_eq!(same, first);
        assert!(again > number, "on the link it is another request");
        number = again;
    }

    client.calls.end();
    client.link();
    (number, _) = client.named();

    // Later rejections do not remove the uncertainty. Only a reply does.
    for error in [no_leader(), ClientError::Rejected(Rejection::Busy)] {
        client.receive(&answer(number, Err(error))).unwrap();
        assert!(client.calls.leaves_at(client.now).is_some());
        client.calls.end();
        client.link();
        let (again, same) = client.named();
        assert_eq!(same, first);
        number = again;
    }

    assert_eq!(progress.withdraw(), Phase::Sent);
    client.receive(&answer(number, Ok(b"r"))).unwrap();
    assert_eq!(answered.try_recv().unwrap(), Ok(done(b"r")));

    let (_, _answered) = client.once();
    assert_eq!(client.named().1, name(session, 2, 2), "and is acknowledged");
}

#[test]
fn c4_uncertain_command_is_never_reported_as_rejected() {
    for error in errors() {
        let mut client = Harness::new();
        let (_, mut answered) = client.once();
        client.link();
        client.open();

        let (number, _) = client.named();
        client.receive(&answer(number, Err(ClientError::Unknown(Uncertainty::LinkLost)))).unwrap();

        let (number, _) = client.named();
        client.now += Duration::from_secs(5);
        client.receive(&answer(number, Err(error.clone()))).unwrap();

        let outcome = answered.try_recv().unwrap();
        let honest = match &error {
            ClientError::Rejected(_) => matches!(outcome, Err(ClientError::Unknown(_))),
            ClientError::Unknown(_)
            | ClientError::ReplyNotKept { .. }
            | ClientError::PartlyApplied { .. } => outcome == Err(error),
        };
        assert!(honest, "{outcome:?}");
    }
}

#[test]
fn lost_session_is_replaced_and_uncertain_commands_end_as_unknown() {
    let unknown = || Err(ClientError::Rejected(Rejection::SessionUnknown));
    let mut client = Harness::new();
    let (_, mut certain) = client.once();
    let (_, mut doubtful) = client.once();
    client.link();

    let session = client.open();
    let sent = client.sent();
    assert_eq!(sent.len(), 2);

    let lost = ClientError::Unknown(Uncertainty::LeaderChanged);
    client.receive(&answer(sent[1].number, Err(lost))).unwrap();
    client.receive(&answer(sent[0].number, unknown())).unwrap();

    let other = client.open();
    assert_ne!(other, session);
    let (number, again) = client.named();
    assert_eq!(again, name(other, 1, 1));

    let gone = Err(ClientError::Unknown(Uncertainty::SessionLost));
    assert_eq!(doubtful.try_recv().unwrap(), gone, "the outcome was lost with the session");
    client.receive(&answer(number, Ok(b""))).unwrap();
    assert_eq!(certain.try_recv().unwrap(), Ok(done(b"")));
}

#[test]
fn retryable_numbers_are_not_acknowledged() {
    let mut client = Harness::new();
    let (_, mut first) = client.once();
    let (_, second) = client.once();
    client.link();

    let session = client.open();
    let sent = client.sent();
    let (_, _third) = client.once();
    client
        .receive(&answer(sent[0].number, Err(ClientError::Unknown(Uncertainty::LinkLost))))
        .unwrap();

    let (number, again) = client.named();
    assert_eq!(again, name(session, 1, 1));

    // The second call is abandoned, so it is not retried and is acknowledged with the first.
    drop(second);
    client
        .receive(&answer(sent[1].number, Err(ClientError::Unknown(Uncertainty::LinkLost))))
        .unwrap();
    assert_eq!(client.named().1, name(session, 3, 1));
    client.receive(&answer(number, Ok(b""))).unwrap();
    assert!(first.try_recv().unwrap().is_ok());

    let (_, _fourth) = client.once();
    assert_eq!(client.named().1, name(session, 4, 3));
}

#[test]
fn a_session_is_opened_once_under_each_id_and_reads_do_not_wait_for_it() {
    let mut client = Harness::new();
    let (_, _kept) = client.once();
    client.link();

    let sent = client.sent();
    let [Request { number, operation: Operation::Open(first, _), .. }] = sent.as_slice() else {
        panic!("{sent:?}");
    };
    let (_, _asked) = client.read();
    assert!(matches!(client.sent()[..], [Request { operation: Operation::Read(..), .. }]));

    // The outcome is unknown. Reusing the id would let a delayed request reopen an expired session.
    client
        .receive(&answer(*number, Err(ClientError::Unknown(Uncertainty::LeaderChanged))))
        .unwrap();

    let second = client.open();
    assert_ne!(second, *first);
    assert_eq!(client.named().1, name(second, 1, 1));
}

#[test]
fn rejected_session_open_fails_the_queued_commands() {
    let mut client = Harness::new();
    let (_, mut answered) = client.once();
    client.link();
    let number = client.sent()[0].number;
    let busy = ClientError::Rejected(Rejection::Busy);
    client.receive(&answer(number, Err(busy.clone()))).unwrap();
    assert_eq!(answered.try_recv().unwrap(), Err(busy));
}

/// A frozen or powered-off node must not hold a client just because its link appears to be up.
#[test]
fn client_leaves_a_node_whose_answer_is_overdue() {
    let mut client = Harness::new();
    let (_, _asked) = client.read();
    client.link();
    assert_eq!(client.calls.leaves_at(client.now), None);
    assert_eq!(client.sent().len(), 1);

    let leaves_at = client.calls.leaves_at(client.now).unwrap();
    assert_eq!(leaves_at, client.now + Duration::from_millis(2500), "the timeout plus LATE_MAX");

    // A partly received answer extends the deadline.
    let came = client.now + Duration::from_secs(2);
    client.calls.feed(&[9, 0], came).unwrap();
    assert_eq!(client.calls.leaves_at(came), Some(came + Duration::from_secs(2)));

    client.calls.end();
    client.link();
    assert_eq!(client.sent().len(), 1, "the read is retried on the next node");
}

#[test]
fn c4_uncertain_command_too_large_for_the_next_node_is_unknown() {
    let mut client = Harness::new();
    let (_, mut answered) = client.once();
    client.link();
    client.open();
    client.named();
    client.calls.end();
    client.calls.begin(HELLO);
    client.receive(&Frame::Welcome(Welcome { frame_max: 8, ..WELCOME })).unwrap();
    assert!(client.sent().is_empty());
    assert_eq!(answered.try_recv().unwrap(), Err(ClientError::Unknown(Uncertainty::LinkLost)));
}

/// A steady stream of commands must not starve reads.
#[test]
fn commands_do_not_starve_reads() {
    let mut client = Harness::new();
    let mut kept: Vec<_> = (0..4).map(|_| client.once()).collect();
    client.link();
    client.open();

    let (_, _asked) = client.read();
    let mut reads = 0;
    for _ in 0..3 {
        for request in client.sent() {
            reads += u32::from(matches!(request.operation, Operation::Read(..)));
            client.receive(&answer(request.number, Ok(b""))).unwrap();
            kept.push(client.once());
        }
    }
    assert_eq!(reads, 1);
}

#[test]
fn maximum_timeouts_do_not_overflow() {
    let mut client = Harness::new();
    client.calls = Calls::new(Timeouts {
        attempt: Duration::MAX,
        attempt_min: None,
        session_ttl: Duration::MAX,
    });
    let (_, _answered) = client.once();
    client.link();
    assert_eq!(client.sent().len(), 1);
    assert!(client.calls.leaves_at(client.now).is_some_and(|at| at > client.now));
}
