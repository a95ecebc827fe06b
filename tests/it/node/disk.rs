//! Tests of the journal with stalled, failing and full disks. A stall blocks its thread, so those
//! tests run in real time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use paxos::core::durable::{Durable, Write, WriteBatch};
use paxos::core::port::{
    Blocking, DiskSpace, LoadRange, Loaded, Recovered, SnapshotStore, Storage, StorageError,
};
use paxos::storage::MemoryStorage;
use paxos::{
    ClientError, Config, Delivery, MemoryNetwork, Node, Rejection, RemoteClient, RemoteOptions,
    ServeOptions, StopReason, Uncertainty,
};

use crate::support::remote_link::Pipes;
use crate::support::{
    Marks, Op, PATIENCE, config, id, mark, marked, simulate, soon, storage, until,
};

/// A storage whose device a test can stall, break or fill.
struct Device {
    inner: MemoryStorage,
    hand: Arc<Hand>,
}

#[derive(Default)]
struct Hand {
    wedged: Mutex<bool>,
    freed: Condvar,
    full: AtomicBool,
    /// Number of values written.
    values: AtomicU64,
    broken: AtomicBool,
}

impl Hand {
    fn wedge(&self, wedged: bool) {
        *self.wedged.lock().unwrap() = wedged;
        self.freed.notify_all();
    }
}

impl Storage for Device {
    fn recover(&mut self, nonce: u32) -> Result<Vec<Recovered>, StorageError> {
        self.inner.recover(nonce)
    }

