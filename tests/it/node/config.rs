//! Tests of mismatched memberships, incompatible settings and frame size limits.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::join_all;
use paxos::core::agreement::Disagreement;
use paxos::core::port::{Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos::storage::MemoryStorage;
use paxos::{
    Ballot, ClientError, ClusterId, Config, Epoch, Format, GroupId, Incarnation, Member,
    Membership, MemoryFaults, MemoryNetwork, MemoryTransport, Mismatch, Node, Priority, QuorumRule,
    Rejection, ReplicaId, StartError,
};
use tokio::time::Instant;

use crate::support::{
    Cluster, Marks, Op, PATIENCE, config, id, mark, simulate, soon, storage, until,
};

const MAJORITY: QuorumRule = QuorumRule::Majority;

/// Returns a membership of three voters with the given rule and window.
fn told(rule: QuorumRule, window: u32) -> Membership {
    let voters = (0..3).map(|place| Member::new(id(place))).collect();
    Membership::new(Epoch::FIRST, voters, Vec::new(), rule, window).unwrap()
}

async fn start(network: &MemoryNetwork, place: usize, membership: Membership) -> Node<Marks> {
    let (cluster, group) = (ClusterId::new(7), GroupId::new(0));
    let format = Format { cluster, group, replica: id(place), membership };
    Node::builder()
        .storage(MemoryStorage::formatted(format))
        .transport(network.transport(id(place)))
        .config(config())
        .start(Marks::default())
        .await
        .unwrap()
}

/// Returns the peers that the node reports as disagreeing, with the reasons.
fn named(node: &Node<Marks>) -> Vec<(ReplicaId, Disagreement)> {
    node.status().replica.disagreeing
}

/// The third node is formatted with a write quorum of one, so it could choose values that the
/// others never learn. The others serve without it, it serves no one, and all report why.
#[test]
fn differently_formatted_node_is_excluded_and_reported() {
    simulate(async {
        let network = MemoryNetwork::new();
        let odd = QuorumRule::Counts { prepare: 3, accept: 1 };
        let one = start(&network, 0, told(MAJORITY, 256)).await;
        let two = start(&network, 1, told(MAJORITY, 256)).await;
        let three = start(&network, 2, told(odd, 256)).await;
        let quorums = Disagreement::Quorums;
        until("names", || {
            named(&one) == [(id(2), quorums)]
                && named(&two) == [(id(2), quorums)]
                && named(&three) == [(id(0), quorums), (id(1), quorums)]
        })
        .await;
        assert_eq!(soon("a mark", mark(&one.client(), 1)).await, Ok(1));
        assert_eq!(soon("a mark", mark(&two.client(), 1)).await, Ok(2));
        let alone = three.client().with_timeout(Duration::from_millis(500));
        let refused = soon("a refusal", alone.execute(Op::Mark(1))).await;
        assert_eq!(refused, Err(ClientError::Rejected(Rejection::NoLeader)));
        assert_eq!(three.status().replica.applied.number(), 0, "it learned no chosen value");
    });
}

/// Each node is formatted with a different window, so no quorum agrees.
#[test]
fn no_leader_is_elected_without_agreeing_quorum() {
    simulate(async {
        let network = MemoryNetwork::new();
        let mut nodes = Vec::new();
        for (place, window) in [(0, 64), (1, 128), (2, 256)] {
            nodes.push(start(&network, place, told(MAJORITY, window)).await);
        }
        until("names", || nodes.iter().all(|node| named(node).len() == 2)).await;
        // Long enough for several elections.
        let begin = Instant::now();
        let long = 4 * (config().election_timeout + config().election_jitter);
        until("a long period without a leader", || {
            for node in &nodes {
                let status = node.status().replica;
                assert_eq!(status.leader, None, "{status:?}");
                assert_eq!(status.promised, None, "{status:?}");
                assert!(status.disagreeing.iter().all(|(_, what)| *what == Disagreement::Window));
            }
            begin.elapsed() > long
        })
        .await;
    });
}

/// Restarts the second node with the cluster's current config.
async fn start_again(cluster: &mut Cluster) {
    soon("the node to stop", cluster.nodes[1].take().unwrap().shutdown()).await;
    cluster.start_node(1, Marks::default()).await;
}

/// The affected node reports a harmful mismatch for as long as it lasts.
#[test]
fn incompatible_settings_are_reported_by_affected_node() {
    simulate(async {
        let mut cluster = Cluster::start(2).await;
        assert_eq!(cluster.node(0).status().mismatches, []);
        let quick = cluster.config.clone();
        let interval = Duration::from_millis(150);
        let slow = Config { heartbeat_interval: interval, election_timeout: 3 * interval, ..quick };
        let timeout = cluster.config.election_timeout;
        let usual = core::mem::replace(&mut cluster.config, slow);
        start_again(&mut cluster).await;
        let found = [(id(1), Mismatch::Elections { timeout, interval })];
        until("the mismatch report", || cluster.node(0).status().mismatches == found).await;
        assert_eq!(cluster.node(1).status().mismatches, [], "its timeout is long enough");
        let words = found[0].1.to_string();
        assert!(words.contains("heartbeat_interval is 150ms"), "{words}");
        cluster.config = usual;
        start_again(&mut cluster).await;
        until("peace", || cluster.node(0).status().mismatches.is_empty()).await;
    });
}

/// Small commands share a log entry, which a retry cannot split.
#[test]
fn small_commands_are_retried_at_a_new_leader_with_a_lower_batch_limit() {
    simulate(async {
        let mut cluster = Cluster::start(3).await;
        for (place, priority, batch_bytes_max) in [(0, 2, 1 << 20), (2, 1, 4096)] {
            soon("the node to stop", cluster.nodes[place].take().unwrap().shutdown()).await;
            cluster.config =
                Config { priority: Priority::new(priority), batch_bytes_max, ..config() };
            cluster.start_node(place, Marks::default()).await;
        }
        let follower = cluster.node(1);
        let leader = || follower.watch().borrow().leader.map(Ballot::leader);
        until("the preferred leader", || leader() == Some(id(0))).await;
        until("the mismatch report", || !follower.status().mismatches.is_empty()).await;
        let client = follower.client().with_timeout(PATIENCE);
        let burst = || join_all((0..32).map(|_| client.execute(Op::Weight(vec![7; 400]))));
        // A node sends only a few commands at once until it knows their cost.
        for _ in 0..8 {
            assert_eq!(burst().await, vec![Ok(400); 32]);
        }

        let forwarded = follower.metrics().forwards_sent;
        cluster.network.set_faults(MemoryFaults { loss: 100, ..MemoryFaults::default() });
        let commands = burst();
        let failover = async {
            until("a forwarded batch", || follower.metrics().forwards_sent > forwarded).await;
            cluster.network.isolate(id(0));
            cluster.network.set_faults(MemoryFaults::default());
        };
        let (outcomes, ()) = tokio::join!(commands, failover);
        assert_eq!(outcomes, vec![Ok(400); 32]);
    });
}

/// A transport with a reduced frame size limit.
struct Narrow {
    inner: MemoryTransport,
    frame_bytes_max: usize,
}

impl Transport for Narrow {
    fn replica(&self) -> ReplicaId {
        self.inner.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.inner.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        self.inner.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        self.inner.poll_event(cx)
    }

    fn counters(&self) -> TransportCounters {
        self.inner.counters()
    }

    fn frame_bytes_max(&self) -> usize {
        self.frame_bytes_max
    }
}

/// A batch limit that exceeds the frame limit fails at startup, not at the first large batch.
#[test]
fn start_fails_if_messages_exceed_frame_limit() {
    simulate(async {
        let network = MemoryNetwork::new();
        let begin = |config: Config, frame_bytes_max: usize| {
            let inner = network.transport(id(0));
            let builder = Node::builder().storage(storage(0, 1)).config(config);
            builder.transport(Narrow { inner, frame_bytes_max }).start(Marks::default())
        };
        let usual = config();
        let needed = usual.message_bytes_max();
        assert!(needed > usual.batch_bytes_max && needed > usual.page_bytes_max);
        let error = begin(usual.clone(), needed - 1).await.unwrap_err();
        let StartError::Frames { carried, needed: said } = error else { panic!("{error}") };
        assert_eq!((carried, said), (needed - 1, needed));
        assert!(error.to_string().contains("lower batch_bytes_max"), "{error}");
        let small = Config { batch_bytes_max: 4096, page_bytes_max: 4096, ..usual.clone() };
        let node = begin(small, 8192).await.unwrap();
        drop(node);
        // The largest allowed limits fit the bundled transports.
        let most = paxos::core::config::PAGE_BYTES_LIMIT;
        let largest = Config { batch_bytes_max: most, page_bytes_max: most, ..usual };
        assert!(largest.message_bytes_max() <= network.transport(id(0)).frame_bytes_max());
        assert!(
            largest.message_bytes_max() <= paxos::quic::Limits::default().frame_bytes_max as usize
        );
    });
}
