#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::*;
use crate::sim::Limits;

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
enum Bug {
    None,
    DependsOnHashOrder,
    DependsOnSkippedField,
    CannotBeRestored,
}

#[derive(Deserialize, Serialize)]
struct Index {
    bug: Bug,
    tags: HashMap<u64, HashSet<u64>>,
    changed: HashMap<u64, (u64, SystemTime, u32)>,
    picked: Vec<u64>,
    #[serde(skip)]
    calls: u64,
    #[serde(default, skip_deserializing)]
    write_only: u64,
}

impl App for Index {
    type Command = (u64, u64);
    type Reply = HashSet<u64>;

    fn apply(&mut self, cx: &Context, (key, tag): (u64, u64)) -> HashSet<u64> {
        self.calls += 1;
        self.changed.insert(key, (cx.slot().number(), cx.now(), cx.level()));
        match self.bug {
            Bug::None => {}
            Bug::DependsOnHashOrder => self.picked = self.tags.keys().copied().collect(),
            Bug::DependsOnSkippedField => self.picked = vec![self.calls],
            Bug::CannotBeRestored => self.write_only = 1,
        }

        let tags = self.tags.entry(key).or_default();
        tags.insert(tag);
        tags.clone()
    }

    fn level(&self) -> u32 {
        1
    }

    fn level_of(&(key, _): &(u64, u64)) -> u32 {
        u32::from(key == 0)
    }

    fn digest(&self) -> Option<crate::StateDigest> {
        app::digest(self)
    }
}

fn simulation(bug: Bug, read: Read<Index>) -> Simulation<Replicated<Index>> {
    let make = move || Index {
        bug,
        tags: HashMap::new(),
        changed: HashMap::new(),
        picked: Vec::new(),
        calls: 0,
        write_only: 0,
    };

    let workload = move |rng: &mut Rng| {
        if rng.chance(300) {
            Question::Query(read.clone())
        } else {
            Question::Command((rng.between(0, 7), rng.between(0, 30)))
        }
    };
    let limits = Limits { replicas_min: 3, replicas_max: 3, commands: 60, ..Limits::default() };
    Simulation::for_app(make, workload).limits(limits).seeds(0..12)
}

fn read_all() -> Read<Index> {
    Read::new(|state: &Index| (state.tags.clone(), state.changed.clone()))
}

fn violation(simulation: &Simulation<Replicated<Index>>) -> String {
    simulation.run().unwrap_err().violation.to_string()
}

/// Runs in a tokio task, on which the simulation must not depend.
#[tokio::test]
#[ignore = "slow"]
async fn app_with_hash_maps_and_sets_passes_and_repeats() {
    let simulation = simulation(Bug::None, read_all()).linearizable_as_app();
    let report = simulation.run().unwrap().to_string();
    assert_eq!(simulation.run().unwrap().to_string(), report);
}

#[test]
fn apply_that_depends_on_hash_order_fails() {
    let violation = violation(&simulation(Bug::DependsOnHashOrder, read_all()));
    assert!(violation.contains("has digest"), "{violation}");
}

/// Also shows that these seeds restore snapshots.
#[test]
fn apply_that_depends_on_a_skipped_field_fails() {
    let violation = violation(&simulation(Bug::DependsOnSkippedField, read_all()));
    assert!(violation.contains("has digest"), "{violation}");
}

#[test]
fn state_that_cannot_be_restored_fails() {
    let violation = violation(&simulation(Bug::CannotBeRestored, read_all()));
    assert!(violation.contains("cannot make a snapshot"), "{violation}");
}

#[test]
fn read_that_no_state_explains_is_not_linearizable() {
    let calls = AtomicU64::new(0);
    let read = Read::new(move |_: &Index| calls.fetch_add(1, Ordering::Relaxed));
    let violation = violation(&simulation(Bug::None, read).linearizable_as_app());
    assert!(violation.contains("no state during"), "{violation}");
}

/// The end of each lease, by name.
#[derive(Default, Deserialize, Serialize)]
struct Leases(BTreeMap<u64, SystemTime>);

#[derive(Clone, Debug, Deserialize, Serialize)]
enum LeaseCommand {
    Take { name: u64, millis: u64 },
    End(u64),
}

impl App for Leases {
    type Command = LeaseCommand;
    type Reply = bool;

    fn apply(&mut self, cx: &Context, command: LeaseCommand) -> bool {
        match command {
            LeaseCommand::Take { name, millis } => {
                self.0.insert(name, cx.now() + Duration::from_millis(millis)).is_none()
            }
            LeaseCommand::End(name) => self.0.remove(&name).is_some(),
        }
    }

    fn next_timer(&self) -> Option<(SystemTime, LeaseCommand)> {
        let (end, name) = self.0.iter().map(|(name, end)| (*end, *name)).min()?;
        Some((end, LeaseCommand::End(name)))
    }
}

/// In about one seed of fifty, two leaders propose a timer in the same slot.
#[test]
#[ignore = "slow"]
fn correct_app_with_timers_passes_hundreds_of_seeds() {
    static TIMERS_FIRED: AtomicU64 = AtomicU64::new(0);

    let simulation = Simulation::for_app(Leases::default, |rng| {
        if rng.chance(300) {
            return Question::Query(Read::new(|leases: &Leases| leases.0.len()));
        }
        Question::Command(LeaseCommand::Take { name: rng.below(20), millis: rng.between(50, 500) })
    });
    let seeds = 0..testkit::few_or_all(20, 300);
    let simulation = simulation.linearizable_as_app().seeds(seeds).check(|history| {
        let is_timer = |call: &_| matches!(call, &Question::Command(LeaseCommand::End(_)));
        let fired = history.operations().iter().filter(|operation| is_timer(&operation.call));
        TIMERS_FIRED.fetch_add(fired.count() as u64, Ordering::Relaxed);
        Ok(())
    });

    let seeds = simulation.run().unwrap().totals.seeds;
    assert!(TIMERS_FIRED.load(Ordering::Relaxed) > 5 * seeds);
}
