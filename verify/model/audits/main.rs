//! Checks the promises of docs/state-comparison.md on the library's own rules for audits,
//! panics and showing state, in every world within the bounds and in random walks.
//! `cargo run --release -p audit-model [PART]` runs all parts, or one.

#![allow(clippy::print_stdout, reason = "a tool prints")]

mod equal_states;
mod node;
mod operator;
mod panics;
mod random;
mod rollouts;
mod round;
mod tables;
mod world;

use core::mem::discriminant;
use std::collections::HashSet;
use std::process::ExitCode;
use std::sync::Mutex;

use paxos_core::ids::ReplicaId;
use stateright::{Checker as _, HasDiscoveries, Model, Property};

use crate::equal_states::audit::Subject;
use crate::node::{Bug, Release, UNDONE};
use crate::random::Random;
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

const MIXED: Counts =
    Counts { steps: 3, commands: 1, faults: 1, records: 1, restarts: 2, choices: 1, ..SMALL };
const CRASHES: Counts = Counts { steps: 3, audits: 1, faults: 1, restarts: 2, ..NONE };
const WALK: Counts = Counts {
    steps: 30,
    commands: 30,
    audits: 30,
    faults: 30,
    records: 30,
    restarts: 30,
    trims: 30,
    ..SMALL
};

type Walk = fn(u64) -> Result<(), String>;

/// The random walks, with their numbers of seeds.
const WALKS: [(&str, Walk, u64); 3] = [
    ("tables-walks", tables::walk, 20_000),
    ("rollouts-walks", rollouts::walk, 20_000),
    ("correct-walks", walk, 2_000),
];

/// Returns the worlds that a part begins with.
type Origins = fn(Counts) -> Vec<World>;

/// The part `mixed` has all kinds of steps. The others go further with fewer kinds.
const PARTS: [(&str, Origins, Counts); 10] = [
    ("correct", correct, Counts { steps: 2, ..MIXED }),
    ("small", differing, SMALL),
    ("mixed", differing, MIXED),
    ("disks", differing, Counts { steps: 5, audits: 3, choices: 1, ..SMALL }),
    (
        "restarts",
        differing,
        Counts { steps: 4, commands: 1, audits: 2, records: 1, restarts: 2, ..NONE },
    ),
    ("upgrades", differing, Counts { steps: 5, restarts: 1, trims: 0, ..SMALL }),
    (
        "faults",
        differing,
        Counts { steps: 5, commands: 1, audits: 3, faults: 1, choices: 2, ..NONE },
    ),
    ("panics", panicking, Counts { restarts: 1, ..MIXED }),
    ("panics-disks", panicking, Counts { faults: 1, trims: 0, ..SMALL }),
    ("panics-restarts", panicking, CRASHES),
];

fn correct(bounds: Counts) -> Vec<World> {
    [Subject::Tables, Subject::App]
        .map(|subject| World::new(subject, Bug::None, RELEASES[0], bounds))
        .into()
}

fn differing(bounds: Counts) -> Vec<World> {
    let worlds = |mix| {
        [Subject::Tables, Subject::App]
            .map(|subject| World::new(subject, Bug::ReleasesDiffer, mix, bounds))
    };
    RELEASES.into_iter().flat_map(worlds).collect()
}

/// The command panics on any number of voters, with and without the first leader.
fn panicking(bounds: Counts) -> Vec<World> {
    let alone = [1, 2].map(|id| (Bug::ReplicaPanics(ReplicaId::new(id)), [0; 3]));
    let mixes = [[0, 1, 1], [1, 1, 0], [1, 1, 1], [1, 0, 0], [0, 1, 0], [0, 0, 0]];
    let cases = alone.into_iter().chain(mixes.map(|mix| (Bug::ReleasePanics, mix)));
    cases.map(|(bug, mix)| World::new(Subject::Tables, bug, mix, bounds)).collect()
}

fn each_quorum_settles(world: &World) -> bool {
    operator::quorums(world).all(|running| operator::settles(&mut world.clone(), &running))
}

struct Audits {
    origins: Vec<World>,
    bounds: Counts,
    passed: Mutex<HashSet<u64>>,
}

impl Audits {
    fn has_no_dead_end(&self, world: &World) -> bool {
        operator::restores_service(world, &mut self.passed.lock().expect("no check has panicked"))
    }

