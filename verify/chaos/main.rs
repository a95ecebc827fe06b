//! Injects faults into real `kv run` processes and checks the client history, as Jepsen does.
//!
//! ```text
//! cargo run --release -p paxos-chaos --example chaos -- --minutes 10 --nodes 5
//! cargo run --release -p paxos-chaos --example chaos -- --check FILE
//! ```
//!
//! `chaos --help` lists the options and exit codes.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod capabilities;
mod checker;
mod cli;
mod cluster;
mod driver;
mod episode;
mod fault;
mod guard;
mod history;
mod info;
mod layout;
mod load;
mod report;
mod shape;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use testkit::Rng;
use tokio::signal::unix::{SignalKind, signal};

use crate::capabilities::Capabilities;
use crate::checker::{Findings, judge};
use crate::cli::{Invocation, Options};
use crate::cluster::Cluster;
use crate::driver::{Run, RunConfig, SUCCEEDED_LEAST};
use crate::fault::Fault;
use crate::guard::{Guard, Resource};
use crate::history::Operation;
use crate::layout::{Plan, lay_out};

const EXIT_VIOLATION: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_VOID: u8 = 3;
const EXIT_FAILED: u8 = 4;
const EXIT_INTERRUPTED: u8 = 130;

/// The time an interrupted run has to shut down before the process exits.
const ORDERLY_END: Duration = Duration::from_secs(3);
/// The size of the small file system: a base, plus an amount per minute of the run.
const SMALL_DISK_BYTES: (u64, u64) = (256 << 20, 64 << 20);

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some(guard::ARGUMENT) {
        return match outlive_signals() {
            Ok(()) => {
                guard::clean_up_after(std::io::stdin().lock());
                ExitCode::SUCCESS
            }
            Err(error) => fail(&error),
        };
    }
    match cli::parse(std::env::args()) {
        Ok(Invocation::Help(text)) => {
            say(text.trim_end());
            ExitCode::SUCCESS
        }
        Ok(Invocation::Check(file)) => check(&file).unwrap_or_else(|error| fail(&error)),
        Ok(Invocation::Run(options)) => {
            run(&options, seed_of(&options)).unwrap_or_else(|error| fail(&error))
        }
        Err(error) => {
            let _failure = fail(&error);
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Checks the history of an earlier run.
fn check(file: &Path) -> Result<ExitCode, String> {
    let history = history::read(file)?;
    let findings = judge(&history);
    let ends = report::count(&history);
    say(format_args!(
        "{} operations ({} ok, {} rejected, {} unknown) on {} keys",
        history.len(),
        ends.succeeded,
        ends.rejected,
        ends.unknown,
        findings.keys
    ));
    Ok(verdict(&findings.violations))
}

fn verdict(violations: &[String]) -> ExitCode {
    if violations.is_empty() {
        say("verdict: linearizable, and nothing acknowledged is lost");
        return ExitCode::SUCCESS;
    }
    for violation in violations {
        say(format_args!("VIOLATION: {violation}"));
    }
    say(format_args!("verdict: {} violations", violations.len()));
    ExitCode::from(EXIT_VIOLATION)
}

fn seed_of(options: &Options) -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    options.seed.unwrap_or(u64::from(since.subsec_nanos()) << 20 ^ since.as_secs())
}

/// Returns the `kv` that the options name, or else the one beside this program. Cargo builds it first.
fn find_kv(options: &Options) -> Result<PathBuf, String> {
    if let Some(kv) = &options.kv {
        return Ok(kv.clone());
    }

    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let profile = own.ancestors().nth(2).ok_or("give --kv PATH")?;
    if std::env::var_os("CARGO").is_some() {
        let status = testkit::cargo_build(profile).args(["--bin", "kv"]).status();
        if !status.map_err(|error| format!("cannot run cargo: {error}"))?.success() {
            return Err("kv does not build".into());
        }
    }

    let kv = profile.join("kv");
    if !kv.exists() {
        return Err(format!("{} is missing: build it, or give --kv PATH", kv.display()));
    }
    Ok(kv)
}

fn run(options: &Options, seed: u64) -> Result<ExitCode, String> {
    let kv = find_kv(options)?;
    let interrupted = on_interrupt()?;
    let guard = Guard::start()?;
    let dir = directory(&guard)?;
    let capabilities = Capabilities::find(options.rootless, &dir, &guard)?;
    say(format_args!("chaos: {} replicas, {:?}, seed {seed}", options.nodes, options.duration));
    capabilities.lines.iter().for_each(say);
    let menu: Vec<Fault> =
        options.faults.iter().copied().filter(|fault| fault.is_possible(&capabilities)).collect();
    let names =
        |faults: &[Fault]| faults.iter().map(|fault| fault.name()).collect::<Vec<_>>().join(" ");
    let absent: Vec<Fault> =
        options.faults.iter().copied().filter(|fault| !menu.contains(fault)).collect();
    if menu.is_empty() {
        return Err(format!(
            "this machine supports none of the requested faults: {}",
            names(&absent)
        ));
    }
    say(format_args!("faults: {}", names(&menu)));
    if !absent.is_empty() {
        say(format_args!("unsupported here: {}", names(&absent)));
    }
    let small_disk = (
        Rng::new(seed, u64::MAX).below(options.nodes as u64) as usize,
        SMALL_DISK_BYTES.0 + SMALL_DISK_BYTES.1 * options.duration.as_secs().div_ceil(60),
    );
    let (nodes, lease) = (options.nodes, options.lease.as_deref());
    let plan = Plan { kv: &kv, dir: &dir, nodes, lease, seed, small_disk };
    let mut cluster = Cluster::new(lay_out(&plan, &capabilities, &guard)?, &kv);
    let config =
        RunConfig { menu: &menu, duration: options.duration, seed, interrupted: &interrupted };
    let run = driver::run(&mut cluster, &config);
    let code = match run {
        Ok(_) if interrupted.load(Ordering::Relaxed) => {
            say("interrupted: the history was not checked");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        }
        Ok(run) => conclude(&run, options, seed, &cluster, &dir),
        Err(error) => {
            say(format_args!("the replicas' output is in {}", dir.display()));
            guard.announce(&Resource::Kept(dir.clone()))?;
            return Err(error);
        }
    }?;
    if options.keep || code == ExitCode::from(EXIT_VIOLATION) {
        guard.announce(&Resource::Kept(dir.clone()))?;
        say(format_args!("kept: {}", dir.display()));
    }
    Ok(code)
}

/// Checks a run, prints the report and saves the history.
fn conclude(
    run: &Run,
    options: &Options,
    seed: u64,
    cluster: &Cluster,
    dir: &Path,
) -> Result<ExitCode, String> {
    let start = Instant::now();
    let mut findings: Findings = judge(&run.history);
    let took = start.elapsed();
    findings.violations.extend(run.violations.iter().cloned());
    say(report::text(run, &findings, cluster).trim_end());
    say(format_args!("checked in {:.1} s", took.as_secs_f64()));
    let file = match &options.history {
        Some(file) => Some(file.clone()),
        None if findings.violations.is_empty() => None,
        None => Some(dir.join("history.txt")),
    };
    if let Some(file) = file {
        save(&file, options, seed, &findings, &run.history)?;
    }
    let code = verdict(&findings.violations);
    if findings.violations.is_empty() && run.succeeded_stressed < SUCCEEDED_LEAST {
        say(format_args!(
            "inconclusive: {} operations succeeded during faults, fewer than {SUCCEEDED_LEAST}",
            run.succeeded_stressed
        ));
        return Ok(ExitCode::from(EXIT_VOID));
    }
    Ok(code)
}

fn save(
    file: &Path,
    options: &Options,
    seed: u64,
    findings: &Findings,
    history: &[Operation],
) -> Result<(), String> {
    let mut notes =
        vec![format!("nodes {} seed {seed} duration {:?}", options.nodes, options.duration)];
    notes.extend(findings.violations.iter().map(|violation| format!("violation: {violation}")));
    history::write(file, &notes, history)
        .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    say(format_args!("history: {} (check it again with chaos --check)", file.display()));
    Ok(())
}

/// Creates a directory that the guard removes at exit.
fn directory(guard: &Guard) -> Result<PathBuf, String> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let (id, nanos) = (std::process::id(), since.subsec_nanos());
    let name = format!("{}{id}-{nanos}", guard::DIR_PREFIX);
    let dir = std::env::temp_dir().join(name);
    guard.announce(&Resource::Directory(dir.clone()))?;
    fs::create_dir(&dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    Ok(dir)
}

/// Makes the clean-up process ignore signals, so that only the closing of its pipe ends it. Tokio
/// never restores the default action of a signal that it has listened for.
fn outlive_signals() -> Result<(), String> {
    let runtime = signal_runtime()?;
    let _inside = runtime.enter();
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        signal(kind).map(drop).map_err(|error| format!("cannot listen for signals: {error}"))?;
    }
    Ok(())
}

fn signal_runtime() -> Result<tokio::runtime::Runtime, String> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the signal runtime: {error}"))
}

/// Returns a flag that SIGINT or SIGTERM sets.
fn on_interrupt() -> Result<Arc<AtomicBool>, String> {
    let flag = Arc::new(AtomicBool::new(false));
    let set = Arc::clone(&flag);
    let runtime = signal_runtime()?;
    let listen = |kind| {
        let _inside = runtime.enter();
        signal(kind).map_err(|error| format!("cannot listen for signals: {error}"))
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            set.store(true, Ordering::Relaxed);
            // Exit even if the run is blocked. The clean-up process does the rest.
            tokio::time::sleep(ORDERLY_END).await;
            std::process::exit(i32::from(EXIT_INTERRUPTED));
        });
    });
    Ok(flag)
}

/// Prints a line, ignoring a closed stdout.
fn say(text: impl fmt::Display) {
    let mut out = std::io::stdout().lock();
    let _written = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// Prints an error on one line and returns the failure exit code.
fn fail(text: &str) -> ExitCode {
    let _written = writeln!(std::io::stderr().lock(), "chaos: {}", text.replace('\n', " "));
    ExitCode::from(EXIT_FAILED)
}
