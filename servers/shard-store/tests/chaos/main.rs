//! Runs a bank and a list-append workload on `shard-store run` processes, under kills, pauses,
//! partitions, splits and moves, and checks the histories.
//!
//!     CHAOS_SECONDS=1200 cargo test --release -p shard-store --test chaos -- --nocapture
//!
//! | Variable | Default | Meaning |
//! |---|---|---|
//! | `CHAOS_SECONDS` | 20 | The time under faults. |
//! | `CHAOS_SEED` | the process id | Selects faults and requests. Timing still differs between runs. |
//! | `SHARD_STORE_BIN` | this build's | An optimized binary to test. |

#![allow(clippy::print_stdout, reason = "the run reports its faults and a summary")]

mod bank;
mod cluster;
mod connection;
mod faults;
mod lists;
mod shards;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::thread::{self, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};
use std::{env, process};

use paxos::sim::Rng;
use paxos::sim::transactions::{Isolation, Outcome, Transaction, check_appends, check_bank};

use crate::bank::Ledger;
use crate::cluster::{Addresses, Cluster, FOUNDERS};
use crate::connection::Connection;
use crate::shards::Placements;

/// The state that the threads of a run share.
struct Run {
    started: Instant,
    length: Duration,
    addresses: Vec<Addresses>,
    /// The number of hosts started so far.
    hosts: AtomicUsize,
    /// The number of appends so far, which is also the next unique value.
    appends: AtomicU64,
    splits: AtomicU32,
    /// Failed commands, by error code or kind of I/O error.
    errors: Mutex<BTreeMap<String, usize>>,
    stopped: AtomicBool,
}

impl Run {
    /// The elapsed fraction of the run.
    fn progress(&self) -> f64 {
        self.started.elapsed().div_duration_f64(self.length)
    }

    /// Pauses between requests, which bounds the history's size. Returns whether to continue.
    fn pace(&self, rng: &mut Rng) -> bool {
        sleep(Duration::from_millis(rng.below(40)));
        !self.stopped.load(Ordering::Relaxed)
    }
}

/// Stops the clients when dropped, also by a panic.
struct StopClients<'a>(&'a Run);

impl Drop for StopClients<'_> {
    fn drop(&mut self) {
        self.0.stopped.store(true, Ordering::Relaxed);
    }
}

/// Names a key so that the keys of all workloads are interleaved in the ordered database.
fn spread(kind: &str, index: u64) -> String {
    format!("{:03}:{kind}:{index}", index * 383 % 1000)
}

/// Polls until `attempt` succeeds or `limit` has passed.
fn within<T>(limit: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    testkit::retry_within(limit, || attempt().ok_or(())).ok()
}

fn variable(name: &str, default: u64) -> u64 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name} must be a number"));
    env::var(name).map_or(default, parse)
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("a client failed; see its message above")
}

fn tally(outcomes: impl Iterator<Item = Outcome>) -> String {
    let outcomes: Vec<_> = outcomes.collect();
    let count = |outcome| outcomes.iter().filter(|other| **other == outcome).count();
    let [committed, aborted, unknown] =
        [Outcome::Committed, Outcome::Aborted, Outcome::Unknown].map(count);
    format!("{committed} committed, {aborted} aborted, {unknown} unknown")
}

struct Results {
    history: Vec<Transaction>,
    ledgers: Vec<Ledger>,
    placements: Placements,
    /// The time from the end of the faults until every host showed no lock, if they did.
    unlocked_after: Option<Duration>,
}

fn run_under_faults(run: &Run, cluster: &mut Cluster, split_bytes: u64, seed: u64) -> Results {
    let mut rng = Rng::new(seed);
    let status = within(Duration::from_secs(30), || run.addresses[0].status());
    let placements = Placements::new(&status.expect("a status page"));
    thread::scope(|scope| {
        let stop = StopClients(run);
        let (mut banks, mut lists) = (Vec::new(), Vec::new());
        for database in [0, 1, 0, 1, 0, 1] {
            let [first, second] = [rng.fork(), rng.fork()];
            banks.push(scope.spawn(move || bank::client(run, database, first)));
            lists.push(scope.spawn(move || lists::client(run, database, second)));
        }
        let [first, second] = [rng.fork(), rng.fork()];
        scope.spawn(move || shards::fill(run, split_bytes, first));
        let observer = scope.spawn(move || shards::observe(run, placements, second));

        println!("faults: {:?}", faults::inject(run, cluster, &mut rng));
        let healed = Instant::now();
        drop(stop);
        let history = lists.into_iter().flat_map(join).collect();
        let ledgers = banks.into_iter().map(join).collect();
        let unlocked = |at: &Addresses| {
            within(testkit::PATIENCE, || at.status().filter(shards::is_unlocked)).is_some()
        };
        let unlocked_after = run.addresses.iter().all(unlocked).then(|| healed.elapsed());
        Results { history, ledgers, placements: join(observer), unlocked_after }
    })
}

