//! Replicated topics that speak the Kafka protocol.
//!
//! Without a subcommand, `topics` runs three brokers in one process. `topics run` runs one broker,
//! which founds or joins its cluster by itself. See README.md and `topics --help`.

mod cli;
mod modes;

use std::process::ExitCode;

use paxos::process::block_on;
use server_kit::{log, program};
use tracing::Level;

use crate::cli::{Cli, Mode};

/// See docs/adr/servers.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    server_kit::allocators::fit_to_limits();
    program::run("topics", start)
}

fn start(cli: Cli) -> Result<(), String> {
    // The elections on three brokers would bury the instructions.
    let level = if cli.mode.is_some() { Level::INFO } else { Level::WARN };
    log::start_configured("TOPICS_LOG", level)?;

    match cli.mode {
        Some(Mode::Run(options)) => block_on(None, Box::pin(modes::single(options))),
        None => block_on(None, Box::pin(modes::demo(cli.demo))),
    }
}
