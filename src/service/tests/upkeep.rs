//! When and where a costly state is compared, recorded and saved.

use core::any::type_name;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use paxos_core::value::Value;
use serde::Serializer;
use tokio::sync::oneshot;

use super::audits::{alarm, confirmed, shared, until};
use super::*;
use crate::app::inspect::SIMULATED_CPU_TIME;
use crate::equal_states::audit::{Action, Depth, Marker, StringHash};
use crate::runtime::driver::EARLIER_REPLICA;
use crate::runtime::mailbox::{Control, PageRequest};
use crate::service::TestCluster;

/// Comparisons are 50 times this apart.
const HASH_COST: Duration = Duration::from_millis(30);
const ENCODING_COST: Duration = Duration::from_millis(120);

#[derive(Clone, Copy, Default, PartialEq)]
enum Kind {
    #[default]
    Small,
    Pausing,
    Forking,
}

/// What a test sees and changes of one replica's state.
#[derive(Default)]
struct Probe {
    kind: Kind,
    hashes: AtomicU64,
    encodings: AtomicU64,
    corruption: AtomicU64,
    /// Holds up quick checks. A thorough one hashes a restored copy, which has its own probe.
    is_starved: AtomicBool,
}

#[derive(Clone, Deserialize)]
#[serde(transparent)]
struct Costly {
    count: u64,
    #[serde(skip)]
    probe: Arc<Probe>,
}

impl Costly {
    fn new(kind: Kind) -> Self {
        Self { count: 0, probe: Arc::new(Probe { kind, ..Probe::default() }) }
    }

    fn spend(&self, passes: &AtomicU64, cost: Duration) {
        passes.fetch_add(1, Ordering::Relaxed);
        if self.probe.kind != Kind::Small {
            SIMULATED_CPU_TIME.set(SIMULATED_CPU_TIME.get() + cost);
        }
    }
}

impl Serialize for Costly {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if type_name::<S>().contains("::fields::") {
            self.spend(&self.probe.hashes, HASH_COST);
            let mut waited = Duration::ZERO;
            while self.probe.is_starved.load(Ordering::Relaxed) && waited < PATIENCE * 2 {
                std::thread::sleep(HASH_COST);
                waited += HASH_COST;
            }
        } else if !type_name::<S>().contains("::footprint::") {
            self.spend(&self.probe.encodings, ENCODING_COST);
        }
        self.count.serialize(serializer)
    }
}

impl App for Costly {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, _: &Context, _: String) {
        self.count += 1 + self.probe.corruption.swap(0, Ordering::Relaxed);
    }

    fn fork(&self) -> Option<Self> {
        (self.probe.kind == Kind::Forking).then(|| self.clone())
    }
}

/// Starts three nodes that know their costs and have spent their burst. The first one leads.
async fn warmed_up(kind: Kind) -> (TestCluster, Vec<AppNode<Costly>>) {
    let cluster = TestCluster::new(3).unwrap();
    let mut nodes = cluster.start(|| Costly::new(kind)).await.unwrap();
    write_for(&nodes, 12).await;
    nodes.sort_by_key(|node| node.leader() != node.id());
    (cluster, nodes)
}

async fn write_for(nodes: &[AppNode<Costly>], seconds: u64) {
    for _ in 0..seconds * 4 {
        let commands = nodes.iter().map(|node| node.execute(String::new()));
        futures::future::try_join_all(commands).await.unwrap();
        sleep(Duration::from_millis(250)).await;
    }
}

fn checks(node: &AppNode<Costly>) -> u64 {
    node.node().unwrap().metrics().state_checks
}

async fn probe_of(node: &AppNode<Costly>) -> Arc<Probe> {
    node.read(|state: &Costly| Arc::clone(&state.probe)).await.unwrap()
}

/// Counts each node's comparisons while clients use one node.
async fn checks_while_using(nodes: &[AppNode<Costly>], used: usize) -> Vec<u64> {
    write_for(&nodes[used..=used], 2).await;
    let before: Vec<_> = nodes.iter().map(checks).collect();
    write_for(&nodes[used..=used], 24).await;
    nodes.iter().zip(before).map(|(node, before)| checks(node) - before).collect()
}

#[test]
#[ignore = "slow"]
fn replica_that_clients_use_pauses_for_every_fourth_comparison() {
    simulate(async {
        let (_cluster, nodes) = warmed_up(Kind::Pausing).await;
        for used in [1, 0] {
            let counts = checks_while_using(&nodes, used).await;
            let all = counts.iter().sum::<u64>() / 2;
            assert!(all >= 15 && counts[used].abs_diff(all / 4) <= 1, "{used}: {counts:?}");
        }

        // Once commands stop, no replica stays left out.
        for node in &nodes {
            confirmed(&shared(node)).await;
        }
    });
}

