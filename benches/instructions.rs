//! Counts the protocol's instructions per command, a figure independent of clock speed and load.
//!
//! ```text
//! cargo run --release -p paxos-benches --example instructions
//! ```
//!
//! Valgrind counts while three replicas commit and apply 16-byte commands on one thread, as in
//! `peers core`. Exits with 1 if a limit is exceeded, or valgrind is missing.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]
#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]

use std::env;
use std::process::{Command, ExitCode};

use bytes::Bytes;
use paxos_benches::replicas::Cluster;

/// Commands per batch, batches to count, and the instruction limit per command over all three
/// replicas. Each limit is about 5 % above the count on x86-64 in the gate's build. Lower it
/// after an optimisation.
const WORKS: [(u64, u64, u64); 4] =
    [(1, 2000, 14_900), (16, 2000, 1175), (64, 1000, 500), (1024, 100, 275)];

fn main() -> ExitCode {
    let mut numbers = env::args().skip(1).map(|word| word.parse().expect("expected a number"));
    if let (Some(batches), Some(per_batch)) = (numbers.next(), numbers.next()) {
        work(batches, per_batch);
        return ExitCode::SUCCESS;
    }
    let mut is_within = true;
    for (per_batch, batches, bound) in WORKS {
        // Subtracting two runs cancels the start-up cost.
        let counts = [batches, 2 * batches].map(|batches| count(batches, per_batch));
        let [Some(once), Some(twice)] = counts else {
            println!("valgrind is not installed: nothing was counted");
            return ExitCode::FAILURE;
        };
        let each = (twice - once) / (batches * per_batch);
        println!("{per_batch:>5} per batch: {each:>6} instructions per command, limit {bound}");
        is_within &= each <= bound;
    }
    if is_within {
        return ExitCode::SUCCESS;
    }
    eprintln!(
        "the protocol exceeds its instruction limit; docs/performance.md explains how to \
         profile it"
    );
    ExitCode::FAILURE
}

/// Commits and applies `batches` batches.
fn work(batches: u64, per_batch: u64) {
    let mut cluster = Cluster::elected();
    let payload = Bytes::from(vec![1; 16]);
    for _ in 0..batches {
        for _ in 0..per_batch {
            cluster.enter(payload.clone());
        }
        cluster.drain();
    }
    assert_eq!(cluster.applied(), [batches * per_batch; 3]);
}

/// Counts the instructions of `work` plus start-up. Returns `None` without valgrind.
fn count(batches: u64, per_batch: u64) -> Option<u64> {
    let program = env::current_exe().expect("this program has a path");
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
    let done =
        valgrind.arg(program).args([batches, per_batch].map(|n| n.to_string())).output().ok()?;
    let told = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{told}");
    let (_, refs) = told.split_once("refs:").expect("cachegrind counts instructions");
    let refs = refs.lines().next().unwrap_or_default().replace(',', "");
    Some(refs.trim().parse().expect("a number of instructions"))
}
