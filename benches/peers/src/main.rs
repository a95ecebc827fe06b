//! Benchmarks this library against others on the same machine. See `--help` and
//! docs/performance.md.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

mod cores;
mod figures;
mod hosts;
mod load;
mod partitions;

/// Benchmarks this library against other consensus libraries and stores.
#[derive(clap::Parser)]
#[command(name = "peers", args_override_self = true)]
enum Command {
    /// Compare the protocol core with the omnipaxos and raft crates, and print medians
    Core {
        /// Run one short round
        #[arg(long)]
        quick: bool,
    },
    /// Compare in-process nodes with openraft, and print medians
    Host {
        /// Run one short round
        #[arg(long)]
        quick: bool,
    },
    /// Measure downtime in partial partitions: of openraft, or of etcd if nodes are given
    Partitions {
        /// The election timeout of the etcd nodes, in milliseconds
        millis: Option<u64>,
        /// Network namespace and address of each etcd node, as benches/partitions sets them up
        #[arg(value_name = "SPACE=ADDRESS")]
        nodes: Vec<String>,
    },
    /// Measure puts or linearizable gets per second on running servers, after a 1 s warm-up
    Load(load::Options),
    /// Run a Redis protocol server that replies without doing any work
    Null {
        /// The address to listen on
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Print the median time of a 4 KiB write and fdatasync, in milliseconds
    Sync {
        /// A directory on the disk to measure
        dir: PathBuf,
    },
}

fn main() -> ExitCode {
    let outcome = match <Command as clap::Parser>::try_parse() {
        Ok(command) => run(command).map_err(|error| format!("peers: {error}")),
        Err(help) if !help.use_stderr() => help.exit(),
        Err(error) => Err(error.to_string()),
    };
    if let Err(message) = outcome {
        eprintln!("{}", message.trim_end());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(command: Command) -> Result<(), String> {
    match command {
        Command::Core { quick } => cores::measure(quick),
        Command::Host { quick } => hosts::measure(quick),
        Command::Partitions { millis: None, .. } => partitions::openraft_links::measure()?,
        Command::Partitions { millis: Some(millis), nodes } => {
            wait_for(partitions::etcd::measure(&nodes, Duration::from_millis(millis)))?;
        }
        Command::Load(options) => println!("{}", wait_for(load::measure(&options))?),
        Command::Null { address } => {
            let served = wait_for(load::resp::serve_nothing(&address));
            served.map_err(|error| format!("cannot serve on {address}: {error}"))?;
        }
        Command::Sync { dir } => {
            let times = paxos_benches::sync_time::sync_times(&dir);
            let times = times.map_err(|error| format!("{}: {error}", dir.display()))?;
            println!("{:.3}", times[times.len() / 2].as_secs_f64() * 1e3);
        }
    }
    Ok(())
}

#[tokio::main]
async fn wait_for<T>(work: impl Future<Output = T>) -> T {
    work.await
}
