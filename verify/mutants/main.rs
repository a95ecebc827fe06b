//! Mutation testing: breaks one rule at a time and checks that the tests fail.
//!
//! ```text
//! cargo run -p paxos-mutants --example mutants -- --check  every catalogue entry matches the sources
//! cargo run -p paxos-mutants --example mutants             every mutant, in its layers
//! cargo run -p paxos-mutants --example mutants -- --only promise  those with that word
//! cargo run -p paxos-mutants --example mutants -- --sample 4 --salt HASH
//! ```
//!
//! The mutants are listed in `mutants/*.toml` and applied in a scratch copy below `target/`. A
//! mutant is caught if all its layers fail on it and pass without it.
//!
//! Exits with 1 if a mutant survives, does not build or is stale, and with 2 if the arguments are
//! invalid or the unmutated copy fails.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod catalogue;
mod check;
mod layer;
mod lexer;
mod output;
mod process;
mod row;
mod runner;
mod schemata;
mod scratch;
mod shared_build;
mod source;

use std::path::Path;
use std::process::ExitCode;
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Instant;

use catalogue::Mutant;
use clap::Parser;
use layer::{Layer, SEEDS, Verdict};
use row::Row;
use runner::{Run, Runner};
use scratch::Scratch;
use shared_build::SharedBuild;
use source::Sources;

/// Breaks one rule at a time and checks that the tests fail.
#[derive(Parser)]
#[command(name = "mutants", args_override_self = true)]
#[expect(clippy::struct_excessive_bools, reason = "one field per flag")]
struct Arguments {
    /// Run the mutants whose name contains WORD; may be repeated
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    only: Vec<String>,
    /// Skip the mutants whose name sorts before NAME
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    from: String,
    /// Run the mutants that need only these layers; may be repeated
    #[arg(long, value_name = "LAYER", value_parser = parse_layer)]
    within: Vec<Layer>,
    /// Run N mutants, chosen by --salt
    #[arg(long, value_name = "N", requires = "salt")]
    sample: Option<usize>,
    /// Text that determines the sample, such as a commit hash
    #[arg(long, value_name = "TEXT", requires = "sample", allow_hyphen_values = true)]
    salt: Option<String>,
    /// Run this layer on every mutant, instead of the mutant's own layers
    #[arg(long, value_name = "NAME", value_parser = parse_layer)]
    layer: Option<Layer>,
    /// Maximum seeds per layer [default: 2000, or the entry's `seeds`]
    #[arg(long, value_name = "N")]
    seeds: Option<u64>,
    /// Run the entries marked `pending`
    #[arg(long)]
    pending: bool,
    /// Do not run the layers on the unmutated copy first
    #[arg(long)]
    no_baseline: bool,
    /// Compile the library only once, and skip the mutants that need a build of their own
    #[arg(long)]
    one_build: bool,
    /// Use a separate scratch copy; concurrent runs need one each
    #[arg(long, value_name = "NAME")]
    lane: Option<String>,
    /// Number of mutants tested at once [default: one per core]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Store the killing tests of caught mutants in the catalogue, and clear `pending`
    #[arg(long, visible_alias = "write-table", conflicts_with = "layer")]
    record: bool,
    /// Validate the catalogues and list every stale entry, without building anything
    #[arg(long)]
    check: bool,
}

fn parse_layer(name: &str) -> Result<Layer, String> {
    Layer::try_from(name.to_owned())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every chosen mutant was caught.
fn run(arguments: &Arguments) -> Result<bool, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("verify/mutants");
    let files = scratch::list_files(root)?;
    let sources = Sources::read(root, &files)?;
    let mut all = catalogue::read_all(root, &sources)?;
    if arguments.check {
        return Ok(check::run(root, &files, &all));
    }
    all.retain(|mutant| mutant.pending == arguments.pending);
    let chosen = choose(&all, arguments);
    if chosen.is_empty() {
        return Err("no mutant matches the arguments".to_owned());
    }
    let mut scratch = Scratch::open(root, &files, arguments.lane.as_deref())?;
    let runner = Runner::new(scratch.tree(), scratch.target(), chosen.len(), arguments.one_build);
    let layers = chosen.iter().flat_map(|mutant| layers_of(mutant, arguments)).collect();
    let shared_build = SharedBuild::build(&runner, &mut scratch, &sources, &chosen, &layers)?;
    if !arguments.no_baseline {
        baseline(&runner, &scratch, &shared_build, arguments.seeds.unwrap_or(SEEDS))?;
    }
    let mut caught = 0;
    let mut report = |row: Row<'_>| {
        println!("{row}");
        caught += usize::from(row.is_caught());
        // After each mutant, so that an interrupted run keeps its results.
        if arguments.record && row.is_caught() {
            catalogue::record(root, row.mutant, &row.killers())?;
        }
        Ok(())
    };
    run_shared(&chosen, arguments, &runner, &shared_build, &mut report)?;
    let others =
        chosen.iter().enumerate().filter(|(number, _)| !shared_build.numbers.contains(number));
    let mut skipped = 0;
    for (number, mutant) in others {
        let failed = |seen| Row { mutant, found: vec![(Layer::Compile, seen)], seconds: 0.0 };
        report(match (&mutant.changes, shared_build.unbuildable.get(&number)) {
            (Err(why), _) => failed(Verdict::Stale(why.clone())),
            (_, Some(why)) => failed(Verdict::DoesNotBuild(why.clone())),
            (Ok(_), None) if arguments.one_build => {
                println!("skipped {}, which needs a build of its own", mutant.name);
                skipped += 1;
                continue;
            }
            (Ok(changes), None) => {
                scratch.restore()?;
                scratch.apply(&sources.mutated(changes))?;
                examine(mutant, None, arguments, |layer, run| runner.build_and_run(layer, run))
            }
        })?;
    }
    scratch.restore()?;
    let total = chosen.len() - skipped;
    println!("total {total} caught {caught}");
    Ok(caught == total)
}

