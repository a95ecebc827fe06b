//! Runs the load of `bench --app record --state tables` on hiqlite. README.md lists what differs.

mod cluster;
mod load;

use std::num::{NonZeroU16, NonZeroU32};
use std::path::PathBuf;
use std::process::exit;
use std::time::Duration;

use bench_keys::Keys;
use clap::{Parser, ValueEnum};
use serde_json::{Value, json};

type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Copy, ValueEnum)]
enum Request {
    /// Replaces a row
    Write,
    /// Reads a row with `query_consistent`, which is linearizable
    Lookup,
    /// Reads a row from the node's own file, which may be out of date
    StaleLookup,
}

/// Measures requests at the leader of three hiqlite nodes, and prints rows like those of `bench --json`.
#[derive(Parser)]
struct Options {
    /// The directory for the nodes' files, which must not exist yet
    #[arg(long)]
    dir: PathBuf,
    /// What the clients send
    #[arg(long, value_enum, default_value = "write")]
    request: Request,
    /// Concurrent clients, each with one request in flight; a list is run in turn
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,64,1024")]
    clients: Vec<NonZeroU16>,
    /// Rows in the table
    #[arg(long, value_name = "N", default_value = "1000")]
    entries: NonZeroU32,
    /// The rows that the requests choose
    #[arg(long, value_enum, default_value = "sequential")]
    keys: Keys,
    /// Size of each row's text
    #[arg(long, value_name = "BYTES", default_value = "256")]
    payload: u16,
    /// Measurement time for each load
    #[arg(long, value_name = "S", default_value = "5")]
    seconds: NonZeroU16,
    /// Sync the log every 200 ms, as hiqlite does by default, instead of before each acknowledgement
    #[arg(long)]
    default_sync: bool,
}

// As in `bench`, the nodes and the clients share two threads.
#[tokio::main(worker_threads = 2)]
async fn main() {
    // Exits at once, because hiqlite's threads panic if the runtime ends before them.
    match run(Options::parse()).await {
        Ok(report) => {
            println!("{report:#}");
            exit(0);
        }
        Err(error) => {
            eprintln!("hiqlite-bench: {error}");
            exit(1);
        }
    }
}

async fn run(options: Options) -> Result<Value, Error> {
    std::fs::create_dir(&options.dir)
        .map_err(|error| format!("cannot create {}: {error}", options.dir.display()))?;
    let nodes = cluster::start(&options).await?;
    let table = load::Table::create(cluster::leader(&nodes).await?, &options).await?;

    let duration = Duration::from_secs(options.seconds.get().into());
    let term = nodes[0].metrics_db().await?.current_term;
    let mut rows = Vec::new();
    for clients in options.clients {
        rows.push(table.measure(clients.get(), duration).await?);
    }

    if nodes[0].metrics_db().await?.current_term != term {
        return Err("there was an election during the measurement: run it again".into());
    }
    Ok(json!({ "rows": rows }))
}