    /// Returns whether audits repair a group by themselves: always if the service is correct, and
    /// otherwise if the group has lost nothing that it knew.
    fn needs_no_operator(&self, world: &World) -> bool {
        if world.bug == Bug::None {
            return each_quorum_settles(world);
        }

        let losses =
            |left: Counts| (left.faults, left.restarts, left.trims, left.lost_disks, left.joins);
        losses(world.left) != losses(self.bounds)
            || operator::settles(&mut world.clone(), &world.voters)
    }

    /// Returns whether a replica that has panicked alone is silent until the other voters rebuild it.
    /// After a trim, another voter may have copied its state. Voters that have lost a confirmation
    /// dispute instead, and keep their states.
    fn rebuilds_lone_replica(&self, world: &World) -> bool {
        let changes = |left: Counts| (left.trims, left.lost_disks, left.choices);
        if !matches!(world.bug, Bug::ReplicaPanics(_))
            || changes(world.left) != changes(self.bounds)
        {
            return true;
        }

        let mut next = world.clone();
        let is_settled = operator::settles(&mut next, &world.members().collect::<Vec<_>>());
        let undone =
            next.nodes.values().filter(|node| node.state.effects.contains(&UNDONE)).count();
        let may_dispute =
            (world.left.faults, world.left.restarts) != (self.bounds.faults, self.bounds.restarts);
        next.callers.rejected.is_empty()
            && if is_settled { undone == 0 } else { may_dispute && undone == 1 }
    }
}

impl Model for Audits {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        self.origins.clone()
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
            Property::<Self>::always("most voters have undone a rejected command", |_, world| {
                !world.callers.has_rejected_early
            }),
            Property::<Self>::always("only a choice applies a rejected command", |_, world| {
                !world.callers.has_revived_command
            }),
            Property::always("a replica that panics alone is rebuilt", Self::rebuilds_lone_replica),
            Property::<Self>::always(
                "health leads back to service, and keeps those promises",
                Self::has_no_dead_end,
            ),
            Property::always(
                "a correct service, or a group that has lost nothing, needs no operator",
                Self::needs_no_operator,
            ),
        ]
    }
}