#[test]
#[ignore = "long: two clusters run for many comparisons"]
fn comparisons_without_a_long_pause_leave_out_no_replica() {
    for kind in [Kind::Small, Kind::Forking] {
        simulate(async {
            let (_cluster, nodes) = warmed_up(kind).await;
            let counts = checks_while_using(&nodes, 0).await;
            let is_complete = |count: &u64| *count >= 15 && count.abs_diff(counts[0]) <= 1;
            assert!(counts.iter().all(is_complete), "{counts:?}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn divergence_of_the_replica_that_clients_use_is_found_within_four_comparisons() {
    simulate(async {
        let (_cluster, nodes) = warmed_up(Kind::Pausing).await;
        write_for(&nodes[..1], 2).await;
        probe_of(&nodes[0]).await.corruption.store(1000, Ordering::Relaxed);

        let found = async {
            while alarm(&shared(&nodes[0])).is_none() {
                // The repair may cost a command its reply.
                let _ = nodes[0].execute(String::new()).await;
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(HASH_COST * 200 + Duration::from_secs(1), found).await.unwrap();
        assert!(nodes[1..].iter().all(|node| alarm(&shared(node)).is_none()));
    });
}

#[test]
fn costly_snapshots_wait_for_their_time_or_for_eight_times_the_log() {
    // A snapshot is due after two commands, and a costly one delays the next by 4.8 s.
    for (kind, pause_millis, expected) in [
        (Kind::Small, 100, 10..=20),
        (Kind::Pausing, 50, 3..=3),
        (Kind::Forking, 50, 3..=3),
        (Kind::Pausing, 1000, 6..=10),
    ] {
        simulate(async {
            let mut settings = Settings::default();
            settings.node.snapshot_log_bytes = 128 << 10;
            let cluster = TestCluster::with_settings(1, settings).unwrap();
            let node = cluster.start(|| Costly::new(kind)).await.unwrap().remove(0);
            for _ in 0..40 {
                node.execute("x".repeat(64 << 10)).await.unwrap();
                sleep(Duration::from_millis(pause_millis)).await;
            }

            let made = node.node().unwrap().metrics().snapshots_made;
            assert!(expected.contains(&made), "{made} snapshots, not {expected:?}");
        });
    }
}

#[test]
#[ignore = "long: two clusters run for many comparisons"]
fn costly_records_are_spaced_and_hashed_once() {
    for kind in [Kind::Pausing, Kind::Forking] {
        simulate(async {
            let (_cluster, nodes) = warmed_up(kind).await;
            let probe = probe_of(&nodes[0]).await;
            let checks_before = checks(&nodes[0]);
            probe.hashes.store(0, Ordering::Relaxed);
            probe.encodings.store(0, Ordering::Relaxed);

            // Records are 30 s apart.
            write_for(&nodes[..1], 75).await;
            let records = probe.encodings.load(Ordering::Relaxed);
            assert!((2..=4).contains(&records), "{records}");
            let hashes = probe.hashes.load(Ordering::Relaxed);
            let expected = checks(&nodes[0]) - checks_before + records;
            assert!(hashes.abs_diff(expected) <= 1, "{hashes}");
        });
    }
}

/// Returns the functions of the checks that follow one command. All must be quick ones.
async fn hashes_of_checks(nodes: &[AppNode<Words>]) -> Vec<StringHash> {
    for node in nodes {
        confirmed(&shared(node)).await;
    }
    say(&nodes[0], "word").await;
    let log = shared(&nodes[0]);
    let mut from = log.applied().next();
    confirmed(&log).await;

    let mut hashes = Vec::new();
    while from <= log.applied() {
        let (answer, answer_rx) = oneshot::channel();
        log.request(Control::Page(PageRequest { from, answer }));
        for value in answer_rx.await.unwrap().unwrap() {
            from = from.next();
            let Value::Batch(batch) = value else { continue };
            for marker in batch.commands().iter().filter_map(Marker::decode) {
                assert_eq!(marker.action, Action::Check(Depth::Quick));
                hashes.push(marker.strings);
            }
        }
    }
    assert!(nodes.iter().all(|node| alarm(&shared(node)).is_none()));
    hashes.dedup();
    hashes
}

#[test]
fn checks_use_xxh3_only_while_every_replica_knows_it() {
    simulate(async {
        let cluster = TestCluster::new(3).unwrap();
        let mut nodes = cluster.start(Words::default).await.unwrap();
        say(&nodes[0], "first").await;
        assert_eq!(hashes_of_checks(&nodes).await, [StringHash::Xxh3]);

        // A follower is rolled back, and upgraded again.
        let index = nodes.iter().rposition(|node| node.leader() != node.id()).unwrap();
        let id = nodes[index].id();
        for (earlier, expected) in [(id, StringHash::Chained), (None, StringHash::Xxh3)] {
            cluster.stop(index).await;
            EARLIER_REPLICA.set(earlier);
            nodes[index] = cluster.open(index, Words::default()).await.unwrap();
            ready(&nodes[index]).await;
            assert_eq!(hashes_of_checks(&nodes).await, [expected]);
        }
    });
}

#[tokio::test]
#[ignore = "slow"]
async fn replica_with_a_starved_quick_check_answers_the_thorough_one() {
    let cluster = TestCluster::new(3).unwrap();
    let nodes = cluster.start(|| Costly::new(Kind::Forking)).await.unwrap();
    let starved = probe_of(&nodes[0]).await;
    starved.is_starved.store(true, Ordering::Relaxed);
    probe_of(&nodes[1]).await.corruption.store(1000, Ordering::Relaxed);
    nodes[0].execute(String::new()).await.unwrap();

    let applied = shared(&nodes[0]).applied();
    let is_confirmed = || shared(&nodes[0]).status().comparison.confirmed > Some(applied);
    until("a verdict with the starved replica", is_confirmed).await;
    starved.is_starved.store(false, Ordering::Relaxed);
    until("the alarm", || alarm(&shared(&nodes[1])).is_some()).await;
}
