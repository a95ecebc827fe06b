//! Random walks through worlds that are too large to visit whole.
//!
//! Owns: [`wander`]. A walk is as long as a story of several leaders; what is wrong is told with its steps.
//! Invariant: the number of a round says all about it: its walks have a table of their own, in which they number
//! nodes and messages as they meet them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use paxos_core::sim::Rng;
use stateright::Model;

use crate::marks::Marks;
use crate::node::Input;
use crate::scope::Part;
use crate::world::{Step, World, Worlds};

/// The walks of a round share what replicas answered.
const WALKS: u32 = 500;
const STEPS_MAX: u32 = 120;
/// A walk ends where so many steps in a row would change nothing.
const TRIES: u32 = 24;
/// How likely each kind of step is. Of what a world has few of, it is drawn for each walk: some see everything happen
/// at once, others a cluster that comes to rest in between.
const NEWS: u64 = 100;
const MOMENT: u64 = 10;
const AGAIN: u64 = 1;
const SELDOM: [u64; 4] = [1, 4, 16, 64];

/// What was seen on all walks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wandered {
    pub(crate) steps: u64,
    pub(crate) marks: Marks,
}

/// Makes these rounds. The first fault that was found ends them, and is told with the way to it.
pub(crate) fn wander(
    part: &Part,
    only_agreement: bool,
    rounds: core::ops::Range<u64>,
    threads: usize,
) -> Result<Wandered, String> {
    let next = AtomicU64::new(rounds.start);
    let all = Mutex::new(Ok(Wandered::default()));
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= rounds.end {
                        return;
                    }
                    let made = round(part, only_agreement, number);
                    let mut all = all.lock().expect("no thread panics while it adds");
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
    all.into_inner().expect("no thread panics while it adds")
}

fn round(part: &Part, only_agreement: bool, number: u64) -> Result<Wandered, String> {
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
    Ok(Wandered { steps, marks: worlds.table.marks() })
}

/// One walk: its steps, and what is wrong after the last.
fn walk(worlds: &Worlds, rng: &mut Rng) -> (Vec<Step>, Option<String>) {
    let mut world = rng.pick(&worlds.init_states()).clone();
    let seldom = *rng.pick(&SELDOM);
    let mut way = Vec::new();
    for _ in 0..STEPS_MAX {
        let Some((step, next)) = go_on(worlds, &world, rng, &way, seldom) else { break };
        way.push(step);
        world = next;
        if let Some(fault) = worlds.fault_text(&world) {
            return (way, Some(fault));
        }
    }
    (way, None)
}

/// One of the steps that change anything.
fn go_on(
    worlds: &Worlds,
    world: &World,
    rng: &mut Rng,
    way: &[Step],
    seldom: u64,
) -> Option<(Step, World)> {
    let weight = |step: &Step| match step {
        Step::At(_, Input::Deliver(_)) if way.contains(step) => AGAIN,
        Step::At(_, Input::Deliver(_) | Input::Sync) => NEWS,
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
