//! Random walks through parts that are too large to exhaust.
//!
//! A walk is long enough to span several leaders. A round's number fully determines it, because
//! each round has its own interning table.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use paxos_core::sim::Rng;
use stateright::Model;

use crate::marks::Marks;
use crate::node::Input;
use crate::scope::Part;
use crate::world::{Step, World, Worlds};

/// Walks per round. They share memoized transitions.
const WALKS: u32 = 500;
const STEPS_MAX: u32 = 120;
/// A walk ends after this many consecutive steps without effect.
const TRIES: u32 = 24;
/// Relative weights of the kinds of step. Each walk draws one of `SELDOM` for the scarce events, so
/// some walks see them all at once and others let the cluster settle in between.
const FRESH: u64 = 100;
const MOMENT: u64 = 10;
const AGAIN: u64 = 1;
const SELDOM: [u64; 4] = [1, 4, 16, 64];

/// Totals over all walks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WalkStats {
    pub(crate) steps: u64,
    pub(crate) marks: Marks,
}

/// Runs `rounds`. Stops at the first violation and returns it with the steps that led to it.
pub(crate) fn wander(
    part: &Part,
    only_agreement: bool,
    rounds: core::ops::Range<u64>,
    threads: usize,
) -> Result<WalkStats, String> {
    let next = AtomicU64::new(rounds.start);
    let all = Mutex::new(Ok(WalkStats::default()));
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= rounds.end {
                        return;
                    }
                    let made = round(part, only_agreement, number);
                    let mut all = all.lock().expect("the lock is not poisoned");
                    match (&mut *all, made) {
                        (Ok(all), Ok(made)) => {
                            all.steps += made.steps;
                            all.marks.0 |= made.marks.0;
                        }
                        (Ok(_), Err(fault)) => {
                            next.store(rounds.end, Ordering::Relaxed);
                            *all = Err(fault);
                        }
                        (Err(_), _) => return,
                    }
                }
            });
        }
    });
    all.into_inner().expect("the lock is not poisoned")
}

fn round(part: &Part, only_agreement: bool, number: u64) -> Result<WalkStats, String> {
    let worlds = Worlds::new(part, only_agreement);
    let mut rng = Rng::new(number);
    let mut steps = 0;
    for _ in 0..WALKS {
        let (way, fault) = walk(&worlds, &mut rng);
        steps += way.len() as u64;
        if let Some(fault) = fault {
            let way: Vec<_> =
                way.into_iter().map(|step| format!("  {}", worlds.describe(step))).collect();
            return Err(format!(
                "BROKEN: {fault}\nin round {number}, after these steps:\n{}",
                way.join("\n")
            ));
        }
    }
    Ok(WalkStats { steps, marks: worlds.table.marks() })
}

/// Runs one walk. Returns its steps and the violation that ended it, if any.
fn walk(worlds: &Worlds, rng: &mut Rng) -> (Vec<Step>, Option<String>) {
    let mut world = rng.pick(&worlds.init_states()).clone();
    let seldom = *rng.pick(&SELDOM);
    let mut way = Vec::new();
    for _ in 0..STEPS_MAX {
        let Some((step, next)) = next_step(worlds, &world, rng, &way, seldom) else { break };
        way.push(step);
        world = next;
        if let Some(fault) = worlds.fault_text(&world) {
            return (way, Some(fault));
        }
    }
    (way, None)
}

/// Draws a step that changes the world.
fn next_step(
    worlds: &Worlds,
    world: &World,
    rng: &mut Rng,
    way: &[Step],
    seldom: u64,
) -> Option<(Step, World)> {
    let weight = |step: &Step| match step {
        Step::At(_, Input::Deliver(_)) if way.contains(step) => AGAIN,
        Step::At(_, Input::Deliver(_) | Input::Sync) => FRESH,
        Step::At(_, Input::Moment) => MOMENT,
        Step::At(..) | Step::Time(_) => seldom,
    };
    let mut steps = Vec::new();
    worlds.actions(world, &mut steps);
    let mut steps: Vec<_> = steps.into_iter().map(|step| (weight(&step), step)).collect();
    for _ in 0..TRIES {
        let mut draw = rng.below(steps.iter().map(|(weight, _)| weight).sum());
        let place = steps.iter().position(|(weight, _)| {
            let is_it = draw < *weight;
            draw = draw.saturating_sub(*weight);
            is_it
        });
        let (_, step) = steps.swap_remove(place?);
        if let Some(next) = worlds.next_state(world, step).filter(|next| next != world) {
            return Some((step, next));
        }
    }
    None
}
