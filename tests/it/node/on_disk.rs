//! Tests of state machines that sync their own state: shallow snapshots, and images on demand.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use paxos::core::port::Format;
use paxos::low_level::host::{Host, HostOptions};
use paxos::{
    Batch, ClientError, ClusterId, GroupId, Membership, MemoryNetwork, Node, NodeOptions,
    RequestNumber, SessionId, SessionRequest, Slot, SnapshotError, SnapshotStream, StartError,
    StateMachine, async_trait,
};
use paxos_storage::sim::SimFs;
use paxos_storage::{SEGMENT_BYTES_MIN, Wal, WalOptions};
use testkit::eventually;

use crate::support::{Scratch, config, id, simulate, soon, storage, until};

/// The calls that a test can hold back.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Call {
    Sync,
    Image,
    Restore,
}

#[derive(Clone, Copy, Default, Eq, PartialEq)]
enum Syncing {
    #[default]
    Works,
    Unsupported,
    Fails,
    ForgetsSlot,
}

#[derive(Default)]
struct Files {
    /// The applied slot and the count that survive a restart.
    synced: (Slot, u64),
    syncing: Syncing,
    syncs_each_batch: bool,
    state_bytes: u64,
    held: Option<Call>,
    /// Whether a call has been held back.
    is_waiting: bool,
}

#[derive(Clone, Default)]
struct Disk(Arc<Mutex<Files>>);

impl Disk {
    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap()
    }

    fn open(&self) -> Counter {
        let (applied, count) = self.files().synced;
        Counter { disk: self.clone(), applied, count }
    }

    async fn pass(&self, call: Call) {
        while self.files().held == Some(call) {
            self.files().is_waiting = true;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Counts its commands.
struct Counter {
    disk: Disk,
    applied: Slot,
    count: u64,
}

#[async_trait]
impl StateMachine for Counter {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<String>) -> Vec<()> {
        self.count += batch.commands.len() as u64;
        if self.disk.files().syncs_each_batch {
            self.disk.files().synced = (batch.slot, self.count);
        }
        vec![(); batch.commands.len()]
    }

    async fn query(&self, (): ()) -> u64 {
        self.count
    }

    fn applied(&self) -> Slot {
        self.applied
    }

    fn state_bytes(&self) -> u64 {
        self.disk.files().state_bytes
    }

    fn sync_state(&mut self, slot: Slot) -> Option<BoxFuture<'static, io::Result<()>>> {
        match self.disk.files().syncing {
            Syncing::Works => self.applied = slot,
            Syncing::Unsupported => return None,
            Syncing::Fails => return Some(Box::pin(async { Err(io::Error::other("no device")) })),
            Syncing::ForgetsSlot => return Some(Box::pin(async { Ok(()) })),
        }

        let disk = self.disk.clone();
        let count = self.count;
        Some(Box::pin(async move {
            disk.pass(Call::Sync).await;
            disk.files().synced = (slot, count);
            Ok(())
        }))
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let disk = self.disk.clone();
        let image = Bytes::copy_from_slice(&self.count.to_le_bytes());
        let delay = stream::unfold(disk, |disk| async move {
            let passed = tokio::time::timeout(Duration::from_millis(50), disk.pass(Call::Image));
            passed.await.is_err().then(|| (Bytes::new(), disk))
        });
        Ok(delay.chain(stream::iter([image])).map(Ok).boxed())
    }

    async fn restore(&mut self, _: Slot, from: SnapshotStream) -> Result<(), SnapshotError> {
        self.disk.pass(Call::Restore).await;
        let pieces: Vec<Bytes> = from.try_collect().await.map_err(SnapshotError::Io)?;
        self.count = u64::from_le_bytes(pieces.concat().try_into().unwrap());
        Ok(())
    }
}

/// The logs and state files of a cluster.
struct Disks {
    network: MemoryNetwork,
    logs: Vec<SimFs>,
    states: Vec<Disk>,
}

impl Disks {
    fn new(replicas: usize) -> Self {
        let logs = (0..replicas).map(|_| SimFs::new()).collect();
        let states = (0..replicas).map(|_| Disk::default()).collect();
        Self { network: MemoryNetwork::new(), logs, states }
    }

