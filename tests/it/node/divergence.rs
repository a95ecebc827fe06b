//! Tests of state divergence detection (docs/protocol.md, Equal states).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use paxos::{NodeOptions, StopReason};

use crate::support::{Cluster, Kept, config, id, mark, marked, simulate, soon, until};

/// Digests are compared often, so that a test needs few commands.
const SLOTS: u64 = 4;

/// Returns a cluster and the handles with which a test makes its machines diverge.
async fn cluster(replicas: usize) -> (Cluster, Vec<Arc<Kept>>) {
    let options = NodeOptions { digest_slots: SLOTS, ..NodeOptions::default() };
    Cluster::with_switches(replicas, config(), options).await
}

fn is_stopped(cluster: &Cluster, place: usize) -> bool {
    cluster.node(place).status().stopped.is_some()
}

/// Sends commands through node `place`, one per slot, until `holds` returns `true`.
async fn mark_until(cluster: &Cluster, place: usize, what: &str, mut holds: impl FnMut() -> bool) {
    let client = cluster.node(place).client();
    for name in 0..2000 {
        if holds() {
            return;
        }
        // Ignore the outcome: the node may stop meanwhile.
        let _ = mark(&client, name).await;
    }
    until(what, holds).await;
}

/// H2: the diverged node stops, reports the slot and both digests, and rejects its clients. The
/// others continue.
#[test]
fn diverged_node_stops_and_others_continue() {
    simulate(async {
        let (cluster, strings) = cluster(3).await;
        let leader = cluster.leader().await;
        mark_until(&cluster, leader, "equal states", || {
            (0..3).all(|place| cluster.node(place).status().comparison.confirmed.is_some())
        })
        .await;
        let odd = (leader + 1) % 3;
        let client = cluster.node(odd).client();
        strings[odd].astray.store(true, Ordering::SeqCst);
        mark_until(&cluster, leader, "the node to stop", || is_stopped(&cluster, odd)).await;
        let reason = soon("the node to stop", cluster.node(odd).stopped()).await;
        let StopReason::Diverged { slot, own, others, ref holders } = reason else {
            panic!("stopped for another reason: {reason}");
        };
        assert!(slot.number().is_multiple_of(SLOTS) && own != others);
        let healthy: Vec<_> = (0..3).filter(|place| *place != odd).collect();
        assert_eq!(*holders, healthy.iter().map(|place| id(*place)).collect::<Vec<_>>());
        let words = reason.to_string();
        for part in [slot.to_string(), own.to_string(), others.to_string(), "replaced".to_owned()] {
            assert!(words.contains(&part), "{words}");
        }
        assert!(client.query(0).await.is_err(), "it answers nothing more");
        for place in healthy {
            assert!(!is_stopped(&cluster, place));
            assert!(marked(&cluster.node(place).client(), 0).await > 0);
        }
    });
}

/// A diverged leader stops like any other node, and the rest elect a new one.
#[test]
fn diverged_leader_stops_and_is_replaced() {
    simulate(async {
        let (cluster, strings) = cluster(3).await;
        let leader = cluster.leader().await;
        strings[leader].astray.store(true, Ordering::SeqCst);
        mark_until(&cluster, leader, "the node to stop", || is_stopped(&cluster, leader)).await;
        let reason = soon("the node to stop", cluster.node(leader).stopped()).await;
        assert!(matches!(reason, StopReason::Diverged { .. }), "{reason}");
        let others: Vec<_> = (0..3).filter(|place| *place != leader).collect();
        let next = cluster.leader_among(&others).await;
        assert!(mark(&cluster.node(next).client(), 1_000_000).await.is_ok());
    });
}

/// H3: with two nodes, neither can tell which is right.
#[test]
fn two_diverged_nodes_report_and_continue() {
    simulate(async {
        let (cluster, strings) = cluster(2).await;
        let leader = cluster.leader().await;
        strings[leader].astray.store(true, Ordering::SeqCst);
        let differing = |place: usize| cluster.node(place).status().comparison.differing;
        mark_until(&cluster, leader, "two reports", || {
            differing(0).is_some() && differing(1).is_some()
        })
        .await;
        let (one, other) = (differing(0).unwrap(), differing(1).unwrap());
        assert_eq!((one.peer, other.peer), (id(1), id(0)));
        assert!(one.own != one.theirs && other.own != other.theirs);
        let is_disputed = |place| {
            let problems = cluster.node(place).problems().list();
            problems.iter().any(|problem| problem.name == "state_disputed" && problem.is_unready())
        };
        assert_eq!([0, 1].map(is_disputed), [false, true]);
        assert!((0..2).all(|place| !is_stopped(&cluster, place)));
        assert!(mark(&cluster.node(leader).client(), 1_000_000).await.is_ok());
    });
}

/// A node that catches up compares the slots it missed with its peers' digests.
#[test]
fn lagging_node_detects_divergence_while_catching_up() {
    simulate(async {
        let (cluster, strings) = cluster(3).await;
        let leader = cluster.leader().await;
        let odd = (leader + 1) % 3;
        cluster.network.isolate(id(odd));
        let client = cluster.node(leader).client();
        for name in 0..SLOTS * 20 {
            assert!(mark(&client, name).await.is_ok());
        }
        let before = cluster.node(odd).status().replica.applied;
        assert!(
            cluster.node(leader).status().replica.applied.number() > before.number() + SLOTS * 10
        );
        strings[odd].astray.store(true, Ordering::SeqCst);
        cluster.network.heal();
        // No new commands are needed: catching up triggers the comparison.
        until("the node to stop", || is_stopped(&cluster, odd)).await;
        let reason = soon("the node to stop", cluster.node(odd).stopped()).await;
        assert!(matches!(reason, StopReason::Diverged { .. }), "{reason}");
    });
}
