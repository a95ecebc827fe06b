//! An in-process test cluster and the [`Marks`] state machine.

mod latency;
pub(crate) mod remote_link;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use paxos::core::snapshot::ImageHasher;
pub(crate) use paxos::sim::simulate;
use paxos::storage::MemoryStorage;
use paxos::{
    Batch, Bytes, Client, ClientError, ClusterId, Config, Format, GroupId, Membership,
    MemoryNetwork, Node, NodeOptions, Rejection, ReplicaId, Slot, SnapshotError, SnapshotStream,
    StartError, StateDigest, StateMachine, async_trait,
};
pub(crate) use scratch_space::Scratch;
use serde::{Deserialize, Serialize};

use self::latency::WithLatency;

/// Timeout for every wait.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Op {
    /// Increments this name's counter.
    Mark(u64),
    /// Carries a payload.
    Weight(Vec<u8>),
    /// Panics.
    Trap,
    /// Returns no reply.
    Mute,
    /// Increments a reserved counter and returns the sum of all counters, which gives the command's
    /// position in the log.
    Place,
    /// Blocks the thread for this long.
    Block(Duration),
    /// Blocks the thread until the test sets [`Kept::releases`].
    Hold,
}

/// A query for this name panics.
pub(crate) const TRAP_NAME: u64 = u64::MAX - 2;

/// A state machine with one counter per key (*name*). To *mark* a name is to increment its counter.
#[derive(Default)]
pub(crate) struct Marks {
    pub(crate) counts: BTreeMap<u64, u64>,
    /// State shared with the test, which can outlive this machine.
    pub(crate) kept: Arc<Kept>,
    /// The last slot that the initial state includes.
    pub(crate) included: u64,
}

#[derive(Default)]
pub(crate) struct Kept {
    pub(crate) applied: AtomicU64,
    pub(crate) counts: Mutex<BTreeMap<u64, u64>>,
    pub(crate) slots: Mutex<Vec<Slot>>,
    /// Slots of the snapshots restored so far.
    pub(crate) restored: Mutex<Vec<Slot>>,
    /// Declares that the state does not outlive the node.
    pub(crate) in_memory: AtomicBool,
    /// Disables snapshot support.
    pub(crate) mute: AtomicBool,
    /// Makes the state diverge without affecting any reply.
    pub(crate) astray: AtomicBool,
    /// If nonzero, restoring a snapshot above this slot fails.
    pub(crate) readable: AtomicU64,
    /// Set when a restore starts. The restore then waits for `restore_gate`.
    pub(crate) restoring: AtomicBool,
    pub(crate) restore_gate: tokio::sync::Mutex<()>,
    /// Each batch waits for this lock.
    pub(crate) apply_gate: tokio::sync::Mutex<()>,
    /// Makes the notice of a skipped slot panic.
    pub(crate) panics_on_skip: AtomicBool,
    /// Counts the calls of [`Op::Hold`] that have begun.
    pub(crate) held: AtomicU64,
    /// Ends every [`Op::Hold`].
    pub(crate) releases: AtomicBool,
}

