//! Runs simulated clusters from seeds, and prints every seed that violates an invariant.
//!
//! ```text
//! cargo run --release --example simulate -- --seeds 1000
//! cargo run --release --example simulate -- --seed 42 --trace
//! cargo run --release --example simulate -- --presets
//! ```
//!
//! Exits with 1 if a seed fails or a large run never triggers a required fault, and with 2 if the
//! arguments are invalid.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod arguments;
mod cluster;
mod depth;
mod documents;
mod ledger;
mod many;
mod presets;
mod replay;
mod store;

use std::env;
use std::process::ExitCode;

use crate::ledger::run_blocks;
use arguments::parse;
use many::run_many;
use presets::run_presets;
use replay::replay;

/// A faster allocator, because each seed makes about 100,000 small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = parse(env::args()).unwrap_or_else(|error| error.exit());
    match &arguments.ledger {
        _ if matches!(arguments.depth, depth::Depth::Cluster) => cluster::run(&arguments),
        _ if arguments.replay => replay(&arguments),
        _ if !arguments.presets.is_empty() => run_presets(&arguments),
        None => run_many(&arguments),
        Some(path) => run_blocks(path, &arguments).unwrap_or_else(|error| {
            eprintln!("cannot update the ledger {}: {error}", path.display());
            ExitCode::FAILURE
        }),
    }
}
