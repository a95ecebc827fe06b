//! Tests of the checks on membership changes.

use super::*;
use crate::membership::{Change, Member};

fn with(change: Change) -> Arc<Membership> {
    let first = Membership::voters_only((1..=3).map(id)).unwrap();
    Arc::new(first.changed(change).unwrap())
}

/// Has replicas 1 and 2 choose `next` in slot 1 and no-ops up to slot 256.
fn world(next: &Arc<Membership>) -> World {
    changed(World::new(), next)
}

/// Does the same as [`world`], starting from an existing world.
pub(super) fn changed(mut world: World, next: &Arc<Membership>) -> World {
    let b = ballot(1, 1);
    world.promise(&[1, 2], b);
    for number in 1..=256 {
        let value = if number == 1 { Value::Membership(next.clone()) } else { Value::Noop };
        let at = slot(number);
        world.accept_at(b, at, &value, slot(number - 1));
        world.vote(1, at, b, &value);
        world.vote(2, at, b, &value);
    }

    world.assert_no_violation();
    assert_eq!(world.check.chosen_prefix(), slot(256));
    world
}

#[test]
fn votes_count_by_the_membership_of_their_slot() {
    let next = with(Change::Remove(id(2)));
    let mut world = world(&next);
    let b = ballot(1, 1);
    let at = slot(257);
    assert_eq!(world.check.governing(slot(256)).epoch(), Epoch::FIRST);
    assert_eq!(world.check.governing(at).epoch(), Epoch::new(2));

    world.promise(&[3], b);
    world.accept_at(b, at, &Value::Noop, slot(256));
    world.vote(1, at, b, &Value::Noop);
    world.vote(2, at, b, &Value::Noop);
    assert_eq!(world.check.chosen(at), None, "replica 2 does not vote there");

    world.vote(3, at, b, &Value::Noop);
    assert_eq!(world.check.chosen(at), Some(&Value::Noop));
    world.assert_no_violation();
}

#[test]
fn detects_proposal_in_new_epoch_with_only_old_promises() {
    let mut world = world(&with(Change::Remove(id(2))));
    // Replica 3 is a voter for this slot but has not promised.
    world.accept_at(ballot(1, 1), slot(257), &Value::Noop, slot(256));
    world.assert_broken(Invariant::SafeAt);
}

#[test]
fn detects_membership_record_that_contradicts_the_log() {
    let next = with(Change::Remove(id(2)));
    for (from, membership, holds) in [
        (257, next.clone(), true),
        (2, next.clone(), false),
        (257, with(Change::Remove(id(3))), false),
    ] {
        let mut world = world(&next);
        world.write_durably(2, Write::Governs { from: slot(from), membership });
        if holds {
            world.assert_no_violation();
        } else {
            world.assert_broken(Invariant::CommittedPrefix);
        }
    }
}

#[test]
fn detects_removal_of_needed_replica() {
    let next = with(Change::Remove(id(2)));
    let mut early = world(&next);
    early.write_durably(1, Write::Committed(slot(256)));
    early.check.removed(id(2), Epoch::new(2));
    early.assert_broken(Invariant::NoHalt);

    let mut member = world(&next);
    for number in [1, 3] {
        member.write_durably(number, Write::Committed(slot(256)));
    }

    member.check.removed(id(2), Epoch::new(2));
    member.assert_no_violation();
    member.check.removed(id(3), Epoch::new(2));
    member.assert_broken(Invariant::NoHalt);
}

/// One member of the next quorum is wiped before the other has caught up. Its peers know what it
/// held, and the other member is in every remaining quorum, so the removal is valid.
#[test]
fn prefix_recorded_before_wipe_counts_for_removal() {
    let next = with(Change::Remove(id(2)));
    let mut world = world(&next);
    world.write_durably(3, Write::Committed(slot(256)));
    world.check.wiped(id(3));
    world.write_durably(1, Write::Committed(slot(256)));
    world.check.removed(id(2), Epoch::new(2));
    world.assert_no_violation();
}

#[test]
fn void_membership_is_counted_and_has_no_effect() {
    let next = with(Change::AddObserver(Member::new(id(4))));
    let mut world = World::new();
    let b = ballot(1, 1);
    world.promise(&[1, 2], b);

    for (number, value) in [(1, &next), (2, &with(Change::Remove(id(3))))] {
        let value = Value::Membership(value.clone());
        world.accept_at(b, slot(number), &value, slot(number - 1));
        world.vote(1, slot(number), b, &value);
        world.vote(2, slot(number), b, &value);
    }

    world.assert_no_violation();
    assert_eq!(world.check.memberships(), (1, 1));
    assert_eq!(world.check.newest(), &next);
}
