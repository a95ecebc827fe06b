use paxos_core::ids::{Priority, Slot};
use paxos_core::message::Connectivity;

use super::*;

const LIFE: Incarnation = Incarnation::from_bits(1);

/// A replica with one peer.
#[derive(Default)]
struct Side {
    agreement: Agreement,
    own: Option<Newest>,
    sequence: u64,
    /// Stands for any field but the slots.
    released: u64,
    committed: Slot,
    has_open_vote: bool,
    /// Whether the peer's release lacks moves.
    has_old_peer: bool,
    handled: Option<(Incarnation, u64)>,
}

fn reach(epoch: Option<u64>, nanos: u64) -> Reach {
    Reach { epoch, alive: Some((LIFE, Time::from_nanos(nanos))), ..Reach::default() }
}

impl Side {
    fn tick(&mut self) -> (Heartbeat, Due) {
        self.sequence += 1;
        let heartbeat = Heartbeat {
            sequence: self.sequence,
            echoes: Vec::new(),
            promised: None,
            leader: None,
            connectivity: Connectivity::Quorum,
            committed: self.committed,
            durable: self.committed.plus(self.has_open_vote.into()),
            held: self.committed,
            released: self.released,
            priority: Priority::default(),
        };

        if Newest::record(&mut self.own, &heartbeat, !self.has_old_peer) {
            self.agreement.on_own_change();
        }
        (heartbeat, self.agreement.on_due(self.own.as_ref().expect("a heartbeat"), true))
    }

    fn is_complete(&self) -> bool {
        self.own.as_ref().is_some_and(|own| self.agreement.is_complete(own))
    }

    fn theirs(&self) -> &Heartbeat {
        &self.agreement.theirs.as_ref().expect("a heartbeat").heartbeat
    }

    fn receive(&mut self, (heartbeat, due): &(Heartbeat, Due)) {
        if *due != Due::Nothing {
            self.agreement.on_heartbeat(LIFE, heartbeat);
            self.committed = self.committed.max(heartbeat.committed);
            self.handled = self.handled.max(Some((LIFE, heartbeat.sequence)));
        }
        if let (Due::HeartbeatAndOffer(offer), Some(own)) = (due, &self.own) {
            self.agreement.on_offer(LIFE, *offer, self.handled, own);
        }
    }
}

fn pair() -> [Side; 2] {
    let mut sides = [Side::default(), Side::default()];
    for side in &mut sides {
        side.agreement.on_reach(reach(Some(9), 0));
    }
    sides
}

/// Runs one heartbeat interval, and returns whether nothing was sent.
fn round([one, other]: &mut [Side; 2], lost: [bool; 2]) -> bool {
    let sent = [one.tick(), other.tick()];
    for (receiver, place) in [(&mut *other, 0), (&mut *one, 1)] {
        if !lost[place] {
            receiver.receive(&sent[place]);
        }
    }

    for (sender, receiver) in [(&*one, &*other), (&*other, &*one)] {
        if sender.agreement.is_standing()
            && sender.agreement.reach.epoch == receiver.agreement.reach.epoch
        {
            assert!(receiver.agreement.stands);
            assert_eq!(receiver.theirs().released, sender.released);
        }
    }
    sent.iter().all(|(_, due)| *due == Due::Nothing)
}

fn settle(sides: &mut [Side; 2]) {
    assert!((0..8).any(|_| round(sides, [false; 2])), "the heartbeats never stop");
    assert!(sides.iter().all(Side::is_complete));
    for (side, peer) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
        assert_eq!([side.committed, side.theirs().held], [peer.committed; 2]);
    }
}

#[test]
fn heartbeats_stop_after_any_pattern_of_losses_and_changes() {
    for pattern in 0..1_u32 << 15 {
        let mut sides = pair();
        round(&mut sides, [false; 2]);
        round(&mut sides, [false; 2]);
        for step in 0..5 {
            let bit = |place: u32| pattern >> (step * 3 + place) & 1 == 1;
            sides[0].released ^= u64::from(bit(2));
            round(&mut sides, [bit(0), bit(1)]);
        }
        settle(&mut sides);
    }
}

#[test]
fn changed_heartbeat_is_repeated_until_it_arrives() {
    let mut sides = pair();
    settle(&mut sides);
    sides[0].released = 1;
    assert!((0..10).all(|_| !round(&mut sides, [true, false])));

    round(&mut sides, [false; 2]);
    assert_eq!(sides[1].theirs().released, 1);
    settle(&mut sides);
}

/// **Z14** A heartbeat *moves* if only its slots change, and it has no vote above its committed
/// prefix. For Z3 and Z4 it is then the same heartbeat, provided that every running peer implements
/// this rule. A replica sends it once. It then repeats it, with offers, to each peer that has not
/// reported that prefix as durable.
#[test]
fn z14_both_sides_learn_the_slots_after_any_pattern_of_losses_and_writes() {
    for pattern in 0..1_u32 << 15 {
        let mut sides = pair();
        settle(&mut sides);
        for step in 0..3 {
            let bit = |place: u32| pattern >> (step * 5 + place) & 1 == 1;
            sides[0].committed = sides[0].committed.plus(bit(2).into());
            // The Commit may arrive.
            if bit(3) {
                sides[1].committed = sides[0].committed;
            }
            sides[1].has_open_vote = bit(4);
            round(&mut sides, [bit(0), bit(1)]);
        }
        sides[1].has_open_vote = false;
        settle(&mut sides);
    }
}

#[test]
fn only_a_move_among_new_releases_takes_one_heartbeat() {
    for (has_open_vote, has_old_peer) in [(false, false), (true, false), (false, true)] {
        let mut sides = pair();
        settle(&mut sides);
        sides[0].has_open_vote = has_open_vote;
        sides[0].has_old_peer = has_old_peer;
        for side in &mut sides {
            side.committed = Slot::FIRST;
        }

        assert!(!round(&mut sides, [false; 2]));
        assert_eq!(round(&mut sides, [false; 2]), !has_open_vote && !has_old_peer);
        settle(&mut sides);
    }
}

#[test]
fn heartbeat_is_renewed_until_its_epoch_ends_and_once_more() {
    let mut sides = pair();
    settle(&mut sides);

    let agreement = &mut sides[0].agreement;
    assert_eq!(agreement.on_reach(reach(Some(9), 5)), Some((LIFE, Time::from_nanos(5))));
    assert_eq!(agreement.on_reach(reach(Some(10), 6)), Some((LIFE, Time::from_nanos(6))));
    assert_eq!(agreement.on_reach(reach(Some(10), 7)), None);
    // The peer is still in the old epoch, so no offer counts.
    assert!((0..8).all(|_| !round(&mut sides, [false; 2])));
    sides[1].agreement.on_reach(reach(Some(10), 7));
    settle(&mut sides);
}

#[test]
fn absent_peer_gets_no_heartbeats_until_it_sends_one() {
    let [mut one, mut other] = pair();
    (0..3).for_each(|_| drop(one.tick()));
    one.agreement.on_absent(9, 3, one.own.as_ref().expect("a heartbeat"));
    assert_eq!(one.tick().1, Due::Nothing);
    one.receive(&other.tick());
    assert_ne!(one.tick().1, Due::Nothing);
}

#[test]
fn plain_node_always_gets_heartbeats() {
    let mut side = Side::default();
    side.agreement.on_reach(Reach { is_plain_node: true, ..Reach::default() });
    assert!((0..10).all(|_| side.tick().1 == Due::Heartbeat));
}
