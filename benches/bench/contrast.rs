//! Compares the same load with and without a flooding client, a light writer or a slow follower.

use std::fs;
use std::time::Duration;

use paxos::bench::{Load, Measurement};

use crate::target::{Placement, Target};
use crate::trial::Trial;

/// The number of windows measured in each condition.
const WINDOWS: usize = 5;
const MIB: f64 = (1 << 20) as f64;

/// Measures latency without and with an extra client that keeps many commands in flight.
pub(crate) async fn beside_a_flood(
    trial: &Trial,
    target: &Target,
    load: Load,
    outstanding: usize,
    after: usize,
) -> Result<(), String> {
    let median = |measurement: Measurement| measurement.latency.unwrap_or_default().p50;
    let alone = median(trial.measure(target, load).await?);

    let other = Trial { placement: Placement::After(after), links: None, ..trial.clone() };
    let flood = other.start(target, Load::closed(outstanding).warm_up(Duration::ZERO), 1).await?;
    let beside = median(trial.measure(target, load).await?);
    let answered = flood.progress();
    flood.finish().await.map_err(|error| error.to_string())?;

    println!(
        "p50 alone {alone:.1} us, next to a client with {outstanding} in flight {beside:.1} us: \
         {:.1} times; that client got {} answers",
        beside / alone.max(1e-3),
        answered(),
    );
    Ok(())
}

/// Measures a load alone, then beside `rate` writes per second at the next node, and those writes.
pub(crate) async fn beside_a_light_writer(
    trial: &Trial,
    target: &Target,
    load: Load,
    rate: u32,
) -> Result<Vec<Measurement>, String> {
    let alone = trial.measure(target, load).await?;

    let mut other = trial.clone();
    other.mix.reads = 0;
    if let Placement::After(offset) = &mut other.placement {
        *offset += 1;
    }
    let mut light_load = Load::open(rate.into()).warm_up(Duration::ZERO);
    light_load.clients = 1;

    let running = other.start(target, light_load, 1).await?;
    let mut beside = trial.measure(target, load).await?;
    let mut light = running.finish().await.map_err(|error| error.to_string())?;

    beside.label = format!("{load} beside {light_load}");
    // The line above has these for both loads together.
    light.costs = None;
    light.delays = None;
    light.processor = None;
    light.processor_us = None;
    Ok(vec![alone, beside, light])
}

/// Measures throughput in alternating windows with and without a slow follower.
pub(crate) async fn with_a_slow_follower(
    trial: &Trial,
    target: &Target,
    load: Load,
) -> Result<(), String> {
    let cluster = target.cluster().ok_or("--slow-follower needs in-process nodes")?;
    let leader = cluster.leader().await?;
    let slow = (leader + 1) % cluster.nodes.len();
    let mut rates = [Vec::new(), Vec::new()];
    println!("window      commands/s  slots behind     MiB in flight to it  probed  resident MiB");
    for window in 0..2 * WINDOWS {
        let is_slow = window % 2 == 1;
        cluster.setups[slow].1.set(is_slow);
        let rate = trial.measure(target, load).await?.answers_per_second;
        rates[usize::from(is_slow)].push(rate);
        let status = cluster.nodes[leader].status().replica;
        if status.flows.is_empty() {
            return Err("the leader changed during the comparison; run it again".to_owned());
        }
        let behind = status.applied.distance_from(cluster.nodes[slow].status().replica.applied);
        let peer = cluster.setups[slow].0.format.replica;
        let flow = status.flows.iter().find(|flow| flow.peer == peer);
        let (bytes, probed) = flow.map_or((0, false), |flow| (flow.bytes, flow.probed));
        println!(
            "{:<10} {rate:>11.0} {behind:>13} {:>23.1} {probed:>7} {:>13.0}",
            if is_slow { "slow" } else { "normal" },
            bytes as f64 / MIB,
            resident_mib(),
        );
    }
    cluster.setups[slow].1.set(false);
    let [usual, beside_slow] = rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[WINDOWS / 2]
    });
    let share = 100.0 * beside_slow / usual;
    println!("medians: {usual:.0} normal, {beside_slow:.0} with a slow follower: {share:.0} %");
    Ok(())
}

/// Returns the resident memory of this process, or zero if it is unavailable.
fn resident_mib() -> f64 {
    let text = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<f64>().ok());
    pages.unwrap_or_default() * 4096.0 / MIB
}
