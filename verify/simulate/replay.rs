//! Replays one seed.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use paxos_core::ids::ReplicaId;
use paxos_core::sim::{Diagram, Limits, Measured, Outcome, Record};

use crate::arguments::Arguments;

/// Runs the seed and writes the requested outputs.
pub(crate) fn replay(arguments: &Arguments) -> ExitCode {
    let outcome = traced(arguments.first, arguments);
    if let Some(path) = &arguments.trace_out
        && !write(path, &outcome.trace.json())
    {
        return ExitCode::from(2);
    }
    if let Some(path) = &arguments.diagram
        && !write(path, &diagram(&outcome, arguments, path))
    {
        return ExitCode::from(2);
    }
    let hash = outcome.hash.expect("a traced run has a hash");
    if arguments.print_hash {
        println!("{hash:032x}");
        return verdict(&outcome);
    }
    // The verdict comes first: a trace has thousands of lines.
    let code = verdict(&outcome);
    match print_outcome(&outcome, hash, arguments.trace) {
        // A pager or `head` may close the pipe early.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("cannot write to standard output: {error}");
            ExitCode::from(2)
        }
        _ => code,
    }
}

fn print_outcome(outcome: &Outcome, hash: u128, with_trace: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if with_trace {
        write!(out, "{}", outcome.trace)?;
    }
    writeln!(out, "{}", outcome.totals)?;
    writeln!(out, "seed {}: trace hash {hash:032x}", outcome.seed)
}

/// Renders the run as HTML or SVG, depending on the file extension.
fn diagram(outcome: &Outcome, arguments: &Arguments, path: &Path) -> String {
    let of = |record: &Record| record.replica.map(ReplicaId::number);
    let replicas = outcome.trace.records().filter_map(of).max().unwrap_or(1);
    let fate = outcome.violation.as_ref().map_or(String::new(), |v| format!(": {v}"));
    let title = format!("seed {}, {replicas} replicas{fate}", outcome.seed);
    let diagram = Diagram::new(&outcome.trace, replicas, &title).last(arguments.last);
    if path.extension().is_some_and(|kind| kind == "html") { diagram.html() } else { diagram.svg() }
}

fn verdict(outcome: &Outcome) -> ExitCode {
    match &outcome.violation {
        Some(violation) => {
            eprintln!("seed {} FAILED: {violation}", outcome.seed);
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    }
}

/// Writes a file. On failure, prints the error and returns `false`.
fn write(path: &Path, text: &str) -> bool {
    let written = fs::write(path, text);
    if let Err(error) = &written {
        eprintln!("cannot write {}: {error}", path.display());
    }
    written.is_ok()
}

/// Runs a seed and records all its events.
pub(crate) fn traced(seed: u64, arguments: &Arguments) -> Outcome {
    let limits = Limits { trace_capacity: Some(usize::MAX), ..arguments.limits.clone() };
    let Some(case) = arguments.cases().last().copied() else {
        return arguments.depth.run(seed, &limits);
    };
    let Measured { outcome, downtime } = arguments.depth.measure(seed, case, &limits);
    if let Some(downtime) = downtime {
        println!("{} of {} replicas: {downtime}", case.preset, case.replicas);
    }
    outcome
}
