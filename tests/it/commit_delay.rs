//! Tests that a leader delays `Commit` only if it is told to.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use paxos::core::ids::Time;
use paxos::core::message::Body;
use paxos::core::trace::{Event, Packet};
use paxos::{Builder, MemoryNetwork, Node, NodeOptions, ReplicaId, TraceSink};

use crate::support::{Cluster, Marks, PATIENCE, config, id, mark, simulate, storage};

const WRITES: usize = 50;

/// Counts the `Commit` frames that are sent.
#[derive(Debug, Default)]
struct Commits(AtomicUsize);

impl TraceSink for Commits {
    fn event(&self, _: Time, _: ReplicaId, event: &Event) {
        if let Event::Sent { packet: Packet::Shared(message), .. } = event
            && matches!(message.body, Body::Commit(_))
        {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns the number of `Commit` frames that back-to-back writes at the leader cause.
async fn commits_of_a_stream(tune: fn(Builder<Marks>) -> Builder<Marks>) -> usize {
    let (network, commits) = (MemoryNetwork::new(), Arc::new(Commits::default()));
    let options = NodeOptions { trace: Some(commits.clone()), ..NodeOptions::default() };
    let mut nodes = Vec::new();
    for place in 0..3 {
        let builder = Node::builder().storage(storage(place, 3)).options(options.clone());
        let builder = builder.transport(network.transport(id(place))).config(config());
        nodes.push(Some(tune(builder).start(Marks::default()).await.unwrap()));
    }
    let cluster = Cluster { network, storages: Vec::new(), nodes, config: config(), options };
    let client = cluster.node(cluster.leader().await).client();
    for _ in 0..WRITES {
        mark(&client, 1).await.unwrap();
    }
    commits.0.load(Ordering::Relaxed)
}

#[test]
fn every_write_is_announced_at_once_by_default() {
    simulate(async {
        let commits = commits_of_a_stream(|builder| builder).await;
        assert!(commits >= 2 * WRITES, "{commits} frames");
    });
}

#[test]
fn commit_delay_saves_the_announcements_of_a_stream() {
    simulate(async {
        let commits = commits_of_a_stream(|builder| builder.commit_delay(PATIENCE)).await;
        assert!(commits < WRITES, "{commits} frames");
    });
}