    fn membership(&self) -> Membership {
        Membership::voters_only((0..self.logs.len()).map(id)).unwrap()
    }

    /// Opens a log as soon as the previous incarnation has released it.
    async fn wal(&self, index: usize) -> Wal<SimFs> {
        let format = Format {
            cluster: ClusterId::new(7),
            group: GroupId::new(0),
            replica: id(index),
            membership: self.membership(),
        };
        eventually("the log", async || {
            let options = WalOptions { segment_bytes: SEGMENT_BYTES_MIN, ..WalOptions::default() };
            Wal::open_or_format_on(self.logs[index].clone(), "/data", &format, options).ok()
        })
        .await
    }

    async fn try_start(&self, index: usize) -> Result<Node<Counter>, StartError> {
        let options =
            NodeOptions { trim_tail_slots: 0, trim_reserve_bytes: 1, ..NodeOptions::default() };
        let builder = Node::builder().config(config()).options(options);
        let builder = builder.storage(self.wal(index).await);
        builder.transport(self.network.transport(id(index))).start(self.states[index].open()).await
    }

    async fn start(&self, index: usize) -> Node<Counter> {
        self.try_start(index).await.unwrap()
    }

    async fn host(&self, index: usize) -> Host {
        let mut options = HostOptions::default();
        options.log_bytes = 4 * SEGMENT_BYTES_MIN;
        let builder = Host::builder().config(config()).options(options);
        let builder = builder.storage(self.wal(index).await);
        builder.transport(self.network.transport(id(index))).open().await.unwrap()
    }

    fn files(&self, index: usize, extension: &str) -> Vec<Vec<u8>> {
        let mut paths = self.logs[index].files();
        paths.retain(|path| path.extension().is_some_and(|found| found == extension));
        paths.iter().filter_map(|path| self.logs[index].contents(path)).collect()
    }

    /// Waits until a replica has just one snapshot, whose manifest has this version.
    async fn await_manifest(&self, index: usize, version: u8) {
        until(
            "a single snapshot",
            || matches!(&self.files(index, "manifest")[..], [manifest] if manifest[8] == version),
        )
        .await;
    }
}

const FULL: u8 = 3;
const SHALLOW: u8 = 4;

async fn count(node: &Node<Counter>) -> u64 {
    eventually("the count", async || node.client().query(()).await.ok()).await
}

/// Applies at least this many commands of 20 kB, and returns the count.
async fn write(node: &Node<Counter>, commands: u64) -> u64 {
    for _ in 0..commands {
        eventually("a write", async || node.client().execute("x".repeat(20_000)).await.ok()).await;
    }
    count(node).await
}

/// Makes a snapshot of all acknowledged writes.
async fn snapshot(node: &Node<Counter>) -> Slot {
    count(node).await;
    soon("a snapshot", node.snapshot()).await.unwrap().slot
}

async fn trim(node: &Node<Counter>) {
    snapshot(node).await;
    node.trim(None).await.unwrap();
    // This write follows the trim to the disk.
    write(node, 1).await;
}

/// **N9** A replica stores a shallow snapshot of a slot only after its state machine has made a state
/// that includes that slot durable. If the sync fails, the replica stops.
#[test]
fn n9_log_is_trimmed_only_after_the_sync_and_applying_continues() {
    simulate(async {
        let disks = Disks::new(1);
        let node = disks.start(0).await;
        write(&node, 3).await;

        disks.states[0].files().held = Some(Call::Sync);
        let (made, written) = tokio::join!(node.snapshot(), async {
            until("the sync", || disks.states[0].files().is_waiting).await;
            let written = write(&node, 20).await;
            assert_eq!(node.trim(None).await, Ok(Slot::ZERO));
            disks.states[0].files().held = None;
            written
        });
        let made = made.unwrap();
        assert!(made.is_shallow);
        until("the trim", || node.status().replica.trimmed == made.slot).await;
        assert_eq!(
            (node.metrics().full_images_made, node.metrics().shallow_snapshots_made),
            (0, 1)
        );

        node.shutdown().await;
        assert_eq!(count(&disks.start(0).await).await, written);
    });
}

