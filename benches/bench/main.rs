//! Measures a cluster's throughput and latency, and compares them with the machine's limits.
//!
//! ```text
//! cargo run --release -p bench -- --app record --clients 1,64,1024 --transport quic,tcp --html bench.html
//! ```
//!
//! `bench --help` lists the options. The load generator is [`paxos::bench`], which also measures an
//! app of your own.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]
#![allow(clippy::cast_precision_loss, clippy::cast_sign_loss, reason = "figures are shown rounded")]

mod allocations;
mod apps;
mod client;
mod consumers;
mod contrast;
mod created;
mod etcd;
mod fault;
mod floor;
mod groups;
mod options;
mod page;
mod plot;
mod records;
mod release;
mod report;
mod runtime;
mod sampler;
mod table;
mod target;
#[cfg(test)]
mod tests;
mod transports;
mod trial;

use std::fs;
use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use bench_keys::Keys;
use paxos::bench::Measurement;
use paxos::types::request::Delivery;
use paxos::{Consistency, Settings};

use crate::apps::{AppPlan, StateType};
use crate::created::CreatedGroups;
use crate::fault::{Dip, Fault};
use crate::floor::Floor;
use crate::groups::Hosts;
use crate::options::{Options, Role, Scenario, parse};
use crate::release::Step;
use crate::report::{Report, Row};
use crate::sampler::Sampler;
use crate::target::{Placement, Target};
use crate::transports::Transport;

