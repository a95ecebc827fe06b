//! Notifying removed replicas: rule M11.

use super::*;

fn keyed(number: u16) -> Member {
    Member { keys: vec![[number as u8; 32]], ..member(number) }
}

fn left(number: u16) -> FormerMember {
    FormerMember { id: id(number), keys: keyed(number).keys }
}

/// **M11** A peer that proves possession of a key that belongs to a former member, and to no
/// current member, is notified of its removal and gets no link: everything that it sends is
/// ignored.
///
/// The transport is responsible for links. This test checks the notice, and that it is withheld
/// until the removed replica is no longer needed.
#[test]
fn m11_removal_notice_is_issued_once_replica_is_not_needed() {
    let voters = (1..=4).map(keyed).collect();
    let rule = QuorumRule::Majority;
    let first = Membership::new(Epoch::FIRST, voters, Vec::new(), rule, 8).unwrap();
    let mut harness = Harness::start(blank(1, &first), Config::default());
    let own = harness.lead(&[2, 3]);
    harness.sync();
    harness.hear(&[2, 3, 4], |_, _| {});
    change(&mut harness, Change::Remove(id(4))).unwrap();
    accept_from(&mut harness, own, &[2, 3], 1, 1);
    assert_eq!(harness.replica.membership().former(), [left(4)]);
    accept_from(&mut harness, own, &[2, 3], 2, 8);
    assert!(harness.replica.removal_notice().is_none(), "its slots may not be durable yet");
    for _ in 0..2 {
        hold(&mut harness, &[2, 3], 8);
    }
    let (former, message) = harness.replica.removal_notice().unwrap();
    assert_eq!(former, [left(4)]);
    let removed = Removed { epoch: Epoch::new(2), from: slot(9) };
    assert_eq!(message.body, Body::Removed(removed));
    assert_eq!(message.origin, harness.origin_of(id(1)));
}

#[test]
fn m11_recent_former_members_are_kept_unless_they_rejoin() {
    let mut membership = Membership::majority(vec![keyed(1), member(2)]).unwrap();
    let mut apply = |change| {
        membership = membership.changed(change).unwrap();
        membership.former().to_vec()
    };
    assert_eq!(apply(Change::Remove(id(2))), [], "it has no key to authenticate with");
    let last = FORMER_MAX as u16 + 5;
    for number in 3..=last {
        apply(Change::AddObserver(keyed(number)));
        apply(Change::Remove(id(number)));
    }
    let former = apply(Change::AddObserver(keyed(last - 1)));
    let remembered = (last + 1 - FORMER_MAX as u16..=last).filter(|number| *number != last - 1);
    assert_eq!(former, remembered.map(left).collect::<Vec<_>>());
    let former = apply(Change::Remove(id(last - 1)));
    assert_eq!(former.last(), Some(&left(last - 1)), "ordered by removal");
}
