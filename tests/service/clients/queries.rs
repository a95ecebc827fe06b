//! A node answers a query only as the type of that name, and only if it reads all of it.

use bytes::Bytes;
use paxos::app::{Query, Read};
use paxos::sim::simulate;
use paxos::{App, ClientError, Context, GroupId, Kinds, Opener, Rejection, SessionToken};
use serde::{Deserialize, Serialize};
use testkit::eventually;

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

/// Serde gives a struct with `flatten` no name.
#[derive(Deserialize, Serialize)]
struct Flat {
    #[serde(flatten)]
    plus: Plus,
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "kind")]
enum Tagged {
    Plus { n: u64 },
}

#[derive(Deserialize, Serialize)]
#[serde(tag = "kind")]
enum OtherTagged {
    Plus { n: u64 },
}

#[derive(Deserialize, Serialize)]
enum Request {
    Total,
}

#[derive(Deserialize, Serialize)]
enum Doubled {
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
    Times => |Times { n }, total| total.strict_mul(n),
    NextPlus => |it, total| (it.factor * (total + it.n)).min(it.at_most.unwrap_or(u64::MAX)),
    Served => |Served(Plus { n }), total| total + 10 * n,
    Flat => |Flat { plus }, total| total + 100 * plus.n,
    Tagged => |Tagged::Plus { n }, total| total + 1000 * n,
    OtherTagged => |OtherTagged::Plus { n }, total| total + 2000 * n,
    Request => |_, total| total,
    Doubled => |_, total| 2 * total,
    Wrapped => |Wrapped::Plus(Plus { n }), total| total + n,
}

#[track_caller]
fn assert_unsupported(outcome: Result<u64, ClientError>, expected: &str) {
    let error = outcome.unwrap_err();
    assert!(matches!(error, ClientError::Rejected(Rejection::Unsupported(_))), "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn types_that_read_the_same_bytes_are_each_refused_until_they_are_served() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.execute(4).await.unwrap();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();

        macro_rules! serve_in_turn {
            ($($type:ty: $query:expr => $answer:expr,)*) => {
                $(
                    assert_unsupported(client.query($query).await, "#[serde(rename");
                    node.serve_queries::<$type>();
                    node.serve_queries::<$type>();
                )*
                $(assert_eq!(client.query($query).await, Ok($answer));)*
            };
        }
        serve_in_turn! {
            Served: Served(Plus { n: 3 }) => 34,
            Plus: Plus { n: 3 } => 7,
            Times: Times { n: 3 } => 12,
            Flat: Flat { plus: Plus { n: 3 } } => 304,
            Tagged: Tagged::Plus { n: 3 } => 3004,
            OtherTagged: OtherTagged::Plus { n: 3 } => 6004,
            Request: Request::Total => 4,
            Doubled: Doubled::Total => 8,
        }

        node.serve_queries::<NextPlus>();
        assert_unsupported(client.query(Plus { n: 3 }).await, "a name of its own");
    });
}

#[test]
fn queries_that_arrive_together_each_get_their_own_answer_or_error() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.serve_queries::<Times>();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
        client.execute(4).await.unwrap();
        assert_eq!(client.query(Times { n: 1 }).await, Ok(4));

        // The product overflows, so that query panics.
        let factors = || (0..100).map(|n| if n % 30 == 7 { u64::MAX } else { n });
        let queries = factors().map(|n| client.query(Times { n }));
        let answers = futures::future::join_all(queries).await;
        assert!(answers.into_iter().map(Result::ok).eq(factors().map(|n| n.checked_mul(4))));
    });
}

#[test]
fn field_that_the_release_lists_as_removed_is_ignored() {
    #[derive(Default, Deserialize, Serialize)]
    struct Uncapped;

    impl App for Uncapped {
        type Command = u64;
        type Reply = u64;
        const REMOVED_FIELDS: &[&str] = &["at_most"];

        fn apply(&mut self, _: &Context, amount: u64) -> u64 {
            amount
        }
    }

    impl Query<Uncapped> for Plus {
        type Answer = u64;

        fn answer(self, _: &Uncapped) -> u64 {
            self.n
        }
    }

    simulate(async {
        let cluster = patient_cluster(1);
        let node = cluster.start(Uncapped::default).await.unwrap().remove(0);
        node.serve_queries::<Plus>();
        let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();

        let capped = NextPlus { n: 3, at_most: Some(2), factor: 1 };
        assert_eq!(client.query(capped).await, Ok(3));
        assert_unsupported(client.query(NextPlus { factor: 0, ..capped }).await, "REMOVED_FIELDS");
    });
}

#[test]
fn query_with_a_new_field_is_refused_also_by_an_untagged_enum_of_its_type() {
    simulate(async {
        for serve in [
            paxos::AppNode::<Counter>::serve_queries::<Plus>,
            paxos::AppNode::<Counter>::serve_queries::<Wrapped>,
        ] {
            let cluster = patient_cluster(1);
            let node = start_counters(&cluster).await.remove(0);
            node.execute(4).await.unwrap();
            let client = paxos::connect::<Counter>(cluster.settings(0)).await.unwrap();
            serve(&node);
            assert_eq!(client.query(Plus { n: 1 }).await, Ok(5));
            assert_unsupported(client.query(Times { n: 1 }).await, r#"#[serde(rename = "Plus")]"#);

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
fn created_group_answers_each_of_its_types() {
    simulate(async {
        let cluster = patient_cluster(1);
        let kinds = Kinds::new().app("counter", |_| Counter(4)).queries::<Counter, Plus>();
        let kinds = kinds.queries::<Counter, Times>();
        let host = Opener::new(cluster.settings(0)).kinds(kinds).host().await.unwrap();
        host.serve_clients();
        let id = GroupId::new(7);
        eventually("a group", async || host.create(id, "counter").await.ok()).await;

        let client = paxos::connect_host(cluster.settings(0)).await.unwrap();
        let group = client.group::<Counter>(id).await.unwrap();
        assert_eq!(group.query(Plus { n: 3 }).await, Ok(7));
        assert_eq!(group.query(Times { n: 3 }).await, Ok(12));
    });
}

#[test]
fn node_reads_the_queries_of_earlier_clients_and_refuses_invalid_ones() {
    simulate(async {
        let cluster = patient_cluster(1);
        let node = start_counters(&cluster).await.remove(0);
        node.serve_queries::<Plus>();
        node.serve_queries::<Request>();

        let read = async |bytes| {
            let sent = postcard::to_vec(&Bytes::from_static(bytes)).unwrap();
            let read: Read<Counter> = postcard::from_bytes(&sent).unwrap();
            node.node().unwrap().client().query(read).await.unwrap().decode::<u64>().ok()
        };
        let cases: [(&[u8], _); 10] = [
            (b"\x65Total\xf6", Some(0)),
            (b"\xa1\x61n\x03\xf6", None),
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
            assert_eq!(read(bytes).await, expected, "{bytes:x?}");
        }

        // Without a name, nothing tells two types apart that read the same bytes.
        node.serve_queries::<Times>();
        node.serve_queries::<Doubled>();
        assert_eq!(read(b"\xa1\x61n\x03").await, None);
        assert_eq!(read(b"\x65Total\xf6").await, None);
    });
}
