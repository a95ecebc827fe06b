//! Runs a cluster under load while unauthenticated clients and a compromised member attack it.
//!
//! docs/performance.md gives the command for the long run, and its results.
#![allow(clippy::cast_precision_loss, reason = "rates are printed with two digits")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use testkit::wait_for;

use crate::support::attacker::{PATTERNS, TRAITOR, attack};
use crate::support::client::Answer;
use crate::support::cluster::Cluster;

/// Number of requests in flight per client.
const PIPELINE: usize = 32;

/// Clients that write continuously, one per replica.
struct Load {
    done: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    /// Number of error replies.
    refused: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let (done, written, refused) =
            <(Arc<AtomicBool>, Arc<AtomicU64>, Arc<AtomicU64>)>::default();
        let write = |id| {
            let mut client = cluster.client(id);
            let done = done.clone();
            let written = written.clone();
            let refused = refused.clone();
            thread::spawn(move || {
                let key = format!("key {id}");
                while !done.load(Ordering::Relaxed) {
                    (0..PIPELINE).for_each(|_| client.send(&["SET", &key, "a value"]).unwrap());
                    for _ in 0..PIPELINE {
                        let is_ok = client.receive().unwrap() == Answer::ok();
                        let count = if is_ok { &written } else { &refused };
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
            })
        };
        let threads = (1..TRAITOR).map(write).collect();
        Self { done, written, refused, threads }
    }

    /// Returns the writes per second while `meanwhile` runs.
    fn rate<T>(&self, meanwhile: impl FnOnce() -> T) -> (f64, T) {
        let begin = Instant::now();
        let before = self.written.load(Ordering::Relaxed);
        let result = meanwhile();
        let written = self.written.load(Ordering::Relaxed) - before;
        (written as f64 / begin.elapsed().as_secs_f64(), result)
    }

    fn stop(self) {
        self.done.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

/// Returns the number of disconnects between honest replicas.
fn links_lost(cluster: &mut Cluster) -> usize {
    let hostile = format!("peer=replica {TRAITOR}");
    let lost = |line: &&str| line.contains("link down") && !line.contains(&hostile);
    (1..TRAITOR).map(|id| cluster.servers[id].output().lines().filter(lost).count()).sum()
}

/// Returns the highest memory use of any replica, and checks that each is within its reported
/// limit.
fn memory(cluster: &Cluster) -> u64 {
    let memory = (1..TRAITOR).map(|id| {
        let read = |name| cluster.info_of("memory", id, name).unwrap().parse::<u64>().unwrap();
        let used = read("used_memory_rss");
        let bound = read("used_memory_rss_bound");
        assert!(
            used <= bound,
            "replica {id} has {used} bytes in memory, and {bound} are its bound"
        );
        used
    });
    memory.max().unwrap()
}

/// Runs each attack for `time`, and checks that the write rate stays at or above the fraction
/// `least` of the baseline.
fn withstand(time: Duration, least: f64) {
    let mut cluster = Cluster::laid_out(TRAITOR);
    // The quorum needs all three honest members, so losing one of their links stops writes.
    (1..TRAITOR).for_each(|id| cluster.start_with(id, &["--transport", "quic,tcp"]));
    cluster.leader();
    let targets: Vec<SocketAddr> =
        (1..TRAITOR).map(|id| ([127, 0, 0, 1], cluster.port(id) + 100).into()).collect();
    let load = Load::start(&cluster);
    thread::sleep(time / 30);
    let mut before = links_lost(&mut cluster);
    let mut faults = Vec::new();
    let only = std::env::var("HOSTILE_PATTERN").ok();
    let mut patterns = PATTERNS.to_vec();
    patterns.retain(|one| {
        only.as_ref().is_none_or(|only| format!("{one:?}").eq_ignore_ascii_case(only))
    });
    assert!(!patterns.is_empty(), "HOSTILE_PATTERN is one of {PATTERNS:?}");
    for pattern in patterns {
        let refused = load.refused.load(Ordering::Relaxed);
        let (quiet, ()) = load.rate(|| thread::sleep(time / 6));
        let was = memory(&cluster);
        let (beside, ((acts, share), most)) = load.rate(|| {
            thread::scope(|scope| {
                let home = cluster.home(TRAITOR);
                let targets = targets.clone();
                let attacking = scope.spawn(move || attack(targets, &home, pattern, time));
                let mut most = 0;
                while !attacking.is_finished() {
                    most = memory(&cluster).max(most);
                    thread::sleep(time / 60);
                }
                (attacking.join().unwrap(), most)
            })
        });
        println!(
            "{pattern:?}: {acts} acts by {share:.2} of a core; {quiet:.0} writes/s before, {beside:.0} beside it ({:.2}), \
             {} refused; memory {} MiB before, at most {} MiB",
            beside / quiet,
            load.refused.load(Ordering::Relaxed) - refused,
            was >> 20,
            most >> 20,
        );
        assert!(acts > 0 && share > 0.0, "it attacks");
        let lost = links_lost(&mut cluster) - before;
        before += lost;
        // One second is too short to measure a rate, so only check that writes continue.
        let written = load.written.load(Ordering::Relaxed);
        wait_for("a write", || (load.written.load(Ordering::Relaxed) > written).then_some(()));
        if lost > 0 || beside < quiet * least {
            faults.push(format!("{pattern:?}: {lost} honest links lost, {beside:.0} writes/s"));
        }
    }
    load.stop();
    assert!(faults.is_empty(), "{faults:?}");
}

/// Only the long run measures the cost in throughput.
#[test]
fn hostile_sources_stop_no_replica_and_no_link() {
    withstand(Duration::from_secs(1), 0.0);
}

#[test]
#[ignore = "load: takes seven minutes"]
fn hostile_sources_leave_half_the_throughput() {
    let seconds = std::env::var("HOSTILE_SECONDS").map_or(60, |text| text.parse().unwrap());
    withstand(Duration::from_secs(seconds), 0.5);
}