fn main() -> ExitCode {
    let options = parse(std::env::args().skip(1)).unwrap_or_else(|error| error.exit());
    if let (Some(app), Role::Node) = (options.app, options.role) {
        return apps::serve(app);
    }
    if let Some(level) = options.log {
        tracing_subscriber::fmt().with_max_level(level).with_writer(std::io::stderr).init();
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.threads)
        .enable_all()
        .build();
    let outcome = runtime
        .map_err(|error| error.to_string())
        .and_then(|runtime| runtime.block_on(run(options.clone())))
        .and_then(|report| publish(&options, &report));
    if let Err(error) = outcome {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Measures a new cluster for each transport and number of groups.
async fn run(mut options: Options) -> Result<Report, String> {
    let mut report = Report {
        setting: setting(&options),
        arguments: options.arguments.clone(),
        is_repeated: options.loads.windows(2).any(|pair| pair[0] == pair[1]),
        ..Report::default()
    };
    for transport in options.transports.clone() {
        for index in 0..options.groups.len().max(1) {
            // Each cluster has new keys, and so needs a new directory.
            let scratch = tempfile::Builder::new().prefix("bench-").tempdir_in(&options.dir);
            let scratch = scratch.map_err(|error| {
                format!("cannot create a directory in {}: {error}", options.dir.display())
            })?;
            options.plan.disk = options.is_durable.then(|| scratch.path().to_owned());
            options.plan.carrier = transport.built_in();
            options.app = options.app.map(|app| AppPlan { transport, ..app });

            if let (Some(app), Scenario::NextRelease) = (options.app, options.scenario) {
                let cluster =
                    apps::cluster(&options.plan, app).map_err(|error| error.to_string())?;
                let steps = release::measure(cluster, app.entries, options.loads[0].duration);
                report.steps = Box::pin(steps).await.map_err(|error| error.to_string())?;
                continue;
            }

            let groups = options.groups.get(index).copied();
            Box::pin(run_cluster(&options, transport, groups, &mut report)).await?;
        }
    }
    Ok(report)
}

/// Starts one cluster, and adds its measurements to the report.
async fn run_cluster(
    options: &Options,
    transport: Transport,
    groups: Option<usize>,
    report: &mut Report,
) -> Result<(), String> {
    let Options { plan, trial, kv, transports, .. } = options;
    let disk = plan.disk.as_deref();
    let is_in_process = kv.is_empty() && options.etcd.is_none() && options.role == Role::Both;
    // The bare round trip is measured between the transports of plain nodes.
    let has_floor = transports.len() == 1 && !transport.needs_app();
    if is_in_process && groups.is_none() && has_floor && !is_local(options) {
        report.floor = Some(floor(options, disk).await?);
    }

    let mut target = start(options, groups).await.map_err(|error| error.to_string())?;
    let load = options.loads[0];
    let row = |measurement| Row::new(measurement, options.payloads[0]);
    let rows = match options.scenario {
        Scenario::Nothing | Scenario::NextRelease => rows(options, &target).await?,
        Scenario::Consumers(consumers) => {
            let measurements = trial.measure_consumers(&target, load, consumers).await;
            measurements.map_err(|error| error.to_string())?.map(row).into()
        }
        Scenario::Fault(fault) => {
            let (measurement, dip) = measure_with_fault(options, &mut target, fault).await?;
            report.dip = dip;
            vec![row(measurement)]
        }
        Scenario::LightWriter(rate) => {
            let measurements = contrast::beside_a_light_writer(trial, &target, load, rate).await?;
            measurements.into_iter().map(row).collect()
        }
        Scenario::Flood(outstanding, after) => {
            contrast::beside_a_flood(trial, &target, load, outstanding, after).await?;
            Vec::new()
        }
        Scenario::SlowFollower => {
            contrast::with_a_slow_follower(trial, &target, load).await?;
            Vec::new()
        }
    };

    let first_row = report.rows.len();
    let transport = is_in_process.then(|| transport.to_string());
    report.rows.extend(rows.into_iter().map(|row| Row {
        groups,
        transport: transport.clone(),
        ..row
    }));

    if options.has_metrics
        && let Some(metrics) = target.metrics().await?
    {
        println!("{metrics}");
    }
    target.stop().await?;

    // Even idle nodes would compete for the disk: they prepare segments and write snapshots.
    if let (Some(disk), Scenario::Nothing) = (disk, options.scenario) {
        add_commit_limits(&mut report.rows[first_row..], disk)?;
    }
    if let (Some(Floor { sync_us: Some((_, after)), .. }), Some(disk)) = (&mut report.floor, disk) {
        *after = sync_us(disk)?;
    }
    Ok(())
}

/// Measures the disk's limit for each closed loop that wrote.
fn add_commit_limits(rows: &mut [Row], disk: &Path) -> Result<(), String> {
    for row in rows {
        if let Measurement { clients, rate: None, writes: Some(_), .. } = row.measurement {
            let limit = floor::commit_limit(disk, clients, row.payload);
            row.commit_limit = Some(limit.map_err(|error| error.to_string())?);
        }
    }
    Ok(())
}

async fn start(
    options: &Options,
    groups: Option<usize>,
) -> Result<Target, Box<dyn std::error::Error>> {
    if let Some(etcd) = &options.etcd {
        etcd.fill(&options.trial.mix.payload).await?;
        return Ok(Target::Etcd(etcd.clone()));
    }

    let plan = &options.plan;
    Ok(match (options.app, groups) {
        (Some(app), _) if options.role == Role::Client => {
            Target::Apps { apps: apps::connect(Settings::from_env()?, app).await?, is_remote: true }
        }
        (Some(app), Some(groups)) => {
            Target::Created(Box::pin(CreatedGroups::start(plan, app, groups)).await?.into())
        }
        (Some(app), None) => {
            Target::Apps { apps: apps::start(plan, app).await?, is_remote: options.is_remote }
        }
        (_, Some(groups)) => Target::Hosts(Hosts::start(plan, groups, options.threads).await?),
        _ if options.kv.is_empty() => Target::start(plan, options.is_remote).await?,
        _ => Target::Kv(options.kv.clone()),
    })
}

/// Measures each load with each payload in turn.
async fn rows(options: &Options, target: &Target) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    let mut trial = options.trial.clone();
    for &payload in &options.payloads {
        trial.mix.payload = client::payload(payload);
        for mut load in options.loads.iter().copied() {
            let row = trial.measure_row(target, load).await?;
            let writes = row.measurement.writes_per_second();
            let reads = row.measurement.answers_per_second - writes;
            let calls_per_second = reads + writes / trial.mix.together as f64;
            rows.push(row);
            for multiple in &options.overloads {
                load.rate = Some(multiple * calls_per_second);
                rows.push(trial.measure_row(target, load).await?);
            }
        }
    }
    Ok(rows)
}

/// Measures a load with a fault active during the middle third.
async fn measure_with_fault(
    options: &Options,
    target: &mut Target,
    fault: Fault,
) -> Result<(Measurement, Option<Dip>), String> {
    let load = options.loads[0];
    let third = load.duration / 3;
    let running = options.trial.start(target, load, load.clients).await?;
    let sampler = Sampler::start(&running, load);
    tokio::time::sleep(third).await;

    let struck = Instant::now();
    let cluster = target.cluster_mut().ok_or("--fault needs in-process nodes")?;
    fault.inject(cluster).await?;
    tokio::time::sleep(third).await;

    let mended = fault.heal(cluster).then(Instant::now);
    tokio::time::sleep(third).await;

    let dip = Dip::of(fault, &sampler.end(), struck, mended);
    Ok((running.finish().await.map_err(|error| error.to_string())?, dip))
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

/// Returns whether `dir` is on a tmpfs or a ramfs, where an fsync costs nothing.
#[cfg(target_os = "linux")]
fn is_in_memory(dir: &Path) -> bool {
    const TMPFS_MAGIC: u32 = 0x0102_1994;
    const RAMFS_MAGIC: u32 = 0x8584_58f6;
    rustix::fs::statfs(dir).is_ok_and(|it| matches!(it.f_type as u32, TMPFS_MAGIC | RAMFS_MAGIC))
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_: &Path) -> bool {
    false
}

/// Describes the configuration, as the report's title.
fn setting(options: &Options) -> String {
    let Options { plan, trial, kv, .. } = options;
    let mix = &trial.mix;
    let mut words = if options.role == Role::Client {
        vec!["nodes in other processes".to_owned()]
    } else if let Some(etcd) = &options.etcd {
        vec![format!("{} keys at {}", etcd.entries, etcd.addresses.join(", "))]
    } else if kv.is_empty() {
        let transports: Vec<_> = options.transports.iter().map(Transport::to_string).collect();
        let transport = transports.join(" / ");
        let storage = match options.is_durable {
            true if is_in_memory(&options.dir) => "fsynced logs in memory (give --dir on a disk)",
            true => "fsynced logs",
            false => "logs in memory",
        };
        let unit = if options.groups.is_empty() { "replicas" } else { "hosts" };
        vec![format!("{} {unit} over {transport}, {storage}", plan.replicas)]
    } else {
        vec![format!("kv at {}", kv.join(", "))]
    };
    if let Some(app) = options.app {
        let kind = match app.state {
            StateType::Hash if options.role == Role::Client => "an in-memory",
            StateType::Hash if app.forks => "a forking",
            StateType::Hash => "an",
            StateType::Rpds => "a forking rpds",
            StateType::Tables => "an on-disk",
            StateType::Indexed => "an indexed on-disk",
            StateType::Queue => "a queueing on-disk",
            StateType::Watched => "a watched on-disk",
        };
        words.push(format!("{kind} app of {} records, {:?} commands", app.entries, app.commands));
        if app.keys != Keys::Sequential {
            words.push(format!("{:?} keys", app.keys).to_lowercase());
        }
        words
            .extend(app.snapshot_interval.map(|interval| format!("a snapshot every {interval:?}")));
        let costs = [(app.command_micros, "command"), (app.query_micros, "read")];
        let costs = costs.into_iter().filter(|(micros, _)| *micros > 0);
        words.extend(costs.map(|(micros, call)| format!("{micros} µs more per {call}")));
        words.extend(app.queue_delay_max.map(|limit| format!("queueing limited to {limit:?}")));
    }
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
        (options.is_remote && options.app.is_none(), "clients over QUIC"),
        (options.is_remote && options.app.is_some(), "remote clients"),
        (trial.placement == Placement::Spread, "clients on all nodes"),
        (mix.delivery == Delivery::AtMostOnce, "without sessions"),
    ];
    words.extend(choices.into_iter().filter(|(is, _)| *is).map(|(_, words)| words.to_owned()));
    words.join(", ")
}

/// Prints the report and writes the requested files. Then fails if every request did.
fn publish(options: &Options, report: &Report) -> Result<(), String> {
    let write = |path: &Path, text: Result<String, String>| {
        fs::write(path, text?).map_err(|error| format!("cannot write {}: {error}", path.display()))
    };
    let write_json = || {
        let text = serde_json::to_string_pretty(report).map_err(|error| error.to_string());
        options.json.as_ref().map_or(Ok(()), |path| write(path, text))
    };
    for Step { name, rows, seconds, .. } in &report.steps {
        println!("{name}: {rows} rows in {seconds:.3} s, {:.0} a second", *rows as f64 / seconds);
    }
    if report.rows.is_empty() {
        return write_json();
    }

    if std::io::stdout().is_terminal() {
        println!(
            "{}\nFor all columns, add `| cat`, --html or --json.",
            table::for_terminal(report)
        );
    } else {
        println!("{}", table::table(report));
    }

    write_json()?;
    if let Some(path) = &options.html {
        write(path, page::html(report).map_err(|error| error.to_string()))?;
    }
    if let Some(path) = &options.svg {
        write(path, page::throughput(report).svg_file().map_err(|error| error.to_string()))?;
    }

    let has_only_errors =
        |row: &Row| row.measurement.latency.is_none() && row.measurement.errors > 0;
    if report.rows.iter().all(has_only_errors) {
        return Err("every request failed".to_owned());
    }
    Ok(())
}