    fn persist(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Durable>, StorageError> {
        let wedged = self.hand.wedged.lock().unwrap();
        drop(self.hand.freed.wait_while(wedged, |wedged| *wedged).unwrap());
        let writes = batches.iter().flat_map(WriteBatch::writes);
        let values = writes.filter(|w| matches!(w, Write::Accepted { .. } | Write::Chosen { .. }));
        let values = values.count() as u64;
        // Let the node's own bookkeeping writes succeed, so that a command hits the error.
        if values > 0 && self.hand.broken.load(Ordering::SeqCst) {
            return Err(StorageError::Poisoned);
        }
        self.hand.values.fetch_add(values, Ordering::SeqCst);
        self.inner.persist(batches)
    }

    fn load(&mut self, range: LoadRange) -> Result<Loaded, StorageError> {
        self.inner.load(range)
    }

    fn room(&self) -> DiskSpace {
        if self.hand.full.load(Ordering::SeqCst) { DiskSpace::Full } else { DiskSpace::Ample }
    }

    fn snapshots(&mut self) -> Option<Box<dyn SnapshotStore>> {
        self.inner.snapshots()
    }

    fn blocking(&self) -> Blocking {
        Blocking::Device
    }
}

async fn node(
    network: &MemoryNetwork,
    place: usize,
    replicas: usize,
    hand: &Arc<Hand>,
) -> Node<Marks> {
    let device = Device { inner: storage(place, replicas), hand: Arc::clone(hand) };
    let config = Config { disk_stall: Duration::from_millis(300), ..config() };
    let builder =
        Node::builder().storage(device).transport(network.transport(id(place))).config(config);
    builder.start(Marks::default()).await.unwrap()
}

/// Starts three nodes, each on its own device.
async fn three() -> (Vec<Arc<Hand>>, Vec<Node<Marks>>) {
    let network = MemoryNetwork::new();
    let hands: Vec<_> = (0..3).map(|_| Arc::new(Hand::default())).collect();
    let mut nodes = Vec::new();
    for (place, hand) in hands.iter().enumerate() {
        nodes.push(node(&network, place, 3, hand).await);
    }
    (hands, nodes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_acknowledged_before_fsync_returns() {
    let hand = Arc::new(Hand::default());
    let node = node(&MemoryNetwork::new(), 0, 1, &hand).await;
    let client = node.client();
    assert_eq!(mark(&client, 1).await, Ok(1));
    assert!(node.metrics().sync.count > 0);
    hand.wedge(true);
    let hasty = client.clone().with_timeout(Duration::from_millis(100));
    let outcome = soon("an answer", hasty.execute(Op::Mark(2))).await;
    assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::Timeout)));
    hand.wedge(false);
    // Commands commit in proposal order.
    assert_eq!(mark(&client, 3).await, Ok(1));
    assert_eq!(marked(&client, 2).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leader_with_stalled_fsync_steps_down_and_can_shut_down() {
    let (hands, mut nodes) = three().await;
    let client = nodes[0].client();
    assert_eq!(mark(&client, 1).await, Ok(1));
    let leads = |node: &Node<Marks>| node.watch().borrow().is_leader;
    let leader = nodes.iter().position(leads).unwrap();
    hands[leader].wedge(true);
    let client = nodes[leader].client().with_timeout(3 * PATIENCE);
    let single = async move { client.execute_with(Delivery::AtMostOnce, Op::Mark(2)).await };
    let asked = tokio::spawn(single);
    until("another leader", || !leads(&nodes[leader]) && nodes.iter().any(leads)).await;
    let other = nodes[(leader + 1) % 3].client();
    assert_eq!(mark(&other, 3).await, Ok(1));
    assert!(nodes[leader].metrics().core.step_downs > 0);
    // The others may have chosen the command, but the stalled node applies only what is on its own
    // disk. Its client gets an unknown outcome long before the timeout.
    let unknown = Err(ClientError::Unknown(Uncertainty::LeaderChanged));
    assert_eq!(soon("an answer", asked).await.unwrap(), unknown);
    let seen = marked(&other, 2).await;
    assert!(seen <= 1, "{seen}");
    let reason = soon("the node to stop", nodes.remove(leader).shutdown()).await;
    assert!(matches!(reason, StopReason::Shutdown), "{reason}");
    hands[leader].wedge(false);
}

#[test]
fn failed_fsync_stops_node_without_acknowledging() {
    simulate(async {
        let hand = Arc::new(Hand::default());
        let node = node(&MemoryNetwork::new(), 0, 1, &hand).await;
        let client = node.client();
        assert_eq!(mark(&client, 1).await, Ok(1));
        hand.broken.store(true, Ordering::SeqCst);
        let outcome = soon("an answer", client.execute(Op::Mark(2))).await;
        assert_eq!(outcome, Err(ClientError::Unknown(Uncertainty::Stopped)));
        let reason = soon("the node to stop", node.stopped()).await;
        assert!(matches!(reason, StopReason::Storage(_)), "{reason}");
        assert!(reason.to_string().starts_with("storage failed: "));
    });
}

#[test]
fn a_full_disk_refuses_commands_until_there_is_space() {
    simulate(async {
        let hand = Arc::new(Hand::default());
        let node = node(&MemoryNetwork::new(), 0, 1, &hand).await;
        let client = node.client();
        assert_eq!(mark(&client, 1).await, Ok(1));
        hand.full.store(true, Ordering::SeqCst);
        let full = Err(ClientError::Rejected(Rejection::StorageFull));
        // This write discovers the full disk, unless one of the node's own writes does first.
        let first = soon("an answer", client.execute(Op::Mark(1))).await;
        assert!(first == Ok(2) || first == full, "{first:?}");
        until("the status update", || node.status().room == DiskSpace::Full).await;
        assert_eq!(soon("an answer", client.execute(Op::Mark(1))).await, full);
        hand.full.store(false, Ordering::SeqCst);
        until("space", || node.status().room == DiskSpace::Ample).await;
        // Rejected commands were not applied.
        assert_eq!(mark(&client, 1).await, Ok(first.unwrap_or(1) + 1));
    });
}

/// A leader with a full disk would reject every command. It transfers leadership instead, and
/// commands wait for the next leader.
#[test]
fn leader_with_full_disk_transfers_to_node_with_space() {
    simulate(async {
        let (hands, nodes) = three().await;
        assert_eq!(mark(&nodes[0].client(), 1).await, Ok(1));
        let leads = |node: &Node<Marks>| node.watch().borrow().is_leader;
        let leader = nodes.iter().position(leads).unwrap();
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        // A follower whose disk is also full must not take over.
        hands[others[0]].full.store(true, Ordering::SeqCst);
        assert_eq!(mark(&nodes[others[1]].client(), 1).await, Ok(2));
        until("the status update", || nodes[others[0]].status().room == DiskSpace::Full).await;
        let client = nodes[others[1]].client();
        hands[leader].full.store(true, Ordering::SeqCst);
        // This write discovers the full disk. If one of the node's own writes does first, the command
        // waits for a quorum, or is rejected if leadership is first offered to the other full node.
        let asking = client.clone();
        let news = tokio::spawn(async move { mark(&asking, 1).await });
        until("the one with space to lead", || leads(&nodes[others[1]])).await;
        until("the status update", || nodes[leader].metrics().core.transfers_done > 0).await;
        // With two full disks, nothing is chosen until one has space again.
        hands[others[0]].full.store(false, Ordering::SeqCst);
        let news = soon("an answer", news).await.unwrap();
        let refused = news == Err(ClientError::Rejected(Rejection::StorageFull));
        assert!(news == Ok(3) || refused, "{news:?}");
        let times = news.unwrap_or(2);
        assert_eq!(mark(&client, 1).await, Ok(times + 1));
        assert_eq!(mark(&nodes[others[0]].client(), 1).await, Ok(times + 2));
    });
}

/// If every disk is full, the leader stays and rejects commands with the reason.
#[test]
fn leader_stays_and_rejects_when_all_disks_are_full() {
    simulate(async {
        let (hands, nodes) = three().await;
        let client = nodes[0].client();
        assert_eq!(mark(&client, 1).await, Ok(1));
        for hand in &hands {
            hand.full.store(true, Ordering::SeqCst);
        }
        let leader = nodes.iter().position(|node| node.watch().borrow().is_leader).unwrap();
        // A node discovers that its disk is full when it next writes.
        let _ = soon("an answer", client.execute(Op::Mark(1))).await;
        until("the status update", || nodes[leader].status().room == DiskSpace::Full).await;
        let full = Err(ClientError::Rejected(Rejection::StorageFull));
        let mut refused = 0;
        soon("refusals", async {
            while refused < 20 {
                refused += u32::from(nodes[leader].client().execute(Op::Mark(1)).await == full);
            }
        })
        .await;
        // A node that has not yet noticed its full disk may take over first.
        let gave_up = |node: &Node<Marks>| node.metrics().core.transfers_given_up > 0;
        until("one gives up", || nodes.iter().any(gave_up)).await;
        for hand in &hands {
            hand.full.store(false, Ordering::SeqCst);
        }
        until("space", || nodes.iter().all(|node| node.status().room == DiskSpace::Ample)).await;
        let times = marked(&nodes[leader].client(), 1).await;
        assert_eq!(mark(&nodes[leader].client(), 1).await, Ok(times + 1));
    });
}

/// A follower that kept voting on a full disk would use up its reserve and be unable to restart.
#[test]
fn a_follower_whose_disk_is_full_takes_no_values_until_there_is_space() {
    simulate(async {
        let (hands, nodes) = three().await;
        let client = nodes[0].client();
        assert_eq!(mark(&client, 1).await, Ok(1));
        let leader = nodes.iter().position(|node| node.watch().borrow().is_leader).unwrap();
        let (full, client) = ((leader + 1) % 3, nodes[leader].client());
        hands[full].full.store(true, Ordering::SeqCst);
        assert_eq!(mark(&client, 1).await, Ok(2));
        until("the status update", || nodes[full].status().room == DiskSpace::Full).await;
        let before = hands[full].values.load(Ordering::SeqCst);
        for times in 3..=20 {
            assert_eq!(mark(&client, 1).await, Ok(times));
        }
        // Writes already queued for the journal still complete. Only one command was in flight at a
        // time.
        let after = hands[full].values.load(Ordering::SeqCst);
        assert!(after - before <= 2, "{} values of 18", after - before);
        until("a dropped value", || nodes[full].metrics().dropped_no_room > 0).await;
        hands[full].full.store(false, Ordering::SeqCst);
        let applied = nodes[leader].status().replica.applied;
        until("it has caught up", || nodes[full].status().replica.applied >= applied).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn remote_client_leaves_a_follower_whose_disk_hangs() {
    let (hands, nodes) = three().await;
    assert_eq!(mark(&nodes[0].client(), 1).await, Ok(1));
    let follower = nodes.iter().position(|node| !node.watch().borrow().is_leader).unwrap();
    let pipes = Pipes::default();
    let serve =
        |place: usize| nodes[place].serve(pipes.listener(id(place)), ServeOptions::default());
    let _serving = [0, 1, 2].map(|place| serve(place).unwrap());
    pipes.set_order(&[0, 1, 2].map(|next| id((follower + next) % 3)));

    let mut options = RemoteOptions::new(paxos::ClusterId::new(7));
    options.follow_leader = false;
    options.request_timeout = 3 * PATIENCE;
    let client = RemoteClient::<Marks>::connect(pipes.clone(), options).await.unwrap();
    hands[follower].wedge(true);
    let outcome = tokio::time::timeout(PATIENCE, client.execute(Op::Mark(1))).await;
    hands[follower].wedge(false);

    assert_eq!(outcome, Ok(Ok(2)));
    assert_ne!(pipes.laid().last(), Some(&id(follower)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn full_or_stalled_disk_makes_a_follower_unready_and_the_others_needed() {
    let (hands, nodes) = three().await;
    let are_healthy = || nodes.iter().all(|node| node.probes().report().problems.is_empty());
    until("healthy nodes", are_healthy).await;
    let follower = nodes.iter().position(|node| !node.watch().borrow().is_leader).unwrap();
    let other = &nodes[(follower + 1) % 3];
    let is_unready = |name: &str| {
        let problems = nodes[follower].probes().report().problems;
        problems.iter().any(|problem| problem.is_unready() && problem.name == name)
    };

    hands[follower].wedge(true);
    assert_eq!(mark(&other.client(), 1).await, Ok(1));
    until("the stall", || is_unready("disk_stalled")).await;

    hands[follower].full.store(true, Ordering::SeqCst);
    hands[follower].wedge(false);
    until("the full disk", || is_unready("disk_full")).await;

    assert_eq!(mark(&other.client(), 2).await, Ok(1));
    until("the lag", || is_unready("behind")).await;
    until("a needed voter", || !other.probes().report().can_stop).await;

    hands[follower].full.store(false, Ordering::SeqCst);
    until("the recovery", || are_healthy() && other.probes().report().can_stop).await;
}

/// A crash must find no snapshot or stream of a slot that the log lacks (D8).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_in_memory_answers_before_its_fsync_but_stores_nothing_ahead_of_it() {
    const WINDOW: u32 = 8;
    let network = MemoryNetwork::new();
    let hands: [Arc<Hand>; 3] = Default::default();
    let mut nodes = Vec::new();
    for (place, hand) in hands.iter().enumerate() {
        let machine = Marks::default();
        machine.kept.in_memory.store(true, Ordering::SeqCst);
        let builder = Node::builder()
            .storage(Device { inner: storage(place, 3), hand: Arc::clone(hand) })
            .transport(network.transport(id(place)))
            .config(Config { disk_stall: PATIENCE, apply_slots_max: WINDOW, ..Config::default() });
        nodes.push(builder.start(machine).await.unwrap());
    }
    assert_eq!(mark(&nodes[0].client(), 0).await, Ok(1));
    let place = nodes.iter().position(|node| node.watch().borrow().is_leader).unwrap();
    let leader = &nodes[place];
    let client = leader.client();
    assert_eq!(mark(&client, 0).await, Ok(2));
    let durable = soon("a snapshot", leader.snapshot()).await.unwrap().slot;

    hands[place].wedge(true);
    for count in 1..=u64::from(WINDOW) {
        assert_eq!(mark(&client, 1).await, Ok(count));
    }
    assert_eq!(marked(&client, 1).await, u64::from(WINDOW));
    assert!(leader.metrics().slots_applied_early >= u64::from(WINDOW));

    let pause = Duration::from_millis(200);
    let mut stream = leader.applied_from(durable.next());
    let mut streamed = Box::pin(stream.next());
    let mut snapshot = Box::pin(leader.snapshot());
    let mut beyond_window = Box::pin(mark(&client, 2));
    assert!(tokio::time::timeout(pause, &mut snapshot).await.is_err());
    assert!(tokio::time::timeout(pause, &mut streamed).await.is_err());
    assert!(tokio::time::timeout(pause, &mut beyond_window).await.is_err());

    hands[place].wedge(false);
    assert!(soon("the snapshot", snapshot).await.unwrap().slot > durable);
    assert_eq!(soon("the stream", streamed).await.unwrap().slot(), durable.next());
    assert_eq!(beyond_window.await, Ok(1));
    assert_eq!(marked(&client, 1).await, u64::from(WINDOW), "each command is applied once");

    // One follower is no quorum.
    let stalled = [&hands[place], &hands[(place + 1) % 3]];
    for hand in stalled {
        hand.wedge(true);
    }
    let mut command = Box::pin(mark(&client, 3));
    assert!(tokio::time::timeout(pause, &mut command).await.is_err());
    for hand in stalled {
        hand.wedge(false);
    }
    assert_eq!(command.await, Ok(1));
}
