//! Three whole nodes, one of whose disks is rolled back while the only other witness is down.
//!
//! The cluster simulator's checkers reject this fault, since it breaks agreement by design. These
//! tests drive the simulated hosts directly, with seeded delays and losses.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::time::Duration;

use super::world::{World, id};
use super::*;
use crate::Consistency;

/// Replicas 1 and 3 commit writes while 2 is down. Then 3 is rolled back, and 2 and 3 commit other
/// writes in the same slots. Returns the world with replica 1 still down, and the first reused slot.
fn forked(seed: u64) -> (World, Slot) {
    // The same seed gives the same disks, which serve as a copy.
    let [mut world, mut earlier] = [seed; 2].map(World::new);
    let fork = world.nodes[0].as_ref().unwrap().host.status().committed.next();
    earlier.crash(2);
    world.crash(1);

    for _ in 0..world.rng.between(1, 6) {
        world.add(0, 1);
    }
    if seed % 2 == 1 {
        world.snapshot(0);
    }

    world.run_for(Duration::from_secs(1));
    world.crash(0);
    world.crash(2);
    core::mem::swap(&mut world.disks[2], &mut earlier.disks[2]);
    world.start(1);
    world.start(2);

    for _ in 0..world.rng.between(1, 12) {
        world.add(1, 1000);
    }

    if seed % 4 >= 2 {
        world.snapshot(1);
        world.crash(1);
        world.start(1);
        world.add(1, 1000);
    }
    (world, fork)
}

/// **H6** A node stops, and leaves its data as it is, when its history digest differs from those of more
/// than half of all members.
#[test]
#[ignore = "slow"]
fn h6_replica_with_the_lost_writes_stops_before_it_answers() {
    for seed in 0..testkit::few_or_all(4, 40) {
        let (mut world, fork) = forked(seed);
        let expected = world.read(1, Consistency::Linearizable);
        assert!(expected.is_some_and(|sum| sum % 1000 == 100), "seed {seed}");
        world.start(0);

        let consistency =
            if seed % 3 == 0 { Consistency::Quorum } else { Consistency::Linearizable };
        let answer = world.read(0, consistency);
        // The cluster may have to reach the slots that replica 1 has committed.
        (0..8).for_each(|_| world.add(1, 1000));
        world.run_for(Duration::from_secs(2));

        if world.failures.is_empty() {
            // A snapshot from a peer replaced its history before anything was compared.
            assert!(answer.is_none_or(|sum| sum % 1000 == 100), "seed {seed}: {answer:?}");
            let sums = [0, 1, 2].map(|node| world.read(node, Consistency::Linearizable));
            assert!(sums[0].is_some() && sums == [sums[0]; 3], "seed {seed}: {sums:?}");
            assert!(seed % 4 >= 2, "seed {seed}: there is no snapshot to receive");
            continue;
        }

        assert_eq!(answer, None, "seed {seed}");
        assert_eq!(world.failures.keys().collect::<Vec<_>>(), [&0], "seed {seed}");

        let failure = &world.failures[&0];
        assert!(failure.contains("history diverged"), "seed {seed}: {failure}");
        assert!(seed % 4 != 0 || failure.contains(&format!("{fork} ")), "seed {seed}: {failure}");
    }
}

/// **H5** After it starts, and after each change of leader, a node proposes and forwards no command and
/// takes no new read index until its history digest is known to equal that of a quorum, or that of a
/// leader for which this holds.
#[test]
fn h5_two_replicas_that_disagree_both_refuse_to_serve() {
    for seed in [0, 1, 4, 5, 8, 9].into_iter().take(testkit::few_or_all(1, 6)) {
        let (mut world, _) = forked(seed);
        world.run_for(Duration::from_secs(1));
        world.crash(1);
        world.crash(2);
        world.start(0);
        world.start(1);
        world.run_for(Duration::from_secs(5));

        for node in [0, 1] {
            for consistency in [Consistency::Linearizable, Consistency::AtLeast(Slot::ZERO)] {
                assert_eq!(world.read(node, consistency), None, "seed {seed}");
            }
            let status = world.nodes[node].as_ref().unwrap().host.shared.status();
            assert_eq!(status.comparison.history.map(|found| found.peer), Some(id(1 - node)));
        }
        assert!(world.failures.is_empty(), "seed {seed}: {:?}", world.failures);
    }
}
