//! The membership information that a replica exposes.

use super::*;

/// A change as seen by the host and the operator.
#[test]
fn leader_reports_members_memberships_and_joiners() {
    let (mut harness, own) = leader();
    let numbers = |harness: &Harness| {
        let members = harness.replica.members();
        members.iter().map(|member| member.id.number()).collect::<Vec<_>>()
    };
    let froms = |harness: &Harness| {
        let memberships = harness.replica.memberships();
        memberships.iter().map(|(from, of)| (*from, of.epoch().number())).collect::<Vec<_>>()
    };
    assert_eq!((numbers(&harness), froms(&harness)), ((1..=6).collect(), vec![(Some(slot(1)), 1)]));
    change(&mut harness, Change::AddVoter(member(7))).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    assert_eq!(numbers(&harness), (1..=7).collect::<Vec<_>>());
    assert_eq!(froms(&harness), [(Some(slot(1)), 1), (Some(slot(9)), 2)]);
    accept_from(&mut harness, own, &[2], 2, 8);
    hold(&mut harness, &[2, 3], 8);
    let joining = harness.replica.status().joining;
    let of: Vec<_> = joining.iter().map(|of| (of.id, of.replaces, of.held)).collect();
    assert_eq!(of, [(id(7), None, Slot::ZERO)], "it has reported no progress yet");
}

/// A replica that was never a member is not sent Removed.
#[test]
fn unknown_replica_gets_no_reply() {
    let mut harness = Harness::new(1, 3);
    let heartbeat = harness.pulse_of_a_peer();
    harness.receive(id(9), heartbeat);
    assert_eq!((harness.take_sent().len(), harness.replica.counters().dropped_foreign), (0, 1));
}
