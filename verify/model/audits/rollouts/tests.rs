//! One path through the model for each rule. Without that rule, the path breaks the promise.

use super::*;

const ALL: &[u16] = &[1, 2, 3];

fn ids(numbers: &[u16]) -> Vec<ReplicaId> {
    numbers.iter().copied().map(ReplicaId::new).collect()
}

fn command() -> Step {
    Step::Command(None)
}

/// These replicas apply the log, and only they get each other's digests.
fn exchange(senders: &[u16]) -> Step {
    Step::Exchange { senders: ids(senders), reach_all: false }
}

fn audit(running: &[u16]) -> Step {
    Step::Other(world::Step::Audit(ids(running), None))
}

fn audit_whose_notice_misses(id: u16, running: &[u16]) -> Step {
    Step::Other(world::Step::Audit(ids(running), Some(Fault::LostFrames(ReplicaId::new(id)))))
}

fn crash(id: u16, release: Release) -> Step {
    Step::Other(world::Step::Restart { id: ReplicaId::new(id), release, is_clean: false })
}

/// Takes the steps, and checks the promise after each, even where the searches would excuse a tie.
fn run(releases: [Release; 3], steps: &[Step]) -> Rollout {
    let mut rollout = Rollout::new(Bug::ReleasesDiffer, releases, NONE);
    for step in steps {
        rollout.take(step).expect("the step is possible");
        assert_eq!(rollout.contradiction, None, "after {step:?}");
    }
    assert!(rollout.keeps_promise(), "{:?} has left", rollout.shown);
    rollout
}

fn settles(rollout: &Rollout) -> bool {
    operator::settles(&mut rollout.world.clone(), &VOTERS)
}

#[test]
fn nothing_that_has_left_is_contradicted_in_random_walks() {
    assert_eq!((0..300).try_for_each(walk), Ok(()));
}

#[test]
fn promise_holds_in_all_worlds_of_two_steps() {
    assert!(search(Counts { steps: 2, ..PARTS[1].1 }).is_ok_and(|worlds| worlds > 500));
}

#[test]
fn end_of_a_rollout_releases_nothing_that_the_others_have_computed_otherwise() {
    let steps =
        [exchange(&[1, 2]), exchange(&[3]), crash(1, 1), crash(2, 1), command(), exchange(&[3])];
    assert_eq!(run([0, 0, 1], &steps).shown, [0, 0]);
}

#[test]
fn no_read_shows_a_disputed_slot_for_want_of_a_leader() {
    assert_eq!(run([0, 0, 1], &[exchange(&[2, 3]), exchange(&[1, 2])]).shown, [0, 0]);
}

#[test]
fn repaired_and_restarted_replicas_keep_what_they_answer() {
    // The second replica is repaired, and the third forgets that check.
    let begin = [audit(ALL), crash(3, 1), command(), exchange(&[2, 3])];
    let rollout = run([0, 1, 0], &begin);
    assert_eq!(rollout.shown, [0, 0], "a restarted replica counts only once it is verified");

    let rollout = run([0, 1, 0], &[&begin[..], &[audit(&[2, 3])]].concat());
    assert_eq!(rollout.shown, [0, 0, 1]);
    assert!(settles(&rollout), "the repair has passed its confirmation on");
}

#[test]
fn restarted_replica_streams_nothing_before_it_is_verified() {
    assert_eq!(run([0, 0, 1], &[exchange(&[3]), crash(3, 1), exchange(&[1, 2])]).shown, [0, 0]);
}

#[test]
fn majority_that_has_missed_a_confirmation_is_not_replaced() {
    let steps = [audit(ALL), command(), audit(ALL), audit_whose_notice_misses(3, &[2, 3])];
    for digests in [exchange(&[1, 3]), exchange(ALL)] {
        let rollout = run([0, 1, 0], &[&steps[..], &[command(), digests]].concat());
        assert_eq!(rollout.shown, [0; 4]);
    }
}

#[test]
fn restarted_majority_is_not_replaced_by_the_replica_that_it_has_outvoted() {
    // Only the third replica remembers the second confirmation.
    let confirmed = [audit(ALL), audit(ALL)];
    let steps = [command(), exchange(ALL), crash(1, 1), crash(2, 1)];
    assert_eq!(run([0, 0, 1], &[&confirmed[..], &steps].concat()).shown, [0, 0, 0]);
}

#[test]
fn outvoted_replica_loses_a_tie_of_three_states() {
    // The first replica leads, and so would win the tie.
    let steps = [exchange(ALL), command(), crash(2, 1), exchange(&[2]), audit(ALL)];
    let rollout = run([1, 0, 0], &steps);
    assert!(rollout.shown.starts_with(&[0, 0]) && settles(&rollout));
}

#[test]
fn suspended_replica_learns_that_it_is_outvoted() {
    let to_all = |id| Step::Exchange { senders: ids(&[id]), reach_all: true };
    let steps = [
        audit_whose_notice_misses(1, ALL),
        exchange(&[2, 3]),
        command(),
        audit_whose_notice_misses(2, &[2, 3]),
        exchange(&[1, 3]),
        to_all(2),
        crash(2, 1),
        to_all(3),
        audit_whose_notice_misses(1, &[1, 3]),
        Step::Command(Some(ReplicaId::new(3))),
    ];
    assert!(run([0, 0, 1], &steps).shown.len() > 1);
}

#[test]
fn voter_that_waits_for_a_copy_does_not_let_two_builds_answer() {
    let steps = [exchange(&[1]), exchange(&[2]), Step::Other(world::Step::Trim)];
    let rollout = run([0, 1, 0], &[&steps[..], &[exchange(&[1, 3]), exchange(&[2, 3])]].concat());
    assert_eq!(rollout.shown, [0]);
}

#[test]
fn replica_that_lost_the_last_digests_of_a_rollout_needs_no_audit() {
    let mut rollout = Rollout::new(Bug::None, [0, 0, 1], NONE);
    let steps = [exchange(&[1]), crash(3, 0), command(), exchange(&[1]), audit(&[2, 3])];
    for step in &steps {
        rollout.take(step).expect("the step is possible");
    }
    for side in rollout.sides.values_mut() {
        side.sent.clear();
    }
    assert!(rollout.needs_no_audit());
}
