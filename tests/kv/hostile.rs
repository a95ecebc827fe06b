//! A hostile source beside a cluster under load: what strangers can cost, and a member in wrong hands.
//!
//! docs/security.md names the command of the long run, and what it showed.
#![allow(clippy::cast_precision_loss, reason = "rates are printed with two digits")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::client::Answer;
use crate::cluster::Cluster;
use crate::examples::wait_for;
use crate::source::{PATTERNS, TRAITOR, attack};

/// So many requests of one client wait for their answers at once.
const PIPELINE: usize = 32;

/// Clients that write without a pause, one at each replica.
struct Load {
    done: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    /// Answers that were errors.
    refused: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let (done, written, refused) =
            <(Arc<AtomicBool>, Arc<AtomicU64>, Arc<AtomicU64>)>::default();
        let write = |id| {
            let mut client = cluster.client(id);
            let (done, written, refused) = (done.clone(), written.clone(), refused.clone());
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

    /// Writes a second, in the time that `meanwhile` takes.
    fn rate<T>(&self, meanwhile: impl FnOnce() -> T) -> (f64, T) {
        let (begin, before) = (Instant::now(), self.written.load(Ordering::Relaxed));
        let result = meanwhile();
        let written = self.written.load(Ordering::Relaxed) - before;
        (written as f64 / begin.elapsed().as_secs_f64(), result)
    }

    fn stop(self) {
        self.done.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

/// How often a link between honest replicas ended.
fn links_lost(cluster: &mut Cluster) -> usize {
    let hostile = format!("peer=replica {TRAITOR}");
    let lost = |line: &&str| line.contains("link down") && !line.contains(&hostile);
    (1..TRAITOR).map(|id| cluster.process(id).output().lines().filter(lost).count()).sum()
}

/// The most memory of a replica, and whether each is within what it says of itself.
fn memory(cluster: &Cluster) -> u64 {
    let memory = (1..TRAITOR).map(|id| {
        let read = |name| cluster.info_of("memory", id, name).unwrap().parse::<u64>().unwrap();
        let (used, bound) = (read("used_memory_rss"), read("used_memory_rss_bound"));
        assert!(
            used <= bound,
            "replica {id} has {used} bytes in memory, and {bound} are its bound"
        );
        used
    });
    memory.max().unwrap()
}

/// Each pattern for so long; the writes beside it are at least this part of those before.
fn withstand(time: Duration, least: f64) {
    let mut cluster = Cluster::laid_out(TRAITOR);
    // Of four members three vote for everything: one honest link less, and nothing is written.
    (1..TRAITOR).for_each(|id| cluster.start_with(id, &["--transport", "quic,tcp"]));
    cluster.leader();
    let targets: Vec<SocketAddr> =
        (1..TRAITOR).map(|id| ([127, 0, 0, 1], cluster.port(id) + 100).into()).collect();
    let load = Load::start(&cluster);
    thread::sleep(time / 30);
    let (mut before, mut faults) = (links_lost(&mut cluster), Vec::new());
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
        // A second is too short for a rate: what counts then is that writes go on.
        let written = load.written.load(Ordering::Relaxed);
        wait_for("a write", || (load.written.load(Ordering::Relaxed) > written).then_some(()));
        if lost > 0 || beside < quiet * least {
            faults.push(format!("{pattern:?}: {lost} honest links lost, {beside:.0} writes/s"));
        }
    }
    load.stop();
    assert!(faults.is_empty(), "{faults:?}");
}

/// What it costs is the long run's to say.
#[test]
fn hostile_sources_stop_no_replica_and_no_link() {
    withstand(Duration::from_secs(1), 0.0);
}

#[test]
#[ignore = "takes seven minutes, and means something in a release build on a machine that does nothing else"]
fn hostile_sources_leave_half_the_throughput() {
    let seconds = std::env::var("HOSTILE_SECONDS").map_or(60, |text| text.parse().unwrap());
    withstand(Duration::from_secs(seconds), 0.5);
}
