//! Tests the log's budget with three hosts on the real log.

use async_trait::async_trait;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use paxos_storage::sim::SimFs;
use paxos_storage::{SEGMENT_BYTES_MIN, Wal, WalOptions};

use super::*;
use crate::low_level::host::{Host, HostOptions};
use crate::low_level::memory_transport::MemoryNetwork;
use crate::low_level::node::Node;
use crate::types::machine::{self, SnapshotError, SnapshotStream, StateMachine};

const BUDGET_SEGMENTS: usize = 4;
const SMALL_DISK_BYTES: u64 = 2 << 20;

/// Counts its commands.
#[derive(Default)]
struct Counter {
    count: u64,
    /// The pieces that its image has beside the count.
    padding: Vec<Bytes>,
}

#[async_trait]
impl StateMachine for Counter {
    type Command = String;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    async fn apply(&mut self, batch: machine::Batch<String>) -> Vec<u64> {
        let first = self.count + 1;
        self.count += batch.commands.len() as u64;
        (first..=self.count).collect()
    }

    async fn query(&self, (): ()) {}

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let count = Bytes::copy_from_slice(&self.count.to_le_bytes());
        Ok(stream::iter([count]).chain(stream::iter(self.padding.clone())).map(Ok).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        let pieces: Vec<Bytes> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.count = u64::from_le_bytes(pieces.concat()[..8].try_into().unwrap());
        Ok(())
    }
}

/// Starts a host with groups 1 and 2. Its log never rewrites records, so only trims free segments.
async fn start(fs: &SimFs, replica: u16, network: &MemoryNetwork) -> (Host, [Node<Counter>; 2]) {
    let format = Format { replica: ReplicaId::new(replica), ..format(1) };
    let segment_bytes = SEGMENT_BYTES_MIN;
    let options = WalOptions { segment_bytes, rewrite_below_percent: 0, ..WalOptions::default() };
    let wal = Wal::open_or_format_on(fs.clone(), "/data", &format, options).unwrap();
    let log_bytes = BUDGET_SEGMENTS as u64 * segment_bytes;
    let builder = Host::builder().storage(wal).transport(network.transport(format.replica));
    let host = builder.options(HostOptions { log_bytes, ..HostOptions::default() }).open().await;
    let host = host.unwrap();
    host.create(id(2), format.membership).await.unwrap();

    let start = async |group| host.group(id(group)).start(Counter::default()).await.unwrap();
    let nodes = [start(1).await, start(2).await];
    (host, nodes)
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, wait).await.expect(what);
}

fn segments(fs: &SimFs) -> usize {
    fs.files().iter().filter(|path| path.extension().is_some_and(|it| it == "wal")).count()
}

#[tokio::test]
async fn quiescent_and_busy_groups_trim_until_the_log_fits_its_budget() {
    let disks = [(); 3].map(|()| SimFs::new());
    let start_all = async || {
        let network = MemoryNetwork::new();
        join_all(disks.iter().zip(1..).map(|(fs, replica)| start(fs, replica, &network))).await
    };
    let hosts = start_all().await;
    let [idle, busy] = hosts[0].1.each_ref().map(Node::client);
    assert_eq!(idle.execute(String::new()).await.unwrap(), 1);
    until("quiescence", || hosts.iter().all(|(host, _)| host.status()[0].is_quiescent)).await;

    for count in 1..=60 {
        assert_eq!(busy.execute("x".repeat(20_000)).await.unwrap(), count);
    }

    until("the budget", || disks.iter().all(|fs| segments(fs) <= BUDGET_SEGMENTS)).await;
    join_all(hosts.iter().map(|(host, _)| host.shutdown())).await;

    let hosts = start_all().await;
    for (node, count) in hosts[0].1.iter().zip([2, 61]) {
        assert_eq!(node.client().execute(String::new()).await.unwrap(), count);
    }
}

