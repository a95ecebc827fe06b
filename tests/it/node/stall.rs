//! Tests that a node keeps voting while its state machine is stalled.

use std::sync::Arc;

use paxos::{Client, Config, NodeOptions};

use crate::support::{Cluster, Kept, Marks, Op, config, id, simulate, soon, until};

/// Starts three nodes, and returns their machines' switches and the leader's index.
async fn start(config: Config) -> (Cluster, Vec<Arc<Kept>>, usize) {
    let (cluster, kept) = Cluster::with_switches(3, config, NodeOptions::default()).await;
    let leader = cluster.leader().await;
    (cluster, kept, leader)
}

/// Forwarded commands must stop counting as in flight without being applied on the leader.
/// Otherwise a stalled leader would reject its followers forever.
#[test]
#[ignore = "slow"]
fn followers_are_served_while_leader_state_machine_is_stalled() {
    simulate(async {
        let (cluster, kept, leader) = start(Config { apply_slots_max: 4, ..config() }).await;
        let gate = kept[leader].apply_gate.lock().await;
        let clients = [1, 2].map(|next| cluster.node((leader + next) % 3).client());
        let ask = |client: &Client<Marks>| {
            let client = client.clone();
            async move { client.execute(Op::Weight(vec![7; 50_000])).await }
        };
        // Throttled requests are released once a second.
        soon("all answers", async {
            for _ in 0..100 {
                let (one, other) = tokio::join!(ask(&clients[0]), ask(&clients[1]));
                assert!(one.is_ok() && other.is_ok(), "{one:?}, {other:?}");
            }
        })
        .await;
        drop(gate);
    });
}

#[test]
fn node_keeps_voting_while_state_machine_is_stalled() {
    simulate(async {
        let (cluster, kept, leader) = start(config()).await;
        let (still, gone) = ((leader + 1) % 3, (leader + 2) % 3);
        let client = cluster.node(leader).client();
        let applied = || kept[still].counts.lock().unwrap().get(&1).copied().unwrap_or(0);
        assert_eq!(soon("a reply", client.execute(Op::Mark(1))).await, Ok(1));
        until("the same everywhere", || applied() == 1).await;

        // From here on, every quorum needs the stalled node's vote.
        let gate = kept[still].apply_gate.lock().await;
        cluster.network.isolate(id(gone));
        for count in 2..=100 {
            assert_eq!(soon("a reply", client.execute(Op::Mark(1))).await, Ok(count));
        }
        assert_eq!(applied(), 1, "the state machine is stalled");
        drop(gate);
        until("all of it", || applied() == 100).await;
    });
}
