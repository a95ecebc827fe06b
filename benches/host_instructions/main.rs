//! Counts the instructions and allocations that whole nodes spend on a request.
//!
//! ```text
//! cargo run --release --example host_instructions
//! ```
//!
//! Valgrind counts while clients send requests to the leader of three nodes, all in one process.
//! Exits with 1 if a limit is exceeded, or valgrind is missing.
//!
//! With the arguments `CLIENTS REQUESTS [KIND]`, runs one load without counting, for a profiler.
//! `loads.rs` lists the kinds.

#![allow(clippy::cast_precision_loss, reason = "figures are shown rounded")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod callgrind;
mod loads;
mod records;

use std::process::ExitCode;

use clap::Parser;

use crate::callgrind::Counts;
use crate::loads::{Kind, Load};

/// Each load, with its clients and their requests, and its limits on instructions and allocations.
/// The limits are per request, over all nodes and clients.
///
/// The limits are for x86-64 and the gate's build. That build does not optimise tokio, redb and most
/// other dependencies, so a release build counts far fewer instructions. Each limit is up to 5 % above
/// the count, and those on allocations are rounded up. Lower a limit after an optimisation.
const LIMITS: [(Load, Counts); 7] = [
    limit(Kind::Bare, 1, 2000, 111_000, 40),
    limit(Kind::Bare, 1024, 40, 7900, 2),
    limit(Kind::Vector, 1, 200, 252_000, 8),
    limit(Kind::Open, 256, 32, 34_700, 8),
    limit(Kind::Remote, 256, 32, 83_700, 10),
    limit(Kind::Tables, 256, 32, 100_500, 12),
    limit(Kind::Lookups, 256, 48, 14_900, 5),
];

/// The limits on the allocations for a write of a record. With scattered keys, redb also allocates
/// each page that it reads or writes.
const RECORD_LIMITS: [(Kind, u64); 3] =
    [(Kind::Records, 18), (Kind::Rows, 34), (Kind::Scattered, 56)];

const fn limit(
    kind: Kind,
    clients: u64,
    requests: u64,
    instructions: u64,
    allocations: u64,
) -> (Load, Counts) {
    (Load { kind, clients, requests }, Counts { instructions, allocations })
}

/// Checks the limits on instructions and allocations, or runs one load for a profiler.
#[derive(Parser)]
struct Options {
    /// Concurrent clients, each with one request in flight
    #[arg(requires = "requests")]
    clients: Option<u64>,
    /// The requests of each client
    requests: Option<u64>,
    #[arg(value_enum, default_value = "bare")]
    kind: Kind,
}

fn main() -> ExitCode {
    let Options { clients, requests, kind } = Options::parse();
    if let Some((clients, requests)) = clients.zip(requests) {
        Load { kind, clients, requests }.run();
        return ExitCode::SUCCESS;
    }

    match check_limits() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn check_limits() -> Result<(), String> {
    let mut is_within = true;
    for (load, limits) in LIMITS {
        let total = callgrind::count(&load.arguments())?;
        let requests = load.counted_requests();

        println!(
            "{:>16}: {:>7} instructions (limit {:>7}) and {:>6.2} allocations (limit {:>3})",
            load.arguments().join(" "),
            total.instructions / requests,
            limits.instructions,
            total.allocations as f64 / requests as f64,
            limits.allocations,
        );
        is_within &= total.instructions <= limits.instructions * requests;
        is_within &= total.allocations <= limits.allocations * requests;
    }

    for (kind, allocations_max) in RECORD_LIMITS {
        let load = Load { kind, clients: 256, requests: 32 };
        let total = callgrind::count(&load.arguments())?;
        let requests = load.counted_requests();

        println!(
            "{:>16}: {:.2} allocations (limit {allocations_max})",
            load.arguments().join(" "),
            total.allocations as f64 / requests as f64,
        );
        is_within &= total.allocations <= allocations_max * requests;
    }

    if !is_within {
        return Err("a limit is exceeded; docs/performance.md explains how to profile".to_owned());
    }
    Ok(())
}
