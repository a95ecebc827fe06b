//! Draws the machines' distances, link rates and disk speeds, and checks that a slow cluster serves.
//!
//! They change before most steps. They are fast while the operator repairs the cluster, whose
//! patience with each problem suits a fast one.

use core::cell::RefCell;
use core::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::clients::{groups_of, send};
use super::node::Node;
use super::outcome::Check;
use super::site::{POLL, Site};
use super::world::Speeds;
use crate::sim::Rng;

/// Both ends add their distance to both directions, which gives a round trip of 400 ms.
const DISTANCE_MILLIS_MAX: u64 = 100;
const MEGABITS_PER_SECOND_MIN: u64 = 10;
const WRITE_MILLIS_MAX: u64 = 1000;

/// The time in which a healthy cluster must start or serve, however slow its surroundings are.
const SLOW_PATIENCE: Duration = Duration::from_secs(90);

/// Draws a value up to `max`, and half of the time that limit itself.
fn up_to(rng: &mut Rng, max: u64) -> u64 {
    if rng.chance(500) { max } else { rng.below(max) }
}

/// Slows the distances, the links or the disks, of all machines or of about half of them.
pub(super) fn change(site: &Site, rng: &mut Rng) {
    if !site.setup.has_slow_spells {
        return;
    }

    let usual = Speeds::default();
    let speeds = match rng.below(3) {
        0 => Speeds { distance_millis: up_to(rng, DISTANCE_MILLIS_MAX), ..usual },
        1 => {
            let megabits = MEGABITS_PER_SECOND_MIN + 100 - up_to(rng, 100);
            Speeds { megabits_per_second: Some(megabits), ..usual }
        }
        _ => Speeds { write_millis: up_to(rng, WRITE_MILLIS_MAX), ..usual },
    };
    let share = *rng.pick(&[500, 1000]);

    site.note(format_args!("{} % of the machines get {speeds:?}", share / 10));
    site.set_slow(true);
    for node in &site.nodes {
        node.machine.set_speeds(if rng.chance(share) { speeds } else { usual });
    }
}

pub(super) fn make_fast(site: &Site) {
    site.set_slow(false);
    for node in &site.nodes {
        node.machine.set_speeds(Speeds::default());
    }
}

/// Checks that every member of a healthy cluster serves a read and a command of each group.
pub(super) async fn check_serves(site: &Site, rng: &mut Rng) {
    if !site.is_slow() {
        return;
    }

    let nodes = site.wanted();
    let failures: Vec<_> = nodes.iter().map(|_| RefCell::new(String::new())).collect();
    let serving = nodes.iter().zip(&failures);
    let serving = serving
        .map(|(node, failure)| timeout(SLOW_PATIENCE, serve(site, node, failure, rng.fork())));
    let outcomes = join_all(serving).await;

    if nodes.iter().zip(outcomes).any(|(node, outcome)| outcome.is_err() && !node.has_left()) {
        let describe =
            |(node, failure): (&&Node, &RefCell<String>)| node.summary() + &failure.borrow();
        let detail: String = nodes.iter().zip(&failures).map(describe).collect();
        site.check(Err(Check::Remedies.broken("a slow cluster does not serve", detail)));
    }
}

/// Adds each error to `failures`, and clears those when the node has served.
async fn serve(site: &Site, node: &Node, failures: &RefCell<String>, mut rng: Rng) {
    while !node.is_ready() {
        sleep(POLL).await;
    }

    let pause_after = async |group, what, error| {
        let seconds = site.now().as_secs();
        let line = format!("\n    {seconds} s: a {what} of {group} failed: {error}");
        failures.borrow_mut().push_str(&line);
        sleep(POLL).await;
    };
    for group in groups_of(site, node) {
        while let Err(error) = send(site, node, group, None).await {
            pause_after(group, "read", error).await;
        }
        loop {
            let command = site.history.borrow_mut().draw(&*site.program, group, &mut rng);
            let Err(error) = send(site, node, group, command).await else { break };
            pause_after(group, "command", error).await;
        }
    }
    failures.take();
}
