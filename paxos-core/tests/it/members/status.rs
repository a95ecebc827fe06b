//! The membership information that a replica exposes.

use super::*;

/// A change as seen by the host and the operator.
#[test]
fn leader_reports_members_memberships_and_joiners() {
    let (mut bed, own) = leader();
    let numbers = |bed: &Bed| {
        let members = bed.replica.members();
        members.iter().map(|member| member.id.number()).collect::<Vec<_>>()
    };
    let froms = |bed: &Bed| {
        let memberships = bed.replica.memberships();
        memberships.iter().map(|(from, of)| (*from, of.epoch().number())).collect::<Vec<_>>()
    };
    assert_eq!((numbers(&bed), froms(&bed)), ((1..=6).collect(), vec![(Some(slot(1)), 1)]));
    change(&mut bed, Change::AddVoter(member(7))).unwrap();
    accept_from(&mut bed, own, &[2], 1, 1);
    assert_eq!(numbers(&bed), (1..=7).collect::<Vec<_>>());
    assert_eq!(froms(&bed), [(Some(slot(1)), 1), (Some(slot(9)), 2)]);
    accept_from(&mut bed, own, &[2], 2, 8);
    hold(&mut bed, &[2, 3], 8);
    let joining = bed.replica.status().joining;
    let of: Vec<_> = joining.iter().map(|of| (of.id, of.replaces, of.held)).collect();
    assert_eq!(of, [(id(7), None, Slot::ZERO)], "it has reported no progress yet");
}

/// A replica that was never a member is not sent Removed.
#[test]
fn unknown_replica_gets_no_reply() {
    let mut bed = Bed::new(1, 3);
    let heartbeat = bed.pulse_of_a_peer();
    bed.receive(id(9), heartbeat);
    assert_eq!((bed.take_sent().len(), bed.replica.counters().dropped_foreign), (0, 1));
}
