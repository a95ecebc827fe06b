//! Whole clusters in the core's simulator, using the real log on simulated disks.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::sim::{Limits, Outcome, Plan, Scenario, Totals, run_plan_on, run_seed_on};
use paxos_storage::sim::SimWal;
use testkit::few_or_all;

const SEEDS: u64 = 300;

fn run(seed: u64) -> Outcome {
    run_seed_on(seed, &Limits::default(), |format| Box::new(SimWal::new(format)))
}

/// `SEEDS` overrides the number of seeds, and `FIRST_SEED` the first.
#[test]
fn no_seed_breaks_an_invariant_on_the_real_log() {
    let seeds = std::env::var("SEEDS").map_or(few_or_all(3, SEEDS), |seeds| seeds.parse().unwrap());
    let first = std::env::var("FIRST_SEED").map_or(0, |first| first.parse().unwrap());
    let mut totals = Totals::default();
    for seed in first..first + seeds {
        let outcome = run(seed);
        let violation = outcome.violation;
        assert!(violation.is_none(), "seed {seed}: {violation:?}; simulate --depth log replays it");
        totals.add(&outcome.totals);
    }
    if seeds >= SEEDS {
        assert!(totals.crashes > seeds, "{totals}");
        assert!(totals.torn_tails > seeds / 2, "{totals}");
        assert!(totals.loads > seeds && totals.trims > seeds, "{totals}");
        assert!(totals.disk_faults > seeds && totals.storage_failures > seeds / 4, "{totals}");
        assert!(totals.damage_named > 0 && totals.left_off > 0, "{totals}");
        // About one in twenty.
        assert!(totals.damage_borne > seeds / 40, "{totals}");
    }
}

/// D7: peers refuse a replica restored from an old copy before it can help elect a leader that does
/// not know its votes.
#[test]
#[ignore = "slow"]
fn replica_restored_from_an_old_copy_elects_no_leader() {
    let limits =
        Limits { replicas_min: 3, replicas_max: 5, leases: 0, commands: 1000, ..Limits::default() };
    let mut totals = Totals::default();
    let seeds = few_or_all(2, 100);
    for seed in 0..seeds {
        let plan = Plan::for_scenario(seed, &limits, Scenario::OldCopyElects);
        let outcome = run_plan_on(&plan, &limits, |format| Box::new(SimWal::new(format)));
        assert_eq!(outcome.violation, None, "seed {seed}");
        totals.add(&outcome.totals);
    }
    assert!(totals.refusals > seeds / 8, "{totals}");
}

#[test]
fn the_same_seed_gives_the_same_run_on_the_real_log() {
    for seed in 0..few_or_all(1, 10) {
        assert_eq!(run(seed).hash, run(seed).hash, "seed {seed}");
    }
}

/// Regression: a replica failed to read back a snapshot that it had just received, but still
/// counted it as present. It requested the same snapshot forever and discarded it each time.
#[test]
fn unreadable_received_snapshot_is_received_again() {
    assert_eq!(run(7_002_216).violation, None);
}

/// A write that never reached the disk contained a trim. The log recovered intact, but longer than
/// the checker expected.
#[test]
#[ignore = "slow"]
fn checker_tolerates_a_lost_trim() {
    for seed in [31_017_106, 31_103_520] {
        assert_eq!(run(seed).violation, None, "seed {seed}");
    }
}

/// A slot's only voter lost the value after other replicas had joined and learned it. The checker
/// looked for a copy only among that slot's voters.
#[test]
fn checker_counts_copies_on_later_members() {
    assert_eq!(run(31_051_106).violation, None);
}

/// A deposed leader gave a batch a lower clock than its successor had, after dropping the
/// successor's messages (D5). The monitor wrongly compared the two clocks.
#[test]
fn dropped_messages_do_not_constrain_the_batch_clock() {
    assert_eq!(run(41_017_102).violation, None);
}

/// A leader had a promise from a replica that was far ahead and then failed permanently. It waited
/// two election timeouts for that prefix, where protocol.md §8 allows one.
#[test]
fn stuck_leader_steps_down_within_one_timeout() {
    assert_eq!(run(41_143_066).violation, None);
}

/// The simulator restored a copy from a time when its replica was a quorum by itself, so no peer
/// could refuse it.
#[test]
fn simulator_restores_no_copy_that_is_a_quorum_by_itself() {
    assert_eq!(run(41_108_131).violation, None);
}
