//! Compares the same load with and without a flooding client or a slow follower.

use std::fs;
use std::sync::Arc;

use crate::load::Load;
use crate::target::{Placement, Target};
use crate::trial::{LoadLevel, Trial};

/// The number of windows measured in each condition.
const WINDOWS: usize = 5;
const MIB: f64 = (1 << 20) as f64;

/// Measures latency without and with an extra client that keeps many commands in flight.
pub(crate) async fn beside_a_flood(
    trial: &Trial,
    target: &Target,
    level: LoadLevel,
    (outstanding, after): (usize, usize),
) -> Result<(), String> {
    let alone = trial.measure(target, level).await?.counted.all().value_at_quantile(0.5);
    let payload = &trial.mix.payload;
    let other = target.clients(1, Placement::After(after), None, payload).await?;
    // The node treats clones of a client as one client.
    let flood = Load::closed(vec![other[0].clone(); outstanding], &trial.mix);
    let beside = trial.measure(target, level).await?.counted.all().value_at_quantile(0.5);
    let tally = Arc::clone(&flood.tally);
    flood.end().await?;
    println!(
        "p50 alone {:.1} us, next to a client with {outstanding} in flight {:.1} us: {:.1} \
         times; that client got {} answers",
        alone as f64 / 1e3,
        beside as f64 / 1e3,
        beside as f64 / alone.max(1) as f64,
        tally.answered(),
    );
    Ok(())
}

/// Measures throughput in alternating windows with and without a slow follower.
pub(crate) async fn with_a_slow_follower(
    trial: &Trial,
    target: &Target,
    level: LoadLevel,
) -> Result<(), String> {
    let cluster = target.cluster().ok_or("--slow-follower needs in-process nodes")?;
    let leader = cluster.leader().await?;
    let slow = (leader + 1) % cluster.nodes.len();
    let mut rates = [Vec::new(), Vec::new()];
    println!("window      commands/s  slots behind     MiB in flight to it  probed  resident MiB");
    for window in 0..2 * WINDOWS {
        let is_slow = window % 2 == 1;
        cluster.setups[slow].1.set(is_slow);
        let rate = trial.measure(target, level).await?.rate();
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
