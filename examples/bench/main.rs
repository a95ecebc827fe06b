//! How fast a cluster answers, and how far that is from what the machine can do.
//!
//! ```text
//! cargo run --release --example bench -- --clients 1,64,1024 --storage wal --transport quic --html bench.html
//! ```
//!
//! Owns: the program's course from its arguments to its results. `bench --help` says the rest.
//! Source: closed and open loops as Schroeder et al. tell them apart; latencies from when a request was meant
//! to be sent are Gil Tene's remedy for what he calls coordinated omission.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program talks to its user")]
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss, reason = "figures are shown rounded")]

mod client;
mod cluster;
mod contrast;
mod fault;
mod floor;
mod load;
mod options;
mod page;
mod plot;
mod report;
mod resp;
mod site;
#[path = "../../benches/sync_time.rs"]
mod sync_time;
mod table;
mod tally;
mod trial;
mod usage;
mod watch;
mod window;

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use paxos::{Consistency, Delivery};

use crate::fault::{Dip, Fault};
use crate::floor::Floor;
use crate::options::{Options, Scenario, parse};
use crate::report::{Report, Row};
use crate::site::{Seating, Site};
use crate::trial::Pace;

fn main() -> ExitCode {
    let options = parse(std::env::args().skip(1)).unwrap_or_else(|error| error.exit());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.threads)
        .enable_all()
        .build();
    let outcome = runtime
        .map_err(|error| error.to_string())
        .and_then(|runtime| runtime.block_on(run(options)));
    if let Err(error) = outcome {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run(mut options: Options) -> Result<(), String> {
    // Of its own, and gone with this run: keys are new in each.
    let scratch = tempfile::Builder::new().prefix("bench-").tempdir_in(&options.dir);
    let scratch = scratch.map_err(|error| {
        format!("no directory can be made in {}: {error}", options.dir.display())
    })?;
    options.plan.disk = options.is_durable.then(|| scratch.path().to_owned());
    let disk = options.plan.disk.as_deref();
    let (mut floor, mut site) = if options.kv.is_empty() {
        // Where no request needs a round trip there is nothing to compare with.
        let floor = if is_local(&options) { None } else { Some(floor(&options, disk).await?) };
        (floor, Site::start(&options.plan, options.is_remote).await?)
    } else {
        (None, Site::Kv(options.kv.clone()))
    };
    let (rows, dip) = match options.scenario {
        Scenario::Nothing => (rows(&options, &site).await?, None),
        Scenario::Fault(fault) => {
            let (row, dip) = break_meanwhile(&options, &mut site, fault).await?;
            (vec![row], dip)
        }
        Scenario::Flood(outstanding, after) => {
            let (pace, other) = (options.paces[0], (outstanding, after));
            contrast::beside_a_flood(&options.trial, &site, pace, other).await?;
            (Vec::new(), None)
        }
        Scenario::SlowFollower => {
            contrast::with_a_slow_follower(&options.trial, &site, options.paces[0]).await?;
            (Vec::new(), None)
        }
    };
    if let (true, Some(cluster)) = (options.has_metrics, site.cluster()) {
        println!("{}", cluster.nodes[cluster.leader().await?].metrics());
    }
    if let Site::Nodes(cluster) | Site::Doors(cluster, _) = site {
        cluster.stop().await?;
    }
    if let (Some(Floor { sync_us: Some((_, after)), .. }), Some(disk)) = (&mut floor, disk) {
        *after = sync_us(disk)?;
    }
    let (setting, arguments) = (setting(&options), options.arguments.clone());
    if rows.is_empty() {
        return Ok(());
    }
    tell(&options, &Report { setting, arguments, floor, rows, dip })
}

/// Measures one load after the other.
async fn rows(options: &Options, site: &Site) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    for pace in &options.paces {
        let measured = options.trial.measure(site, *pace).await?;
        let mut row = Row::of(&measured, pace.clients, pace.rate);
        if let (Some(disk), None, true) = (&options.plan.disk, pace.rate, row.writes.is_some()) {
            let limit = floor::commit_limit(disk, pace.clients, options.trial.mix.payload.len());
            row.commit_limit = Some(limit.map_err(|error| error.to_string())?);
        }
        rows.push(row);
    }
    Ok(rows)
}

