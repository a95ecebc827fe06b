//! A query gets its own answer or an error, whatever the node serves.

use bytes::Bytes;
use paxos::app::{Query, Read};
use paxos::{ClientError, Rejection, SessionToken};
use serde::{Deserialize, Serialize};

use crate::support::counters::{next, patient_cluster, start_counters};
use crate::support::groups::Counter;
use crate::support::simulation::simulate;

#[derive(Deserialize, Serialize)]
struct Plus {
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
fn query_of_another_type_or_with_a_new_field_in_use_is_refused() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.execute(4).await.unwrap();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();

        node.serve_queries::<Renamed>();
        assert_eq!(client.query(Request::Total).await, Ok(4));

        for serve in [
            paxos::AppNode::<Counter>::serve_queries::<Served>,
            paxos::AppNode::<Counter>::serve_queries::<Plus>,
            paxos::AppNode::<Counter>::serve_queries::<Wrapped>,
        ] {
            serve(&node);
            assert_eq!(client.query(Plus { n: 1 }).await, Ok(5));
            assert_unsupported(client.query(Times { n: 1 }).await, "it is a `Times`");

            let plain = NextPlus::default();
            assert_eq!(client.query(plain).await, Ok(5));
            assert_eq!(client.query_with_token(&mut SessionToken::default(), plain).await, Ok(5));
            assert_eq!(next(&mut client.query_changes(plain)).await, Ok(5));

            for at_most in [Some(0), Some(2)] {
                assert_unsupported(client.query(NextPlus { at_most, ..plain }).await, "at_most");
            }
            assert_unsupported(client.query(NextPlus { factor: 0, ..plain }).await, "factor");
        }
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
            (b"\xa2\x61n\x03\x61x\x01", Some(3)),
            (b"\xa2\x61n\x03\x61x\x01\xf6", None),
            (b"\xa1\x61n\x03\x64Pl", None),
            (b"\xbb\xff\xff\xff\xff\xff\xff\xff\xff", None),
            (b"\xff", None),
            (b"", None),
        ];
        for (bytes, expected) in cases {
            let sent = postcard::to_stdvec(&Bytes::from_static(bytes)).unwrap();
            let read: Read<Counter> = postcard::from_bytes(&sent).unwrap();
            let answer = node.node().unwrap().client().query(read).await.unwrap();
            assert_eq!(answer.decode::<u64>().ok(), expected, "{bytes:x?}");
        }
    });
}