/// The disks have what the manual asks for: the state, two more images and ten segments.
#[cfg(feature = "service")]
#[test]
#[ignore = "slow"]
fn groups_that_replace_their_images_at_once_fit_the_disk() {
    use futures::future::try_join_all;
    use testkit::eventually;

    const GROUPS: u64 = 8;
    const PIECES: usize = 8;
    let piece = Bytes::from(vec![7; SEGMENT_BYTES_MIN as usize]);
    let disk_bytes = ((GROUPS + 2) * PIECES as u64 + 10) * SEGMENT_BYTES_MIN;
    let disks = [(); 3].map(|()| SimFs::new());
    let network = MemoryNetwork::new();

    let start = async |replica: u16| {
        let fs = disks[usize::from(replica) - 1].clone();
        fs.set_total_bytes(disk_bytes);
        let format = Format { replica: ReplicaId::new(replica), ..format(1) };
        let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() };
        let wal = Wal::open_or_format_on(fs, "/data", &format, options).unwrap();
        let builder = Host::builder().storage(wal).transport(network.transport(format.replica));
        let host = builder.open().await.unwrap();
        let mut nodes = Vec::new();
        for group in (1..=GROUPS).map(id) {
            host.create(group, format.membership.clone()).await.unwrap();
            let counter = Counter { count: 0, padding: vec![piece.clone(); PIECES] };
            nodes.push(host.group(group).start(counter).await.unwrap());
        }
        (host, nodes)
    };
    let replace_images = async |nodes: &[Node<Counter>]| {
        for node in nodes {
            eventually("a write", async || node.client().execute(String::new()).await.ok()).await;
        }
        try_join_all(nodes.iter().map(Node::snapshot)).await.unwrap();
        try_join_all(nodes.iter().map(|node| node.trim(None))).await.unwrap();
    };

    simulate(async {
        let hosts = join_all([1, 2, 3].map(&start)).await;
        replace_images(&hosts[2].1).await;
        hosts[2].0.shutdown().await;
        for (_, nodes) in [&hosts[0], &hosts[1], &hosts[0]] {
            replace_images(nodes).await;
        }

        let (_host, nodes) = start(3).await;
        for node in &nodes {
            until("a download", || node.metrics().snapshots_restored > 0).await;
            let pieces = node.metrics().snapshot_bytes_received / SEGMENT_BYTES_MIN;
            assert_eq!(pieces, PIECES as u64, "no download began again");
        }
    });
}

/// Writes three times the size of the disk.
async fn overwrite(node: &Node<Counter>) {
    let mut count = 0;
    let write = async {
        while count < 3 * SMALL_DISK_BYTES / 20_000 {
            match node.client().execute("x".repeat(20_000)).await {
                Ok(reply) => count = reply,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(6 * PATIENCE, write).await.expect("the log is trimmed");
}

/// Takes the free space away until the node notices, and returns it while the node is idle.
async fn squeeze(fs: &SimFs, node: &Node<Counter>) {
    let write = async {
        while !node.is_disk_low() {
            fs.set_capacity(Some(fs.used() + SEGMENT_BYTES_MIN));
            let _refused = node.client().execute("x".repeat(20_000)).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(6 * PATIENCE, write).await.expect("a low disk");

    fs.set_capacity(Some(SMALL_DISK_BYTES));
    until("space", || !node.is_disk_low()).await;
}

#[tokio::test]
async fn host_and_plain_node_follow_the_free_space_of_a_small_disk() {
    let replica = format(1).replica;
    let format = Format { membership: Membership::voters_only([replica]).unwrap(), ..format(1) };
    let transport = || MemoryNetwork::new().transport(replica);
    let open = |fs: &SimFs| {
        fs.set_total_bytes(SMALL_DISK_BYTES);
        let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() };
        Wal::format_on(fs.clone(), "/data", &format, options).unwrap()
    };

    let disks = [SimFs::new(), SimFs::new()];
    let host =
        Host::builder().storage(open(&disks[0])).transport(transport()).open().await.unwrap();
    let hosted = host.group(id(1)).start(Counter::default()).await.unwrap();
    let builder = Node::builder().storage(open(&disks[1])).transport(transport());
    let plain = builder.start(Counter::default()).await.unwrap();

    for (fs, node) in disks.iter().zip([&hosted, &plain]) {
        overwrite(node).await;
        squeeze(fs, node).await;
    }
}
