//! Checks the promises of docs/releases.md on the library's own rules for audits, in every world
//! within the bounds. `cargo run --release -p audit-model [PART]` runs all parts, or one.

#![allow(clippy::print_stdout, reason = "a tool prints")]

mod node;
mod operator;
mod round;
#[allow(dead_code, unused_imports, reason = "the library uses the rest")]
#[path = "../../../src/base/audit/rules/mod.rs"]
mod rules;
mod world;

use std::collections::HashSet;
use std::process::ExitCode;
use std::sync::Mutex;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use crate::node::Release;
use crate::rules::Subject;
use crate::world::{Counts, Step, World};

/// The releases of the voters. Exchanging the two releases gives the other mixes.
const RELEASES: [[Release; 3]; 4] = [[0, 1, 0], [0, 0, 0], [0, 0, 1], [0, 1, 1]];
const NONE: Counts = Counts {
    steps: 0,
    commands: 0,
    audits: 0,
    faults: 0,
    records: 0,
    restarts: 0,
    trims: 0,
    lost_disks: 0,
    joins: 0,
    choices: 0,
};
const SMALL: Counts = Counts { steps: 4, audits: 2, trims: 1, lost_disks: 1, joins: 1, ..NONE };

/// The part `mixed` has all kinds of steps. The others go further with fewer kinds.
const PARTS: [(&str, Counts); 6] = [
    ("small", SMALL),
    (
        "mixed",
        Counts { steps: 3, commands: 1, faults: 1, records: 1, restarts: 2, choices: 1, ..SMALL },
    ),
    ("disks", Counts { steps: 5, audits: 3, choices: 1, ..SMALL }),
    ("restarts", Counts { steps: 4, commands: 1, audits: 2, records: 1, restarts: 2, ..NONE }),
    ("upgrades", Counts { steps: 5, restarts: 1, trims: 0, ..SMALL }),
    ("faults", Counts { steps: 5, commands: 1, audits: 3, faults: 1, choices: 2, ..NONE }),
];

struct Audits {
    releases: &'static [[Release; 3]],
    bounds: Counts,
    passed: Mutex<HashSet<u64>>,
}

impl Audits {
    fn has_no_dead_end(&self, world: &World) -> bool {
        operator::restores_service(world, &mut self.passed.lock().expect("no check has panicked"))
    }

    /// Returns whether audits repair a group by themselves, if it has lost nothing that it knew.
    fn needs_no_operator(&self, world: &World) -> bool {
        let losses =
            |left: Counts| (left.faults, left.restarts, left.trims, left.lost_disks, left.joins);
        losses(world.left) != losses(self.bounds)
            || operator::settles(&mut world.clone(), &world.voters)
    }
}

impl Model for Audits {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let worlds =
            |subject| self.releases.iter().map(move |mix| World::new(subject, *mix, self.bounds));
        [Subject::Tables, Subject::App].into_iter().flat_map(worlds).collect()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.left.steps > 0 {
            world.list_steps(steps);
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        world.after(&step)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("only a choice replaces a confirmed state", |_, world| {
                !world.has_replaced_confirmed_state
            }),
            Property::<Self>::always("compared replicas serve one state", |_, world| {
                !world.has_kept_two_states
            }),
            Property::<Self>::always(
                "health leads back to service, and keeps those two promises",
                Self::has_no_dead_end,
            ),
            Property::always(
                "a group that has lost nothing needs no operator",
                Self::needs_no_operator,
            ),
        ]
    }
}

/// Returns the number of worlds, or `None` after it has printed the steps that break a promise.
fn check(releases: &'static [[Release; 3]], bounds: Counts) -> Option<usize> {
    let checker = Audits { releases, bounds, passed: Mutex::default() }
        .checker()
        .finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_dfs().join();
    let discoveries: Vec<_> = checker.discoveries().into_iter().collect();
    for (promise, path) in &discoveries {
        println!("broken: {promise}");
        for (world, step) in path.clone().into_vec() {
            let nodes =
                world.nodes.values().map(|node| (node.release, &node.state.effects, node.serves()));
            println!("  {:?} {:?}, then {step:?}", world.subject, nodes.collect::<Vec<_>>());
        }
    }
    discoveries.is_empty().then(|| checker.unique_state_count())
}

fn main() -> ExitCode {
    let wanted = std::env::args().nth(1);
    let mut parts = PARTS.to_vec();
    parts.retain(|(name, _)| wanted.as_ref().is_none_or(|wanted| wanted == name));
    if parts.is_empty() {
        println!("usage: audit-model [{}]", PARTS.map(|(name, _)| name).join("|"));
        return ExitCode::from(2);
    }

    for (name, bounds) in parts {
        let Some(worlds) = check(&RELEASES, bounds) else { return ExitCode::FAILURE };
        println!("{name}: the promises hold in all {worlds} worlds within {bounds:?}");
    }
    ExitCode::SUCCESS
}

#[test]
fn promises_hold_with_a_lost_disk_a_joiner_and_a_trimmed_log() {
    assert!(check(&RELEASES[..1], SMALL) > Some(1000));
}