#[test]
fn failed_or_incomplete_sync_stops_the_node_and_loses_nothing() {
    simulate(async {
        for (syncing, message) in [(Syncing::Fails, "no device"), (Syncing::ForgetsSlot, "record")]
        {
            let disks = Disks::new(1);
            let node = disks.start(0).await;
            let written = write(&node, 2).await;

            disks.states[0].files().syncing = syncing;
            node.snapshot().await.unwrap_err();
            let reason = soon("the stop", node.stopped()).await.to_string();
            assert!(reason.contains(message), "{reason}");

            disks.states[0].files().syncing = Syncing::Works;
            assert_eq!(count(&disks.start(0).await).await, written);
        }
    });
}

#[test]
fn shallow_snapshot_keeps_the_sessions() {
    simulate(async {
        let disks = Disks::new(1);
        let node = disks.start(0).await;
        count(&node).await;
        let session = SessionId::new(77);
        node.client().open_session(session, Duration::from_secs(3600)).await.unwrap();
        let request = SessionRequest {
            session,
            request: RequestNumber::new(1),
            acknowledged_below: RequestNumber::new(1),
        };
        node.client().execute_in_session(request, String::new()).await.unwrap();
        trim(&node).await;
        node.shutdown().await;

        let node = disks.start(0).await;
        let before = count(&node).await;
        let repeated = node.client().execute_in_session(request, String::new()).await;
        assert!(matches!(repeated, Err(ClientError::ReplyNotKept { .. })), "{repeated:?}");
        assert_eq!(count(&node).await, before);
    });
}

/// **N10** At startup, a replica uses a shallow snapshot only if its state machine includes that slot.
/// Otherwise it ignores the snapshot as in N8, or replays its log if nothing was trimmed.
#[test]
fn n10_missing_or_old_state_is_refused_once_the_log_is_trimmed() {
    simulate(async {
        let disks = Disks::new(1);
        let builder = Node::builder().config(config()).storage(disks.wal(0).await);
        let untrimmed = builder.transport(disks.network.transport(id(0)));
        let node = untrimmed.start(disks.states[0].open()).await.unwrap();
        let written = write(&node, 2).await;
        snapshot(&node).await;
        node.shutdown().await;

        let old = std::mem::take(&mut disks.states[0].files().synced);
        let node = disks.start(0).await;
        assert_eq!(count(&node).await, written, "the log rebuilds the state");
        write(&node, 1).await;
        trim(&node).await;
        node.shutdown().await;

        for state in [old, (Slot::ZERO, 0)] {
            disks.states[0].files().synced = state;
            let error = disks.try_start(0).await.unwrap_err();
            assert!(matches!(error, StartError::StateBehind { applied, .. } if applied == state.0));
        }
    });
}

/// **N12** A leader whose state was ahead of its committed prefix at startup commits its own proposals in
/// those slots without a quorum of votes, but only when a peer asks for an image.
#[test]
fn n12_restarted_replica_and_one_that_needs_its_image_form_a_quorum() {
    simulate(async {
        let disks = Disks::new(3);
        let ahead = disks.start(0).await;
        let lost = disks.start(1).await;
        for _ in 0..2 * disks.membership().window() + 8 {
            eventually("a write", async || ahead.client().execute(String::new()).await.ok()).await;
        }
        trim(&ahead).await;
        disks.states[0].files().syncs_each_batch = true;
        let written = write(&ahead, 1).await;

        // A crash does not record the last commit, but the machine has synced it by itself.
        drop(ahead);
        drop(lost);

        let _ahead = disks.start(0).await;
        let behind = disks.start(2).await;
        assert!(count(&behind).await >= written);
        assert!(write(&behind, 1).await > written);
    });
}

#[test]
fn program_may_start_and_stop_syncing_on_existing_data() {
    simulate(async {
        let disks = Disks::new(1);
        disks.states[0].files().syncing = Syncing::Unsupported;
        let node = disks.start(0).await;
        write(&node, 2).await;
        trim(&node).await;
        let written = count(&node).await;
        node.shutdown().await;

        for (syncing, version) in [(Syncing::Works, SHALLOW), (Syncing::Unsupported, FULL)] {
            disks.states[0].files().syncing = syncing;
            let node = disks.start(0).await;
            assert_eq!(count(&node).await, written);
            disks.await_manifest(0, version).await;
            node.shutdown().await;
        }
    });
}

