//! Promises that reach an established leader from the voters of a newly chosen membership.

use super::*;

/// A late promise may report that another leader got a different value chosen in a slot where this
/// leader proposed.
#[test]
fn p8_leader_steps_down_on_contradicting_late_promise() {
    for (chosen, role) in [(Value::Noop, Role::Leader), (value("x"), Role::Follower)] {
        let (mut harness, own) = leader();
        change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
        assert_eq!(harness.replica.counters().changes, 1);
        // No-ops fill the slots before the change takes effect.
        accept_from(&mut harness, own, &[2], 1, 1);
        let entry = PromiseEntry { slot: slot(8), state: SlotState::Chosen(chosen) };
        harness.receive(id(4), promise(own, 2, slot(1), vec![entry]));
        assert_eq!(harness.role(), role);
    }
}

/// The leader fetches the slots that a late promise reports as committed, and does not propose in
/// them.
#[test]
fn m2_a_late_promise_may_report_a_longer_prefix() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    accept_from(&mut harness, own, &[2], 2, 8);
    harness.take_sent();
    harness.receive(id(4), promise(own, 9, slot(10), Vec::new()));
    let refused = harness.replica.propose(vec![command("a")], LogClock::default(), harness.now);
    assert_eq!(refused.unwrap_err().reason, NotProposed::Busy);
    harness.pass(Config::default().heartbeat_interval);
    assert!(harness.has_sent("Fetch") && !harness.has_sent("Accept"));
    let values = vec![value("x"), value("y")];
    let (committed, trimmed) = (slot(10), Slot::ZERO);
    harness.receive(id(4), Fetched { first: slot(9), values, committed, trimmed });
    assert_eq!(
        (harness.role(), harness.committed()),
        (Role::Leader, slot(10)),
        "it was not preempted"
    );
    assert_eq!(harness.propose("a").slot, slot(11));
}

/// §8: the voter that reported the prefix is down, and no other replica has it.
#[test]
fn leader_unable_to_fetch_late_reported_prefix_steps_down_within_one_timeout() {
    let ((mut harness, own), config) = (leader(), Config::default());
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    accept_from(&mut harness, own, &[2], 2, 8);
    harness.receive(id(4), promise(own, 9, slot(10), Vec::new()));
    let since = harness.now;
    while harness.role() == Role::Leader {
        assert!(
            harness.now < since.after(config.election_timeout + config.election_jitter),
            "the leader never stepped down"
        );
        harness.pass(config.heartbeat_interval);
        harness.sync();
        harness.hear(&[2, 3, 5, 6], |_, _| {});
    }
    assert!(harness.now >= since.after(config.election_timeout), "there was time to fetch it");
}
