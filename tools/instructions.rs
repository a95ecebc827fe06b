//! How many instructions the protocol takes for a command: a figure that depends neither on the clock nor on who else uses the machine.
//!
//! ```text
//! cargo run --release --example instructions
//! ```
//!
//! Three replicas commit and apply commands of 16 bytes on one thread, as in `cargo bench --bench core`, and valgrind counts.
//! Exits with 1 if a command takes more than it may; without valgrind it says so, and counts nothing.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program talks to its user")]
#![allow(clippy::unwrap_used, reason = "a benchmark that fails should stop")]

use std::env;
use std::process::{Command, ExitCode};

use bytes::Bytes;

use crate::cluster::Cluster;

#[path = "../benches/core/cluster.rs"]
mod cluster;

/// The commands in a batch, how many batches are counted, and the most instructions that a command may take on all
/// three replicas together: a tenth more than it took when this was written, on x86-64, as the gate builds it. Whoever
/// makes it faster lowers the bound.
const WORKS: [(u64, u64, u64); 4] =
    [(1, 2000, 23_400), (16, 2000, 1710), (64, 1000, 640), (1024, 100, 285)];

fn main() -> ExitCode {
    let mut numbers = env::args().skip(1).map(|word| word.parse().expect("a number"));
    if let (Some(batches), Some(per_batch)) = (numbers.next(), numbers.next()) {
        work(batches, per_batch);
        return ExitCode::SUCCESS;
    }
    let mut is_within = true;
    for (per_batch, batches, bound) in WORKS {
        // The difference is without the program's start.
        let counts = [batches, 2 * batches].map(|batches| count(batches, per_batch));
        let [Some(once), Some(twice)] = counts else {
            println!("valgrind is not installed: nothing was counted");
            return ExitCode::SUCCESS;
        };
        let each = (twice - once) / (batches * per_batch);
        println!(
            "{per_batch:>5} in a batch: {each:>6} instructions for each command, {bound} allowed"
        );
        is_within &= each <= bound;
    }
    if is_within {
        return ExitCode::SUCCESS;
    }
    eprintln!(
        "the protocol takes more instructions than before: docs/performance.md says how to find where"
    );
    ExitCode::FAILURE
}

/// Has so many batches committed and applied.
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

/// The instructions of that work and of the program's start; nothing without valgrind.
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
