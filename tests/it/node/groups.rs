//! Tests several groups that share one write-ahead log in a process.

use std::time::Duration;

use paxos::core::durable::{Durable, WriteBatch};
use paxos::core::port::{
    Blocking, DiskSpace, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};
use paxos::storage::sim::{SimFs, SimOp};
use paxos::storage::{SharedLog, Wal, WalOptions};
use paxos::{ClusterId, Format, GroupId, Membership, MemoryNetwork, Node};

use crate::support::{Marks, config, id, mark, marked, soon};

const GROUPS: u64 = 3;
const CLIENTS: u64 = 8;
const EACH: u64 = 25;

/// A storage with disk-like write latency.
struct Slow(Wal<SimFs>);

impl Storage for Slow {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.0.recover(nonce)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        std::thread::sleep(Duration::from_millis(10));
        self.0.persist(batches)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.0.load(range)
    }

    fn room(&self) -> DiskSpace {
        self.0.room()
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.0.snapshots()
    }
}

async fn start(fs: &SimFs) -> Vec<Node<Marks>> {
    let format = |group| Format {
        cluster: ClusterId::new(7),
        group: GroupId::new(group),
        replica: id(0),
        membership: Membership::voters_only([id(0)]).unwrap(),
    };
    let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
    let mut wal = Wal::open_or_format_on(fs.clone(), "/data", &format(0), options).unwrap();
    (1..GROUPS).for_each(|group| wal.add(&format(group)).unwrap());
    let log = SharedLog::new(Slow(wal));
    let mut nodes = Vec::new();
    for group in 0..GROUPS {
        let node = Node::builder()
            .storage(log.group(GroupId::new(group)))
            .transport(MemoryNetwork::new().transport(id(0)))
            .config(config())
            .start(Marks::default());
        nodes.push(node.await.unwrap());
    }
    nodes
}

/// Each node sees a separate log, and the shared log issues fewer fsyncs than the nodes request.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn groups_on_one_log_share_fsyncs() {
    let fs = SimFs::new();
    let nodes = start(&fs).await;
    for node in &nodes {
        mark(&node.client(), 0).await.unwrap();
    }
    let asked = || nodes.iter().map(|node| node.metrics().sync.count).sum::<u64>();
    let (before, _) = (asked(), fs.trace());
    let clients = nodes.iter().flat_map(|node| (1..=CLIENTS).map(|name| (node.client(), name)));
    let clients: Vec<_> = clients
        .map(|(client, name)| {
            tokio::spawn(async move {
                for _ in 0..EACH {
                    mark(&client, name).await.unwrap();
                }
            })
        })
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    let asked = asked() - before;
    let calls = fs.trace().into_iter();
    let synced = calls.filter(|(op, path)| *op == SimOp::Sync && path.starts_with("/data/wal"));
    let synced = synced.count();
    assert!(synced > 0 && (synced as u64) < asked * 3 / 4, "{synced} syncs for {asked} writes");

    for node in nodes {
        soon("the end of a node", node.shutdown()).await;
    }
    for node in start(&fs).await {
        for name in 1..=CLIENTS {
            assert_eq!(marked(&node.client(), name).await, EACH);
        }
    }
}
