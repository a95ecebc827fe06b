//! Tests with a leader that goes silent while its links stay up, like a paused process.
//!
//! Requests sent to it are resolved once another node leads. Unsent requests go to the new leader.

use core::task::{Context, Poll};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use paxos::core::ballot::Ballot;
use paxos::core::port::{Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos::{
    Applied, Client, ClientError, Consistency, Delivery, Incarnation, MemoryNetwork,
    MemoryTransport, Node, Rejection, ReplicaId, Uncertainty,
};

use crate::support::{
    Marks, Op, PATIENCE, config, id, mark, marked, simulate, soon, storage, until,
};

/// A transport that a test can make drop all traffic without reporting it.
struct Muffled {
    inner: MemoryTransport,
    silent: Arc<AtomicBool>,
}

impl Transport for Muffled {
    fn replica(&self) -> ReplicaId {
        self.inner.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.inner.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        if self.silent.load(Ordering::SeqCst) { Sent::Queued } else { self.inner.send(to, frame) }
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        loop {
            let event = self.inner.poll_event(cx);
            let frame = matches!(event, Poll::Ready(Some(TransportEvent::Frame { .. })));
            if !frame || !self.silent.load(Ordering::SeqCst) {
                return event;
            }
        }
    }

    fn counters(&self) -> TransportCounters {
        self.inner.counters()
    }
}

/// Starts three nodes and waits for them to agree on a leader, whose index is returned.
async fn cluster() -> (Vec<Node<Marks>>, Vec<Arc<AtomicBool>>, usize) {
    cluster_on(&MemoryNetwork::new()).await
}

async fn cluster_on(network: &MemoryNetwork) -> (Vec<Node<Marks>>, Vec<Arc<AtomicBool>>, usize) {
    let (mut nodes, mut silences) = (Vec::new(), Vec::new());
    for place in 0..3 {
        let silent = Arc::new(AtomicBool::new(false));
        let inner = network.transport(id(place));
        let transport = Muffled { inner, silent: Arc::clone(&silent) };
        let builder = Node::builder().storage(storage(place, 3)).transport(transport);
        nodes.push(builder.config(config()).start(Marks::default()).await.unwrap());
        silences.push(silent);
    }
    let leader_of = |node: &Node<Marks>| node.watch().borrow().leader;
    until("a leader that all follow", || {
        let leader = leader_of(&nodes[0]);
        leader.is_some() && nodes.iter().all(|node| leader_of(node) == leader)
    })
    .await;
    let leader = nodes.iter().position(|node| node.watch().borrow().is_leader).unwrap();
    (nodes, silences, leader)
}

/// Marks a name without a session.
async fn once(client: &Client<Marks>, name: u64) -> Result<u64, ClientError> {
    let applied = client.execute_with(Delivery::AtMostOnce, Op::Mark(name)).await?;
    Ok(applied.reply)
}

#[test]
fn command_sent_to_silent_leader_is_unknown_after_failover() {
    simulate(async {
        let (nodes, silences, leader) = cluster().await;
        let follower = &nodes[(leader + 1) % 3];
        let client = follower.client().with_timeout(3 * PATIENCE);
        assert_eq!(mark(&client, 1).await, Ok(1));
        let sent = follower.metrics().forwards_sent;
        silences[leader].store(true, Ordering::SeqCst);
        let lost = {
            let client = client.clone();
            tokio::spawn(async move { once(&client, 2).await })
        };
        until("the command to be sent", || follower.metrics().forwards_sent > sent).await;
        let unknown = Err(ClientError::Unknown(Uncertainty::LeaderChanged));
        assert_eq!(soon("an answer", lost).await.unwrap(), unknown);
        assert_eq!(follower.metrics().forwards_unanswered, 0);
        assert_eq!(mark(&client, 3).await, Ok(1));
        // The command is not applied when the old leader returns.
        silences[leader].store(false, Ordering::SeqCst);
        let back = nodes[leader].client();
        assert_eq!(mark(&back, 3).await, Ok(2));
        assert_eq!(marked(&client, 2).await, 0);
    });
}

#[test]
fn command_on_lost_link_is_unknown_and_not_retried() {
    simulate(async {
        let network = MemoryNetwork::new();
        let (nodes, silences, leader) = cluster_on(&network).await;
        let place = (leader + 1) % 3;
        let follower = &nodes[place];
        let client = follower.client().with_timeout(3 * PATIENCE);
        assert_eq!(mark(&client, 1).await, Ok(1));
        let sent = follower.metrics().forwards_sent;
        silences[leader].store(true, Ordering::SeqCst);
        let lost = {
            let client = client.clone();
            tokio::spawn(async move { once(&client, 2).await })
        };
        until("the command to be sent", || follower.metrics().forwards_sent > sent).await;
        network.cut(id(place), id(leader));
        let answer = soon("an answer", lost).await.unwrap();
        // On a slow machine the leader may change before the cut. The outcome is unknown either way.
        let fell = [Uncertainty::LinkLost, Uncertainty::LeaderChanged].map(ClientError::Unknown);
        assert!(answer.as_ref().is_err_and(|error| fell.contains(error)), "{answer:?}");
        // The next leader accepts commands but never receives this one.
        assert_eq!(mark(&client, 3).await, Ok(1));
        assert_eq!(marked(&client, 2).await, 0);
    });
}

#[test]
fn deposed_silent_leader_resolves_its_own_requests() {
    simulate(async {
        let (nodes, silences, leader) = cluster().await;
        let client = nodes[leader].client().with_timeout(3 * PATIENCE);
        assert_eq!(mark(&client, 1).await, Ok(1));
        let proposed = nodes[leader].metrics().commands_proposed;
        silences[leader].store(true, Ordering::SeqCst);
        let asked = tokio::spawn(async move { once(&client, 2).await });
        until("its proposal", || nodes[leader].metrics().commands_proposed > proposed).await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        until("another leader", || {
            others.iter().any(|place| nodes[*place].watch().borrow().is_leader)
        })
        .await;
        silences[leader].store(false, Ordering::SeqCst);
        // The new leader may never fill the slot that the old leader proposed in.
        let outcome = soon("an answer", asked).await.unwrap();
        let seen = marked(&nodes[others[0]].client(), 2).await;
        match outcome {
            Err(ClientError::Rejected(Rejection::Superseded)) => assert_eq!(seen, 0),
            // One log holds a vote for it, so another leader change could still choose it.
            Err(ClientError::Unknown(Uncertainty::LeaderChanged)) => assert!(seen <= 1, "{seen}"),
            other => panic!("{other:?}"),
        }
    });
}

/// In a session, a possibly lost command is retried and applied exactly once.
#[test]
fn session_command_sent_to_silent_leader_is_retried_on_next() {
    simulate(async {
        for asks_leader in [false, true] {
            let (nodes, silences, leader) = cluster().await;
            let node = &nodes[(leader + usize::from(!asks_leader)) % 3];
            let client = node.client().with_timeout(3 * PATIENCE);
            assert_eq!(mark(&client, 1).await, Ok(1));
            let count = || node.metrics().forwards_sent + node.metrics().commands_proposed;
            let before = count();
            silences[leader].store(true, Ordering::SeqCst);
            let asked = {
                let client = client.clone();
                tokio::spawn(async move { client.execute_at(Op::Mark(2)).await })
            };
            until("the command to be sent", || count() > before).await;
            let others = [(leader + 1) % 3, (leader + 2) % 3];
            let leads = |place: &usize| nodes[*place].watch().borrow().is_leader;
            until("another leader", || others.iter().any(leads)).await;
            silences[leader].store(false, Ordering::SeqCst);
            let answer = soon("an answer", asked).await.unwrap();
            if answer == Err(ClientError::Rejected(Rejection::Superseded)) {
                // The only attempt was certainly not applied.
                assert_eq!(marked(&client, 2).await, 0);
                continue;
            }
            let Applied { slot, reply } = answer.unwrap();
            assert_eq!(reply, 1);
            for node in &nodes {
                let reader = node.client().with_timeout(PATIENCE);
                let read = reader.read(Consistency::AtLeast(slot), 2);
                assert_eq!(soon("a read", read).await, Ok(1), "a node that has applied {slot}");
            }
            assert!(asks_leader || node.metrics().requests_again > 0);
        }
    });
}

#[test]
fn unsent_command_goes_to_next_leader() {
    simulate(async {
        let (nodes, silences, leader) = cluster().await;
        let follower = &nodes[(leader + 1) % 3];
        silences[leader].store(true, Ordering::SeqCst);
        let old = Some(id(leader));
        until("the follower to drop the old leader", || {
            follower.watch().borrow().leader.map(Ballot::leader) != old
        })
        .await;
        let client = follower.client().with_timeout(3 * PATIENCE);
        assert_eq!(mark(&client, 1).await, Ok(1));
    });
}
