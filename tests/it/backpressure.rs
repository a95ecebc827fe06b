//! Tests that full transport lanes slow the senders down instead of losing frames.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::join_all;
use paxos::core::ids::Incarnation;
use paxos::core::message::Body;
use paxos::core::port::{Frame, Lane, Sent, Transport, TransportCounters, TransportEvent};
use paxos::{ClientError, Config, MemoryNetwork, Node, NodeOptions, Rejection, ReplicaId};

use crate::support::{
    Cluster, Marks, Op, PATIENCE, config, id, mark, simulate, soon, storage, until,
};

const COMMANDS: usize = 64;
const PAYLOAD: usize = 3000;

/// The state that a test shares with its transports.
#[derive(Default)]
struct Links {
    /// The peers to which the log and bulk lanes stay full.
    stuck: BTreeSet<ReplicaId>,
    /// A replica whose frames are lost although its links stay up.
    silent: Option<ReplicaId>,
    /// The number of `Accept` frames that reached each replica.
    accepts: BTreeMap<ReplicaId, usize>,
}

type SharedLinks = Arc<Mutex<Links>>;

/// A transport whose log and bulk lanes take one frame each between two polls.
struct Narrow<T> {
    inner: T,
    /// The full lanes, and whether each has refused a frame.
    full: BTreeMap<(ReplicaId, Lane), bool>,
    reports_drained: bool,
    drained: VecDeque<TransportEvent>,
    links: SharedLinks,
}

impl<T: Transport> Transport for Narrow<T> {
    fn replica(&self) -> ReplicaId {
        self.inner.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.inner.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let mut links = self.links.lock().unwrap();
        if links.silent == Some(self.inner.replica()) {
            return Sent::Queued;
        }
        if frame.lane != Lane::Control {
            let lane = (to, frame.lane);
            let is_full = self.full.contains_key(&lane) || links.stuck.contains(&to);
            self.full.insert(lane, is_full);
            if is_full {
                return Sent::Full;
            }
        }
        let message = paxos::core::codec::decode(&frame.chunks.concat().into());
        if message.is_ok_and(|message| matches!(message.body, Body::Accept(_))) {
            *links.accepts.entry(to).or_default() += 1;
        }
        self.inner.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        for ((peer, lane), refused) in std::mem::take(&mut self.full) {
            if refused && self.reports_drained && !self.links.lock().unwrap().stuck.contains(&peer)
            {
                self.drained.push_back(TransportEvent::Drained { peer, lane });
            }
        }
        match self.drained.pop_front() {
            Some(event) => Poll::Ready(Some(event)),
            None => self.inner.poll_event(cx),
        }
    }

    fn counters(&self) -> TransportCounters {
        self.inner.counters()
    }
}

/// Starts three nodes with one command per batch and no retransmission in time to repair a loss.
/// Returns them with the leader's index.
async fn start(reports_drained: bool, links: &SharedLinks) -> (Cluster, usize) {
    start_with(patient_config(), reports_drained, links).await
}

