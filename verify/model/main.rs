//! Model checker: explores every order of events in small three-replica clusters.
//!
//! ```text
//! cargo run --release -p paxos-model --example model -- --world s
//! ```
//!
//! The production `Replica` handles each message, durability proof, crash, campaign and request.
//! The model plays the network, the disk and the clients, and checks safety after every step. A
//! *world* is a named group of *parts*, each a bounded scenario. docs/protocol.md §15 lists the
//! invariants.
//!
//! Exits with 1 if an invariant is violated, a state count differs from its pinned value, or a
//! required rule is never exercised. Exits with 2 if the arguments are invalid.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod check;
mod disk;
mod marks;
mod members;
mod node;
mod observe;
mod parts;
mod random_walk;
mod reads;
mod scope;
mod table;
mod timing;
mod world;

use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, ValueEnum};
use stateright::{Checker, Model};

use crate::marks::{Mark, Marks};
use crate::parts::WORLDS;
use crate::random_walk::wander;
use crate::scope::{End, Part};
use crate::world::Worlds;

/// The interval between progress lines.
const PROGRESS: Duration = Duration::from_secs(20);

const WORLDS_HELP: &str = "\
Worlds:
  s   one slot, two candidates, a crash
  s1  three ballots
  s2  two slots, with a gap
  s3  membership changes, with a stale candidate
  r   reads and leadership transfer
  l   leases and clock drift
  w   all of these, too large to exhaust: random walks, in rounds of 500";

/// Explores every state of a three-replica cluster and checks the safety invariants.
#[derive(Parser)]
#[command(name = "model", args_override_self = true, after_help = WORLDS_HELP)]
struct Arguments {
    /// The world to explore, from the list below
    #[arg(long, value_name = "NAME", value_parser = find_world)]
    world: &'static scope::World,
    /// Explore only the Nth part of the world, and skip the rule coverage check
    #[arg(long, value_name = "N")]
    part: Option<NonZeroUsize>,
    /// Worker threads
    #[arg(long, value_name = "T", default_value = "2")]
    threads: NonZeroUsize,
    /// Stop each part after N states, without checking its pinned state count
    #[arg(long, value_name = "N")]
    states_max: Option<NonZeroUsize>,
    /// Run N rounds of random walks in each part
    #[arg(long, value_name = "N")]
    rounds: Option<NonZeroU32>,
    /// Replay only round N
    #[arg(long, value_name = "N", overrides_with = "rounds")]
    round: Option<NonZeroU32>,
    /// The invariants to check
    #[arg(long, value_enum, default_value = "all")]
    judge: Checks,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Checks {
    /// Every invariant
    All,
    /// Only that no two replicas apply different values
    Agreement,
}

impl Arguments {
    fn only_agreement(&self) -> bool {
        self.judge == Checks::Agreement
    }

