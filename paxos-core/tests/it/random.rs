//! Random runs. `SEEDS` sets how many, `FIRST_SEED` where they begin.

use std::env;

use paxos_core::sim::{Limits, Mark, Profile, Totals, run_seed};

fn from_env(name: &str, usual: u64) -> u64 {
    env::var(name).map_or(usual, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text}"))
    })
}

#[test]
fn no_seed_breaks_an_invariant_and_together_they_show_every_fault() {
    let (first, seeds) = (from_env("FIRST_SEED", 0), from_env("SEEDS", 500));
    let mut totals = Totals::default();
    for seed in first..first + seeds {
        let outcome = run_seed(seed, &Limits::default());
        totals.add(&outcome.totals);
        if let Some(violation) = outcome.violation {
            panic!(
                "seed {seed}: {violation}\n\
                 replay: cargo run --release --example simulate -- --seed {seed} --trace"
            );
        }
    }
    if seeds >= 500 {
        assert_eq!(totals.missing(), Vec::<String>::new(), "{totals}");
    }
}

/// Fewer places and more changes than elsewhere: a seed in four has changes at all.
#[test]
fn r47_members_come_and_go_while_everything_else_goes_wrong() {
    let (first, seeds) = (from_env("FIRST_SEED", 0), from_env("SEEDS", 200));
    let mut totals = Totals::default();
    for profile in [Profile::Uniform, Profile::Swarm] {
        let limits = Limits { profile, replicas_max: 5, ..Limits::default() };
        for seed in first..first + seeds {
            let outcome = run_seed(seed, &limits);
            totals.add(&outcome.totals);
            if let Some(violation) = outcome.violation {
                panic!("seed {seed}: {violation}\nwith up to five replicas, {profile}");
            }
        }
    }
    if seeds >= 200 {
        let met = |mark| totals.marks.count(mark);
        let all = [
            Mark::MembershipGoverns,
            Mark::Promoted,
            Mark::RemovedTold,
            Mark::WindowFilled,
            Mark::LeaseMoved,
        ];
        for mark in all {
            assert!(met(mark) > 10, "{mark:?}: {totals}");
        }
        assert!(totals.removals > 10 && totals.changes > 100, "{totals}");
        assert!(totals.wipes > 10 && totals.refusals > 10, "{totals}");
    }
}

/// A replica had a snapshot whole and durable, and before it was installed another peer answered an earlier question: it had
/// no such snapshot. The simulated keeper took that for the end of it, and wanted one that it never took again. Hosts
/// never did so.
#[test]
fn a_late_answer_takes_no_whole_snapshot_away() {
    let limits = Limits { leases: 1000, ..Limits::default() };
    assert_eq!(run_seed(20_068_780, &limits).violation, None);
}

/// A cluster was founded with a replica that was a prepare quorum by itself. It was a member no longer when its disk was taken
/// away, began anew with the first members, and answered a quorum read out of nothing. No protocol prevents that
/// (protocol.md §11): such a disk is not taken away any more.
#[test]
fn whoever_was_a_quorum_alone_keeps_its_disk() {
    let limits = Limits { leases: 1000, ..Limits::default() };
    assert_eq!(run_seed(20_124_372, &limits).violation, None);
}

/// A voter missed the latest changes, and asked those whom it knew, who were down for good, for their logs, for ever
/// (`regressions::members_of_a_later_membership_are_asked_before_those_who_are_silent`).
#[test]
fn a_voter_that_missed_changes_comes_back_through_those_that_it_does_not_know() {
    let limits = Limits { leases: 1000, ..Limits::default() };
    assert_eq!(run_seed(20_144_480, &limits).violation, None);
}

/// A voter granted a lease, started again, and confirmed the next leader, whom others had elected. That is allowed:
/// R9 only has it elect nobody. `Check` asked it to keep to a grant that it had forgotten.
#[test]
fn a_voter_that_started_again_confirms_whom_others_elected() {
    let limits = Limits { profile: Profile::Directed, ..Limits::default() };
    assert_eq!(run_seed(8_119_532, &limits).violation, None);
}

/// A wiped replica was refused, and had not yet written that down when a snapshot for it was whole. The simulator took it
/// for one that runs.
#[test]
fn whoever_is_about_to_halt_installs_no_snapshot() {
    let limits = Limits { profile: Profile::Directed, ..Limits::default() };
    assert_eq!(run_seed(8_114_264, &limits).violation, None);
}

#[test]
fn six_to_nine_replicas_do_as_well() {
    let limits = Limits { replicas_min: 6, ..Limits::default() };
    for seed in 0..20 {
        let outcome = run_seed(seed, &limits);
        assert_eq!(outcome.violation, None, "seed {seed} with 6 to 9 replicas");
    }
}

