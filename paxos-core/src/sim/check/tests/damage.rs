//! Tests of the checks for disks that fail or lose data.

use std::io;

use super::*;
use crate::port::StorageError;
use crate::sim::env::disk::FaultImpact;

fn io_error() -> StorageError {
    StorageError::Io { what: "cannot write".to_owned(), source: io::Error::other("injected") }
}

fn corrupt() -> StorageError {
    StorageError::Corrupt { what: "a record does not match its checksum".to_owned() }
}

#[test]
fn detects_storage_error_that_no_fault_explains() {
    let failing = |harm: Option<FaultImpact>, error: &StorageError| {
        let mut world = World::new();
        if let Some(harm) = harm {
            world.check.disk_fault_injected(id(1), harm);
        }
        world.check.storage_failed(id(1), error, true);
        world
    };
    failing(Some(FaultImpact::Passing), &io_error()).assert_no_violation();
    failing(Some(FaultImpact::Damage), &corrupt()).assert_no_violation();

    for (harm, error) in [
        (None, io_error()),
        (None, corrupt()),
        (Some(FaultImpact::Loss), corrupt()),
        (Some(FaultImpact::Damage), io_error()),
        (Some(FaultImpact::Damage), StorageError::NotFormatted { path: "d".into() }),
        (Some(FaultImpact::Passing), StorageError::Poisoned),
    ] {
        failing(harm, &error).assert_broken(Invariant::DamageNamed);
    }
}

#[test]
fn detects_log_that_returns_wrong_or_too_few_values() {
    let mut world = World::new();
    world.choose(1, slot(1));
    world.choose(2, slot(2));
    world.check.audited(id(1), slot(1), slot(2), &[value(1), value(2)]);
    world.assert_no_violation();
    world.check.audited(id(1), slot(1), slot(2), &[value(1)]);
    world.assert_broken(Invariant::ChosenStable);

    let mut world = World::new();
    world.choose(1, slot(1));
    world.check.loaded(id(1), slot(1), &[value(7)]);
    world.assert_broken(Invariant::DamageNamed);
}

/// With one of the two holders down, the other is in every remaining prepare quorum. Once it loses
/// the value too, a prepare quorum can miss it.
#[test]
fn detects_chosen_value_missing_from_a_prepare_quorum() {
    let mut world = World::new();
    world.choose(1, slot(1));
    world.check.disk_fault_injected(id(1), FaultImpact::Damage);
    world.check.storage_failed(id(1), &corrupt(), true);
    world.assert_no_violation();
    world.check.replica(id(2)).held = DurableState::default();
    world.check.require_stable("a test");
    world.assert_broken(Invariant::ChosenStable);
}

/// A reported loss is allowed only if a fault explains it and another copy exists.
#[test]
fn detects_unexplained_loss_and_loss_of_last_copy() {
    let lose = |struck: &[u16], losers: &[u16]| {
        let mut world = World::new();
        world.choose(1, slot(1));
        for replica in struck {
            world.check.disk_fault_injected(id(*replica), FaultImpact::Loss);
        }

        for loser in losers {
            let mut recovered = world.recovered(*loser, 2);
            recovered.promised = Some(ballot(1, 1));
            recovered.lost = vec![slot(1)];
            world.recover(*loser, &recovered);
        }
        world
    };

    lose(&[1], &[1]).assert_no_violation();
    lose(&[], &[1]).assert_broken(Invariant::DamageNamed);
    lose(&[1, 2], &[1, 2]).assert_broken(Invariant::ChosenStable);
}