    /// Returns the rounds that `--round` or `--rounds` selects.
    fn rounds(&self) -> Option<Range<u64>> {
        let last = u64::from(self.round.or(self.rounds)?.get());
        Some(if self.round.is_some() { last } else { 1 }..last + 1)
    }
}

fn find_world(name: &str) -> Result<&'static scope::World, &'static str> {
    WORLDS.iter().find(|world| world.name == name).ok_or("unknown world")
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (name, parts) = (arguments.world.name, arguments.world.parts.len());
    if arguments.part.is_some_and(|part| part.get() > parts) {
        let message = format!("--part is out of range: world {name} has {parts} parts");
        Arguments::command().error(ErrorKind::ValueValidation, message).exit();
    }
    run(&arguments)
}

fn run(arguments: &Arguments) -> ExitCode {
    table::silence_panics_of_nodes();
    let mut seen = Marks::default();
    let mut whole = true;
    for (index, part) in arguments.world.parts.iter().enumerate() {
        if arguments.part.is_some_and(|only| only.get() != index + 1) {
            continue;
        }
        println!("world {}, part {}: {}", arguments.world.name, index + 1, part.name);
        let walked = match part.end {
            End::RandomWalks(rounds) => explore_randomly(part, rounds, arguments),
            End::Whole(_) | End::Cut(_) | End::Breaks(_) => walk(part, arguments),
        };
        match walked {
            Ok(walked) => {
                seen.0 |= walked.marks.0;
                whole &= walked.exhausted || matches!(part.end, End::Cut(_));
            }
            Err(failure) => {
                println!("{failure}");
                return ExitCode::FAILURE;
            }
        }
    }
    println!("rules exercised:");
    for (_, text) in Mark::ALL.into_iter().filter(|(mark, _)| seen.contains(*mark)) {
        println!("  {text}");
    }
    let missing: Vec<_> =
        arguments.world.shows.iter().filter(|mark| !seen.contains(**mark)).collect();
    if whole && arguments.part.is_none() && arguments.states_max.is_none() && !missing.is_empty() {
        for mark in missing {
            println!("never exercised: {}", mark.text());
        }
        return ExitCode::FAILURE;
    }
    println!("no invariant was broken");
    ExitCode::SUCCESS
}

struct Walked {
    marks: Marks,
    exhausted: bool,
}

/// Runs `rounds` rounds of random walks through a part, unless the arguments select others.
fn explore_randomly(part: &Part, rounds: u64, arguments: &Arguments) -> Result<Walked, String> {
    let start = Instant::now();
    let (chosen, threads) = (arguments.rounds(), arguments.threads.get());
    let rounds = chosen.clone().unwrap_or(1..rounds + 1);
    let count = rounds.end - rounds.start;
    let wandered = wander(part, arguments.only_agreement(), rounds, threads)?;
    let (steps, seconds) = (wandered.steps, start.elapsed().as_secs_f64());
    println!("  {count} rounds of random walks, {steps} steps, in {seconds:.1} s");
    Ok(Walked { marks: wandered.marks, exhausted: chosen.is_none() })
}

/// Visits every state of a part, up to the state limit.
fn walk(part: &Part, arguments: &Arguments) -> Result<Walked, String> {
    let cut = if let End::Cut(states) = part.end { states } else { usize::MAX };
    let states_max = arguments.states_max.map_or(cut, NonZeroUsize::get).min(cut);
    let start = Instant::now();
    let mut told = start;
    let checker = Worlds::new(part, arguments.only_agreement())
        .checker()
        .threads(arguments.threads.get())
        .spawn_dfs();
    let worlds = checker.model();
    while !checker.is_done() {
        sleep(Duration::from_millis(20));
        if checker.unique_state_count() >= states_max {
            worlds.enough.store(true, Ordering::Relaxed);
        }
        if told.elapsed() > PROGRESS {
            told = Instant::now();
            eprintln!("  {} states so far", checker.unique_state_count());
        }
    }
    let states = checker.unique_state_count();
    let seconds = start.elapsed().as_secs_f64();
    let exhausted = !worlds.enough.load(Ordering::Relaxed);
    let (nodes, messages, answers) = worlds.table.sizes();
    println!(
        "  {states} states{}, {} steps, {} deep, in {seconds:.1} s; {nodes} replica states, \
         {messages} messages, {answers} replica transitions",
        if exhausted { "" } else { " (cut short)" },
        checker.state_count(),
        checker.max_depth(),
    );
    let walked = Walked { marks: worlds.table.marks(), exhausted };
    if let Some(path) = checker.discovery("no fault") {
        let fault = worlds.fault_text(path.last_state()).unwrap_or_default();
        if let End::Breaks(_) = part.end {
            println!("  found the expected violation: {fault}");
            return Ok(walked);
        }
        let steps = path.into_actions().into_iter();
        let steps: Vec<_> = steps.map(|step| format!("  {}", worlds.describe(step))).collect();
        return Err(format!("BROKEN: {fault}\nafter these steps:\n{}", steps.join("\n")));
    }
    let compared = worlds.table.check_twins()?;
    println!(
        "  {compared} transitions match between replicas that differ only in time and counters"
    );
    match part.end {
        End::Whole(pinned) if exhausted && states != pinned => Err(format!(
            "this part has {states} states, but {pinned} are pinned: the protocol or the model \
             has changed. If that is intended, review the change and update the count in \
             verify/model/parts.rs"
        )),
        End::Breaks(expected) if exhausted => {
            Err(format!("the expected violation was not found: {expected}"))
        }
        End::Whole(_) | End::Cut(_) | End::Breaks(_) | End::RandomWalks(_) => Ok(walked),
    }
}