#[test]
fn transactions_stay_strictly_serializable_under_faults_splits_and_moves() {
    let (seconds, seed) =
        (variable("CHAOS_SECONDS", 20), variable("CHAOS_SEED", process::id().into()));
    println!("CHAOS_SECONDS={seconds} CHAOS_SEED={seed}");
    // The lists grow with the run's length, and must cause fewer splits than the filler.
    let split_bytes = (16 << 10) + 500 * seconds;
    let mut cluster = Cluster::found(split_bytes);
    let mut run = Run {
        started: Instant::now(),
        length: Duration::from_secs(seconds),
        addresses: cluster.addresses.clone(),
        hosts: FOUNDERS.into(),
        appends: 0.into(),
        splits: 0.into(),
        errors: Mutex::default(),
        stopped: false.into(),
    };
    let started = within(Duration::from_secs(30), || {
        cluster.assert_running();
        run.addresses[0].status()
    });
    assert!(started.is_some(), "host 0 serves no status page");
    for database in [0, 1] {
        bank::open_accounts(&mut Connection::new(&run, database, Rng::new(seed)));
    }
    run.started = Instant::now();
    let Results { mut history, ledgers, mut placements, unlocked_after } =
        run_under_faults(&run, &mut cluster, split_bytes, seed);

    let transfers = ledgers.iter().flat_map(|ledger| ledger.transfers.iter().copied());
    let mut snapshots: Vec<_> = ledgers.iter().flat_map(|l| l.snapshots.clone()).collect();
    let outcomes = history.iter().map(|transaction| transaction.outcome);
    println!("list transactions: {}", tally(outcomes.clone()));
    println!("transfers: {}; snapshots: {}", tally(transfers.clone()), snapshots.len());
    println!("errors: {:?}", run.errors.lock().expect("no panic"));
    println!("time until no lock remained: {unlocked_after:.1?}");
    let served = [outcomes.filter(|o| *o == Outcome::Committed).count(), snapshots.len()];
    let transferred = transfers.filter(|outcome| *outcome == Outcome::Committed).count();
    // A short run may end before the new hosts receive replicas. The checks below cover these too.
    within(Duration::from_secs(60), || {
        let status = run.addresses[0].status()?;
        cluster.save("status.json", &format!("{status:#}"));
        placements.record(&status);
        (placements.splits() > 0 && placements.moves() > 0).then_some(())
    });
    println!("splits: {}; moves: {}", placements.splits(), placements.moves());

    cluster.assert_running();
    for database in [0, 1] {
        lists::read_all(&run, database, &mut history);
        snapshots.push(Connection::new(&run, database, Rng::new(seed)).insist(bank::snapshot));
    }
    check(&cluster, &history, &snapshots);
    assert_eq!(cluster.hosts.panics(), [], "hosts panicked");
    assert!(unlocked_after.is_some(), "locks remained");
    assert!(transferred > 0 && !served.contains(&0), "a workload made no progress");
    assert!(placements.splits() > 0 && placements.moves() > 0, "no split or no move happened");
}

fn check(cluster: &Cluster, history: &[Transaction], snapshots: &[Vec<i64>]) {
    let lists = check_appends(history, Isolation::StrictSerializable);
    let anomalies = [lists, check_bank(bank::TOTAL, snapshots)].map(Result::err);
    let anomalies: Vec<_> = anomalies.iter().flatten().map(ToString::to_string).collect();
    if !anomalies.is_empty() {
        let lines = history.iter().enumerate().map(|(index, line)| format!("T{index} {line:?}"));
        cluster.save("history.txt", &lines.collect::<Vec<_>>().join("\n"));
        panic!("{}", anomalies.join("\n"));
    }
    println!("no anomaly");
}
