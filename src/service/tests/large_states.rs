//! States that take long to encode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde::Serializer;

use super::*;
use crate::service::TestCluster;

/// Shared by the states of one test, and not by the copies that verify a snapshot.
#[derive(Default)]
struct Control {
    forks: bool,
    is_blocked: AtomicBool,
    encoding: AtomicUsize,
}

#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
struct Slow {
    count: u64,
    #[serde(skip)]
    control: Arc<Control>,
}

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let began = std::time::Instant::now();
        self.control.encoding.fetch_add(1, SeqCst);
        while self.control.is_blocked.load(SeqCst) && began.elapsed() < PATIENCE * 2 {
            std::thread::sleep(Duration::from_millis(5));
        }

        self.control.encoding.fetch_sub(1, SeqCst);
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

    /// Without forks, only snapshots serialize the state.
    fn digest(&self) -> Option<crate::StateDigest> {
        (!self.control.forks).then_some(crate::StateDigest(self.count.into()))
    }
}

async fn start_blocked(forks: bool) -> (TestCluster, Vec<AppNode<Slow>>, Arc<Control>) {
    let control = Arc::new(Control { forks, ..Control::default() });
    let mut settings = Settings::default();
    settings.node.snapshot_slots = 20;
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
    let (_cluster, nodes, control) = start_blocked(true).await;
    let all_encode = async || {
        nodes[0].execute(()).await.unwrap();
        (control.encoding.load(SeqCst) == 6).then_some(())
    };
    eventually("a snapshot and a comparison on each node", all_encode).await;

    for node in &nodes {
        node.execute(()).await.unwrap();
    }
    finish_snapshots(&nodes, &control).await;
    eventually("a comparison", async || nodes[1].status()?.comparison.confirmed).await;
}

#[tokio::test]
async fn other_states_pause_one_replica_at_a_time() {
    let (_cluster, nodes, control) = start_blocked(false).await;
    for _ in 0..60 {
        let commands = nodes.iter().map(|node| Box::pin(node.execute(())));
        drop(futures::future::select_ok(commands).await.unwrap());
    }

    let encoding = async || Some(control.encoding.load(SeqCst)).filter(|count| *count > 0);
    assert_eq!(eventually("an encoding", encoding).await, 1);
    finish_snapshots(&nodes, &control).await;
}
