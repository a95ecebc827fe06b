//! Measures a cluster's throughput and latency, and compares them with the machine's limits.
//!
//! ```text
//! cargo run --release --example bench -- --clients 1,64,1024 --storage wal --transport quic --html bench.html
//! ```
//!
//! `bench --help` lists the options. Closed and open loops follow Schroeder et al. Open-loop
//! latency counts from the scheduled send time, which avoids what Gil Tene calls coordinated
//! omission.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss, reason = "figures are shown rounded")]

mod client;
mod cluster;
mod contrast;
mod fault;
mod floor;
mod groups;
mod kv;
mod load;
mod options;
mod page;
mod plot;
mod report;
mod sampler;
#[path = "../../benches/sync_time.rs"]
mod sync_time;
mod table;
mod tally;
mod target;
mod trial;
mod usage;
mod window;

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use paxos::{Consistency, Delivery};

use crate::fault::{Dip, Fault};
use crate::floor::Floor;
use crate::groups::Hosts;
use crate::options::{Options, Scenario, parse};
use crate::report::{Report, Row};
use crate::target::{Placement, Target};

fn main() -> ExitCode {
    let options = parse(std::env::args().skip(1)).unwrap_or_else(|error| error.exit());
    if let Some(level) = options.log {
        tracing_subscriber::fmt().with_max_level(level).with_writer(std::io::stderr).init();
    }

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
    // Use a fresh temporary directory, since each run generates new keys.
    let scratch = tempfile::Builder::new().prefix("bench-").tempdir_in(&options.dir);
    let scratch = scratch.map_err(|error| {
        format!("cannot create a directory in {}: {error}", options.dir.display())
    })?;
    options.plan.disk = options.is_durable.then(|| scratch.path().to_owned());
    if !options.groups.is_empty() {
        return run_groups(&options).await;
    }
    let disk = options.plan.disk.as_deref();
    let (mut floor, mut target) = if options.kv.is_empty() {
        // A load that needs no round trip has no floor to compare with.
        let floor = if is_local(&options) { None } else { Some(floor(&options, disk).await?) };
        (floor, Target::start(&options.plan, options.is_remote).await?)
    } else {
        (None, Target::Kv(options.kv.clone()))
    };
    let (rows, dip) = match options.scenario {
        Scenario::Nothing => (rows(&options, &target).await?, None),
        Scenario::Fault(fault) => {
            let (row, dip) = measure_with_fault(&options, &mut target, fault).await?;
            (vec![row], dip)
        }
        Scenario::Flood(outstanding, after) => {
            let (level, other) = (options.levels[0], (outstanding, after));
            contrast::beside_a_flood(&options.trial, &target, level, other).await?;
            (Vec::new(), None)
        }
        Scenario::SlowFollower => {
            contrast::with_a_slow_follower(&options.trial, &target, options.levels[0]).await?;
            (Vec::new(), None)
        }
    };
    if let (true, Some(cluster)) = (options.has_metrics, target.cluster()) {
        println!("{}", cluster.nodes[cluster.leader().await?].metrics());
    }
    if let Target::Nodes(cluster) | Target::ClientPorts(cluster, _) = target {
        cluster.stop().await?;
    }
    if let (Some(Floor { sync_us: Some((_, after)), .. }), Some(disk)) = (&mut floor, disk) {
        *after = sync_us(disk)?;
    }
    let (setting, arguments) = (setting(&options), options.arguments.clone());
    if rows.is_empty() {
        return Ok(());
    }
    publish(&options, &Report { setting, arguments, floor, rows, dip })
}

/// Measures each load on new hosts for each number of groups.
async fn run_groups(options: &Options) -> Result<(), String> {
    let mut all = Vec::new();
    for &groups in &options.groups {
        let hosts = Hosts::start(&options.plan, groups, options.threads).await;
        let target = Target::Hosts(hosts.map_err(|error| error.to_string())?);
        let measured = rows(options, &target).await?;
        all.extend(measured.into_iter().map(|row| Row { groups: Some(groups), ..row }));
        if let Target::Hosts(hosts) = target {
            hosts.stop().await?;
        }
    }
    let (setting, arguments) = (setting(options), options.arguments.clone());
    publish(options, &Report { setting, arguments, floor: None, rows: all, dip: None })
}