/// Tests the mutants of the shared build, several at once.
fn run_shared(
    chosen: &[&Mutant],
    arguments: &Arguments,
    runner: &Runner,
    shared_build: &SharedBuild,
    report: impl FnMut(Row<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let cores = || thread::available_parallelism().map_or(1, usize::from);
    let queue = Mutex::new(shared_build.numbers.iter().copied());
    let next = || queue.lock().expect("no worker panics with the lock held").next();
    thread::scope(|scope| {
        let (sender, rows) = mpsc::channel();
        for worker in 0..arguments.jobs.unwrap_or_else(cores).max(1) {
            let (runner, sender) = (runner.for_worker(worker), sender.clone());
            scope.spawn(move || {
                while let Some(number) = next() {
                    let row = examine(chosen[number], Some(number), arguments, |layer, run| {
                        shared_build.run(&runner, layer, run)
                    });
                    if sender.send(row).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        rows.into_iter().try_for_each(report)
    })
}

fn layers_of(mutant: &Mutant, arguments: &Arguments) -> Vec<Layer> {
    arguments.layer.map_or_else(|| mutant.layers.clone(), |layer| vec![layer])
}

/// Runs the layers of a mutant in turn, and stops at the first one that it survives.
fn examine<'m>(
    mutant: &'m Mutant,
    number: Option<usize>,
    arguments: &Arguments,
    run: impl Fn(Layer, &Run<'_>) -> Verdict,
) -> Row<'m> {
    let start = Instant::now();
    let seeds = arguments.seeds.or(mutant.seeds).unwrap_or(SEEDS);
    let mut found = Vec::new();
    for layer in layers_of(mutant, arguments) {
        let known = mutant.killed_by.get(&layer).map(String::as_str);
        let seen = run(layer, &Run { seeds, known, number });
        let passed = matches!(seen, Verdict::Survived { .. } | Verdict::DoesNotBuild(_));
        found.push((layer, seen));
        if passed {
            break;
        }
    }
    Row { mutant, found, seconds: start.elapsed().as_secs_f64() }
}

fn choose<'a>(all: &'a [Mutant], arguments: &Arguments) -> Vec<&'a Mutant> {
    let wanted = |mutant: &&Mutant| {
        let only = &arguments.only;
        let named = only.is_empty() || only.iter().any(|word| mutant.name.contains(word));
        let within = &arguments.within;
        let cheap = within.is_empty() || mutant.layers.iter().all(|layer| within.contains(layer));
        named && cheap && mutant.name >= arguments.from
    };
    let mut chosen: Vec<_> = all.iter().filter(wanted).collect();
    if let (Some(count), Some(salt)) = (&arguments.sample, &arguments.salt) {
        chosen.sort_by_key(|mutant| scratch::hash(&[salt.as_bytes(), mutant.name.as_bytes()]));
        chosen.truncate(*count);
    }
    // Grouping by package saves rebuilds between mutants that need their own build.
    chosen.sort_by_key(|mutant| (&mutant.package, &mutant.name));
    chosen
}

/// Checks that each layer passes without a mutant, since a failing layer would catch everything.
/// Passes are cached until the sources or the shared build change.
fn baseline(
    runner: &Runner,
    scratch: &Scratch,
    shared_build: &SharedBuild,
    seeds: u64,
) -> Result<(), String> {
    for layer in shared_build.layers() {
        if scratch.has_passed(layer, shared_build.hash) {
            println!("the unmutated copy passed {layer} before");
            continue;
        }
        let seen = shared_build.run(runner, layer, &Run { seeds, ..Run::default() });
        let Verdict::Survived { seconds } = seen else {
            return Err(format!("the unmutated copy fails {layer}: {seen}"));
        };
        scratch.remember(layer, shared_build.hash)?;
        println!("the unmutated copy passes {layer} [{seconds:.1} s]");
    }
    Ok(())
}
