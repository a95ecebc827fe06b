//! The scrub of the log and of snapshots.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use paxos::sim::simulate;
use paxos::{GroupId, Kinds, Opener, Service, StateMachine, TestCluster};
use paxos_env::fs;
use testkit::{PATIENCE, eventually};
use tokio::time::{Instant, sleep};

use crate::support::counters::Counter;

const FOUND: &str = "paxos_damage_found_total";
pub(super) const REPAIRED: &str = "paxos_damage_repaired_total";
const QUIESCENT: &str = "paxos_groups_quiescent";
const PASSES: &str = "paxos_scrub_passes_total";

/// Returns the sum of a metric's samples.
fn metric(node: &Service<impl StateMachine>, name: &str) -> u64 {
    let page = node.prometheus();
    let samples = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Waits until a metric has reached `count`. Rendering the page is slow, so it looks rarely.
pub(super) async fn reaches(node: &Service<impl StateMachine>, name: &str, count: u64) {
    let began = Instant::now();
    while metric(node, name) < count {
        assert!(began.elapsed() < PATIENCE, "{name} stays below {count}");
        sleep(Duration::from_millis(200)).await;
    }
}

fn scrubbed_cluster(size: usize) -> TestCluster {
    let mut cluster = TestCluster::new(size).unwrap();
    cluster.settings_mut().scrub_interval = Some(Duration::from_millis(100));
    cluster
}

/// Returns the last file under `path` whose name has this end.
fn last_file(path: &Path, end: &str) -> Option<PathBuf> {
    if !fs::is_dir(path) {
        return path.to_str()?.ends_with(end).then(|| path.to_owned());
    }
    fs::read_dir(path).ok()?.filter_map(|entry| last_file(&entry.ok()?.path(), end)).max()
}

/// Inverts these bytes of a file, as far as it has them, and returns its former contents.
fn invert(path: &Path, range: Range<usize>) -> Vec<u8> {
    let intact = fs::read(path).unwrap();
    let mut bytes = intact.clone();
    bytes.iter_mut().take(range.end).skip(range.start).for_each(|byte| *byte = !*byte);
    fs::write(path, bytes).unwrap();
    intact
}

/// **X8** The scrub writes only bytes that were written before. It deletes a damaged segment or
/// snapshot only as N1 allows for an intact one.
#[test]
fn x8_scrub_repairs_or_replaces_each_file_of_a_lone_node() {
    simulate(async {
        let cluster = scrubbed_cluster(1);
        let node = cluster.start(Counter::default).await.unwrap().remove(0);
        for count in 0..100 {
            node.execute(1).await.unwrap();
            if count == 10 {
                node.node().unwrap().snapshot().await.unwrap();
            }
        }
        let file = |end| last_file(&cluster.dir(0), end).expect(end);

        let flips = [("META", 20), (".wal", 20), (".wal", 9000), (".image", 20), (".manifest", 20)];
        for (count, (end, at)) in (1..).zip(flips) {
            let intact = invert(&file(end), at..at + 1);
            reaches(&node, REPAIRED, count).await;
            assert_eq!(fs::read(file(end)).unwrap()[..=at], intact[..=at], "{end}");
        }

        for (count, end) in (6..).zip([".image", ".wal", ".image"]) {
            let path = file(end);
            invert(&path, 0..14_000);
            reaches(&node, REPAIRED, count).await;
            assert_ne!(file(end), path);
        }
        assert_eq!(metric(&node, FOUND), 8);
        assert_eq!(node.probes().report().problems, []);

        let node = cluster.restart(0, Counter(0)).await.unwrap();
        assert_eq!(node.read(|counter| counter.0).await.unwrap(), 100);
        reaches(&node, PASSES, 1).await;
        assert_eq!(metric(&node, FOUND), 0);
    });
}

#[test]
fn scrub_keeps_to_its_rate_and_wakes_no_idle_group() {
    simulate(async {
        let mut cluster = scrubbed_cluster(3);
        cluster.settings_mut().scrub_bytes_per_second = 256 << 10;
        let open = |settings| async {
            let kinds = Kinds::new().app("counter", |_| Counter(0));
            let node = Opener::new(settings).kinds(kinds).app(Counter(0)).await?;
            Ok(Service::clone(&node))
        };
        let nodes = cluster.start_with(open).await.unwrap();
        let node = &nodes[0];
        eventually("a group", async || node.host().create(GroupId::new(1), "counter").await.ok())
            .await;

        reaches(node, QUIESCENT, 1).await;
        let before = metric(node, PASSES);
        for _ in 0..30 {
            sleep(Duration::from_millis(100)).await;
            assert_eq!(metric(node, QUIESCENT), 1);
        }

        // A pass has at least five steps, and this rate allows eight a second.
        assert!((1..=5).contains(&(metric(node, PASSES) - before)));
    });
}
