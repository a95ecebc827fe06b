//! Seeded loads on a healthy cluster whose state machines take time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::env;

use futures::FutureExt as _;
use futures::stream::FuturesUnordered;

use super::world::{World, id};
use super::*;
use crate::sim::settings::Costs;
use crate::sim::turn::outside_runtime;

const LENGTH: Duration = Duration::from_secs(12);
const COSTS_MAX: Costs =
    Costs { per_batch: Duration::from_millis(350), per_command: Duration::from_millis(2) };
const JOB_MAX: Duration = Duration::from_millis(500);
const BURST_MAX: u64 = 3000;
/// A burst that shares the state machine with others must fit in batches of this size.
const SMALL_BATCH: u64 = 64;

/// Commands that a node's clients send at the same time, and the cost that each adds.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    after: Duration,
    node: usize,
    count: u64,
    cost: Duration,
}

/// Returns single commands that keep the slowest node busy for at most a quarter of the time, even
/// if each has a batch of its own. Without a `node`, they arrive at any.
fn draw_stream(rng: &mut Rng, costs: Costs, cost: Duration, node: Option<usize>) -> Vec<Arrival> {
    let interval = ((costs.of_batch(1) + cost) * 4).max(Duration::from_millis(20));
    let count = (LENGTH.as_nanos() / interval.as_nanos()) as u32;
    let arrival = |place: u32| Arrival {
        after: interval * place + rng.duration(Duration::ZERO, interval),
        node: node.unwrap_or_else(|| rng.below(3) as usize),
        count: 1,
        cost,
    };
    (0..count).map(arrival).collect()
}

/// Returns a burst that takes at most a fifth of the timeout, in batches of `batch` commands.
fn draw_burst(rng: &mut Rng, costs: Costs, batch: u64) -> Arrival {
    let time_of = |count: u64| {
        costs.per_batch * count.div_ceil(batch) as u32 + costs.per_command * count as u32
    };
    let mut count = rng.between(1, BURST_MAX);
    while time_of(count) > NodeOptions::default().request_timeout / 5 {
        count /= 2;
    }
    let after = rng.duration(Duration::ZERO, LENGTH);
    Arrival { after, node: rng.below(3) as usize, count, cost: Duration::ZERO }
}

/// Returns a burst alone, or cheap writes beside a job of slow commands and perhaps a burst.
fn draw_load(rng: &mut Rng, costs: Costs) -> Vec<Arrival> {
    if rng.chance(300) {
        return vec![draw_burst(rng, costs, BURST_MAX)];
    }

    let mut load = draw_stream(rng, costs, Duration::ZERO, None);
    let job = rng.duration(Duration::ZERO, JOB_MAX);
    let node = rng.below(3) as usize;
    load.extend(draw_stream(rng, costs, job, Some(node)));
    if rng.chance(500) {
        load.push(draw_burst(rng, costs, SMALL_BATCH));
    }
    load.sort_by_key(|arrival| arrival.after);
    load
}

/// Sends the load, and returns the first failure.
fn send(world: &mut World, load: &[Arrival]) -> Result<(), String> {
    let began = world.now;
    for arrival in load {
        world.schedule(began.after(arrival.after), arrival.node, HostInput::Asked);
    }

    let mut arrivals = load.iter().peekable();
    let mut pending = FuturesUnordered::new();
    while arrivals.peek().is_some() || !pending.is_empty() {
        while let Some(arrival) = arrivals.next_if(|next| began.after(next.after) <= world.now) {
            for _ in 0..arrival.count {
                let client = world.client(arrival.node);
                pending.push(async move {
                    let outcome = client.execute(arrival.cost.as_micros() as u64).await;
                    outcome.map_err(|error| format!("{arrival:?}: {error}"))
                });
            }
        }
        while let Some(Some(outcome)) = pending.next().now_or_never() {
            outcome?;
        }
        (0..3).for_each(|node| world.notice_requests(node));
        world.step();
    }
    Ok(())
}

fn run_seed(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let slowest = COSTS_MAX.draw_up_to(&mut rng);
    let mut costs_of =
        |node| (id(node), if rng.chance(700) { slowest } else { slowest.draw_up_to(&mut rng) });
    let costs = [0, 1, 2].map(&mut costs_of).into();
    let mut world =
        World::deployed(seed, Deployment { is_main: true, queue_delay_max: None, costs });
    world.is_calm = true;
    world.calm_delay = Duration::from_micros(*rng.pick(&[100, 1000, 25_000]));
    world.run_for(Duration::from_secs(3));

    let load = draw_load(&mut rng, slowest);
    send(&mut world, &load).map_err(|failure| format!("seed {seed}, {slowest:?}: {failure}"))
}

#[test]
#[ignore = "slow"]
fn load_that_fits_its_deadlines_is_answered() {
    let number = |name, usual: u64| env::var(name).map_or(usual, |text| text.parse().unwrap());
    let first = number("SEED", 0);
    let seeds = first..first + number("SEEDS", testkit::few_or_all(12, 200));
    let failures: Vec<_> =
        seeds.filter_map(|seed| outside_runtime(|| run_seed(seed)).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
