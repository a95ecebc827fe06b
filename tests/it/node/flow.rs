//! Tests of fairness between a node's clients. Latency is measured in slots and commands, so that
//! machine speed does not matter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use paxos::{Client, ClientError, Config, Node, NodeOptions, Rejection};
use tokio::runtime::{Builder, Runtime};

use crate::support::{Cluster, Marks, Op, PATIENCE, config, soon, until};

/// Number of commands that the flooding client has outstanding.
const FLOOD: usize = 10_000;
/// Fits about 200 commands per slot, and also limits the bytes in flight.
const BATCH: usize = 16 << 10;
/// Maximum latency without contention, in slots.
const ALONE_MAX: u64 = 2;
/// Number of latency samples.
const TIMES: usize = 21;

/// Many tasks that share one client, each sending commands in a loop.
struct Flood {
    started: Arc<AtomicUsize>,
    ended: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Flood {
    fn begin(node: &Node<Marks>) -> Self {
        let (started, ended) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let client = node.client().with_timeout(PATIENCE);
        let task = |_| {
            let (client, started, ended) =
                (client.clone(), Arc::clone(&started), Arc::clone(&ended));
            tokio::spawn(async move {
                started.fetch_add(1, Ordering::Relaxed);
                while !ended.load(Ordering::Relaxed) {
                    let stopped = Err(ClientError::Rejected(Rejection::Stopped));
                    if client.execute(Op::Mark(7)).await == stopped {
                        break;
                    }
                }
            })
        };
        let tasks = (0..FLOOD).map(task).collect();
        Self { started, ended, tasks }
    }

    async fn end(self) {
        self.ended.store(true, Ordering::Relaxed);
        for task in self.tasks {
            soon("the end of the flood", task).await.unwrap();
        }
    }
}

/// Returns the median number of slots from the last applied slot to that of the reply.
async fn slots_p50(cluster: &Cluster, at: usize) -> u64 {
    let client = cluster.node(at).client().with_timeout(PATIENCE);
    let mut passed = Vec::new();
    for name in 0..TIMES {
        let before = cluster.node(at).status().replica.applied;
        let applied = soon("a reply", client.execute_at(Op::Mark(name as u64))).await.unwrap();
        passed.push(applied.slot.distance_from(before));
    }
    passed.sort_unstable();
    passed[TIMES / 2]
}

/// A client with 10,000 outstanding commands at most triples another client's median latency.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_client_with_ten_thousand_outstanding_does_not_hold_up_another() {
    let config = Config { batch_bytes_max: BATCH, window_bytes_max: BATCH, ..config() };
    let cluster = Cluster::tuned(3, config, NodeOptions::default()).await;
    let leader = cluster.leader().await;
    let alone = slots_p50(&cluster, leader).await;
    // A reply may arrive before the status shows its slot as applied, so allow two slots.
    assert!((1..=ALONE_MAX).contains(&alone), "{alone} slots without anybody else");
    let flood = Flood::begin(cluster.node(leader));
    until("a flood", || cluster.node(leader).metrics().requests_pending > FLOOD as u64 / 2).await;
    let beside = slots_p50(&cluster, leader).await;
    assert!(beside <= 3 * ALONE_MAX, "{beside} slots beside the flood, {alone} without");
    flood.end().await;
}

/// A runtime for a flood alone. On the nodes' runtime, a request would wait behind thousands of the
/// flood's tasks in tokio's run queue, where no limit of a node applies.
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    fn new() -> Self {
        Self(Some(Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap()))
    }

    /// Begins a flood, and waits until all its tasks have sent a command.
    async fn flood(&self, node: &Node<Marks>) -> Flood {
        let flood = {
            let _entered = self.0.as_ref().unwrap().enter();
            Flood::begin(node)
        };
        until("a flood", || flood.started.load(Ordering::Relaxed) == FLOOD).await;
        flood
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        // A plain drop blocks, which panics inside the test's runtime.
        self.0.take().unwrap().shutdown_background();
    }
}

/// Under contention each client has at most one round's worth in flight, whichever node it uses.
/// Only part of the flood is therefore applied between another client's request and its reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_in_flight_is_limited_under_contention() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let runtime = OwnRuntime::new();
    let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
    for (quiet, greedy) in
        [(leader, leader), (leader, next), (next, leader), (next, next), (next, last)]
    {
        let flood = runtime.flood(cluster.node(greedy)).await;
        let client = cluster.node(quiet).client().with_timeout(PATIENCE);
        let applied = || cluster.node(quiet).metrics().commands_applied;
        let mut passed = Vec::new();
        for _ in 0..TIMES {
            let before = applied();
            // Use the command's position in the log, which does not depend on task scheduling.
            let place = soon("a reply", client.execute(Op::Place)).await.unwrap();
            passed.push(place.saturating_sub(before));
        }
        passed.sort_unstable();
        let median = passed[TIMES / 2];
        assert!(
            median <= FLOOD as u64 / 2,
            "{median} commands pass node {quiet} beside a flood at node {greedy}"
        );
        flood.end().await;
    }
}

/// One client cannot use up a node's request limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_client_cannot_use_whole_request_limit() {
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
    let other = alone.client().with_timeout(core::time::Duration::from_millis(100));
    let answer = soon("an answer", other.execute(Op::Mark(2))).await;
    assert_eq!(answer, Err(ClientError::Rejected(Rejection::NoLeader)), "the command was admitted");
    assert_eq!(alone.metrics().requests_busy, 20);
    for asked in asked {
        asked.abort();
    }
}

/// If requests were numbered on arrival, overtaking would leave more than 4,096 gaps in the
/// session's numbers, and other clients would be rejected as busy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_clients_backlog_causes_no_rejections_for_others() {
    let config = Config { batch_bytes_max: BATCH, ..config() };
    let cluster = Cluster::tuned(1, config, NodeOptions::default()).await;
    cluster.leader().await;
    let client = || cluster.node(0).client().with_timeout(PATIENCE);
    let (greedy, others) = (client(), [client(), client(), client()]);
    let asked = (0..FLOOD).flat_map(|name| {
        let other = &others[name % others.len()];
        [greedy.execute(Op::Mark(7)), other.execute(Op::Mark(8))]
    });
    for outcome in soon("all replies", futures::future::join_all(asked)).await {
        assert!(outcome.is_ok(), "{outcome:?}");
    }
}
