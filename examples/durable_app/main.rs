//! A replicated ledger in a redb database, which may be larger than memory.
//!
//! It is written twice. `table_ledger.rs` leaves the database to the library (docs/tables.md).
//! `ledger.rs` and `store.rs` bring their own (docs/on-disk-state.md). Copy either, and `node` below.

#![allow(clippy::print_stdout, reason = "an example prints")]

mod checks;
mod client;
mod ledger;
mod store;
mod table_ledger;

use std::error::Error;
use std::{env, io, process};

use paxos::{Service, Settings, StateMachine};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::client::Client;
use crate::ledger::{Deposit, Ledger};

const USAGE: &str = "\
usage: durable_app --node                           run a node (PAXOS_DIR, PAXOS_PEERS, PAXOS_SECRET)
       durable_app --deposit NUMBER ACCOUNT AMOUNT  make a deposit (PAXOS_PEERS, PAXOS_SECRET)
       durable_app --total                          print the sum of all deposits
       durable_app --check MIB                      check three nodes that hold this much data
       durable_app --check-disk MIB                 check three nodes on disks of this size, 70 % full
       durable_app --tables ...                     any of the above, for the ledger on TableApp";

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Which of the two ledgers runs.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Kind {
    OwnDatabase,
    Tables,
}

#[tokio::main]
async fn node(kind: Kind) -> Outcome<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let terminate = signal(SignalKind::terminate())?;
    let settings = Settings::from_env()?;

    match kind {
        Kind::OwnDatabase => {
            let node = paxos::Opener::new(settings).on_disk(Ledger::open).await?;
            node.serve_clients();
            run_until(terminate, &node).await
        }
        Kind::Tables => {
            let node = paxos::open_tables::<table_ledger::Ledger>(settings).await?;
            node.serve_queries::<table_ledger::Totals>();
            run_until(terminate, &node).await
        }
    }
}

async fn run_until(mut terminate: Signal, node: &Service<impl StateMachine>) -> Outcome<()> {
    tokio::select! {
        error = node.stopped() => Err(error.into()),
        _ = terminate.recv() => Ok(node.shutdown().await?),
    }
}

#[tokio::main]
async fn deposit(kind: Kind, deposit: Deposit) -> Outcome<()> {
    let client = Client::connect(kind, Settings::from_env()?).await?;
    println!("the balance is {}", client.deposit(deposit).await??);
    Ok(())
}

#[tokio::main]
async fn total(kind: Kind) -> Outcome<()> {
    let (count, sum) = Client::connect(kind, Settings::from_env()?).await?.totals().await?;
    println!("{count} deposits make {sum}");
    Ok(())
}

fn run(kind: Kind, arguments: &[&str]) -> Outcome<()> {
    match arguments {
        ["--tables", rest @ ..] => run(Kind::Tables, rest),
        ["--node"] => node(kind),
        ["--deposit", number, account, amount] => {
            deposit(kind, Deposit::new(number.parse()?, account.parse()?, amount.parse()?))
        }
        ["--total"] => total(kind),
        ["--check", mebibytes] => checks::large_state::run(kind, mebibytes.parse()?),
        ["--check-disk", mebibytes] => checks::full_disk::run(kind, mebibytes.parse()?),
        ["--help"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => Err(format!("invalid arguments\n{USAGE}").into()),
    }
}

fn main() {
    let arguments: Vec<_> = env::args().skip(1).collect();
    if let Err(error) =
        run(Kind::OwnDatabase, &arguments.iter().map(String::as_str).collect::<Vec<_>>())
    {
        println!("durable_app: {error}");
        process::exit(1);
    }
}
