//! Tests of the client's state machine, without a network, and the values that the submodules share.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod explicit_sessions;
mod frames;
mod patience;
#[cfg(feature = "service")]
mod routed;
mod server;
#[cfg(feature = "service")]
mod silence_tests;
#[cfg(feature = "service")]
mod versions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, RequestNumber, SessionId, SessionTtl, Slot};
use tokio::sync::Semaphore;
use tokio::task::coop;

use self::frames::errors;
use self::server::{AMPLE, greeted_conn};
use crate::low_level::remote::client::call::{Call, CallKind};
use crate::low_level::remote::client::calls::{Calls, Timeouts};
use crate::low_level::remote::client::progress::{CallState, OutcomeReceiver, Phase, Progress};
use crate::low_level::remote::server::connection::{LinkLimits, ServerConn};
use crate::low_level::remote::wire::{
    self, Answer, Assembler, Done, Frame, Hello, LENGTH_BYTES, Operation, ProtocolError, Request,
    Welcome,
};
use crate::runtime::pipeline::timeline::Timeline;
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
    can_route: false,
    has_feeds: false,
    is_outdated: false,
};

fn request(number: u64, payload: &'static [u8]) -> Request {
    let operation = Operation::Command(None, Payload::one(Bytes::from_static(payload)));
    Request { number, timeout: Duration::from_millis(1500), patience: None, group: None, operation }
}

fn read(number: u64, consistency: Consistency) -> Request {
    let operation = Operation::Read(consistency, Bytes::from_static(b"q"));
    Request { number, timeout: Duration::from_secs(5), patience: None, group: None, operation }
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

// ---------------------------------------------------------------------------------------------
// The client's side

type Answered = OutcomeReceiver;

impl OutcomeReceiver {
    fn try_recv(&mut self) -> Option<Result<Done, ClientError>> {
        futures::FutureExt::now_or_never(coop::unconstrained(self)).flatten()
    }
}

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

    fn push(&mut self, kind: CallKind) -> (CallState, Answered) {
        let (progress, answered) = Progress::begin();
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let deadline = self.now + Duration::from_secs(5);
        let number = None;
        let uncertainty = None;
        let timeline = Timeline::default();
        let call = Call { kind, deadline, progress, permit, number, uncertainty, timeline };
        self.calls.push(call);
        (answered.state.clone(), answered)
    }

    fn command(&mut self) -> (CallState, Answered) {
        self.push(CallKind::AtMostOnce(Payload::one(Bytes::from_static(b"c"))))
    }

    fn once(&mut self) -> (CallState, Answered) {
        self.push(CallKind::ExactlyOnce(Payload::one(Bytes::from_static(b"o"))))
    }

    fn read(&mut self) -> (CallState, Answered) {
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
    assert_eq!(sent[1].patience, Some(Duration::from_secs(2)), "a read can be asked elsewhere");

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

#[test]
fn node_of_a_release_before_0_1_8_is_refused_with_both_ways_to_upgrade() {
    let mut client = Harness::new();
    let _command = client.command();
    client.calls.begin(HELLO);

    let outdated = Frame::Welcome(Welcome { is_outdated: true, ..WELCOME });
    let refusal = client.receive(&outdated).unwrap_err().to_string();
    for part in ["replica 2", "one node at a time", "stop the whole cluster"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    assert!(client.sent().is_empty());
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
            [Request { number, operation: Operation::Command(Some(name), _), patience, .. }] => {
                assert_eq!(*patience, Some(Duration::from_secs(2)), "another node can be asked");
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
