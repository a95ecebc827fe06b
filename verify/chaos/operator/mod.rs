//! `chaos --operator`: an operator's routine work and mistakes, on `kv run` or `shard-store run`.
//!
//! Like Kubernetes, the operator takes the next step as soon as the members say that they are
//! ready. The run ends at the first violation.

mod actions;
mod fleet;
mod hosts;
mod machine;
mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use testkit::Rng;

pub(crate) use self::actions::Action;
use self::actions::Operator;
use self::fleet::Fleet;
use crate::checker::judge;
use crate::cli::Options;
use crate::guard::{Guard, Resource};
use crate::history::Operation;
use crate::load::{self, Load, Shared};
use crate::{EXIT_INTERRUPTED, EXIT_VOID, report, save, say, verdict};

/// The longest pause between a client's requests. All clients together send about 24 a second.
const CLIENT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A run in which fewer operations succeed is inconclusive.
const SUCCEEDED_MIN: u64 = 50;
/// A run goes on for up to this many times its duration, until that many have succeeded.
const OVERTIME_FACTOR: u32 = 5;

/// The kind of cluster under test.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Target {
    /// `kv run`
    Nodes,
    /// `shard-store run`
    Hosts,
}

/// The reason why a run ends early.
#[derive(Debug)]
enum Abort {
    Violation(String),
    /// The harness itself has failed.
    Failed(String),
    Interrupted,
}

impl From<String> for Abort {
    fn from(error: String) -> Self {
        Self::Failed(error)
    }
}

pub(crate) fn run(
    options: &Options,
    target: Target,
    seed: u64,
    dir: &Path,
    guard: &Guard,
    interrupted: &AtomicBool,
) -> Result<ExitCode, String> {
    guard.announce(&Resource::Servers(dir.to_owned()))?;
    let (alarms_tx, alarms_rx) = mpsc::channel();
    let mut fleet = Fleet::new(options, target, dir, alarms_rx, interrupted)?;
    say(format_args!("chaos: {} {target:?}, {:?}, seed {seed}", options.nodes, options.duration));
    match fleet.found() {
        Ok(()) => {}
        Err(Abort::Violation(error) | Abort::Failed(error)) => return Err(error),
        Err(Abort::Interrupted) => return Ok(ExitCode::from(EXIT_INTERRUPTED)),
    }

    let probes: Vec<_> = fleet.members.iter().map(|member| member.probe.clone()).collect();
    let addresses = probes.iter().map(|probe| probe.clients).collect();
    let load = Load::start(addresses, seed, CLIENT_PAUSE_MAX);
    let is_done = AtomicBool::new(false);
    let outcome = thread::scope(|scope| {
        for probe in &probes {
            scope.spawn(|| probe.watch(&is_done).map_err(|why| alarms_tx.send(why)));
        }
        let outcome = operate(&mut fleet, &load.shared, options, seed);
        is_done.store(true, Ordering::Relaxed);
        outcome
    });
    let (shared, mut history) = load.stop();

    let outcome = outcome.and_then(|()| read_finally(&shared, &mut history));
    let violation = match outcome.and_then(|()| fleet.supervise()) {
        Ok(()) => None,
        Err(Abort::Violation(violation)) => Some(violation),
        Err(Abort::Failed(error)) => return Err(error),
        Err(Abort::Interrupted) => return Ok(ExitCode::from(EXIT_INTERRUPTED)),
    };
    let mut findings = judge(&history);
    findings.violations.extend(violation.into_iter().chain(fleet.panics()));

    let kept = (!findings.violations.is_empty()).then(|| dir.join("history.txt"));
    if let Some(file) = options.history.clone().or(kept) {
        save(&file, options, seed, &findings, &history)?;
    }
    let ends = report::count(&history);
    say(format_args!(
        "operations: {} ok, {} rejected, {} unknown",
        ends.succeeded, ends.rejected, ends.unknown
    ));
    if findings.violations.is_empty() && !is_conclusive(&shared) {
        say(format_args!("inconclusive: fewer than {SUCCEEDED_MIN} succeeded during the actions"));
        return Ok(ExitCode::from(EXIT_VOID));
    }
    Ok(verdict(&findings.violations))
}

fn is_conclusive(load: &Shared) -> bool {
    load.succeeded.load(Ordering::Relaxed) >= SUCCEEDED_MIN
}

/// Performs the actions in rounds, each in a new random order, until the time is up.
fn operate(
    fleet: &mut Fleet<'_>,
    load: &Shared,
    options: &Options,
    seed: u64,
) -> Result<(), Abort> {
    let mut operator = Operator { fleet, load, rng: Rng::new(seed, u64::MAX) };
    let mut round = Vec::new();
    let mut counts = BTreeMap::<_, usize>::new();
    let duration = || options.duration * if is_conclusive(load) { 1 } else { OVERTIME_FACTOR };

    while load.begun.elapsed() < duration() {
        let Some(action) = round.pop() else {
            round = operator.rng.shuffled(&options.actions);
            continue;
        };
        operator.perform(action)?;
        *counts.entry(action).or_default() += 1;
    }

    say(format_args!("actions: {counts:?}"));
    Ok(())
}

/// Adds a read of every key at every member to the history.
fn read_finally(load: &Shared, history: &mut Vec<Operation>) -> Result<(), Abort> {
    let keys: BTreeSet<_> = history.iter().map(|operation| operation.key.clone()).collect();
    history.extend(load::read_finally(load, &Vec::from_iter(keys)).map_err(Abort::Violation)?);
    Ok(())
}
