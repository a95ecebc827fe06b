//! Whole clusters under the simulator of the core, on the real log over simulated disks.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use paxos_core::sim::{Limits, Outcome, Plan, Spot, Totals, run_plan_on, run_seed_on};
use paxos_storage::sim::SimWal;

const SEEDS: u64 = 300;
/// Seeds of one spot.
const COPIES: u64 = 100;

fn run(seed: u64) -> Outcome {
    run_seed_on(seed, &Limits::default(), |format| Box::new(SimWal::new(format)))
}

/// No seed breaks an invariant on the real log. The environment's SEEDS gives another count.
#[test]
fn no_seed_breaks_an_invariant_on_the_real_log() {
    let seeds = std::env::var("SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let mut totals = Totals::default();
    for seed in 0..seeds {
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

/// D7: the others refuse a replica that starts from an old copy before it elects a leader who does not know what it
/// voted for.
#[test]
fn an_old_copy_elects_nobody() {
    let limits =
        Limits { replicas_min: 3, replicas_max: 5, leases: 0, commands: 1000, ..Limits::default() };
    let mut totals = Totals::default();
    for seed in 0..COPIES {
        let plan = Plan::at_spot(seed, &limits, Spot::OldCopyElects);
        let outcome = run_plan_on(&plan, &limits, |format| Box::new(SimWal::new(format)));
        assert_eq!(outcome.violation, None, "seed {seed}");
        totals.add(&outcome.totals);
    }
    assert!(totals.refusals > COPIES / 8, "{totals}");
}

#[test]
fn the_same_seed_gives_the_same_run_on_the_real_log() {
    for seed in 0..10 {
        assert_eq!(run(seed).hash, run(seed).hash, "seed {seed}");
    }
}

/// A replica that could not read again what it had just received took it for a snapshot of its own: it asked for the same
/// one for ever, and threw away what came.
#[test]
fn a_received_snapshot_that_could_not_be_read_is_received_anew() {
    assert_eq!(run(7_002_216).violation, None);
}

/// A write that never reached the disk held a trim. The log came back whole, and longer than the checker expected.
#[test]
fn a_lost_trim_loses_nothing() {
    for seed in [31_017_106, 31_103_520] {
        assert_eq!(run(seed).violation, None, "seed {seed}");
    }
}

/// The only voter of a slot lost its value after others had joined and learned it. The checker looked for a copy among
/// the voters of that slot alone.
#[test]
fn who_joined_later_holds_a_copy() {
    assert_eq!(run(31_051_106).violation, None);
}

/// A deposed leader stamped a batch below one of its successor's, whose messages it had dropped unread (D5). The monitor held it
/// to that one's clock.
#[test]
fn what_was_dropped_unread_sets_no_clock() {
    assert_eq!(run(41_017_102).violation, None);
}

/// A leader had the promise of one that was far ahead, and then gone for good. It waited for that prefix for two election
/// timeouts, where protocol.md §8 says one.
#[test]
fn a_leader_that_is_stuck_makes_way_in_time() {
    assert_eq!(run(41_143_066).violation, None);
}

/// The simulator put back a copy from when its replica was a quorum alone: nobody is asked who could refuse it.
#[test]
fn no_copy_is_put_back_that_needs_nobody() {
    assert_eq!(run(41_108_131).violation, None);
}
