//! Tests that the checker detects reads and leases without a quorum of replies.

use core::time::Duration;

use super::grants::promise;
use super::*;
use crate::ids::Time;
use crate::membership::LeaseTerms;
use crate::message::{Confirmed, Refused, Survey, Surveyed};

const OWN: Ballot = ballot(2, 1);

impl World {
    fn assert_founded(&self, stands: bool) {
        if stands {
            self.assert_no_violation();
        } else {
            self.assert_broken(Invariant::ReadsFounded);
        }
    }
}

#[test]
fn detects_read_index_without_fresh_round() {
    let read = ReadTicket::new(1);
    for (ballot, round, stands) in [(OWN, 2, true), (OWN, 1, false), (ballot(1, 1), 2, false)] {
        let mut world = World::new();
        world.hear(1, 3, promise(OWN));
        world.check.sent_confirm(id(1), 1, Slot::ZERO, Time::ZERO);
        world.check.read_asked(id(1), ReadKind::Led, read);
        world.hear(1, 2, Confirmed { ballot, round });
        world.check.point_is_answered(id(1), ReadKind::Led, read, Slot::ZERO);
        world.assert_founded(stands);
    }

    for (boot, round, stands) in [(1, 2, true), (1, 1, false), (0, 2, false)] {
        let mut world = World::new();
        world.send(1, Survey { round: 1 });
        world.check.read_asked(id(1), ReadKind::Quorum, read);
        let asker = Incarnation::new(boot, 0);
        world.hear(1, 2, Surveyed { asker, round, committed: Slot::ZERO, highest: Slot::ZERO });
        world.check.point_is_answered(id(1), ReadKind::Quorum, read, Slot::ZERO);
        world.assert_founded(stands);
    }
}

#[test]
fn detects_read_index_before_complete_promises() {
    for (through, stands) in [(Slot::MAX, true), (slot(1), false)] {
        let mut world = World::new();
        world.hear(1, 2, Promise { through, ..promise(OWN) });
        world.check.point_is_promised(id(1), Slot::ZERO);
        world.assert_founded(stands);
    }
}

#[test]
fn detects_overlong_or_ungranted_lease() {
    let terms = LeaseTerms::new(Duration::from_millis(400), 1000).unwrap();
    for (round, lasts, stands) in [
        (2, terms.leader_duration(), true),
        (1, terms.leader_duration(), false),
        (2, terms.duration(), false),
    ] {
        let mut world =
            World::by(Membership::voters_only((1..=3).map(id)).unwrap().with_lease(terms));
        world.check.sent_confirm(id(1), 2, Slot::ZERO, Time::ZERO);
        world.hear(1, 2, Confirmed { ballot: OWN, round });
        world.check.lease_is_granted(id(1), Slot::ZERO, Time::ZERO.after(lasts));
        world.assert_founded(stands);
    }
}

#[test]
fn detects_message_from_refused_incarnation() {
    let mut world = World::new();
    let incarnation = Incarnation::new(1, 0);
    world.write_durably(1, Write::Peer { peer: id(2), incarnation });
    world.hear(1, 2, Refused { refused: incarnation, remembered: Incarnation::new(2, 0) });
    world.assert_no_violation();
    world.send(1, Survey { round: 1 });
    world.assert_broken(Invariant::RefusedStops);
}
