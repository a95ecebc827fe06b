//! The promise of a switch of transports: once no node warns, closing the old path changes nothing.

mod frames;
mod network;

use futures::future::{join, join_all};
use paxos_transport_quic::Carrier;

use self::network::{Network, Way};
use super::transport_changes::{mismatch, names, restart};
use super::*;
use crate::types::error::{ClientError, Uncertainty};

/// The size of a command whose way through the network is traced.
const TRACED_BYTES: usize = 200_000;

async fn found(network: &Network, way: Way) -> Vec<AppNode<Words>> {
    join_all((0..3).map(|node| Box::pin(start_ready(network.settings(node, way))))).await
}

/// Returns what the links of a node run on, by its status.
fn transports(node: &AppNode<Words>) -> Vec<String> {
    let report = node.parts.surveyor.own_report().unwrap();
    report.node.status.links.into_iter().map(|link| link.transport).collect()
}

/// Writes through every node until none warns. No write may fail because its link ends.
async fn write_until_no_node_warns(nodes: &[AppNode<Words>]) {
    let write = async |node: &AppNode<Words>| {
        let outcome = node.execute("moving".to_owned()).await;
        assert_ne!(outcome, Err(ClientError::Unknown(Uncertainty::LinkLost)));
    };
    let round = async || {
        join(join_all(nodes.iter().map(write)), sleep(Duration::from_millis(100))).await;
        nodes.iter().all(|node| mismatch(node).is_none()).then_some(())
    };
    eventually("the end of the warnings", round).await;
}

/// Checks that the links run on `way`, blocks the others, and sends commands and a snapshot.
async fn needs_only(network: &Network, nodes: &mut [AppNode<Words>], way: Way) {
    for node in &*nodes {
        assert_eq!(transports(node), [way.name(), way.name()]);
    }

    let others = Way::ALL.into_iter().filter(|other| *other != way);
    let bytes = || others.clone().map(|other| network.way(other).bytes.load(Ordering::Relaxed));
    let before: usize = bytes().sum();
    say(&nodes[0], &"x".repeat(TRACED_BYTES)).await;
    join_all(nodes.iter().map(|node| count(node, "word"))).await;
    assert!(bytes().sum::<usize>() - before < TRACED_BYTES, "it took another way than {way:?}");

    for other in others {
        network.way(other).is_blocked.store(true, Ordering::Relaxed);
    }
    if way != Way::Adapter {
        for node in &*nodes {
            network.adapter.isolate(node.id().unwrap());
        }
    }
    join_all(nodes.iter().map(|node| say(node, "blocked"))).await;

    // An adapter does not replace the port, on which a starting node checks its own address.
    if way == Way::Adapter {
        network.way(Way::Quic).is_blocked.store(false, Ordering::Relaxed);
    }
    restart(nodes, 0, network.settings(0, way)).await;
}

async fn switch(from: Way, to: Way) {
    let network = Network::new().await;
    let mut nodes = found(&network, from).await;
    network.way(to).is_slow.store(true, Ordering::Relaxed);

    for index in 0..3 {
        let is_named = index == 0 || mismatch(&nodes[0]).is_some();
        assert!(is_named, "{from:?} to {to:?}: node {index} has yet to switch");
        nodes[index].shutdown().await.unwrap();
        nodes[index] = Box::pin(start_ready(network.settings(index, to))).await;
    }
    write_until_no_node_warns(&nodes).await;
    needs_only(&network, &mut nodes, to).await;
    join_all(nodes.iter().map(|node| node.shutdown())).await;
}

/// Switches between the pairs with or without the carrier of messages, so that two tests share the
/// time. Two carriers are no pair, because the manual leads from one to the other through QUIC.
async fn switch_pairs(has_messages: bool) {
    let pairs = Way::ALL.into_iter().flat_map(|from| Way::ALL.map(|to| [from, to]));
    let pairs = pairs.filter(|pair| pair.contains(&Way::Messages) == has_messages);
    let pairs = pairs.filter(|[from, to]| from.name() != to.name());
    join_all(pairs.map(|[from, to]| Box::pin(switch(from, to)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn old_path_can_be_blocked_once_no_node_warns_for_every_pair_of_transports() {
    switch_pairs(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn old_path_can_be_blocked_after_a_switch_to_or_from_messages() {
    switch_pairs(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: repeats the switch, with a member that is down"]
async fn switch_waits_for_a_member_that_is_down() {
    let network = Network::new().await;
    let mut nodes = found(&network, Way::Tcp).await;
    for index in 0..2 {
        restart(&mut nodes, index, network.settings(index, Way::Quic)).await;
    }
    nodes[2].shutdown().await.unwrap();
    names(&nodes[0], "is down or has another transport").await;

    nodes[2] = Box::pin(start_ready(network.settings(2, Way::Quic))).await;
    write_until_no_node_warns(&nodes).await;
    needs_only(&network, &mut nodes, Way::Quic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: repeats the switch, and turns back halfway"]
async fn switch_back_moves_the_link_of_a_member_that_never_switched() {
    let network = Network::new().await;
    let mut nodes = found(&network, Way::Quic).await;
    network.way(Way::Quic).is_slow.store(true, Ordering::Relaxed);

    for way in [Way::Carrier, Way::Quic] {
        for index in 0..2 {
            restart(&mut nodes, index, network.settings(index, way)).await;
        }
    }
    write_until_no_node_warns(&nodes).await;
    needs_only(&network, &mut nodes, Way::Quic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: repeats the switch, with two mistakes"]
async fn switch_does_not_end_while_the_carrier_is_unused_or_broken() {
    let network = Network::new().await;
    let mut nodes = found(&network, Way::Quic).await;
    restart(&mut nodes, 0, network.settings(0, Way::Carrier).transport([Carrier::Quic])).await;
    names(&nodes[0], "leaves the carrier unused").await;

    network.way(Way::Carrier).is_blocked.store(true, Ordering::Relaxed);
    for index in 0..3 {
        restart(&mut nodes, index, network.settings(index, Way::Carrier)).await;
    }
    names(&nodes[2], "is linked only over another transport").await;
    assert_eq!(transports(&nodes[2]), ["quic", "quic"]);

    network.way(Way::Carrier).is_blocked.store(false, Ordering::Relaxed);
    write_until_no_node_warns(&nodes).await;
    needs_only(&network, &mut nodes, Way::Carrier).await;
}