/// Measures each load with each payload in turn.
async fn rows(options: &Options, target: &Target) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    let mut trial = options.trial.clone();
    for &payload in &options.payloads {
        trial.mix.payload = vec![7; payload].into();
        for &level in &options.levels {
            let mut row = Row::of(&trial.measure(target, level).await?, level, payload);
            if let (Some(disk), None, Some(_)) = (&options.plan.disk, level.rate, row.writes) {
                let limit = floor::commit_limit(disk, level.clients, payload);
                row.commit_limit = Some(limit.map_err(|error| error.to_string())?);
            }
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Measures a load with a fault active during the middle third.
async fn measure_with_fault(
    options: &Options,
    target: &mut Target,
    fault: Fault,
) -> Result<(Row, Option<Dip>), String> {
    let (trial, level) = (&options.trial, options.levels[0]);
    let third = trial.lasts / 3;
    let load = trial.warm(target, level).await?;
    let window = trial.open(&load, target, level);
    tokio::time::sleep(third).await;
    let struck = Instant::now();
    let cluster = target.cluster_mut().ok_or("--fault needs in-process nodes")?;
    fault.inject(cluster).await?;
    tokio::time::sleep(third).await;
    let mended = fault.heal(cluster).then(Instant::now);
    tokio::time::sleep(third).await;
    let measured = window.close(load, target).await?;
    let dip = Dip::of(fault, &measured.samples, struck, mended);
    Ok((Row::of(&measured, level, options.payloads[0]), dip))
}

/// Returns whether a node answers every request from its local state.
fn is_local(Options { plan, trial, .. }: &Options) -> bool {
    let is_stale = matches!(trial.mix.consistency, Consistency::Stale { .. });
    let is_leased = trial.mix.consistency == Consistency::Linearizable && plan.lease.is_some();
    trial.mix.reads == 100 && (is_leased || is_stale)
}

async fn floor(options: &Options, disk: Option<&Path>) -> Result<Floor, String> {
    let round_trip_us = floor::round_trip_us(&options.plan).await?;
    let sync_us = disk.map(sync_us).transpose()?.map(|before| (before, before));
    Ok(Floor { round_trip_us, sync_us })
}

fn sync_us(disk: &Path) -> Result<f64, String> {
    floor::sync_us(disk).map_err(|error| format!("{}: {error}", disk.display()))
}

/// Describes the configuration, as the report's title.
fn setting(options: &Options) -> String {
    let Options { plan, trial, kv, .. } = options;
    let mix = &trial.mix;
    let mut words = if kv.is_empty() {
        let transport = plan.carrier.map_or("memory".to_owned(), |carrier| carrier.to_string());
        let storage = if options.is_durable { "fsynced logs" } else { "logs in memory" };
        let unit = if options.groups.is_empty() { "replicas" } else { "hosts" };
        vec![format!("{} {unit} over {transport}, {storage}", plan.replicas)]
    } else {
        vec![format!("kv at {}", kv.join(", "))]
    };
    words.extend(plan.round_trip.map(|added| format!("{added:?} added to each round trip")));
    let payloads: Vec<_> = options.payloads.iter().map(usize::to_string).collect();
    words.push(format!("{} bytes per command", payloads.join(" / ")));
    if mix.reads > 0 {
        // A `kv` server has its own consistency setting.
        let consistency = kv.is_empty().then(|| format!(", {:?}", mix.consistency).to_lowercase());
        let consistency = consistency.unwrap_or_default();
        words.push(format!("{} % reads{consistency}", mix.reads));
    }
    words.extend(plan.lease.map(|lease| format!("leases of {lease:?}")));
    let choices = [
        (options.is_remote, "clients over QUIC"),
        (trial.placement == Placement::Spread, "clients on all nodes"),
        (mix.delivery == Delivery::AtMostOnce, "without sessions"),
    ];
    words.extend(choices.into_iter().filter(|(is, _)| *is).map(|(_, words)| words.to_owned()));
    words.join(", ")
}

/// Prints the report and writes the requested files.
fn publish(options: &Options, report: &Report) -> Result<(), String> {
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
    if let Some(path) = &options.svg {
        write(path, page::throughput(report).svg_file().map_err(|error| error.to_string()))?;
    }
    Ok(())
}
