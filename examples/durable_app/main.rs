//! A replicated ledger in a redb database, which may be larger than memory.
//!
//! To build your own, copy `node` below, ledger.rs and store.rs. docs/on-disk-state.md explains them.

#![allow(clippy::print_stdout, reason = "an example prints")]

mod checks;
mod ledger;
mod store;

use std::error::Error;
use std::path::Path;
use std::{env, io, process};

use paxos::Settings;
use paxos::service::connect_machine;
use tokio::signal::unix::{SignalKind, signal};

use crate::ledger::{Deposit, Ledger, Query};

const USAGE: &str = "\
usage: durable_app --node                           run a node (PAXOS_DIR, PAXOS_PEERS, PAXOS_SECRET)
       durable_app --deposit NUMBER ACCOUNT AMOUNT  make a deposit (PAXOS_PEERS, PAXOS_SECRET)
       durable_app --total                          print the sum of all deposits
       durable_app --check MIB                      check three nodes that hold this much data
       durable_app                                  kill one replica repeatedly, and audit it
       durable_app DIR [always|seldom] [FIRST] [END]  run only that replica";

type Outcome<T> = Result<T, Box<dyn Error>>;

#[tokio::main]
async fn node() -> Outcome<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let mut terminate = signal(SignalKind::terminate())?;

    let node = paxos::Opener::new(Settings::from_env()?).on_disk(Ledger::open).await?;
    node.serve_clients();
    tokio::select! {
        error = node.stopped() => Err(error.into()),
        _ = terminate.recv() => Ok(node.shutdown().await?),
    }
}

#[tokio::main]
async fn deposit(deposit: Deposit) -> Outcome<()> {
    let client = connect_machine::<Ledger>(Settings::from_env()?).await?;
    println!("the balance is {}", client.execute(deposit).await?);
    Ok(())
}

#[tokio::main]
async fn total() -> Outcome<()> {
    let client = connect_machine::<Ledger>(Settings::from_env()?).await?;
    let count = client.query(Query::Count).await?;
    println!("{count} deposits make {}", client.query(Query::Total).await?);
    Ok(())
}

fn run(arguments: &[&str]) -> Outcome<()> {
    match arguments {
        ["--node"] => node(),
        ["--deposit", number, account, amount] => {
            deposit(Deposit::new(number.parse()?, account.parse()?, amount.parse()?))
        }
        ["--total"] => total(),
        ["--check", mebibytes] => checks::large_state::run(mebibytes.parse()?),
        ["--help"] => {
            println!("{USAGE}");
            Ok(())
        }
        [flag, ..] if flag.starts_with("--") => Err(format!("invalid arguments\n{USAGE}").into()),
        [dir, options @ ..] => checks::crashes::run_replica(Path::new(dir), options),
        [] => checks::in_temporary_directory(checks::crashes::trial),
    }
}

fn main() {
    let arguments: Vec<_> = env::args().skip(1).collect();
    if let Err(error) = run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        println!("durable_app: {error}");
        process::exit(1);
    }
}
