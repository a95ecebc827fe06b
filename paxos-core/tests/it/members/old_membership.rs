//! How long an old membership is needed: rule M6.

use super::*;

/// **M6** A membership is needed until all of its slots are chosen and an accept quorum of the next
/// membership has durably recorded that prefix. Until then its members remain peers and answer
/// requests. After that, those that left are notified of their removal and stop, and their messages
/// are ignored.
#[test]
fn m6_the_old_membership_is_needed_until_the_new_one_holds_its_slots() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 2, 4], &[])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    harness.receive(id(4), promise(own, 2, slot(1), Vec::new()));
    accept_from(&mut harness, own, &[2], 2, 8);
    hold(&mut harness, &[2, 3, 4, 5, 6], 7);
    hold(&mut harness, &[2, 3, 4, 5, 6], 7);
    assert!(is_peer(&harness, 3), "one slot is missing on their disks");
    harness.pass(Config::default().heartbeat_interval);
    harness.sync();
    harness.hear(&[3, 5, 6], |_, heartbeat| heartbeat.held = slot(8));
    hold(&mut harness, &[], 8);
    assert!(is_peer(&harness, 3), "departing voters do not count");
    hold(&mut harness, &[2], 8);
    hold(&mut harness, &[2], 8);
    assert!(!is_peer(&harness, 3) && is_peer(&harness, 4));
    harness.take_sent();
    let outbids = ballot(9, 3);
    harness.receive(id(3), Prepare { ballot: outbids, from: slot(1) });
    let told = Body::Removed(Removed { epoch: Epoch::new(2), from: slot(9) });
    assert_eq!(harness.take_sent(), [(Recipients::One(id(3)), told)]);
    assert_eq!(harness.replica.status().promised, Some(own));
}

/// The heartbeat's `held` is the durably recorded committed prefix, not the one in memory.
#[test]
fn m6_heartbeat_reports_only_the_durable_committed_prefix() {
    let mut harness = Harness::new(2, 3);
    let own = ballot(1, 1);
    let values = vec![value("a"), value("b")];
    harness.receive(id(1), Accept { ballot: own, committed: slot(2), first: slot(1), values });
    assert_eq!(harness.committed(), slot(2));
    let held = |harness: &mut Harness| {
        harness.take_sent();
        harness.pass(Config::default().heartbeat_interval);
        let beats =
            harness.sent_of(|b| if let Body::Heartbeat(h) = b { Some(h.held) } else { None });
        beats[0]
    };
    assert_eq!(held(&mut harness), Slot::ZERO);
    harness.sync();
    assert_eq!(held(&mut harness), slot(2));
    let writes = [Write::Committed(slot(2))];
    let mut harness =
        Harness::start(remembered(2, &first(&[1, 2, 3], &[]), &writes), Config::default());
    assert_eq!(held(&mut harness), slot(2), "an earlier incarnation's record counts");
}

#[test]
fn m6_removed_replica_halts_with_the_reason() {
    let mut harness = Harness::new(2, 3);
    let removed = Removed { epoch: Epoch::new(4), from: slot(70) };
    harness.receive(id(1), Removed { epoch: Epoch::FIRST, ..removed });
    assert_eq!(harness.halted, None, "it is a member of that epoch");
    harness.receive(id(1), removed);
    assert_eq!(harness.halted, Some(Halt::Removed { epoch: Epoch::new(4), from: slot(70) }));
}

/// A new incarnation must normally start with a heartbeat, but a removed replica is not sent
/// heartbeats.
#[test]
fn m6_removal_from_new_incarnation_needs_no_heartbeat() {
    let mut harness = Harness::new(2, 3);
    harness.hear(&[1], |_, heartbeat| heartbeat.durable = slot(9));
    harness.sync();
    let mut origin = harness.origin_of(id(1));
    origin.incarnation = Incarnation::new(2, 0);
    let removed = Removed { epoch: Epoch::new(4), from: slot(70) };
    harness.replica.handle_message(id(1), Message { origin, body: removed.into() }, harness.now);
    harness.drain();
    assert_eq!(harness.halted, Some(Halt::Removed { epoch: Epoch::new(4), from: slot(70) }));
}

/// The replica may have been removed, re-added and removed again. It is needed until the slots of
/// its latest membership are durable elsewhere.
#[test]
fn m6_removal_for_an_earlier_epoch_is_ignored() {
    let first = first(&[1, 2, 3], &[]);
    let mut harness = Harness::start(blank(3, &first), Config::default());
    let second = first.changed(Change::Remove(id(2))).unwrap();
    let third = second.changed(Change::Remove(id(3))).unwrap();
    let change = |membership: &Membership| vec![Value::Membership(Arc::new(membership.clone()))];
    let values = [change(&second), vec![Value::Noop; 7], change(&third)].concat();
    let own = ballot(1, 1);
    harness.receive(id(1), Accept { ballot: own, committed: slot(9), first: slot(1), values });
    harness.sync();
    assert_eq!(harness.replica.membership().epoch(), Epoch::new(3));
    let removed = Removed { epoch: Epoch::new(2), from: slot(9) };
    harness.receive(id(1), removed);
    assert_eq!(harness.halted, None, "that epoch has ended");
    harness.receive(id(1), Removed { epoch: Epoch::new(3), from: slot(17) });
    assert_eq!(harness.halted, Some(Halt::Removed { epoch: Epoch::new(3), from: slot(17) }));
}

/// A replica that can tell that it is no longer needed halts without a Removed message.
#[test]
fn m6_a_removed_replica_stops_when_others_hold_its_slots() {
    let mut harness = Harness::start(blank(3, &first(&[1, 2, 3], &[])), Config::default());
    let next = Arc::new(first(&[1, 2, 3], &[]).changed(Change::Remove(id(3))).unwrap());
    let values = [vec![Value::Membership(next)], vec![Value::Noop; 7]].concat();
    let own = ballot(1, 1);
    harness.receive(id(1), Accept { ballot: own, committed: slot(8), first: slot(1), values });
    harness.sync();
    hold(&mut harness, &[1], 8);
    hold(&mut harness, &[2], 7);
    hold(&mut harness, &[], 0);
    assert_eq!(harness.halted, None, "one of two is not an accept quorum");
    hold(&mut harness, &[2], 8);
    hold(&mut harness, &[], 0);
    assert_eq!(harness.halted, Some(Halt::Removed { epoch: Epoch::new(2), from: slot(9) }));
}
