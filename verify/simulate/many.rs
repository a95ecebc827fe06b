//! Runs a range of seeds in parallel.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use paxos_core::sim::{Profile, Totals};

use crate::arguments::Arguments;
use crate::replay::traced;

/// A run of at least this many seeds must trigger every fault.
const COVERAGE_SEEDS_MIN: u64 = 500;
/// The run stops after this many failed seeds.
const FAILURES_MAX: usize = 10;
/// The number of trailing events printed for a failed seed.
const EVENTS_SHOWN: usize = 60;

/// The results of a range of seeds.
pub(crate) struct Report {
    pub(crate) totals: Totals,
    /// The seeds that violated an invariant, in ascending order.
    pub(crate) failed: Vec<u64>,
    /// The number of seeds requested.
    pub(crate) asked: u64,
    /// Wall-clock time.
    pub(crate) seconds: f64,
    /// CPU seconds over all threads, or their wall-clock time if CPU time is unavailable.
    pub(crate) busy: f64,
}

/// Returns the CPU time of this thread.
fn busy_seconds() -> Option<f64> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanos: u64 = text.split(' ').next()?.parse().ok()?;
    Some(Duration::from_nanos(nanos).as_secs_f64())
}

/// Runs `seeds` seeds from `first` on the configured number of threads.
pub(crate) fn run_range(first: u64, seeds: u64, arguments: &Arguments) -> Report {
    let start = Instant::now();
    let next = AtomicU64::new(first);
    let failures = AtomicU64::new(0);
    let work = || {
        let began = (Instant::now(), busy_seconds());
        let (mut totals, mut failed) = (Totals::default(), Vec::new());
        while failures.load(Ordering::Relaxed) < FAILURES_MAX as u64 {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                break;
            }
            let outcome = arguments.depth.run(seed, &arguments.limits);
            totals.add(&outcome.totals);
            if let Some(violation) = outcome.violation {
                failures.fetch_add(1, Ordering::Relaxed);
                println!("seed {seed} FAILED: {violation}");
                failed.push(seed);
            }
        }
        let busy = match (began.1, busy_seconds()) {
            (Some(before), Some(after)) => after - before,
            _ => began.0.elapsed().as_secs_f64(),
        };
        (totals, failed, busy)
    };
    let (mut totals, mut failed, mut busy) = (Totals::default(), Vec::new(), 0.0);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..arguments.threads).map(|_| scope.spawn(work)).collect();
        for thread in threads {
            let (more, seeds, time) =
                thread.join().expect("a worker reports failed seeds, never panics");
            totals.add(&more);
            failed.extend(seeds);
            busy += time;
        }
    });
    failed.sort_unstable();
    Report { totals, failed, asked: seeds, seconds: start.elapsed().as_secs_f64(), busy }
}

/// Runs the seeds and prints the totals.
pub(crate) fn run_many(arguments: &Arguments) -> ExitCode {
    let report = run_range(arguments.first, arguments.seeds, arguments);
    println!("{}", report.totals);
    print_speed(&report, arguments);
    verdict(&report, arguments)
}

#[expect(clippy::cast_precision_loss, reason = "rates are printed rounded")]
fn print_speed(report: &Report, arguments: &Arguments) {
    let Report { totals, seconds, busy, .. } = report;
    let (seeds, events) = (totals.seeds as f64, totals.events as f64);
    println!(
        "{} seeds in {seconds:.1} s: {:.0} seeds/s; per core {:.0} seeds/s and {:.0} events/s \
         at depth {}",
        totals.seeds,
        seeds / seconds,
        seeds / busy,
        events / busy,
        arguments.depth,
    );
}

fn verdict(report: &Report, arguments: &Arguments) -> ExitCode {
    if !report.failed.is_empty() {
        show_failure(&report.failed, arguments);
        return ExitCode::FAILURE;
    }
    let missing = arguments.depth.required(&report.totals, report.totals.missing());
    // Only the mixed profile is expected to trigger every fault.
    let needs_coverage =
        report.totals.seeds >= COVERAGE_SEEDS_MIN && arguments.limits.profile == Profile::Mixed;
    if needs_coverage && !missing.is_empty() {
        println!("no coverage, because these never happened: {}", missing.join(", "));
        return ExitCode::FAILURE;
    }
    println!("no invariant was broken");
    ExitCode::SUCCESS
}

/// Prints the last events of the first failed seed.
pub(crate) fn show_failure(failed: &[u64], arguments: &Arguments) {
    let Some(seed) = failed.first() else { return };
    println!(
        "\nfailed: {failed:?}; to replay, add --seed {seed} --trace to the arguments of this run"
    );
    println!("\nthe last events of seed {seed}:");
    let trace = traced(*seed, arguments).trace.to_string();
    let lines: Vec<&str> = trace.lines().collect();
    println!("{}", lines[lines.len().saturating_sub(EVENTS_SHOWN)..].join("\n"));
}