/// Returns the number of worlds, or `None` after it has printed the steps that break a promise.
fn check(origins: Vec<World>, bounds: Counts) -> Option<usize> {
    let checker = Audits { origins, bounds, passed: Mutex::default() }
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

/// Takes random steps with a correct service, and returns those that break a promise.
fn walk(seed: u64) -> Result<(), String> {
    let mut random = Random(seed);
    let subject = [Subject::Tables, Subject::App][random.below(2)];
    let mut world = World::new(subject, Bug::None, RELEASES[random.below(RELEASES.len())], WALK);
    let mut path = Vec::new();

    for _ in 0..WALK.steps {
        let mut steps = Vec::new();
        world.list_steps(&mut steps);
        // Each kind is equally likely, although most steps are audits.
        let mut listed = HashSet::new();
        let kinds: Vec<_> =
            steps.iter().map(discriminant).filter(|kind| listed.insert(*kind)).collect();
        let kind = kinds[random.below(kinds.len())];
        steps.retain(|step| discriminant(step) == kind);

        let step = steps.swap_remove(random.below(steps.len()));
        let Some(next) = world.after(&step) else { continue };
        world = next;
        path.push(step);
        if world.has_broken_promise() || !each_quorum_settles(&world) {
            return Err(format!("{subject:?} after {path:?}"));
        }
    }
    Ok(())
}

fn run(is_wanted: impl Fn(&str) -> bool) -> Result<(), String> {
    for part in tables::PARTS.into_iter().filter(|part| is_wanted(part.name)) {
        println!("{}: the promises hold in all {} worlds", part.name, part.search()?);
    }
    for (name, bounds) in rollouts::PARTS.into_iter().filter(|(name, _)| is_wanted(name)) {
        println!("{name}: the promise holds in all {} worlds", rollouts::search(bounds)?);
    }
    for (name, walk, seeds) in WALKS.into_iter().filter(|(name, ..)| is_wanted(name)) {
        for seed in 0..seeds {
            walk(seed).map_err(|steps| format!("{name}, seed {seed}: {steps}"))?;
        }
        println!("{name}: the promises hold in {seeds} random walks");
    }
    for (name, origins, bounds) in PARTS.into_iter().filter(|(name, ..)| is_wanted(name)) {
        let worlds = check(origins(bounds), bounds).ok_or(name)?;
        println!("{name}: the promises hold in all {worlds} worlds within {bounds:?}");
    }
    Ok(())
}

fn main() -> ExitCode {
    let wanted = std::env::args().nth(1);
    let is_wanted = |name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
    let mut names = PARTS.map(|(name, ..)| name).to_vec();
    names.extend(tables::PARTS.map(|part| part.name));
    names.extend(rollouts::PARTS.map(|(name, _)| name));
    names.extend(WALKS.map(|(name, ..)| name));
    if !names.iter().copied().any(is_wanted) {
        println!("usage: audit-model [{}]", names.join("|"));
        return ExitCode::from(2);
    }

    let Err(failure) = run(is_wanted) else { return ExitCode::SUCCESS };
    println!("broken: {failure}");
    ExitCode::FAILURE
}

#[test]
fn correct_service_needs_no_operator_in_random_walks() {
    assert_eq!((0..20).try_for_each(walk), Ok(()));
}

#[test]
fn passing_time_brings_routine_checks_and_timeouts() {
    use crate::equal_states::audit::{Action, Depth};

    let [first, second, third] = [1, 2, 3].map(ReplicaId::new);
    let mut world = World::new(Subject::App, Bug::None, [0; 3], NONE);
    world.take(&Step::Routine(vec![first, second, third], Some(world::Fault::Stalled(third))));
    let actions: Vec<_> =
        world.nodes[&third].markers.iter().map(|(_, marker)| marker.action).collect();
    assert!(actions[1..].contains(&Action::Check(Depth::Quick)), "{actions:?}");

    let mut world = World::new(Subject::Tables, Bug::None, [0; 3], NONE);
    world.take(&Step::Restart { id: first, release: 0, is_clean: true });
    assert!(!world.nodes[&first].serves());
    world.take(&Step::Routine(vec![first], None));
    assert!(world.nodes[&first].serves());
}

#[test]
fn promises_hold_with_a_lost_disk_a_joiner_and_a_trimmed_log() {
    assert!(check(differing(SMALL)[..2].to_vec(), SMALL) > Some(1000));
}

#[test]
fn promises_hold_with_a_panic_a_restart_and_a_joiner() {
    let bounds = Counts { steps: 2, audits: 2, restarts: 1, joins: 1, ..NONE };
    assert!(check(panicking(bounds)[1..3].to_vec(), bounds) > Some(100));
}

#[test]
fn observer_does_not_outweigh_an_absent_voter_that_has_rejected_a_command() {
    let [first, second, third, joiner] = [1, 2, 3, 4].map(ReplicaId::new);
    let mut world = World::new(Subject::Tables, Bug::ReleasePanics, [1, 1, 0], NONE);
    world.take(&Step::Join { release: 0, replaces: false });
    world.take(&Step::Audit(vec![first, second], Some(world::Fault::LostFrames(first))));
    world.take(&Step::Audit(vec![first, third, joiner], None));

    assert!(world.nodes[&first].state.effects.contains(&UNDONE));
    assert!(operator::restores_service(&world, &mut HashSet::new()));
}

#[test]
fn lone_panic_does_not_replace_a_majority_that_has_missed_a_confirmation() {
    let [first, second, third] = [1, 2, 3].map(ReplicaId::new);
    let mut world = World::new(Subject::Tables, Bug::ReplicaPanics(second), [0; 3], NONE);
    world.take(&Step::Audit(vec![first, second, third], None));
    world.take(&Step::Audit(vec![first, second], Some(world::Fault::LostFrames(first))));
    world.take(&Step::Command);
    world.take(&Step::Audit(vec![first, second, third], None));

    assert!(!world.nodes[&first].state.effects.contains(&UNDONE));
    assert!(operator::restores_service(&world, &mut HashSet::new()));
}

#[test]
fn repaired_majority_that_panics_again_gives_way_again() {
    let ids = [1, 2, 3].map(ReplicaId::new);
    let audit = Step::Audit(ids.to_vec(), None);
    let mut world = World::new(Subject::Tables, Bug::ReleasePanics, [1; 3], NONE);
    let fix = Step::Restart { id: ids[0], release: 0, is_clean: true };
    for step in [&audit, &fix, &audit, &Step::Command, &audit, &Step::Command, &audit] {
        world.take(step);
    }

    for node in world.nodes.values() {
        assert_eq!(node.state.effects, [0, UNDONE, 0, 0]);
    }
}
