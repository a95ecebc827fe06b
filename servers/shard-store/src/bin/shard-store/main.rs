//! A sharded store with transactions across shards, which speaks the Redis protocol.
//!
//! Without a subcommand, `shard-store` runs three hosts in one process. `shard-store run` runs one
//! host, which founds or joins its cluster by itself. See README.md and `shard-store --help`.

mod cli;
mod command;
mod cursors;
mod demo;
mod handler;
mod host;
mod info;
mod reply;
mod scan;
mod take;
mod workspace;

use std::process::ExitCode;

use paxos::operations::admin::Probes;
use paxos::process::console::say;
use paxos::process::{Allowance, block_on};
use resp_server::budget::Budget;
use resp_server::limits::{BUFFERS_BYTES_MAX, CONNECTIONS_MAX};
use resp_server::listen::listen;
use resp_server::server::Shared;
use server_kit::listen::bind;
use server_kit::program;
use shard_store::Hosted;
use tracing::Level;

use crate::cli::{Cli, Mode, RunOptions};

const STOPPED: &str = "a host stopped by itself";

/// See docs/adr/servers.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    server_kit::allocators::fit_to_limits();
    program::run("shard-store", start)
}

fn start(cli: Cli) -> Result<(), String> {
    // The elections of all shards on three hosts would bury the demo's instructions.
    let level = if cli.mode.is_some() { Level::INFO } else { Level::WARN };
    server_kit::log::start_configured("SHARD_STORE_LOG", level)?;

    match cli.mode {
        Some(Mode::Run(options)) => block_on(None, run(options)),
        None => block_on(None, demo::run(&cli.demo)),
    }
}

/// Runs the host of `shard-store run`.
async fn run(options: RunOptions) -> Result<(), String> {
    let access = options.access.load()?;
    let allowance = Allowance::claim(1, CONNECTIONS_MAX)?;
    let settings = options.settings(allowance).map_err(|error| error.to_string())?;
    let dir = settings.dir.clone().ok_or("no directory is given: pass --dir, or set PAXOS_DIR")?;

    // The status port has pages of its own, so the process must not serve it.
    let mut of_process = settings.clone();
    let status_address = of_process.status.take();
    let mut status = match &status_address {
        Some(address) => Some(bind(address, "probes", "--status").await?),
        None => None,
    };

    program::serve("shard-store", STOPPED, of_process, async |process| {
        let has_console = settings.console;
        let opening = Box::pin(Hosted::open(settings, options.store_options()));
        let hosted = Probes::while_opening_with(&mut status, has_console, opening).await;
        let hosted = hosted.map_err(|error| error.to_string())?;
        let (clients, address) = listen(&dir, options.clients.clone(), &options.access).await?;
        say(format_args!("clients on {address}, data in {}", dir.display()));
        if let Some((listener, address)) = status.take().zip(status_address) {
            say(format_args!("status page on http://{address}/"));
            tokio::spawn(shard_store::status::serve(listener, hosted.clone()));
        }

        let service = hosted.service().clone();
        let shared =
            Shared::new(Budget::for_process(), BUFFERS_BYTES_MAX, allowance.clients, access);
        process.monitor(shared.port());
        let stop = process.stopping().begun();
        program::spawn_until(process, stop, |closed| host::serve(clients, hosted, shared, closed));
        program::say_when_ready(service.clone(), "shard-store: ready");
        Ok(service)
    })
    .await
}
