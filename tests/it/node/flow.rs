//! Tests of fairness between a node's clients. Latency is measured in slots and commands, so that
//! machine speed does not matter.

use std::time::Duration;

use futures::future::join_all;
use paxos::{Client, ClientError, Config, Node, NodeOptions, Rejection, Slot};
use tokio::task::{JoinHandle, unconstrained};
use tokio::try_join;

use crate::support::{Cluster, Marks, Op, PATIENCE, config, mark, simulate, soon, until};

/// Number of commands that the flooding client has outstanding.
const FLOOD: usize = 10_000;
/// The size of each of its commands.
const PAYLOAD: usize = 200;
/// A small part of a flood. The leader cannot limit a follower to less than one batch.
const BATCH: usize = 16 << 10;
/// Maximum latency without contention, in slots.
const ALONE_MAX: u64 = 2;
/// Number of latency samples.
const TIMES: usize = 21;

/// Starts three nodes with small batches, whose leader outlasts the time that sending a flood takes.
async fn start(window_bytes_max: usize) -> Cluster {
    let election_timeout = Duration::from_secs(4);
    let config = Config { election_timeout, batch_bytes_max: BATCH, window_bytes_max, ..config() };
    let cluster = Cluster::tuned(3, config, NodeOptions::default()).await;

    cluster.leader().await;
    for place in 0..3 {
        mark(&cluster.node(place).client(), 0).await.unwrap();
    }
    cluster
}

/// Sends `count` commands, each after the reply to the last, and returns their slots.
fn send_in_turn(node: &Node<Marks>, count: usize) -> JoinHandle<Vec<Slot>> {
    let client = node.client().with_timeout(PATIENCE);
    tokio::spawn(async move {
        let mut slots = Vec::new();
        for _ in 0..count {
            slots.push(client.execute_at(Op::Mark(1)).await.unwrap().slot);
        }
        slots
    })
}

/// Sends a flood before any other task runs, and returns its slots.
fn send_flood(node: &Node<Marks>) -> JoinHandle<Vec<Slot>> {
    let client = node.client().with_timeout(PATIENCE);
    tokio::spawn(unconstrained(async move {
        let commands = (0..FLOOD).map(|_| client.execute_at(Op::Weight(vec![7; PAYLOAD])));
        join_all(commands).await.into_iter().map(|applied| applied.unwrap().slot).collect()
    }))
}

fn median_distance(slots: &[Slot]) -> u64 {
    let mut distances: Vec<_> =
        slots.windows(2).map(|pair| pair[1].distance_from(pair[0])).collect();
    distances.sort_unstable();
    distances[distances.len() / 2]
}

/// A client with 10,000 outstanding commands at most triples another client's median latency.
#[test]
#[ignore = "slow"]
fn one_client_with_ten_thousand_outstanding_does_not_hold_up_another() {
    simulate(async {
        let cluster = start(BATCH).await;
        let leader = cluster.node(cluster.leader().await);
        let alone = median_distance(&send_in_turn(leader, TIMES).await.unwrap());
        assert!((1..=ALONE_MAX).contains(&alone), "{alone} slots without anybody else");

        let (flood, slots) = try_join!(send_flood(leader), send_in_turn(leader, TIMES)).unwrap();
        let beside = median_distance(&slots);
        assert!(slots.last() < flood.iter().max(), "the other client waited for the whole flood");
        assert!(beside <= 3 * ALONE_MAX, "{beside} slots beside the flood, {alone} without");
    });
}

/// Returns how much of a flood is applied before another client's next command. The arguments are
/// the two nodes' offsets from the leader.
async fn flood_ahead(cluster: Cluster, quiet: usize, greedy: usize) -> usize {
    let leader = cluster.leader().await;
    let node = |offset| cluster.node((leader + offset) % 3);
    send_in_turn(node(quiet), 1).await.unwrap();

    // The first command keeps up the contention, and the second comes after the flood.
    let (slots, flood) = try_join!(send_in_turn(node(quiet), 2), send_flood(node(greedy))).unwrap();
    flood.iter().filter(|slot| **slot <= slots[1]).count()
}

/// Under contention each client has at most one round's worth in flight, whichever node it uses.
#[test]
#[ignore = "slow"]
fn client_in_flight_is_limited_under_contention() {
    simulate(async {
        let offsets = [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)];
        // The limit adapts to earlier load, so each case has a new cluster.
        let clusters = join_all(offsets.map(|_| start(config().window_bytes_max))).await;

        for (cluster, (quiet, greedy)) in clusters.into_iter().zip(offsets) {
            let passed = flood_ahead(cluster, quiet, greedy).await;
            assert!(
                passed <= FLOOD / 2,
                "{passed} commands at offset {greedy} pass offset {quiet}"
            );
        }
    });
}

/// One client cannot use up a node's request limit.
#[test]
fn one_client_cannot_use_whole_request_limit() {
    simulate(async {
        let options = NodeOptions { requests_max: 90, ..NodeOptions::default() };
        let mut cluster = Cluster::with(3, options).await;
        drop(cluster.nodes[0].take());
        drop(cluster.nodes[1].take());
        let alone = cluster.node(2);
        until("loneliness", || alone.watch().borrow().leader.is_none()).await;
        let greedy = alone.client().with_timeout(PATIENCE);
        let ask = |client: &Client<Marks>| {
            let client = client.clone();
            tokio::spawn(async move { client.execute(Op::Mark(1)).await })
        };
        let asked: Vec<_> = (0..100).map(|_| ask(&greedy)).collect();
        until("refusals", || alone.metrics().requests_busy == 20).await;
        until("the requests to queue", || alone.metrics().requests_waiting == 80).await;
        let other = alone.client().with_timeout(Duration::from_millis(100));
        let answer = soon("an answer", other.execute(Op::Mark(2))).await;
        assert_eq!(
            answer,
            Err(ClientError::Rejected(Rejection::NoLeader)),
            "the command was admitted"
        );
        assert_eq!(alone.metrics().requests_busy, 20);
        for asked in asked {
            asked.abort();
        }
    });
}

/// If requests were numbered on arrival, overtaking would leave more than 4,096 gaps in the
/// session's numbers, and other clients would be rejected as busy.
#[test]
#[ignore = "slow"]
fn one_clients_backlog_causes_no_rejections_for_others() {
    simulate(async {
        let config = Config { batch_bytes_max: BATCH, ..config() };
        let cluster = Cluster::tuned(1, config, NodeOptions::default()).await;
        cluster.leader().await;
        let client = || cluster.node(0).client().with_timeout(PATIENCE);
        let (greedy, others) = (client(), [client(), client(), client()]);
        let asked = (0..FLOOD).flat_map(|name| {
            let other = &others[name % others.len()];
            [greedy.execute(Op::Mark(7)), other.execute(Op::Mark(8))]
        });
        for outcome in soon("all replies", join_all(asked)).await {
            assert!(outcome.is_ok(), "{outcome:?}");
        }
    });
}
