//! `chaos --groups`: three hosts of many groups under kills, pauses and partitions, while groups are
//! created and retired. The history of every group is checked.

mod hosts;
mod load;
mod measure;
pub(crate) mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use testkit::Rng;
use testkit::proxy::edges;

use self::hosts::{HOSTS, Hosts};
use self::load::{CLIENTS, Load, group_of};
use crate::checker::judge;
use crate::cli::Options;
use crate::guard::Guard;
use crate::history::Operation;
use crate::shape::{Shape, cuts};
use crate::{EXIT_INTERRUPTED, EXIT_VOID, report, save, say, verdict};

/// Small enough that groups make snapshots, and a host that was down needs some.
const SETTINGS: &[(&str, &str)] = &[("PAXOS_SNAPSHOT_SLOTS", "32"), ("PAXOS_TRIM_TAIL_SLOTS", "4")];
/// The range of a fault's duration, and of the pause after it, in milliseconds.
const EPISODE_MILLIS: (u64, u64) = (500, 4000);
/// A run in which fewer operations succeed during faults is inconclusive.
const SUCCEEDED_LEAST: usize = 100;
/// A run goes on for up to this many times its duration, until it is conclusive.
const OVERTIME_FACTOR: u32 = 5;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Fault {
    Kill,
    KillAll,
    Pause,
    Loss,
    Partition(Shape),
}

const FAULTS: [Fault; 9] = [
    Fault::Kill,
    Fault::Kill,
    Fault::KillAll,
    Fault::Pause,
    Fault::Loss,
    Fault::Partition(Shape::Isolate),
    Fault::Partition(Shape::Chain),
    Fault::Partition(Shape::QuorumLoss),
    Fault::Partition(Shape::OneWay),
];

/// The record of the faults of a run.
#[derive(Default)]
struct Episodes {
    counts: BTreeMap<Fault, usize>,
    /// The operations that began and succeeded during one fault.
    succeeded: usize,
    /// The quiescent groups of the targeted host, summed over all faults.
    quiescent: usize,
    violations: Vec<String>,
}

impl Episodes {
    /// Returns whether enough has happened to trust the verdict.
    fn is_conclusive(&self) -> bool {
        self.succeeded >= SUCCEEDED_LEAST && self.quiescent > 0
    }
}

/// Runs the faults, or the measurement.
pub(crate) fn run(
    options: &Options,
    (groups, seed): (usize, u64),
    place: (&Path, &Guard),
    interrupted: &AtomicBool,
) -> Result<ExitCode, String> {
    if options.measure {
        let hosts = Hosts::start(place, None, &[], interrupted)?;
        return measure::run(hosts, groups).map(|()| ExitCode::SUCCESS);
    }
    say(format_args!("chaos: {HOSTS} hosts, {groups} groups, {:?}, seed {seed}", options.duration));
    let mut hosts = Hosts::start(place, Some(seed), SETTINGS, interrupted)?;
    hosts.insist(&format!("create 1 {groups}"))?;
    hosts.wait_for_quiescence(groups)?;
    let load = &Load::new(hosts.clients.clone(), groups as u64, seed);
    let (episodes, operated, mut history) = thread::scope(|scope| {
        let operator = scope.spawn(|| load.run_operator());
        let clients: Vec<_> =
            (1..=CLIENTS).map(|id| scope.spawn(move || load.run_client(id))).collect();
        let episodes = inject(&mut hosts, load, options.duration, seed);
        load.stop.store(true, Ordering::Relaxed);
        let histories =
            clients.into_iter().map(|client| client.join().expect("clients do not panic"));
        let history: Vec<_> = histories.flatten().collect();
        (episodes, operator.join().expect("the operator does not panic"), history)
    });
    let mut episodes = episodes?;
    if interrupted.load(Ordering::Relaxed) {
        say("interrupted: the history was not checked");
        return Ok(ExitCode::from(EXIT_INTERRUPTED));
    }
    // Without any request, every group must have a leader and become quiescent.
    let ended = operated.and_then(|()| hosts.wait_for_quiescence(groups));
    match ended.and_then(|()| load.read_finally(&history)) {
        Ok(reads) => history.extend(reads),
        Err(violation) => episodes.violations.push(violation),
    }
    let mut findings = judge(&history);
    findings.violations.extend(hosts.exits().into_iter().chain(hosts.panics()));
    findings.violations.append(&mut episodes.violations);
    summarize(&episodes, &history, load);
    let kept = (!findings.violations.is_empty()).then(|| place.0.join("history.txt"));
    if let Some(file) = options.history.clone().or(kept) {
        save(&file, options, seed, &findings, &history)?;
    }
    let code = verdict(&findings.violations);
    if findings.violations.is_empty() && !episodes.is_conclusive() {
        say("inconclusive: too few operations during faults, or no fault struck a quiescent group");
        return Ok(ExitCode::from(EXIT_VOID));
    }
    Ok(code)
}

