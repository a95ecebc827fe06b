//! Tests of the checks on lease grants.

use core::time::Duration;

use super::*;
use crate::ids::Time;
use crate::membership::{Change, LeaseTerms};
use crate::message::Confirmed;

const LEASE: Duration = Duration::from_millis(400);
const HELD: Ballot = ballot(1, 1);
const RIVAL: Ballot = ballot(2, 3);

impl World {
    /// Sends a message at local time `millis`.
    fn say(&mut self, replica: u16, body: impl Into<Body>, millis: u64) {
        let message = Message { origin: Self::origin(replica), body: body.into() };
        let at = Time::ZERO.after(Duration::from_millis(millis));
        self.check.keeps_grant(id(replica), &message, at);
    }
}

/// Returns a world in which replica 2 granted leader 1 a lease at the one-second mark.
fn granted() -> World {
    let terms = LeaseTerms::new(LEASE, 1000).unwrap();
    let first = Membership::voters_only((1..=3).map(id)).unwrap().with_lease(terms);
    let mut world = World::by(first);
    world.promise(&[1, 2], HELD);
    world.send(1, Prepare { ballot: HELD, from: slot(1) });
    world.say(2, Confirmed { ballot: HELD, round: 7 }, 1000);
    world.assert_no_violation();
    world
}

pub(super) fn promise(ballot: Ballot) -> Promise {
    let committed = Slot::ZERO;
    Promise { ballot, committed, from: slot(1), through: Slot::MAX, entries: Vec::new() }
}

fn heartbeat(released: u64) -> Heartbeat {
    Heartbeat {
        sequence: 1,
        echoes: Vec::new(),
        promised: None,
        leader: None,
        connectivity: Connectivity::Quorum,
        committed: Slot::ZERO,
        durable: Slot::ZERO,
        held: Slot::ZERO,
        released,
        priority: Priority::default(),
    }
}

#[test]
fn detects_violated_lease_grant() {
    let breaches: [fn(&mut World, u64); 5] = [
        |world, at| world.say(2, promise(RIVAL), at),
        |world, at| world.say(2, Prepare { ballot: ballot(2, 2), from: slot(1) }, at),
        |world, at| world.say(2, Confirmed { ballot: RIVAL, round: 1 }, at),
        // Grants are not persisted, so a restart forgets them.
        |world, at| {
            let recovered = Recovered { promised: Some(HELD), ..world.recovered(2, 2) };
            world.recover(2, &recovered);
            world.say(2, promise(RIVAL), at);
        },
        // After a restart it may confirm a leader that others elected, but the old grant still
        // applies.
        |world, at| {
            let recovered = Recovered { promised: Some(HELD), ..world.recovered(2, 2) };
            world.recover(2, &recovered);
            world.say(2, Confirmed { ballot: RIVAL, round: 1 }, at);
            world.assert_no_violation();
            world.say(2, promise(ballot(3, 3)), at);
        },
    ];

    for breach in breaches {
        let mut world = granted();
        breach(&mut world, 1399);
        world.assert_broken(Invariant::GrantsKept);

        // The grant expires.
        let mut world = granted();
        breach(&mut world, 1400);
        world.assert_no_violation();

        // The holder may release it, but releasing an earlier round is not enough.
        let mut world = granted();
        world.hear(2, 1, heartbeat(6));
        world.hear(2, 1, heartbeat(7));
        breach(&mut world, 1399);
        world.assert_no_violation();

        let mut world = granted();
        world.hear(2, 1, heartbeat(6));
        breach(&mut world, 1399);
        world.assert_broken(Invariant::GrantsKept);
    }

    let mut world = granted();
    world.say(2, Confirmed { ballot: HELD, round: 8 }, 1300);
    world.say(2, promise(ballot(3, 1)), 1301);
    world.say(2, promise(ballot(0, 3)), 1302);
    world.assert_no_violation();
    world.say(2, promise(RIVAL), 1600);
    world.assert_broken(Invariant::GrantsKept);
}

#[test]
fn restart_under_same_membership_keeps_grant() {
    let mut world = granted();
    // Restart so early that the lease wait is over and only the grant applies.
    world.check.start_lease_wait(id(2), Time::ZERO);
    world.say(2, promise(RIVAL), 1399);
    world.assert_broken(Invariant::GrantsKept);
}

#[test]
fn restart_under_shorter_lease_terms_ends_old_grant() {
    for starts in [false, true] {
        let world = granted();
        let shorter = LeaseTerms::new(LEASE / 4, 1000).unwrap();
        let next = world.check.newest().changed(Change::Leases(Some(shorter))).unwrap();
        let mut world = members::changed(world, &Arc::new(next));
        world.check.replica(id(2)).committed = slot(256);
        world.say(2, Confirmed { ballot: HELD, round: 8 }, 1100);

        if starts {
            world.check.replica(id(2)).began.0 = slot(256);
            world.check.start_lease_wait(id(2), Time::ZERO.after(Duration::from_millis(1150)));
        }

        world.say(2, promise(RIVAL), 1300);
        if starts {
            world.assert_no_violation();
        } else {
            world.assert_broken(Invariant::GrantsKept);
        }
    }
}

#[test]
fn detects_promise_during_lease_wait_after_restart() {
    let mut world = granted();
    world.check.start_lease_wait(id(3), Time::ZERO);
    world.say(3, promise(HELD), 400);
    world.assert_no_violation();
    world.say(3, promise(HELD), 399);
    world.assert_broken(Invariant::GrantsKept);
}
