//! Promises that reach an established leader from the voters of a newly chosen membership.

use super::*;

/// A late promise may report that another leader got a different value chosen in a slot where this
/// leader proposed.
#[test]
fn p8_leader_steps_down_on_contradicting_late_promise() {
    for (chosen, role) in [(Value::Noop, Role::Leader), (value("x"), Role::Follower)] {
        let (mut bed, own) = leader();
        change(&mut bed, set(&[1, 4, 5], &[2, 3])).unwrap();
        assert_eq!(bed.replica.counters().changes, 1);
        // No-ops fill the slots before the change takes effect.
        accept_from(&mut bed, own, &[2], 1, 1);
        let entry = PromiseEntry { slot: slot(8), state: SlotState::Chosen(chosen) };
        bed.receive(id(4), promise(own, 2, slot(1), vec![entry]));
        assert_eq!(bed.role(), role);
    }
}

/// The leader fetches the slots that a late promise reports as committed, and does not propose in
/// them.
#[test]
fn m2_a_late_promise_may_report_a_longer_prefix() {
    let (mut bed, own) = leader();
    change(&mut bed, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut bed, own, &[2], 1, 1);
    accept_from(&mut bed, own, &[2], 2, 8);
    bed.take_sent();
    bed.receive(id(4), promise(own, 9, slot(10), Vec::new()));
    let refused = bed.replica.propose(vec![command("a")], LogClock::default(), bed.now);
    assert_eq!(refused.unwrap_err().reason, NotProposed::Busy);
    bed.pass(Config::default().heartbeat_interval);
    assert!(bed.has_sent("Fetch") && !bed.has_sent("Accept"));
    let values = vec![value("x"), value("y")];
    let (committed, trimmed) = (slot(10), Slot::ZERO);
    bed.receive(id(4), Fetched { first: slot(9), values, committed, trimmed });
    assert_eq!((bed.role(), bed.committed()), (Role::Leader, slot(10)), "it was not preempted");
    assert_eq!(bed.propose("a").slot, slot(11));
}

/// §8: the voter that reported the prefix is down, and no other replica has it.
#[test]
fn leader_unable_to_fetch_late_reported_prefix_steps_down_within_one_timeout() {
    let ((mut bed, own), config) = (leader(), Config::default());
    change(&mut bed, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut bed, own, &[2], 1, 1);
    accept_from(&mut bed, own, &[2], 2, 8);
    bed.receive(id(4), promise(own, 9, slot(10), Vec::new()));
    let since = bed.now;
    while bed.role() == Role::Leader {
        assert!(
            bed.now < since.after(config.election_timeout + config.election_jitter),
            "the leader never stepped down"
        );
        bed.pass(config.heartbeat_interval);
        bed.sync();
        bed.hear(&[2, 3, 5, 6], |_, _| {});
    }
    assert!(bed.now >= since.after(config.election_timeout), "there was time to fetch it");
}
