//! Checks the promises of docs/backup.md in every state of small worlds. docs/testing.md has the bounds.
//!
//! Usage: `model-restores WORLD [PART]`, where the world is `small`, `one`, `grown`, `recoveries` or `two`. In a report,
//! machines 0 to 2 are the old voters, and cluster 0 is theirs.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod describe;
mod model;
mod operator;
mod promises;
mod recoveries;
mod rules;
mod world;

/// The library's own files.
#[path = "../../../src/base"]
#[allow(dead_code, reason = "the library uses more of it")]
mod base {
    pub(crate) mod floor;
}

#[path = "../../../src/service"]
#[allow(dead_code, reason = "the library uses more of them")]
mod service {
    pub(crate) mod lineage {
        pub(crate) mod advice;
        pub(crate) mod contest;
        pub(crate) mod explicit_order;
        pub(crate) mod first_start;
        pub(crate) mod verdict;
    }
    pub(crate) mod protocol {
        pub(crate) mod addresses;
        pub(crate) mod description;
        pub(crate) mod orders;
        pub(crate) mod profile;
        pub(crate) mod transports;
    }
}

/// The settings that those files read.
mod settings {
    pub(crate) struct Adapters {
        pub(crate) carrier: Option<&'static str>,
        pub(crate) carrier_type: Option<&'static str>,
        pub(crate) transport_type: Option<&'static str>,
    }

    pub(crate) struct Settings {
        pub(crate) adapters: Adapters,
        pub(crate) advertise: Option<String>,
        pub(crate) listen: Option<String>,
        pub(crate) peers: Vec<String>,
        pub(crate) cluster_name: Option<String>,
        pub(crate) application: Option<String>,
    }
}

use std::collections::BTreeMap;
use std::process::ExitCode;

use stateright::{Checker as _, Model as _};

use crate::model::{Bounds, Part, Restores};
use crate::world::Set;

/// Returns one part for each backup and each list of peers, apart from renamings of the machines.
fn parts(world: &str) -> Vec<Part> {
    let small = Bounds {
        commands: 1,
        has_all_old_lists: false,
        is_varied: false,
        is_fine: false,
        has_writes: false,
    };
    let bounds = match world {
        "small" => small,
        "one" => Bounds { has_all_old_lists: true, is_fine: true, ..small },
        "grown" => Bounds { is_varied: true, ..small },
        "recoveries" => Bounds { is_fine: true, has_writes: true, ..small },
        "two" => Bounds { commands: 2, has_all_old_lists: true, ..small },
        _ => return Vec::new(),
    };

    let mut parts = Vec::new();
    let backups = [Set::OLD_VOTERS, Set::SEED];
    for backup_voters in backups.into_iter().take(if bounds.has_writes { 1 } else { 2 }) {
        let kind = |at| (Set::OLD_VOTERS.has(at), backup_voters.has(at));
        for peers in Set::ALL.subsets() {
            if peers.iter().all(|at| at == 0 || kind(at) != kind(at - 1) || peers.has(at - 1)) {
                parts.push(Part { peers, backup_voters, bounds });
            }
        }
    }
    parts
}

/// Prints a way to break each promise. Returns the number of states if there is none.
fn check(part: Part) -> Option<usize> {
    let checker = Restores::new(part).checker().spawn_bfs().join();
    let discoveries = BTreeMap::from_iter(checker.discoveries());
    let states = discoveries.is_empty().then(|| checker.unique_state_count());
    for (promise, path) in discoveries {
        println!("BROKEN: {promise}\n  in {part:?}");
        for (step, _) in path.into_actions() {
            println!("  {step:?}");
        }
    }
    states
}

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let mut chosen: Vec<_> =
        (1..).zip(parts(arguments.first().map_or("", String::as_str))).collect();
    chosen.retain(|(number, _): &(u32, _)| {
        arguments.get(1).is_none_or(|only| only.parse() == Ok(*number))
    });
    if chosen.is_empty() || arguments.len() > 2 {
        eprintln!(
            "usage: model-restores small|one|grown|recoveries|two [PART, from 1 to {}]",
            parts("small").len()
        );
        return ExitCode::from(2);
    }

    let mut total = 0;
    for (number, part) in chosen {
        let Some(states) = check(part) else { return ExitCode::FAILURE };
        println!(
            "part {number}: peers {:?}, backup of {:?}: {states} states",
            part.peers, part.backup_voters
        );
        total += states;
    }
    println!("every promise holds in {total} states");
    ExitCode::SUCCESS
}

#[test]
fn every_promise_holds_after_one_command() {
    for part in parts("small") {
        assert!(check(part).is_some_and(|states| states > 20), "{part:?}");
    }
}

#[test]
#[ignore = "slow"]
fn every_promise_holds_when_old_machines_return_after_a_recovery() {
    let lists_old_voters = |part: &Part| part.peers == Set::OLD_VOTERS;
    let part =
        parts("recoveries").into_iter().find(lists_old_voters).expect("a part has that list");
    assert!(check(part).is_some_and(|states| states > 100), "{part:?}");
}