#[test]
fn the_same_seed_gives_the_same_run_to_the_last_event() {
    for seed in 0..20 {
        let (one, two) = (run_seed(seed, &Limits::default()), run_seed(seed, &Limits::default()));
        assert_eq!(one.hash, two.hash, "seed {seed}");
        assert_eq!(one.totals, two.totals, "seed {seed}");
        let other = run_seed(seed + 1, &Limits::default());
        assert_ne!(one.hash, other.hash, "seeds {seed} and {}", seed + 1);
    }
}

#[test]
fn a_trace_tells_what_happened_and_does_not_change_it() {
    let limits = Limits { trace_capacity: Some(100), ..Limits::default() };
    let (silent, told) = (run_seed(3, &Limits::default()), run_seed(3, &limits));
    assert_eq!(silent.hash, told.hash);
    assert_eq!(silent.trace.records().len(), 0);
    assert_eq!(told.trace.to_string().lines().count(), 100);
}

/// A leader saw a slot chosen behind a gap, and was elected again by a voter that had lost its vote there. It knew the
/// value, which settles the doubt (P5); the monitor had forgotten that it knew.
#[test]
fn what_an_earlier_reign_saw_chosen_settles_a_doubt() {
    let limits = Limits { profile: Profile::Storm, leases: 500, ..Limits::default() };
    assert_eq!(run_seed(1446, &limits).violation, None);
}

/// A leader that was outbid was sent the chosen value by a new life of a peer, whose heartbeats it had not heard, and
/// dropped it (D7). The monitor took it for learned, and the leader for one that breaks P8, or V1.
#[test]
fn a_value_that_was_dropped_deposes_nobody() {
    let limits = Limits { profile: Profile::Storm, leases: 500, ..Limits::default() };
    for seed in [2148, 4118] {
        assert_eq!(run_seed(seed, &limits).violation, None);
    }
}

/// These seeds break nothing, as `simulate` runs them.
fn assert_pass(seeds: &[u64]) {
    for seed in seeds {
        assert_eq!(run_seed(*seed, &Limits::default()).violation, None, "seed {seed}");
    }
}

/// A leader stood still while another had a slot chosen, and dropped the news with the life that had sent it (D5). It
/// proposed in that slot, in vain. The monitor held its clock against what was chosen there; V1 is of the slots before.
#[test]
fn a_stamp_is_held_against_earlier_slots_alone() {
    assert_pass(&[95_653]);
}

/// An observer promised a candidate that never won and is gone. No leader makes way for an observer, and the observer
/// followed nobody below its promise: it had no leader for as long as that one reigned.
#[test]
fn an_observer_follows_a_leader_below_its_promise() {
    assert_pass(&[30_478_470, 30_760_997, 30_924_968]);
}

/// A voter lost a vote, cast it again at the same ballot (X2), and was elected. The monitor took the second vote for
/// a repetition, and the slot for doubted still.
#[test]
fn a_vote_that_is_cast_again_ends_the_doubt() {
    assert_pass(&[30_202_650, 30_588_486]);
}

/// A candidate dropped the promise of a voter's old life, as it had heard of the new one. Its disk had not yet, so the
/// monitor held it to that promise.
#[test]
fn a_promise_of_an_old_life_may_be_dropped() {
    assert_pass(&[30_007_603, 30_132_050]);
}

/// A candidate had lost its own vote, and one other voter was a prepare quorum without it (P5). The monitor held it to a
/// third promise, which still waited for its sender's life to be recorded.
#[test]
fn a_doubt_forbids_nothing_where_the_others_are_a_quorum() {
    assert_pass(&[30_613_061]);
}

/// A candidate dropped the promise of a replica that it did not know as a voter yet. The monitor counted it.
#[test]
fn a_promise_of_an_unknown_voter_may_be_dropped() {
    assert_pass(&[30_754_175]);
}

/// The simulator's host removed an image that it had received, having made a newer one, and then tried to install it.
#[test]
fn an_image_that_was_overtaken_is_not_installed() {
    assert_pass(&[30_585_156, 30_687_864, 30_762_483]);
}

/// The core was done within an election timeout of its healing. A replica outside took itself for connected still, and
/// campaigned, as E3 allows.
#[test]
fn who_was_cut_off_a_moment_ago_may_campaign_once() {
    assert_pass(&[30_782_895]);
}

/// A leader woke from a pause and proposed, while all that its successor had said waited for that one's new life to be on
/// record (D5). The monitor held it to what it had not looked at.
#[test]
fn what_waits_for_a_life_to_be_on_record_binds_nobody() {
    assert_pass(&[40_021_074]);
}
