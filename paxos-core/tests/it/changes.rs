//! Random membership changes interleaved with crashes, partitions and message loss.
//!
//! No acknowledged command may be lost, no read may be stale, and every change must complete once
//! the faults stop. Half of the clusters use leases, with the maximum clock drift that these allow.
//!
//! An independent checker uses only the disks' contents and each slot's membership to
//! verify agreement, that proposals are safe, and that no replica stops too early.

mod checker;
mod world;

use std::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Member};
use testkit::few_or_all;

use world::{Met, World};

const MOMENT: Duration = Duration::from_millis(25);

fn from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("the variable must be a number"))
}

/// Heals all faults and runs until the cluster is settled. `what` names the step in the panic
/// message.
fn settle(world: &mut World, seed: u64, what: &str) {
    world.heal();
    for _ in 0..2_400 {
        world.run(MOMENT);
        if world.is_settled().is_ok() {
            return;
        }
    }
    let why = world.is_settled().unwrap_err();
    panic!("seed {seed}: {what} has not ended after a minute: {why}\n{}", world.status());
}

fn run_seed(seed: u64) -> Met {
    let mut world = World::new(seed, 1 + (seed % 4) as u16);
    for _ in 0..600 {
        world.run(MOMENT);
        world.trouble();
        world.trouble();
    }
    settle(&mut world, seed, "a change");
    let before = world.checker.prefix;
    for _ in 0..400 {
        world.run(MOMENT);
        if world.checker.prefix > before {
            break;
        }
        // A leadership transfer can drop the proposal, so retry.
        world.leader().map(|leader| world.propose(leader));
    }
    assert!(world.checker.prefix > before, "seed {seed}: no command is chosen\n{}", world.status());
    settle(&mut world, seed, "a command");
    world.audit();
    world.met
}

#[test]
fn r47_random_membership_changes_lose_nothing() {
    let first = from_env("FIRST_SEED", 0);
    let seeds = from_env("SEEDS", few_or_all(10, 60));
    let mut met = Met::default();
    for seed in first..first + seeds {
        let run = std::panic::catch_unwind(|| run_seed(seed));
        let one = run.unwrap_or_else(|_| panic!("seed {seed} (FIRST_SEED={seed} SEEDS=1)"));
        met.changes += one.changes;
        met.refused += one.refused;
        met.memberships += one.memberships;
        met.promotions += one.promotions;
        met.removed += one.removed;
        met.crashes += one.crashes;
        met.handed_over += one.handed_over;
        met.reads += one.reads;
        met.quorum_reads += one.quorum_reads;
        met.provoked += one.provoked;
        met.lease_reads += one.lease_reads;
        met.moved_leases += one.moved_leases;
    }
    if seeds >= 60 {
        let all = [
            met.memberships,
            met.promotions,
            met.removed,
            met.crashes,
            met.reads,
            met.quorum_reads,
            met.lease_reads,
            met.moved_leases,
        ];
        assert!(all.iter().all(|count| *count > 20), "{met:?}");
        // A stale Transfer is usually ignored, so the threshold is lower.
        assert!(met.provoked > 10, "{met:?}");
    }
}

/// Resizes a cluster under load through 1, 3, 5, 3, 1 and 3 voters, with a crash in each step.
fn grow_and_shrink(seed: u64) {
    let mut world = World::new(seed, 1);
    let mut fresh = 2;
    settle(&mut world, seed, "the start");
    for voters in [3, 5, 3, 1, 3] {
        let mut crash = 1 + seed % 40;
        for moment in 0..4_000_u64 {
            world.run(MOMENT);
            let Some(leader) = world.leader() else { continue };
            world.propose(leader);
            if moment == crash {
                let up = world.up();
                let victim = up[((seed / 3) % up.len() as u64) as usize];
                world.crash(victim, MOMENT * 8);
                crash = 0;
                continue;
            }
            let membership = world.membership(leader);
            let now = membership.voters().len();
            if now == voters && membership.joining().is_empty() && moment > crash {
                break;
            }
            let change = if now < voters && membership.joining().is_empty() {
                Change::AddVoter(Member::new(ReplicaId::new(fresh)))
            } else if now > voters {
                let place = (seed + moment) % now as u64;
                Change::Remove(membership.voters()[place as usize].id)
            } else {
                continue;
            };
            let adds = matches!(change, Change::AddVoter(_));
            if world.change(leader, change) && adds {
                fresh += 1;
            }
        }
        settle(&mut world, seed, "a step");
        let leader = world.leader().expect("no leader");
        assert_eq!(world.membership(leader).voters().len(), voters, "seed {seed}");
    }
    world.audit();
}

#[test]
fn r46_cluster_grows_and_shrinks_despite_crashes() {
    let first = from_env("FIRST_SEED", 0);
    let seeds = from_env("SEEDS", few_or_all(4, 20));
    for seed in first..first + seeds {
        let run = std::panic::catch_unwind(|| grow_and_shrink(seed));
        run.unwrap_or_else(|_| panic!("seed {seed} (FIRST_SEED={seed} SEEDS=1)"));
    }
}
