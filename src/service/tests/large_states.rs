//! States that take long to encode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde::Serializer;

use super::*;
use crate::app::inspect::cpu_time;
use crate::service::TestCluster;

/// Shared by the states of one test, and not by the copies that verify a snapshot.
#[derive(Default)]
struct Control {
    forks: bool,
    is_blocked: AtomicBool,
    encoding: AtomicUsize,
    hashes_slowly: AtomicBool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
struct Slow {
    count: u64,
    #[serde(skip)]
    control: Arc<Control>,
}

fn use_processor() {
    let began = cpu_time();
    while cpu_time().saturating_sub(began).as_millis() < 25 {
        core::hint::spin_loop();
    }
}

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let began = std::time::Instant::now();
        // A record is hashed and encoded at once, and pauses one replica.
        let is_beside = !self.control.forks && core::any::type_name::<S>().contains("::fields::");
        self.control.encoding.fetch_add(usize::from(!is_beside), SeqCst);
        while self.control.is_blocked.load(SeqCst) && began.elapsed() < PATIENCE * 2 {
            std::thread::sleep(Duration::from_millis(5));
        }

        self.control.encoding.fetch_sub(usize::from(!is_beside), SeqCst);
        // Records take turns only while they are costly, and one may precede the block.
        if !self.control.forks {
            use_processor();
        }
        self.count.serialize(serializer)
    }
}

impl App for Slow {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, _: &Context, (): ()) -> u64 {
        self.count += 1;
        self.count
    }

    fn fork(&self) -> Option<Self> {
        self.control.forks.then(|| self.clone())
    }

    /// Without forks, only snapshots and records serialize the state.
    fn digest(&self) -> Option<crate::StateDigest> {
        if self.control.hashes_slowly.load(SeqCst) {
            use_processor();
        }
        (!self.control.forks).then_some(crate::StateDigest(self.count.into()))
    }
}

async fn start_blocked(
    forks: bool,
    mut settings: Settings,
) -> (TestCluster, Vec<AppNode<Slow>>, Arc<Control>) {
    let control = Arc::new(Control { forks, ..Control::default() });
    settings.node.snapshot_slots = 20;
    // Near its quota, a state is also serialized to measure it.
    settings.host.memory_quota_bytes = 1 << 50;
    settings.config.election_timeout = Duration::from_secs(2);

    let cluster = TestCluster::with_settings(3, settings).unwrap();
    let nodes = cluster.start(|| Slow { count: 0, control: Arc::clone(&control) }).await.unwrap();
    control.is_blocked.store(true, SeqCst);
    (cluster, nodes, control)
}

async fn finish_snapshots(nodes: &[AppNode<Slow>], control: &Control) {
    control.is_blocked.store(false, SeqCst);
    for node in nodes {
        eventually("a snapshot", async || node.status()?.snapshots.last).await;
    }
}

#[tokio::test]
async fn forked_state_answers_during_snapshots_and_comparisons() {
    let (_cluster, nodes, control) = start_blocked(true, Settings::default()).await;
    let all_encode = async || {
        nodes[0].execute(()).await.unwrap();
        (control.encoding.load(SeqCst) == 9).then_some(())
    };
    eventually("a snapshot, a record and a comparison on each node", all_encode).await;

    for node in &nodes {
        node.execute(()).await.unwrap();
    }
    finish_snapshots(&nodes, &control).await;
    eventually("a comparison", async || nodes[1].status()?.comparison.confirmed).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn other_states_pause_one_replica_at_a_time() {
    let mut settings = Settings::default();
    // A leader that is blocked for this long hands over, and replicas without a leader take no turns.
    settings.node.request_timeout = PATIENCE / 2;
    let (_cluster, nodes, control) = start_blocked(false, settings).await;
    for _ in 0..60 {
        let commands = nodes.iter().map(|node| Box::pin(node.execute(())));
        drop(futures::future::select_ok(commands).await.unwrap());
    }

    let encoding = async || Some(control.encoding.load(SeqCst)).filter(|count| *count > 0);
    assert_eq!(eventually("an encoding", encoding).await, 1);
    finish_snapshots(&nodes, &control).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn long_comparisons_leave_each_follower_out_in_turn() {
    let (_cluster, nodes, control) = start_blocked(false, Settings::default()).await;
    control.is_blocked.store(false, SeqCst);
    control.hashes_slowly.store(true, SeqCst);

    let counts_differ = async || {
        for node in &nodes {
            node.execute(()).await.ok()?;
        }
        let mut checks: Vec<_> =
            nodes.iter().map(|node| node.node().unwrap().metrics().state_checks).collect();
        checks.sort_unstable();
        (checks[0] >= 2 && checks[2] >= checks[1] + 2).then_some(())
    };
    eventually("fewer checks on both followers than on the leader", counts_differ).await;
}
