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
    committed: u64,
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
            committed: Slot::new(self.committed),
            durable: Slot::ZERO,
            held: Slot::ZERO,
            released: 0,
            priority: Priority::default(),
        };

        if Newest::record(&mut self.own, &heartbeat) {
            self.agreement.on_own_change();
        }
        (heartbeat, self.agreement.on_due(self.own.as_ref().expect("a heartbeat"), true))
    }

    fn receive(&mut self, (heartbeat, due): &(Heartbeat, Due)) {
        if *due != Due::Nothing {
            self.agreement.on_heartbeat(LIFE, heartbeat);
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
        if sender.agreement.is_complete()
            && sender.agreement.reach.epoch == receiver.agreement.reach.epoch
        {
            let standing = receiver.agreement.theirs.as_ref().filter(|_| receiver.agreement.stands);
            assert_eq!(
                standing.expect("a heartbeat").heartbeat.committed.number(),
                sender.committed
            );
        }
    }
    sent.iter().all(|(_, due)| *due == Due::Nothing)
}

fn settle(sides: &mut [Side; 2]) {
    assert!((0..8).any(|_| round(sides, [false; 2])), "the heartbeats never stop");
    assert!(sides.iter().all(|side| side.agreement.is_complete()));
}

#[test]
fn heartbeats_stop_after_any_pattern_of_losses_and_changes() {
    for pattern in 0..1_u32 << 15 {
        let mut sides = pair();
        round(&mut sides, [false; 2]);
        round(&mut sides, [false; 2]);
        for step in 0..5 {
            let bit = |place: u32| pattern >> (step * 3 + place) & 1 == 1;
            sides[0].committed ^= u64::from(bit(2));
            round(&mut sides, [bit(0), bit(1)]);
        }
        settle(&mut sides);
    }
}

#[test]
fn changed_heartbeat_is_repeated_until_it_arrives() {
    let mut sides = pair();
    settle(&mut sides);
    sides[0].committed = 1;
    assert!((0..10).all(|_| !round(&mut sides, [true, false])));

    round(&mut sides, [false; 2]);
    assert_eq!(
        sides[1].agreement.theirs.as_ref().expect("a heartbeat").heartbeat.committed,
        Slot::new(1)
    );
    settle(&mut sides);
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