#[test]
fn store_without_support_keeps_full_images() {
    simulate(async {
        let builder = Node::builder().config(config()).storage(storage(0, 1));
        let builder = builder.transport(MemoryNetwork::new().transport(id(0)));
        let node = builder.start(Disk::default().open()).await.unwrap();
        write(&node, 1).await;
        assert!(!node.snapshot().await.unwrap().is_shallow);
    });
}

/// Starts two of three replicas, and trims their logs.
async fn without_third(disks: &Disks) -> [Node<Counter>; 2] {
    let nodes = [disks.start(0).await, disks.start(1).await];
    write(&nodes[0], 2).await;
    for node in &nodes {
        trim(node).await;
    }
    nodes
}

fn has_failed_image(node: &Node<Counter>) -> bool {
    node.problems().list().iter().any(|problem| problem.name == "image_failed")
}

fn images_made(nodes: &[Node<Counter>]) -> u64 {
    nodes.iter().map(|node| node.metrics().full_images_made).sum()
}

/// **N11** A shallow snapshot is never offered to a peer, restored or exported.
#[test]
fn n11_one_image_serves_a_slow_peer_under_load_and_is_then_deleted() {
    simulate(async {
        let disks = Disks::new(3);
        let nodes = without_third(&disks).await;
        for (state, call) in disks.states.iter().zip([Call::Image, Call::Image, Call::Restore]) {
            state.files().held = Some(call);
        }

        let third = disks.start(2).await;
        for states in [&disks.states[..2], &disks.states[2..]] {
            until("a slow call", || states.iter().any(|state| state.files().is_waiting)).await;
            for node in &nodes {
                write(node, 10).await;
                snapshot(node).await;
            }
            assert!(disks.files(2, "receiving").is_empty(), "only a full image is offered");
            for state in states {
                state.files().held = None;
            }
        }

        assert_eq!(count(&third).await, count(&nodes[0]).await);
        assert_eq!(third.metrics().snapshots_restored, 1);
        assert!(images_made(&nodes) > 0);
        for index in 0..3 {
            disks.await_manifest(index, SHALLOW).await;
        }
    });
}

#[test]
fn receiver_that_stops_before_its_sync_restores_the_image_again() {
    simulate(async {
        for call in [Call::Restore, Call::Sync] {
            let disks = Disks::new(3);
            let nodes = without_third(&disks).await;
            disks.network.isolate(id(2));
            let third = disks.start(2).await;
            disks.states[2].files().held = Some(call);
            disks.network.heal();
            until("the call", || disks.states[2].files().is_waiting).await;
            third.shutdown().await;

            *disks.states[2].files() = Files::default();
            let third = disks.start(2).await;
            assert_eq!(count(&third).await, count(&nodes[0]).await);
            assert_eq!(third.metrics().snapshots_received, 0, "{call:?}");
            disks.await_manifest(2, SHALLOW).await;
        }
    });
}

#[test]
fn absent_follower_catches_up_from_a_log_that_is_smaller_than_the_state() {
    simulate(async {
        let disks = Disks::new(3);
        disks.states.iter().for_each(|state| state.files().state_bytes = 1 << 30);
        let nodes = [disks.start(0).await, disks.start(1).await];
        let third = disks.start(2).await;
        write(&third, 2).await;
        third.shutdown().await;

        for node in &nodes {
            write(node, 10).await;
            snapshot(node).await;
        }
        assert_eq!(count(&disks.start(2).await).await, count(&nodes[0]).await);
        assert_eq!(images_made(&nodes), 0);
    });
}

#[test]
fn backup_of_an_idle_node_gets_a_full_image_if_it_fits() {
    simulate(async {
        let disks = Disks::new(1);
        disks.logs[0].set_total_bytes(1 << 30);
        let node = disks.start(0).await;
        write(&node, 2).await;
        let directory = Scratch::new();
        let file = directory.path().join("backup");

        disks.states[0].files().state_bytes = 2 << 30;
        let error = soon("a refusal", node.export(&file)).await.unwrap_err().to_string();
        assert!(error.contains("free bytes"), "{error}");
        until("the problem", || has_failed_image(&node)).await;

        disks.states[0].files().state_bytes = 8;
        let shallow = node.snapshot().await.unwrap();
        let full = soon("a backup", node.export(&file)).await.unwrap().snapshot.unwrap();
        assert_eq!((full.slot, full.bytes), (shallow.slot, shallow.bytes + 8));
        disks.await_manifest(0, SHALLOW).await;
        assert!(!has_failed_image(&node));
    });
}