/// Injects one fault at a time, and heals each.
fn inject(
    hosts: &mut Hosts<'_>,
    load: &Load,
    lasts: Duration,
    seed: u64,
) -> Result<Episodes, String> {
    let (mut rng, mut episodes) = (Rng::new(seed, u64::MAX), Episodes::default());
    let (begin, mut menu) = (Instant::now(), Vec::new());
    let wait = |rng: &mut Rng| {
        thread::sleep(Duration::from_millis(rng.within(EPISODE_MILLIS.0, EPISODE_MILLIS.1)));
    };
    let limit = |episodes: &Episodes| {
        if episodes.is_conclusive() { lasts } else { lasts * OVERTIME_FACTOR }
    };
    while begin.elapsed() < limit(&episodes) && !hosts.interrupted.load(Ordering::Relaxed) {
        let Some(fault) = menu.pop() else {
            menu = rng.shuffled(&FAULTS);
            continue;
        };
        let at = rng.below(HOSTS as u64) as usize;
        episodes.violations.extend(hosts.exits());
        episodes.quiescent += hosts.status(at).quiescent;
        *episodes.counts.entry(fault).or_default() += 1;
        let start = load.now();
        let proxy = hosts.proxy.as_ref().expect("the faults have a proxy");
        match fault {
            Fault::Kill => hosts.servers.kill(at),
            Fault::KillAll => hosts.servers.kill_all(),
            Fault::Pause => hosts.servers.try_signal(at, "STOP")?,
            Fault::Loss => edges(HOSTS).for_each(|edge| proxy.change(edge, |rule| rule.loss = 200)),
            Fault::Partition(shape) => {
                for edge in cuts(shape, HOSTS, at, &mut rng) {
                    proxy.change(edge, |rule| rule.cut = true);
                }
            }
        }
        wait(&mut rng);
        episodes.succeeded += load.take_succeeded_since(start);
        hosts.proxy.iter().for_each(testkit::proxy::Proxy::heal);
        hosts.servers.try_signal(at, "CONT")?;
        (0..HOSTS).try_for_each(|at| hosts.restart(at))?;
        wait(&mut rng);
    }
    Ok(episodes)
}

/// Prints what happened.
fn summarize(episodes: &Episodes, history: &[Operation], load: &Load) {
    let succeeded = || history.iter().filter(|operation| operation.succeeded());
    let ends = report::count(history);
    let stressed = episodes.succeeded;
    let used: BTreeSet<_> = succeeded().map(|operation| group_of(&operation.key)).collect();
    say(format_args!("faults: {:?}", episodes.counts));
    say(format_args!(
        "{} groups were quiescent when a fault struck, on average; {} were retired and replaced",
        episodes.quiescent / episodes.counts.values().sum::<usize>().max(1),
        load.live().start - 1,
    ));
    say(format_args!(
        "operations on {} groups: {} ok ({stressed} during faults), {} rejected, {} unknown",
        used.len(),
        ends.succeeded,
        ends.rejected,
        ends.unknown
    ));
}