async fn start_with(
    config: Config,
    reports_drained: bool,
    links: &SharedLinks,
) -> (Cluster, usize) {
    let config = Config { batch_bytes_max: 4096, retransmit_interval: 2 * PATIENCE, ..config };
    let (network, mut nodes) = (MemoryNetwork::new(), Vec::new());
    for place in 0..3 {
        let transport = Narrow {
            inner: network.transport(id(place)),
            full: BTreeMap::new(),
            reports_drained,
            drained: VecDeque::new(),
            links: Arc::clone(links),
        };
        let builder = Node::builder().storage(storage(place, 3)).transport(transport);
        nodes.push(Some(builder.config(config.clone()).start(Marks::default()).await.unwrap()));
    }
    let options = NodeOptions::default();
    let cluster = Cluster { network, storages: Vec::new(), nodes, config, options };
    for place in 0..3 {
        mark(&cluster.node(place).client(), 0).await.unwrap();
    }
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Keeps the leader on a busy machine. Without retransmissions, an election may never end.
fn patient_config() -> Config {
    Config { election_timeout: Duration::from_secs(4), ..config() }
}

async fn burst(node: &Node<Marks>, timeout: Duration) -> Vec<Result<u64, ClientError>> {
    let client = node.client().with_timeout(timeout);
    let commands = (0..COMMANDS).map(|_| client.execute(Op::Weight(vec![7; PAYLOAD])));
    soon("the outcomes", join_all(commands)).await
}

async fn burst_is_applied(node: &Node<Marks>) {
    assert_eq!(burst(node, PATIENCE).await, vec![Ok(PAYLOAD as u64); COMMANDS]);
}

#[test]
fn narrow_lanes_lose_no_accept_or_forwarded_command() {
    simulate(async {
        for reports_drained in [true, false] {
            let (cluster, leader) = start(reports_drained, &SharedLinks::default()).await;
            for place in [leader, (leader + 1) % 3] {
                burst_is_applied(cluster.node(place)).await;
                let metrics = cluster.node(place).metrics();
                assert!(metrics.frames_held > 0, "no lane was full");
                assert_eq!(metrics.dropped_full, 0, "with Drained: {reports_drained}");
            }
        }
    });
}

#[test]
fn full_lane_to_one_follower_does_not_hold_up_the_others() {
    simulate(async {
        let links = SharedLinks::default();
        // The answer to a repeated fetch replaces the one that is held, which counts as a drop.
        let config = Config { fetch_timeout: 2 * PATIENCE, ..patient_config() };
        let (cluster, leader) = start_with(config, true, &links).await;
        let slow = (leader + 1) % 3;
        links.lock().unwrap().stuck.insert(id(slow));
        burst_is_applied(cluster.node(leader)).await;
        let applied = |place| cluster.node(place).metrics().commands_applied;
        assert!(applied(slow) < COMMANDS as u64);
        links.lock().unwrap().stuck.clear();
        until("the follower to catch up", || applied(slow) >= COMMANDS as u64).await;
        assert_eq!(cluster.node(leader).metrics().dropped_full, 0);
    });
}

#[test]
fn commands_are_not_proposed_while_the_lanes_to_a_quorum_are_full() {
    simulate(async {
        let links = SharedLinks::default();
        let (cluster, leader) = start(true, &links).await;
        let node = cluster.node(leader);
        links.lock().unwrap().stuck.extend((0..3).map(id));
        let before = node.metrics().batches_proposed;
        let outcomes = burst(node, Duration::from_secs(2)).await;
        assert_eq!(
            node.metrics().batches_proposed,
            before + 1,
            "the batch that found the lanes full"
        );
        assert!(outcomes.contains(&Err(ClientError::Rejected(Rejection::Busy))), "{outcomes:?}");
        links.lock().unwrap().stuck.clear();
        burst_is_applied(node).await;
    });
}

#[test]
fn slow_follower_skips_its_held_accepts_when_the_other_falls_silent() {
    simulate(async {
        let links = SharedLinks::default();
        let (cluster, leader) = start(true, &links).await;
        let (node, slow, fast) = (cluster.node(leader), id((leader + 1) % 3), id((leader + 2) % 3));
        links.lock().unwrap().stuck.insert(slow);
        burst_is_applied(node).await;
        links.lock().unwrap().silent = Some(fast);
        until("the silence to be noticed", || node.status().replica.connected_peers == [slow])
            .await;
        // A peer stops counting as connected a little before its heartbeats are overdue.
        tokio::time::sleep(cluster.config.election_timeout).await;
        *links.lock().unwrap() = Links { silent: Some(fast), ..Links::default() };
        assert_eq!(mark(&node.client(), 1).await, Ok(1));
        let accepts = links.lock().unwrap().accepts[&slow];
        assert!(accepts < COMMANDS / 2, "the new command waited behind {accepts} Accepts");
    });
}
