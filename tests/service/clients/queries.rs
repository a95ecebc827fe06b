//! A node answers each query that it can decode, and warns if that differs from its own type.

use bytes::Bytes;
use paxos::app::{Query, Read};
use paxos::sim::simulate;
use paxos::{ClientError, GroupId, Kinds, Opener, Rejection, SessionToken};
use serde::{Deserialize, Serialize};
use testkit::{PATIENCE, eventually, until_within};

use crate::support::counters::{Counter, next, patient_cluster, start_counters};

#[derive(Deserialize, Serialize)]
struct Plus {
    n: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename = "Plus")]
struct StrictPlus {
    n: u64,
}

#[derive(Deserialize, Serialize)]
struct Times {
    n: u64,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(default, rename = "Plus")]
struct NextPlus {
    n: u64,
    at_most: Option<u64>,
    factor: u64,
}

impl Default for NextPlus {
    fn default() -> Self {
        Self { n: 1, at_most: None, factor: 1 }
    }
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Wrapped {
    Plus(Plus),
}

#[derive(Deserialize, Serialize)]
struct Served(Plus);

#[derive(Deserialize, Serialize)]
enum Request {
    Total,
}

#[derive(Deserialize, Serialize)]
enum Renamed {
    Total,
}

macro_rules! answers {
    ($($type:ty => $answer:expr,)*) => {$(
        impl Query<Counter> for $type {
            type Answer = u64;

            fn answer(self, counter: &Counter) -> u64 {
                let answer: fn(Self, u64) -> u64 = $answer;
                answer(self, counter.0)
            }
        }
    )*};
}

answers! {
    Plus => |Plus { n }, total| total + n,
    StrictPlus => |StrictPlus { n }, total| total + n,
    Times => |Times { n }, total| total * n,
    NextPlus => |it, total| (it.factor * (total + it.n)).min(it.at_most.unwrap_or(u64::MAX)),
    Served => |Served(Plus { n }), total| total + n,
    Request => |_, total| total,
    Renamed => |_, total| total,
    Wrapped => |Wrapped::Plus(Plus { n }), total| total + n,
}

#[track_caller]
fn assert_unsupported(outcome: Result<u64, ClientError>, expected: &str) {
    let error = outcome.unwrap_err();
    assert!(matches!(error, ClientError::Rejected(Rejection::Unsupported(_))), "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn query_with_a_new_field_is_refused_and_one_of_another_name_is_answered_with_a_warning() {
    simulate(async {
        for serve in [
            paxos::AppNode::<Counter>::serve_queries::<Served>,
            paxos::AppNode::<Counter>::serve_queries::<Plus>,
            paxos::AppNode::<Counter>::serve_queries::<Wrapped>,
        ] {
            let cluster = patient_cluster(1);
            let node = start_counters(&cluster).await.remove(0);
            node.execute(4).await.unwrap();
            let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
            let causes = || {
                let problems = node.probes().problems().list().into_iter();
                let warnings = problems.filter(|problem| problem.name.starts_with("query_"));
                warnings.map(|problem| problem.cause).collect::<Vec<_>>()
            };

            node.serve_queries::<Renamed>();
            assert_eq!(client.query(Request::Total).await, Ok(4));
            serve(&node);
            assert_eq!(client.query(Plus { n: 1 }).await, Ok(5));
            assert_eq!(causes(), [""; 0]);

            assert_eq!(client.query(Times { n: 1 }).await, Ok(5));
            let [name] = &causes()[..] else { panic!("{:?}", causes()) };
            assert!(name.contains("`Times`"), "{name}");

            let plain = NextPlus::default();
            assert_eq!(client.query(plain).await, Ok(5));
            assert_unsupported(
                client.query(NextPlus { at_most: Some(2), ..plain }).await,
                "at_most",
            );
            assert_unsupported(client.query(NextPlus { factor: 0, ..plain }).await, "factor");
            assert!(node.health().is_ready());
        }
    });
}

#[test]
fn type_that_denies_unknown_fields_refuses_only_those_in_use() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.serve_queries::<StrictPlus>();
        node.execute(4).await.unwrap();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();

        let plain = NextPlus::default();
        assert_eq!(client.query(plain).await, Ok(5));
        assert_eq!(client.query_with_token(&mut SessionToken::default(), plain).await, Ok(5));
        assert_eq!(next(&mut client.query_changes(plain)).await, Ok(5));

        for at_most in [Some(0), Some(2)] {
            assert_unsupported(client.query(NextPlus { at_most, ..plain }).await, "at_most");
        }
        assert_unsupported(client.query(NextPlus { factor: 0, ..plain }).await, "factor");
    });
}

#[test]
fn host_warns_of_a_query_to_a_created_group() {
    simulate(async {
        let cluster = patient_cluster(1);
        let kinds = Kinds::new().app("counter", |_| Counter(4)).queries::<Counter, Plus>();
        let host = Opener::new(cluster.settings(0)).kinds(kinds).host().await.unwrap();
        host.serve_clients();
        let id = GroupId::new(7);
        eventually("a group", async || host.create(id, "counter").await.ok()).await;

        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let group = client.group::<Counter>(id).await.unwrap();
        assert_eq!(group.query(Times { n: 1 }).await, Ok(5));
        let warns = || host.prometheus().contains("query_name_differs");
        until_within(PATIENCE, "the warning", warns).await;
    });
}

#[test]
fn node_reads_the_queries_of_earlier_clients_and_refuses_invalid_ones() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.serve_queries::<Plus>();

        let cases: [(&[u8], _); 8] = [
            (b"\xa1\x61n\x03\x64Plus", Some(3)),
            (b"\xa1\x61n\x03", Some(3)),
            (b"\xa2\x61n\x03\x61x\x01", None),
            (b"\xa2\x61n\x03\x61x\x01\xf6", None),
            (b"\xa1\x61n\x03\x64Pl", None),
            (b"\xbb\xff\xff\xff\xff\xff\xff\xff\xff", None),
            (b"\xff", None),
            (b"", None),
        ];
        for (bytes, expected) in cases {
            let sent = postcard::to_vec(&Bytes::from_static(bytes)).unwrap();
            let read: Read<Counter> = postcard::from_bytes(&sent).unwrap();
            let answer = node.node().unwrap().client().query(read).await.unwrap();
            assert_eq!(answer.decode::<u64>().ok(), expected, "{bytes:x?}");
        }
    });
}
