//! Tests that a node keeps voting while its state machine is stalled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use paxos::{Batch, Client, Config, MemoryNetwork, Node, StateMachine};
use tokio::sync::watch;

use crate::support::{config, id, soon, storage, until};

/// A state machine that counts commands and blocks while its gate is closed.
struct Gated {
    open: watch::Receiver<bool>,
    count: Arc<AtomicU64>,
}

#[paxos::async_trait]
impl StateMachine for Gated {
    type Command = Vec<u8>;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Vec<u8>>) -> Vec<u64> {
        self.open.wait_for(|open| *open).await.expect("the gate's sender was dropped");
        let count = batch.commands.len() as u64;
        let before = self.count.fetch_add(count, Ordering::SeqCst);
        (before + 1..=before + count).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.count.load(Ordering::SeqCst)
    }
}

/// Three nodes with their gates, and the leader's index.
struct Hall {
    network: MemoryNetwork,
    nodes: Vec<Node<Gated>>,
    gates: Vec<watch::Sender<bool>>,
    counts: [Arc<AtomicU64>; 3],
    leader: usize,
}

async fn hall(config: Config) -> Hall {
    let network = MemoryNetwork::new();
    let counts: [Arc<AtomicU64>; 3] = Default::default();
    let (mut nodes, mut gates) = (Vec::new(), Vec::new());
    for (place, count) in counts.iter().enumerate() {
        let (gate, open) = watch::channel(true);
        let node = Node::builder()
            .storage(storage(place, 3))
            .transport(network.transport(id(place)))
            .config(config.clone());
        let count = Arc::clone(count);
        nodes.push(node.start(Gated { open, count }).await.unwrap());
        gates.push(gate);
    }
    let mut leader = None;
    until("a leader", || {
        leader = nodes.iter().position(|node| node.watch().borrow().is_leader);
        leader.is_some()
    })
    .await;
    Hall { network, nodes, gates, counts, leader: leader.unwrap() }
}

/// Forwarded commands must stop counting as in flight without being applied on the leader.
/// Otherwise a stalled leader would reject its followers forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_are_served_while_leader_state_machine_is_stalled() {
    let Hall { nodes, gates, leader, .. } = hall(Config { apply_slots_max: 4, ..config() }).await;
    gates[leader].send_replace(false);
    let clients = [1, 2].map(|next| nodes[(leader + next) % 3].client());
    let ask = |client: &Client<Gated>| {
        let client = client.clone();
        async move { client.execute(vec![7; 50_000]).await }
    };
    // Throttled requests are released once a second.
    soon("all answers", async {
        for _ in 0..100 {
            let (one, other) = tokio::join!(ask(&clients[0]), ask(&clients[1]));
            assert!(one.is_ok() && other.is_ok(), "{one:?}, {other:?}");
        }
    })
    .await;
    gates[leader].send_replace(true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_keeps_voting_while_state_machine_is_stalled() {
    let Hall { network, nodes, gates, counts, leader } = hall(config()).await;
    let (still, gone) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = nodes[leader].client();
    let applied = || counts[still].load(Ordering::SeqCst);
    assert_eq!(soon("a reply", client.execute(Vec::new())).await, Ok(1));
    until("the same everywhere", || applied() == 1).await;

    // From here on, every quorum needs the stalled node's vote.
    gates[still].send_replace(false);
    network.isolate(id(gone));
    for count in 2..=100 {
        assert_eq!(soon("a reply", client.execute(Vec::new())).await, Ok(count));
    }
    assert_eq!(applied(), 1, "the state machine is stalled");
    gates[still].send_replace(true);
    until("all of it", || applied() == 100).await;
}