/// Measures a load while something breaks after a third of the time, and is mended after another.
async fn break_meanwhile(
    options: &Options,
    site: &mut Site,
    fault: Fault,
) -> Result<(Row, Option<Dip>), String> {
    let (trial, Pace { clients, rate }) = (&options.trial, options.paces[0]);
    let third = trial.lasts / 3;
    let load = trial.warm(site, options.paces[0]).await?;
    let window = trial.open(&load, site, options.paces[0]);
    tokio::time::sleep(third).await;
    let struck = Instant::now();
    let cluster = site.cluster_mut().ok_or("the nodes are elsewhere")?;
    fault.strike(cluster).await?;
    tokio::time::sleep(third).await;
    let mended = fault.mend(cluster).then(Instant::now);
    tokio::time::sleep(third).await;
    let measured = window.close(load, site.cluster()).await?;
    let dip = Dip::of(fault, &measured.samples, struck, mended);
    Ok((Row::of(&measured, clients, rate), dip))
}

/// Whether one node answers every request from what it has.
fn is_local(Options { plan, trial, .. }: &Options) -> bool {
    let is_stale = matches!(trial.mix.consistency, Consistency::Stale { .. });
    let is_leased = trial.mix.consistency == Consistency::Linearizable && plan.lease.is_some();
    trial.mix.reads == 100 && (is_leased || is_stale)
}

async fn floor(options: &Options, disk: Option<&Path>) -> Result<Floor, String> {
    let round_trip_us = floor::round_trip_us(options.plan.carrier).await?;
    let sync_us = disk.map(sync_us).transpose()?.map(|before| (before, before));
    Ok(Floor { round_trip_us, sync_us })
}

fn sync_us(disk: &Path) -> Result<f64, String> {
    floor::sync_us(disk).map_err(|error| format!("{}: {error}", disk.display()))
}

/// What was measured, in words.
fn setting(options: &Options) -> String {
    let Options { plan, trial, kv, .. } = options;
    let mix = &trial.mix;
    let mut words = if kv.is_empty() {
        let transport = plan.carrier.map_or("memory".to_owned(), |carrier| carrier.to_string());
        let storage = if options.is_durable { "synced logs" } else { "logs in memory" };
        vec![format!("{} replicas over {transport}, {storage}", plan.replicas)]
    } else {
        vec![format!("kv at {}", kv.join(", "))]
    };
    words.push(format!("{} bytes a command", mix.payload.len()));
    if mix.reads > 0 {
        // A `kv` server has its own.
        let consistency = kv.is_empty().then(|| format!(", {:?}", mix.consistency).to_lowercase());
        let consistency = consistency.unwrap_or_default();
        words.push(format!("{} % reads{consistency}", mix.reads));
    }
    words.extend(plan.lease.map(|lease| format!("leases of {lease:?}")));
    let choices = [
        (options.is_remote, "clients over QUIC"),
        (trial.seating == Seating::Spread, "clients on all nodes"),
        (mix.delivery == Delivery::AtMostOnce, "without sessions"),
    ];
    words.extend(choices.into_iter().filter(|(is, _)| *is).map(|(_, words)| words.to_owned()));
    words.join(", ")
}

/// Prints the report, and writes it wherever it is wanted.
fn tell(options: &Options, report: &Report) -> Result<(), String> {
    print!("{}", table::text(report));
    let write = |path: &Path, text: Result<String, String>| {
        fs::write(path, text?).map_err(|error| format!("cannot write {}: {error}", path.display()))
    };
    if let Some(path) = &options.json {
        write(path, serde_json::to_string_pretty(report).map_err(|error| error.to_string()))?;
    }
    if let Some(path) = &options.html {
        write(path, page::html(report).map_err(|error| error.to_string()))?;
    }
    Ok(())
}
