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
use paxos::process::Allowance;
use paxos::process::console::say;
use resp_server::limits::CONNECTIONS_MAX;
use resp_server::listen::listen;
use server_kit::listen::bind_status;
use server_kit::program::Supervisor;
use shard_store::Hosted;
use tracing::Level;

use crate::cli::{Cli, Mode, RunOptions};
use crate::host::Host;

/// See docs/adr/servers.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    server_kit::allocators::fit_to_limits();
    server_kit::program::run("shard-store", start)
}

fn start(cli: Cli) -> Result<(), String> {
    // The elections of all shards on three hosts would bury the demo's instructions.
    let level = if cli.mode.is_some() { Level::INFO } else { Level::WARN };
    server_kit::log::start_configured("SHARD_STORE_LOG", level)?;

    paxos::process::block_on(None, async {
        let supervisor = Supervisor::new("shard-store")?;
        let (access, (hosts, banner)) = match cli.mode {
            Some(Mode::Run(options)) => (options.access.load()?, open(options).await?),
            None => (cli.demo.access.load()?, demo::open(&cli.demo).await?),
        };
        host::run(hosts, &access, &banner, supervisor).await
    })
}

/// Opens the host of `shard-store run`, and returns it with the text to print when it is ready.
async fn open(options: RunOptions) -> Result<(Vec<Host>, String), String> {
    let allowance = Allowance::claim(1, CONNECTIONS_MAX)?;
    let settings = options.settings(allowance).map_err(|error| error.to_string())?;
    let dir = settings.dir.clone().ok_or("no directory is given: pass --dir, or set PAXOS_DIR")?;
    let mut status = bind_status(&settings).await?;
    let status_address = settings.status.clone();

    let opening = Box::pin(Hosted::open(settings, options.store_options()));
    let hosted = Probes::while_opening(&mut status, opening).await;
    let hosted = hosted.map_err(|error| error.to_string())?;
    let (clients, address) = listen(&dir, options.clients, &options.access).await?;
    say(format_args!("clients on {address}, data in {}", dir.display()));

    if let Some(address) = status_address {
        say(format_args!("status page on http://{address}/"));
    }

    let host = Host { hosted, clients, status, clients_max: allowance.clients };
    Ok((vec![host], "shard-store: ready".to_owned()))
}
