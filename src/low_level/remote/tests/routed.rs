//! Requests that name their group, and their retries.

use std::collections::VecDeque;
use std::sync::Mutex;

use async_trait::async_trait;

use super::frames::frames;
use super::*;
use crate::low_level::remote::client::channel::Channel as _;
use crate::low_level::remote::client::routed::{Route, Sessions};
use crate::low_level::remote::wire::Outcome;

const LOST: Outcome = Err(ClientError::Unknown(Uncertainty::LinkLost));

fn rejected(rejection: Rejection) -> Outcome {
    Err(ClientError::Rejected(rejection))
}

/// A route that gives prepared outcomes, and records the attempts.
struct Script {
    outcomes: Mutex<VecDeque<Outcome>>,
    attempts: Mutex<Vec<Operation>>,
}

#[async_trait]
impl Route for Script {
    async fn attempt(
        &self,
        _: GroupId,
        operation: Operation,
        _: Duration,
        _: Option<Duration>,
        _: &Timeline,
    ) -> Outcome {
        self.attempts.lock().unwrap().push(operation);
        self.outcomes.lock().unwrap().pop_front().expect("an attempt too many")
    }
}

async fn run(kind: fn(Payload) -> CallKind, outcomes: &[Outcome]) -> (Outcome, Vec<Operation>) {
    let minute = Duration::from_secs(60);
    let script =
        Script { outcomes: Mutex::new(outcomes.to_vec().into()), attempts: Mutex::default() };
    let script = Arc::new(script);
    let sessions =
        Sessions::new(Timeouts { attempt: minute, attempt_min: None, session_ttl: minute }, 1);

    let outcome = sessions
        .channel(GROUP, script.clone())
        .call(kind(Payload::default()), minute, &Timeline::default())
        .await;
    let attempts = script.attempts.lock().unwrap().clone();
    assert_eq!(attempts.len(), outcomes.len());
    (outcome, attempts)
}

fn first_command_after(open: &Operation) -> Operation {
    let Operation::Open(session, _) = open else { panic!("{open:?} opens no session") };
    Operation::Command(Some(name(*session, 1, 1)), Payload::default())
}

/// **T1** The caller of a routed command owns its session, and only the caller retries it after an
/// unknown outcome, under S6 to S8.
#[tokio::test]
async fn command_keeps_its_session_and_number_once_it_may_have_been_applied() {
    let ok = || Ok(done(b""));
    let outcomes =
        [LOST, ok(), LOST, rejected(Rejection::Unreachable), rejected(Rejection::Busy), ok()];
    let (outcome, attempts) = run(CallKind::ExactlyOnce, &outcomes).await;
    assert_eq!(outcome, ok());
    assert_ne!(attempts[0], attempts[1], "an unconfirmed session id is not opened again");
    assert_eq!(attempts[2..], vec![first_command_after(&attempts[1]); 4]);

    let expired = || rejected(Rejection::SessionUnknown);
    let (outcome, attempts) = run(CallKind::ExactlyOnce, &[ok(), expired(), ok(), ok()]).await;
    assert_eq!(outcome, ok());
    assert_eq!(attempts[3], first_command_after(&attempts[2]));

    let (outcome, _) = run(CallKind::ExactlyOnce, &[ok(), LOST, expired()]).await;
    assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::SessionLost)));
    let (outcome, _) =
        run(CallKind::ExactlyOnce, &[ok(), LOST, rejected(Rejection::RetiredGroup)]).await;
    assert_eq!(outcome, LOST);
    let (outcome, _) = run(CallKind::AtMostOnce, &[rejected(Rejection::NoLeader), LOST]).await;
    assert_eq!(outcome, LOST);
}

#[test]
fn routed_frames_round_trip_with_their_codes() {
    let round_trip = |frame| {
        let body = bytes_of(&frame).slice(LENGTH_BYTES..);
        assert_eq!(wire::decode(body.clone()), Ok(frame));
        body
    };

    assert_eq!(round_trip(Frame::Welcome(Welcome { can_route: true, ..WELCOME }))[12], 0b1_1101);
    for frame in frames() {
        let Frame::Request(request) = frame else { continue };
        let body = round_trip(Frame::Request(Request { group: Some(GROUP), ..request }));
        assert_eq!((body[3], body[16]), (1, 3));
    }

    let refused = Rejection::GroupRefused("no".to_owned());
    let rejections =
        [Rejection::UnknownGroup, Rejection::RetiredGroup, refused, Rejection::NotRouted];
    let codes = rejections.map(|why| round_trip(answer(1, Err(ClientError::Rejected(why))))[1]);
    assert_eq!(codes, [17, 18, 19, 20]);
}

#[test]
fn shared_link_is_left_only_when_no_group_is_served() {
    let attempt = || CallKind::Attempt(GROUP, request(0, b"").operation, None);
    let mut client = Harness::new();
    let (_, mut answered) = client.push(attempt());
    client.link();
    assert!(client.sent().is_empty(), "a node without groups would close the link");
    assert_eq!(answered.try_recv(), Some(rejected(Rejection::NotRouted)));

    client.calls.end();
    client.calls.begin(HELLO);
    client.receive(&Frame::Welcome(Welcome { can_route: true, ..WELCOME })).unwrap();
    let leaves =
        [Err(no_leader()), Ok(&b""[..]), Err(no_leader()), Err(no_leader())].map(|outcome| {
            let _call = client.push(attempt());
            let number = client.sent()[0].number;
            client.now += Duration::from_millis(1500);
            client.receive(&answer(number, outcome)).unwrap();
            client.calls.leaves_at(client.now).is_some()
        });
    assert_eq!(leaves, [false, false, false, true]);
}