#[async_trait]
impl StateMachine for Marks {
    type Command = Op;
    type Reply = u64;
    type Query = u64;
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<Op>) -> Vec<u64> {
        drop(self.kept.apply_gate.lock().await);
        self.kept.slots.lock().unwrap().push(batch.slot);
        if self.kept.astray.load(Ordering::SeqCst) {
            *self.counts.entry(u64::MAX).or_default() += 1;
        }
        let mut replies = Vec::new();
        for op in batch.commands {
            match op {
                Op::Mark(name) => {
                    let count = self.counts.entry(name).or_default();
                    *count += 1;
                    replies.push(*count);
                }
                Op::Place => {
                    *self.counts.entry(u64::MAX - 1).or_default() += 1;
                    replies.push(self.counts.values().sum());
                }
                Op::Weight(weight) => replies.push(weight.len() as u64),
                Op::Block(duration) => {
                    std::thread::sleep(duration);
                    replies.push(0);
                }
                Op::Hold => {
                    self.kept.held.fetch_add(1, Ordering::SeqCst);
                    testkit::wait_for("the release", || {
                        self.kept.releases.load(Ordering::SeqCst).then_some(())
                    });
                    replies.push(0);
                }
                Op::Trap => panic!("deliberate panic from Op::Trap"),
                Op::Mute => {}
            }
        }
        let number = batch.slot.number();
        self.kept.applied.store(number, Ordering::SeqCst);
        self.kept.counts.lock().unwrap().clone_from(&self.counts);
        replies
    }

    fn skipped(&mut self, slot: Slot) {
        assert!(!self.kept.panics_on_skip.load(Ordering::SeqCst), "no place for {slot}");
    }

    fn is_in_memory(&self) -> bool {
        self.kept.in_memory.load(Ordering::SeqCst)
    }

    async fn query(&self, name: u64) -> u64 {
        assert!(name != TRAP_NAME, "no such question");
        self.counts.get(&name).copied().unwrap_or(0)
    }

    fn digest(&self) -> Option<StateDigest> {
        let pairs = self.counts.iter();
        let bytes = pairs.flat_map(|(name, count)| [name.to_le_bytes(), count.to_le_bytes()]);
        let mut digest = ImageHasher::new();
        bytes.for_each(|bytes| digest.update(&bytes));
        Some(StateDigest(digest.finish().0))
    }

    fn applied(&self) -> Slot {
        Slot::new(self.included)
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        if self.kept.mute.load(Ordering::SeqCst) {
            return Err(SnapshotError::NotSupported);
        }
        let counts = self.counts.clone();
        let pieces = counts.into_iter().map(|(name, count)| {
            Ok(Bytes::from([name.to_le_bytes(), count.to_le_bytes()].concat()))
        });
        Ok(stream::iter(pieces).boxed())
    }

    async fn restore(&mut self, slot: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut bytes = Vec::new();
        while let Some(piece) = from.next().await {
            bytes.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }
        self.kept.restoring.store(true, Ordering::SeqCst);
        drop(self.kept.restore_gate.lock().await);
        let readable = self.kept.readable.load(Ordering::SeqCst);
        if readable > 0 && slot.number() > readable {
            // Corrupt the state, so that using it after the failed restore is detected.
            self.counts = BTreeMap::from([(u64::MAX, 1)]);
            return Err(SnapshotError::Io(std::io::Error::other("a field of another release")));
        }
        let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap());
        let pairs =
            bytes.as_chunks::<16>().0.iter().map(|pair| (number(&pair[..8]), number(&pair[8..])));
        self.counts = pairs.collect();
        self.kept.restored.lock().unwrap().push(slot);
        Ok(())
    }
}

pub(crate) struct Cluster {
    pub(crate) network: MemoryNetwork,
    pub(crate) storages: Vec<MemoryStorage>,
    pub(crate) nodes: Vec<Option<Node<Marks>>>,
    pub(crate) config: Config,
    pub(crate) options: NodeOptions,
}

/// Returns a config with timeouts short enough for fast tests, but long enough to avoid spurious
/// elections on a busy machine.
pub(crate) fn config() -> Config {
    Config {
        heartbeat_interval: Duration::from_millis(40),
        election_timeout: Duration::from_millis(400),
        election_jitter: Duration::from_millis(200),
        retransmit_interval: Duration::from_millis(40),
        fetch_timeout: Duration::from_millis(60),
        ..Config::default()
    }
}

pub(crate) fn id(place: usize) -> ReplicaId {
    ReplicaId::new(place as u16 + 1)
}

pub(crate) fn storage(place: usize, replicas: usize) -> MemoryStorage {
    MemoryStorage::formatted(Format {
        cluster: ClusterId::new(7),
        group: GroupId::new(0),
        replica: id(place),
        membership: Membership::voters_only((0..replicas).map(id)).unwrap(),
    })
}

impl Cluster {
    pub(crate) async fn start(replicas: usize) -> Self {
        Self::with(replicas, NodeOptions::default()).await
    }

    pub(crate) async fn with(replicas: usize, options: NodeOptions) -> Self {
        Self::tuned(replicas, config(), options).await
    }

