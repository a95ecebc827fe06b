//! Tests of the limit on snapshots in progress, on whole hosts.

use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use paxos_storage::MemoryStorage;
use tokio::sync::watch;

use super::*;
use crate::low_level::host::Host;
use crate::types::machine::{SnapshotError, SnapshotStream, StateMachine};
use crate::{MemoryNetwork, Node};

const GROUPS: usize = SNAPSHOTS_MAX + 8;

/// A state machine whose snapshots and restores are counted, and wait until the test lets them go.
#[derive(Clone)]
struct Held {
    begun: Arc<AtomicUsize>,
    is_free: watch::Sender<bool>,
}

impl Held {
    fn new() -> Self {
        Self { begun: Arc::default(), is_free: watch::Sender::new(false) }
    }

    async fn wait(self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
        self.is_free.subscribe().wait_for(|is_free| *is_free).await.unwrap();
    }

    fn begun(&self) -> usize {
        self.begun.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl StateMachine for Held {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    async fn apply(&mut self, batch: crate::Batch<()>) -> Vec<()> {
        batch.commands
    }

    async fn query(&self, (): ()) {}

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let held = self.clone();
        let piece = async move {
            held.wait().await;
            Ok(Bytes::from_static(b"state"))
        };
        Ok(stream::once(piece).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        from.count().await;
        self.clone().wait().await;
        Ok(())
    }
}

async fn start(network: &MemoryNetwork, replica: u16, held: &Held) -> (Host, Vec<Node<Held>>) {
    let replica = ReplicaId::new(replica);
    let storage = MemoryStorage::formatted(Format { replica, ..format(1) });
    let host = Host::builder().storage(storage).transport(network.transport(replica));
    let host = host.open().await.unwrap();
    host.set_hosts(format(1).membership.voters());

    let options = NodeOptions {
        snapshot_slots: 1,
        trim_tail_slots: 0,
        request_timeout: PATIENCE,
        ..NodeOptions::default()
    };

    let start = async |group| {
        host.create(id(group), format(group).membership).await?;
        host.group(id(group)).options(options.clone()).start(held.clone()).await
    };
    let nodes = try_join_all((1..=GROUPS as u64).map(start)).await.unwrap();
    (host, nodes)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, wait).await.expect(what);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn groups_beyond_the_limit_wait_to_make_and_to_receive_snapshots() {
    let network = MemoryNetwork::new();
    let making = Held::new();
    let receiving = Held::new();
    let free = Held { is_free: watch::Sender::new(true), ..Held::new() };
    let (first, second) = futures::join!(start(&network, 1, &making), start(&network, 2, &free));
    let write = async |node: &Node<Held>| node.client().execute(()).await;
    try_join_all(first.1.iter().map(write)).await.unwrap();
    until("the first images", || making.begun() >= SNAPSHOTS_MAX).await;
    let quiescent = || first.0.status().iter().filter(|group| group.is_quiescent).count();
    let is_settled = || quiescent() == GROUPS - SNAPSHOTS_MAX || making.begun() > SNAPSHOTS_MAX;
    until("waiting groups are quiescent", is_settled).await;
    assert_eq!(making.begun(), SNAPSHOTS_MAX);
    making.is_free.send_replace(true);
    let has_snapshot = |node: &Node<Held>| node.status().snapshots.last.is_some();
    until("waiting groups are woken", || first.1.iter().all(has_snapshot)).await;

    for node in first.1.iter().chain(&second.1) {
        node.snapshot().await.unwrap();
        node.trim(None).await.unwrap();
    }
    let third = start(&network, 3, &receiving).await;
    until("the first downloads", || receiving.begun() >= SNAPSHOTS_MAX).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(receiving.begun(), SNAPSHOTS_MAX);
    receiving.is_free.send_replace(true);
    until("all downloads", || third.1.iter().all(has_snapshot)).await;
}
