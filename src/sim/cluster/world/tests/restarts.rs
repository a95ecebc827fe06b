//! Nodes that return at another address, or beside a suspended peer.

use futures::future::join;
use paxos_core::ids::Slot;
use tokio::time::sleep;

use super::SECOND;
use super::fixtures::{Cluster, FAST, Member};
use super::nodes::settings;
use crate::sim::cluster::world::{FrozenClock, Machine};

/// Writes once, and trims the log of each member beyond `missed`.
async fn write_and_trim(members: &[Member], missed: Slot) {
    while members[0].add(10).await.is_err() {
        sleep(SECOND / 10).await;
    }

    for member in members {
        member.count().await.unwrap();
        let node = member.node.node().unwrap();
        member.process.scope(node.snapshot()).await.unwrap().unwrap();
        let trimmed = member.process.scope(node.trim(None)).await.unwrap().unwrap();
        assert!(trimmed > missed, "{trimmed} is not beyond {missed}");
    }
}

#[test]
#[ignore = "slow"]
fn node_that_moves_while_it_is_far_behind_catches_up() {
    // Which end of a link dials may depend on the ids, so each node moves once.
    for index in 0..3 {
        let mut cluster = Cluster::ready(FAST);
        let old = cluster.members.remove(index);
        let committed = old.process.enter(|| old.node.status()).unwrap().replica.committed;
        old.process.kill();
        cluster.run(write_and_trim(&cluster.members, committed));

        // Only this node's own peers name its new port.
        let machine = old.process.machine();
        let address = |other: &Machine| {
            let port = if other.name() == machine.name() { 7001 } else { 7000 };
            format!("{}:{port}", other.address())
        };
        let mut settings = settings().listen("0.0.0.0:7001");
        settings.peers = cluster.machines.iter().map(address).collect();

        let moved = cluster.run(Member::start(machine, settings));
        cluster.run(moved.ready());
        assert!(cluster.run(moved.count()).unwrap() > 0);
    }
}

#[test]
#[ignore = "slow"]
fn restarted_node_is_not_taken_for_a_copy_by_a_peer_that_was_suspended() {
    let mut cluster = Cluster::ready(FAST);
    cluster.world.run_for(SECOND).unwrap();
    cluster.run(cluster.members[0].add(10)).unwrap();
    let old = cluster.members.remove(2);
    let machine = old.process.machine();
    let witness = &cluster.members[1];
    let status = witness.process.enter(|| witness.node.status()).unwrap();
    assert_eq!(status.replica.connected_peers.len(), 2);

    // No reset tells the witness of the reboot, after which the directory may be a copy (J11).
    witness.process.freeze(FrozenClock::Stopped);
    cluster.world.silence_connections(machine, witness.process.machine());
    machine.cut_power();

    // The probe outlasts the suspension, which outlasts the time that peers get to notice a loss.
    let mut settings = settings();
    settings.network.handshake_timeout = 20 * SECOND;
    let restart = async {
        let restarted = Member::start(machine, settings).await;
        assert!(!witness.process.is_frozen(), "the node has not waited for the witness");
        restarted.ready().await;
    };
    let resume = async {
        sleep(6 * SECOND).await;
        witness.process.thaw();
    };
    cluster.run(join(restart, resume));
}
