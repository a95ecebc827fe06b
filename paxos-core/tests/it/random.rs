//! Random simulation runs, and seeds that once failed. `SEEDS` sets the number of runs and
//! `FIRST_SEED` the first seed.

use std::env;

use paxos_core::sim::{Limits, Mark, Profile, Totals, run_seed};
use testkit::few_or_all;

fn from_env(name: &str, usual: u64) -> u64 {
    env::var(name).map_or(usual, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name} must be a number, got {text}"))
    })
}

#[test]
fn random_seeds_keep_all_invariants_and_cover_every_fault() {
    let first = from_env("FIRST_SEED", 0);
    let seeds = from_env("SEEDS", few_or_all(4, 500));
    let mut totals = Totals::default();
    for seed in first..first + seeds {
        let outcome = run_seed(seed, &Limits::default());
        totals.add(&outcome.totals);
        if let Some(violation) = outcome.violation {
            panic!(
                "seed {seed}: {violation}\n\
                 to replay it, run this test with FIRST_SEED={seed} SEEDS=1; \
                 `simulate --seed {seed} --trace` prints its events"
            );
        }
    }
    if seeds >= 500 {
        assert_eq!(totals.missing(), Vec::<String>::new(), "{totals}");
    }
}

/// Uses smaller clusters to get more membership changes. Only about one seed in four has any.
#[test]
fn r47_membership_changes_keep_invariants_under_faults() {
    let first = from_env("FIRST_SEED", 0);
    let seeds = from_env("SEEDS", few_or_all(2, 200));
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

/// A replica had received a complete, durable snapshot when another peer's late reply said that it
/// had none. The simulated host then abandoned the install and never accepted that snapshot again.
/// Real hosts were not affected.
#[test]
fn late_reply_does_not_discard_a_complete_snapshot() {
    let limits = Limits { leases: 1000, ..Limits::default() };
    assert_eq!(run_seed(20_068_780, &limits).violation, None);
}

/// A replica was a prepare quorum by itself in the first membership. After its removal it was
/// wiped, restarted with the first membership, and served a quorum read from an empty log. No
/// protocol can prevent this (protocol.md §11), so the simulator must not wipe such a disk.
#[test]
fn replica_that_was_a_quorum_by_itself_is_not_wiped() {
    let limits = Limits { leases: 1000, ..Limits::default() };
    assert_eq!(run_seed(20_124_372, &limits).violation, None);
}

/// A voter missed the latest membership changes and kept fetching from the members that it knew,
/// all of which were permanently down. See
/// `regressions::fetch_prefers_live_later_members_to_silent_known_ones`.
#[test]
fn voter_that_missed_changes_catches_up_from_unknown_members() {
    let limits = Limits { leases: 1000, ..Limits::default() };
    assert_eq!(run_seed(20_144_480, &limits).violation, None);
}

/// A voter granted a lease, restarted, and confirmed a new leader that the others had elected. R9
/// allows this, because it only forbids taking part in the election. `Check` wrongly enforced the
/// forgotten grant.
#[test]
fn restarted_grantor_may_confirm_a_new_leader() {
    let limits = Limits { profile: Profile::Directed, ..Limits::default() };
    assert_eq!(run_seed(8_119_532, &limits).violation, None);
}

/// A wiped replica was refused, but had not yet recorded the refusal when a snapshot transfer
/// completed. The simulator treated it as still running.
#[test]
fn halting_replica_installs_no_snapshot() {
    let limits = Limits { profile: Profile::Directed, ..Limits::default() };
    assert_eq!(run_seed(8_114_264, &limits).violation, None);
}

#[test]
fn clusters_of_six_to_nine_keep_all_invariants() {
    let limits = Limits { replicas_min: 6, ..Limits::default() };
    for seed in 0..few_or_all(1, 20) {
        let outcome = run_seed(seed, &limits);
        assert_eq!(outcome.violation, None, "seed {seed} with 6 to 9 replicas");
    }
}

#[test]
fn the_same_seed_gives_the_same_run_to_the_last_event() {
    for seed in 0..few_or_all(1, 20) {
        let (one, two) = (run_seed(seed, &Limits::default()), run_seed(seed, &Limits::default()));
        assert_eq!(one.hash, two.hash, "seed {seed}");
        assert_eq!(one.totals, two.totals, "seed {seed}");
        let other = run_seed(seed + 1, &Limits::default());
        assert_ne!(one.hash, other.hash, "seeds {seed} and {}", seed + 1);
    }
}

#[test]
fn tracing_does_not_change_the_run() {
    let limits = Limits { trace_capacity: Some(100), ..Limits::default() };
    let (silent, told) = (run_seed(3, &Limits::default()), run_seed(3, &limits));
    assert_eq!(silent.hash, told.hash);
    assert_eq!(silent.trace.records().len(), 0);
    assert_eq!(told.trace.to_string().lines().count(), 100);
}

/// A leader saw a slot chosen beyond a gap, and was re-elected by a voter that had lost its vote in
/// that slot. Knowing the chosen value resolves the lost vote (P5), but the monitor had discarded
/// that knowledge.
#[test]
fn value_seen_chosen_in_earlier_leadership_resolves_a_lost_vote() {
    let limits = Limits { profile: Profile::Storm, leases: 500, ..Limits::default() };
    assert_eq!(run_seed(1446, &limits).violation, None);
}

/// An outbid leader was sent the chosen value by a peer's new incarnation before any heartbeat from
/// it, and dropped the message (D7). The monitor treated the value as learned and reported a P8 or
/// V1 violation.
#[test]
fn monitor_ignores_chosen_value_that_the_leader_dropped() {
    let limits = Limits { profile: Profile::Storm, leases: 500, ..Limits::default() };
    for seed in [2148, 4118] {
        assert_eq!(run_seed(seed, &limits).violation, None);
    }
}

/// Asserts that `seeds` pass with the default limits, which `simulate` also uses.
fn assert_pass(seeds: &[u64]) {
    for seed in seeds {
        assert_eq!(run_seed(*seed, &Limits::default()).violation, None, "seed {seed}");
    }
}

/// While a leader was paused, another leader got a slot chosen. The first leader dropped that
/// message along with the incarnation that sent it (D5), and proposed in the slot. The monitor
/// compared its batch clock with the value chosen there, although V1 covers only earlier slots.
#[test]
fn batch_clock_is_compared_only_with_earlier_slots() {
    assert_pass(&[95_653]);
}

/// An observer promised a candidate that never won and then disappeared. Leaders do not step down
/// for an observer's promise, and the observer followed no leader below it, so it stayed without a
/// leader.
#[test]
fn an_observer_follows_a_leader_below_its_promise() {
    assert_pass(&[30_478_470, 30_760_997, 30_924_968]);
}

/// A voter lost a vote, cast it again at the same ballot (X2), and was elected. The monitor treated
/// the second vote as a duplicate and still considered the vote lost.
#[test]
fn recast_vote_is_no_longer_lost() {
    assert_pass(&[30_202_650, 30_588_486]);
}

/// A candidate dropped a promise from a voter's old incarnation because it had seen the new one.
/// That incarnation was not yet on its disk, so the monitor expected it to use the promise.
#[test]
fn promise_from_old_incarnation_may_be_dropped() {
    assert_pass(&[30_007_603, 30_132_050]);
}

/// A candidate had lost its own vote, and one other voter formed a prepare quorum without it (P5).
/// The monitor expected it to use a third promise, which was still waiting for its sender's
/// incarnation to be recorded.
#[test]
fn lost_vote_is_irrelevant_if_others_form_a_quorum() {
    assert_pass(&[30_613_061]);
}

/// A candidate dropped a promise from a replica that it did not yet know as a voter, but the
/// monitor counted it.
#[test]
fn a_promise_of_an_unknown_voter_may_be_dropped() {
    assert_pass(&[30_754_175]);
}

/// The simulated host deleted a received snapshot image after taking a newer snapshot, and then
/// tried to install it.
#[test]
fn superseded_image_is_not_installed() {
    assert_pass(&[30_585_156, 30_687_864, 30_762_483]);
}

/// The healed part of the cluster finished within one election timeout. A replica outside it still
/// considered itself connected and campaigned, as E3 allows.
#[test]
fn recently_partitioned_replica_may_campaign_once() {
    assert_pass(&[30_782_895]);
}

/// A leader resumed from a pause and proposed, while its successor's messages were still waiting
/// for that incarnation to be recorded (D5). The monitor treated those messages as processed.
#[test]
fn monitor_ignores_messages_waiting_for_incarnation_record() {
    assert_pass(&[40_021_074]);
}

/// An observer restarted with a membership of which no member was left. The new leader dropped its
/// requests, because it had no heartbeat of the new incarnation (D7).
#[test]
fn restarted_replica_sends_heartbeats_to_the_unknown_member_that_it_fetches_from() {
    assert_eq!(run_seed(106_092_506, &Limits::default()).violation, None);
}

/// The simulator starts no new member while a wiped replica may run. That replica stopped for good
/// during a restart, after the last value was chosen, and two new members were never started.
#[test]
fn newcomers_start_after_a_wiped_replica_fails_to_restart() {
    assert_pass(&[890_067_625]);
}