    pub(crate) async fn tuned(replicas: usize, config: Config, options: NodeOptions) -> Self {
        Self::with_switches(replicas, config, options).await.0
    }

    /// Like [`Cluster::tuned`], and also returns what each machine shares with the test.
    pub(crate) async fn with_switches(
        replicas: usize,
        config: Config,
        options: NodeOptions,
    ) -> (Self, Vec<Arc<Kept>>) {
        let mut cluster = Self {
            network: MemoryNetwork::new(),
            storages: (0..replicas).map(|place| storage(place, replicas)).collect(),
            nodes: (0..replicas).map(|_| None).collect(),
            config,
            options,
        };
        let mut switches = Vec::new();
        for place in 0..replicas {
            let machine = Marks::default();
            switches.push(Arc::clone(&machine.kept));
            cluster.start_node(place, machine).await;
        }
        (cluster, switches)
    }

    /// Starts a node once its previous incarnation, if any, has left the network.
    pub(crate) async fn start_node(&mut self, place: usize, machine: Marks) {
        let own = format!("{:?}", id(place));
        until("the previous incarnation to stop", || {
            let network = format!("{:?}", self.network);
            network.split("cuts").next().is_some_and(|started| !started.contains(&own))
        })
        .await;
        self.nodes[place] = Some(self.try_node(place, machine).await.unwrap());
    }

    pub(crate) async fn try_node(
        &self,
        place: usize,
        machine: Marks,
    ) -> Result<Node<Marks>, StartError> {
        Node::builder()
            .storage(self.storages[place].clone())
            .transport(WithLatency::new(self.network.transport(id(place))))
            .config(self.config.clone())
            .options(self.options.clone())
            .start(machine)
            .await
    }

    /// Starts the first node with a machine that resumes from `kept`.
    pub(crate) async fn start_keeping(&mut self, kept: &Arc<Kept>) {
        let machine = Marks {
            counts: kept.counts.lock().unwrap().clone(),
            kept: Arc::clone(kept),
            included: kept.applied.load(Ordering::SeqCst),
        };
        self.start_node(0, machine).await;
    }

    pub(crate) fn node(&self, place: usize) -> &Node<Marks> {
        self.nodes[place].as_ref().unwrap()
    }

    /// Waits until one of `places` leads and the rest of them follow it.
    pub(crate) async fn leader_among(&self, places: &[usize]) -> usize {
        let mut leader = None;
        until("a leader", || {
            let ballots: Vec<_> =
                places.iter().map(|place| self.node(*place).watch().borrow().leader).collect();
            leader =
                places.iter().copied().find(|place| self.node(*place).watch().borrow().is_leader);
            leader.is_some() && ballots.iter().all(|ballot| *ballot == ballots[0])
        })
        .await;
        leader.unwrap()
    }

    pub(crate) async fn leader(&self) -> usize {
        let places: Vec<_> = (0..self.nodes.len()).collect();
        self.leader_among(&places).await
    }
}

/// Waits until `holds` returns `true`. Panics on timeout.
pub(crate) async fn until(what: &str, holds: impl FnMut() -> bool) {
    testkit::until_within(PATIENCE, what, holds).await;
}

/// Awaits `future`. Panics on timeout.
pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(PATIENCE, future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Marks a name, retrying rejections during leader changes.
pub(crate) async fn mark(client: &Client<Marks>, name: u64) -> Result<u64, ClientError> {
    soon("a reply", async {
        loop {
            let outcome = client.execute(Op::Mark(name)).await;
            let gone = ClientError::Rejected(Rejection::Superseded);
            let none = ClientError::Rejected(Rejection::NoLeader);
            if outcome != Err(gone) && outcome != Err(none) {
                return outcome;
            }
        }
    })
    .await
}

/// Returns a name's count, retrying during leader changes.
pub(crate) async fn marked(client: &Client<Marks>, name: u64) -> u64 {
    soon("an answer", async {
        loop {
            if let Ok(count) = client.query(name).await {
                return count;
            }
        }
    })
    .await
}
