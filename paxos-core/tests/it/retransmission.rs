//! A leader retransmits lost Accepts, but not those that are only recent or queued.

use paxos_core::config::Config;
use paxos_core::message::Body;
use paxos_core::output::Recipients;

use crate::bed::{Bed, accepted, id};

/// Advances by one interval, and returns the first slot of each Accept retransmitted to replica 2.
fn tick(bed: &mut Bed) -> Vec<u64> {
    bed.take_sent();
    bed.pass(Config::default().retransmit_interval);
    bed.hear(&[2], |_, _| {});
    let sent = bed.take_sent().into_iter().filter(|(to, _)| *to == Recipients::One(id(2)));
    let first = |(_, body)| if let Body::Accept(accept) = body { Some(accept.first) } else { None };
    sent.filter_map(first).map(paxos_core::ids::Slot::number).collect()
}

/// Returns the number of the first tick that retransmits, counted from one.
fn ticks_until_retransmission(bed: &mut Bed) -> Option<usize> {
    (1..=20).find(|_| !tick(bed).is_empty())
}

#[test]
fn slot_proposed_after_an_idle_tick_waits_a_whole_interval() {
    let mut bed = Bed::new(1, 3);
    bed.lead(&[2]);
    for _ in 0..3 {
        assert_eq!(tick(&mut bed), []);
    }
    bed.propose("a");
    bed.sync();
    assert_eq!(ticks_until_retransmission(&mut bed), Some(2));
}

/// **F5** An Accept is retransmitted to a voter only if the voter has accepted a later slot, or its
/// highest accepted slot has not advanced for an interval. That wait grows by one interval for each
/// 256 KiB outstanding for the voter, by at most eight.
#[test]
fn f5_a_voter_that_works_through_its_queue_gets_no_retransmission() {
    let mut bed = Bed::new(1, 3);
    let own = bed.lead(&[2]);
    for text in ["a", "b", "c", "d", "e", "f"] {
        bed.propose(text);
    }
    bed.sync();
    for slot in 1..=5 {
        bed.receive(id(2), accepted(own, slot, slot));
        assert_eq!(tick(&mut bed), [], "after the vote in slot {slot}");
    }
    assert_eq!(tick(&mut bed), [6], "the votes stopped");
}

#[test]
fn f5_a_skipped_slot_is_retransmitted_while_later_votes_arrive() {
    let mut bed = Bed::new(1, 3);
    let own = bed.lead(&[2]);
    for text in ["a", "b", "c", "d"] {
        bed.propose(text);
    }
    bed.sync();
    bed.receive(id(2), accepted(own, 2, 2));
    assert_eq!(tick(&mut bed), []);
    bed.receive(id(2), accepted(own, 3, 3));
    assert_eq!(tick(&mut bed), [1]);
    bed.receive(id(2), accepted(own, 1, 1));
    assert!(!bed.has_sent("Accept"), "slot 4 may still be queued");
}

#[test]
fn f5_outstanding_bytes_extend_the_wait_up_to_a_limit() {
    for (values, ticks) in [(1, 3), (3, 5), (8, 10)] {
        let mut bed = Bed::new(1, 3);
        bed.lead(&[2]);
        for _ in 0..values {
            bed.propose(&"a".repeat(300 << 10));
        }
        bed.sync();
        assert_eq!(ticks_until_retransmission(&mut bed), Some(ticks), "{values} values");
    }
}