#[test]
#[ignore = "slow"]
fn host_keeps_its_log_within_the_budget_while_images_take_every_permit() {
    simulate(async {
        let disks = Disks::new(1);
        let host = disks.host(0).await;
        let directory = Scratch::new();
        let mut groups = Vec::new();
        for group in (0..32).map(GroupId::new) {
            let disk = Disk::default();
            disk.files().held = Some(Call::Image);
            host.create(group, disks.membership()).await.unwrap();
            groups.push((host.group(group).start(disk.open()).await.unwrap(), disk));
        }
        for (index, (node, disk)) in groups.iter().enumerate() {
            write(node, 1).await;
            tokio::select! {
                result = node.export(directory.path().join(index.to_string())) => panic!("{result:?}"),
                () = until("the image", || disk.files().is_waiting) => {}
            }
        }

        for (node, _) in &groups {
            write(node, 2).await;
        }
        until("the budget", || disks.files(0, "wal").len() <= 6).await;
        assert!(groups.iter().all(|(node, _)| node.metrics().full_images_made == 0));
        host.shutdown().await;
    });
}

#[test]
fn host_asks_for_large_images_in_turn() {
    simulate(async {
        let disks = Disks::new(3);
        let start = async |index| {
            let host = disks.host(index).await;
            let mut groups = Vec::new();
            for group in [0, 1].map(GroupId::new) {
                let disk = Disk::default();
                disk.files().state_bytes = 1 << 30;
                disk.files().held = Some(Call::Image);
                host.create(group, disks.membership()).await.unwrap();
                groups.push((host.group(group).start(disk.open()).await.unwrap(), disk));
            }
            (host, groups)
        };

        let senders = [start(0).await, start(1).await];
        let replicas = || senders.iter().flat_map(|(_, groups)| groups);
        for (node, _) in replicas() {
            write(node, 1).await;
            trim(node).await;
        }

        let (_host, receivers) = start(2).await;
        until("an image", || replicas().any(|(_, disk)| disk.files().is_waiting)).await;
        // A stall may begin a second image, which is then abandoned.
        let is_making = |group: usize| {
            senders.iter().any(|(_, groups)| groups[group].0.status().snapshots.making)
        };
        tokio::time::sleep(10 * config().fetch_timeout).await;
        until("a single image", || is_making(0) != is_making(1)).await;

        replicas().for_each(|(_, disk)| disk.files().held = None);
        for ((receiver, _), (sender, _)) in receivers.iter().zip(replicas()) {
            assert_eq!(count(receiver).await, count(sender).await);
        }
    });
}

#[test]
fn receiver_without_space_reports_it_and_catches_up_once_it_has_some() {
    simulate(async {
        let disks = Disks::new(3);
        let nodes = without_third(&disks).await;
        disks.logs[2].set_total_bytes(3 << 20);
        let third = disks.start(2).await;
        until("the problem", || has_failed_image(&third)).await;
        assert_eq!(third.metrics().snapshot_bytes_received, 0);

        disks.logs[2].set_total_bytes(1 << 30);
        assert_eq!(count(&third).await, count(&nodes[0]).await);
        assert!(!has_failed_image(&third));
    });
}

#[test]
fn sender_whose_disk_was_full_makes_the_image_as_soon_as_it_has_space() {
    simulate(async {
        let disks = Disks::new(3);
        let nodes = without_third(&disks).await;
        disks.logs[..2].iter().for_each(|log| log.set_capacity(Some(3 << 20)));
        let third = disks.start(2).await;
        until("the problem", || nodes.iter().any(has_failed_image)).await;
        // Meanwhile it asks the other peer too. Each backs off for ten seconds.
        tokio::time::sleep(Duration::from_secs(2)).await;

        disks.logs[..2].iter().for_each(|log| log.set_capacity(None));
        let freed = tokio::time::Instant::now();
        until("the image", || third.metrics().snapshots_received > 0).await;
        assert!(freed.elapsed() < Duration::from_secs(2), "{:?}", freed.elapsed());
    });
}