#[test]
fn detects_each_kind_of_write_dropped_by_recovery() {
    let facts = [
        Write::Chosen { slot: slot(1), value: value(1) },
        Write::Peer { peer: id(3), incarnation: Incarnation::new(4, 4) },
        Write::Trimmed(Slot::ZERO.next()),
        Write::Refused { by: id(3), remembered: Incarnation::new(9, 9) },
    ];

    for fact in facts {
        let mut world = World::new();
        world.choose(1, slot(1));
        world.check.applied(id(3), slot(1), &value(1));
        world.check.replica(id(3)).snapshot = slot(1);
        world.write_durably(3, fact.clone());
        world.check.replica(id(3)).snapshot = Slot::ZERO;
        world.assert_no_violation();
        let recovered = world.recovered(3, 2);
        world.recover(3, &recovered);
        world.assert_broken(Invariant::RecoveryExact);
    }

    let mut world = World::new();
    world.choose_value(1, slot(1), &value_at(1, 50));

    let mut recovered = world.recovered(1, 2);
    recovered.promised = Some(ballot(1, 1));
    recovered.votes =
        vec![RecoveredVote { slot: slot(1), ballot: ballot(1, 1), value: value_at(1, 50) }];
    recovered.clock = LogClock::from_millis(49);
    world.recover(1, &recovered);
    world.assert_broken(Invariant::RecoveryExact);
}

#[test]
fn forgets_requires_faked_fsync_and_lost_data() {
    let mut world = World::new();
    world.choose(1, slot(1));

    let empty = world.recovered(1, 2);
    let whole = Recovered {
        promised: Some(ballot(1, 1)),
        votes: vec![RecoveredVote { slot: slot(1), ballot: ballot(1, 1), value: value(1) }],
        ..empty.clone()
    };
    assert!(!world.check.forgets(id(1), &empty), "it never faked an fsync");

    world.check.disk_fault_injected(id(1), FaultImpact::Amnesia);
    assert!(world.check.forgets(id(1), &empty));
    assert!(!world.check.forgets(id(1), &whole));

    let older = Recovered { incarnation: Incarnation::new(1, 5), ..whole.clone() };
    assert!(world.check.forgets(id(1), &older), "its incarnation record is lost");
    world.recover(1, &whole);
    assert!(!world.check.forgets(id(1), &empty), "it faked no fsync since");

    world.assert_no_violation();
    world.check.left_off(id(1));
    world.assert_no_violation();
}

/// Votes from an old copy do not count, and the original's promises stay in force.
#[test]
fn votes_of_rolled_back_directory_do_not_count() {
    let mut world = World::new();
    for peer in [1, 3] {
        assert!(!world.check.remembers(id(peer), id(2)));
        let incarnation = Incarnation::new(1, 0);
        world.write_durably(peer, Write::Peer { peer: id(2), incarnation });
    }

    assert!([1, 3].into_iter().all(|peer| world.check.remembers(id(peer), id(2))));
    let b = ballot(1, 1);
    world.promise(&[1, 2], b);
    world.submit(1, slot(1), b);
    world.check.rolled_back(id(2));

    let recovered = world.recovered(2, 1);
    world.recover(2, &recovered);
    world.accept(b, slot(1), &value(1));
    world.vote(1, slot(1), b, &value(1));
    world.vote(2, slot(1), b, &value(1));
    world.assert_no_violation();
    assert_eq!(world.check.chosen(slot(1)), None, "one vote does not choose");

    world.vote(3, slot(1), b, &value(1));
    assert_eq!(world.check.chosen(slot(1)), Some(&value(1)));
    world.assert_no_violation();
}

/// A replica fetches a lost value and crashes before recording it as committed. The checker must
/// not demand the lost vote.
#[test]
fn lost_vote_is_not_required_after_value_is_repaired() {
    let mut world = World::new();
    world.choose(1, slot(1));
    world.check.disk_fault_injected(id(2), FaultImpact::Loss);

    let promised = world.check.durable_promised(id(2));
    let damaged = Recovered { promised, lost: vec![slot(1)], ..world.recovered(2, 2) };
    world.recover(2, &damaged);

    let repaired =
        Recovered { promised, chosen: vec![(slot(1), value(1))], ..world.recovered(2, 3) };
    world.recover(2, &repaired);
    world.assert_no_violation();
}

#[test]
fn detects_vote_against_recorded_chosen_value() {
    let mut world = World::new();
    world.choose(1, slot(1));
    world.write_durably(3, Write::Chosen { slot: slot(1), value: value(1) });
    world.assert_no_violation();
    world.vote(3, slot(1), ballot(9, 1), &value(2));
    world.assert_broken(Invariant::ChosenStable);
}
