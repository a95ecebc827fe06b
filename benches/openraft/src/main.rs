//! Runs the load of `bench --app record --connect` on openraft. README.md lists what differs.

mod load;
mod log;
mod machine;
mod network;
mod server;
mod wire;

use std::process::ExitCode;

use clap::Parser;

use crate::machine::{Machine, Put};

type Error = Box<dyn std::error::Error + Send + Sync>;
type Node = openraft::Raft<Types, Machine>;

openraft::declare_raft_types!(
    /// A node's id is its position in `--peers`.
    pub(crate) Types: D = Put, R = (), Node = ()
);

/// A replicated map on openraft, and a client that measures it.
#[derive(Parser)]
enum Command {
    /// Run one node of a new cluster, until it is killed
    Serve(server::Options),
    /// Measure running nodes, and print rows like those of `bench --json`
    Load(load::Options),
}

#[tokio::main]
async fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Serve(options) => server::run(options).await,
        Command::Load(options) => load::run(options).await,
    };
    if let Err(error) = outcome {
        eprintln!("openraft-bench: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
