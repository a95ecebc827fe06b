//! Runs three processes under client load and network faults.
//!
//! The history must be linearizable. During a fault the majority side must serve, and the minority
//! side must not.

use std::time::Duration;

use testkit::wait_for;

use super::load::{Load, Outcome, judge};
use super::router::{NODES, Router, Tally};

/// An episode lasts until this many requests have succeeded on the majority side.
const SUCCESSES: usize = 60;
/// The minimum episode length, within which an isolated leader steps down.
const EPISODE_MIN: Duration = Duration::from_millis(800);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Fault {
    /// Cuts all links of this node.
    Isolate(usize),
    /// Cuts this node's outgoing links.
    Mute(usize),
    /// Cuts this node's incoming links.
    Deafen(usize),
    /// Cuts the link between two nodes. The third reaches both.
    Chain(usize, usize),
    /// Pauses the process.
    Stop(usize),
    /// Holds all input to this node, including client requests, until the episode ends.
    Hold(usize),
    /// Adds loss and reordering delays.
    Roughen,
}

impl Fault {
    fn inject(self, router: &Router) {
        let others = |node: usize| (0..NODES.len()).filter(move |other| *other != node);
        match self {
            Self::Isolate(node) => {
                Self::Mute(node).inject(router);
                Self::Deafen(node).inject(router);
            }
            Self::Mute(node) => router.cut(&others(node).map(|to| (node, to)).collect::<Vec<_>>()),
            Self::Deafen(node) => {
                router.cut(&others(node).map(|from| (from, node)).collect::<Vec<_>>());
            }
            Self::Chain(one, other) => router.cut(&[(one, other), (other, one)]),
            Self::Stop(node) => router.signal(node, "STOP"),
            Self::Hold(node) => router.hold(node),
            Self::Roughen => router.roughen(50, 60),
        }
    }

    /// Returns the node that cannot reach a majority.
    fn alone(self) -> Option<usize> {
        match self {
            Self::Isolate(node)
            | Self::Mute(node)
            | Self::Deafen(node)
            | Self::Stop(node)
            | Self::Hold(node) => Some(node),
            Self::Chain(..) | Self::Roughen => None,
        }
    }

    /// Returns how many times this fault took effect since `before`.
    fn count(self, before: Tally, router: &Router) -> u64 {
        let after = router.tally();
        match self {
            Self::Isolate(_) | Self::Mute(_) | Self::Deafen(_) | Self::Chain(..) => {
                after.cut - before.cut
            }
            Self::Hold(_) => after.held - before.held,
            Self::Roughen => (after.lost - before.lost).min(after.overtaken - before.overtaken),
            // A running node sends ten heartbeats per second to each peer.
            Self::Stop(node) => u64::from(router.silence(node) > EPISODE_MIN / 2),
        }
    }
}

/// Injects a fault, waits for enough successes, and heals. Returns the number of requests that
/// succeeded at the isolated node.
fn episode(fault: Fault, router: &Router, load: &Load) -> usize {
    let before = router.tally();
    fault.inject(router);
    let from = load.now();
    let served: Vec<_> = (0..NODES.len()).filter(|node| Some(*node) != fault.alone()).collect();
    let end = from + EPISODE_MIN.as_nanos() as u64;
    let successes = wait_for("successful requests during the fault", || {
        let count = load.successes(&served, from, u64::MAX);
        (count >= SUCCESSES && load.now() >= end).then_some(count)
    });
    let to = load.now();
    let minority_successes = fault.alone().map_or(0, |node| load.successes(&[node], from, to));
    let faults = fault.count(before, router);
    let millis = (to - from) / 1_000_000;
    println!(
        "{fault:?}: {successes} successes, {minority_successes} at the isolated node, \
         in {millis} ms, {faults} faults"
    );
    router.heal();
    if let Fault::Stop(node) = fault {
        router.signal(node, "CONT");
    }
    assert!(faults > 0, "{fault:?} had no effect");
    calm(router, load);
    minority_successes
}

/// Waits until every node serves again.
fn calm(router: &Router, load: &Load) {
    let from = load.now();
    wait_for("service at every node", || {
        (0..NODES.len()).all(|node| load.successes(&[node], from, u64::MAX) > 0).then_some(())
    });
    assert_eq!(router.errors(), "", "the nodes print no errors");
}

#[test]
fn history_is_linearizable_under_partitions_and_pauses() {
    let seed = 20;
    let router = Router::start(seed);
    let load = Load::start(&router, seed);
    calm(&router, &load);
    let leader = || wait_for("a request that is forwarded", || router.leaders().last().copied());
    let after = |node: usize| (node + 1) % NODES.len();
    let schedule: [&dyn Fn() -> Fault; 7] = [
        &|| Fault::Isolate(leader()),
        &|| Fault::Mute(leader()),
        &|| Fault::Deafen(after(leader())),
        &|| Fault::Chain(leader(), after(leader())),
        &|| Fault::Stop(leader()),
        &|| Fault::Hold(leader()),
        &|| Fault::Roughen,
    ];
    let minority_successes: usize =
        schedule.iter().map(|fault| episode(fault(), &router, &load)).sum();
    let operations = load.finish(&router);
    let count = |outcome: &Outcome| operations.iter().filter(|one| one.outcome == *outcome).count();
    let (rejected, unknown) = (count(&Outcome::Rejected), count(&Outcome::Unknown));
    println!("{} requests, {rejected} rejected, {unknown} unknown", operations.len());
    println!("{:?}, leaders {:?}", router.tally(), router.leaders());
    if let Err(failure) = judge(&operations) {
        panic!("{failure}");
    }
    assert_eq!(minority_successes, 0, "a node that reaches no majority answered");
    assert!(unknown > 0, "an isolated leader leaves some outcomes unknown");
    assert!(router.leaders().len() > 1, "the leader changed");
}
