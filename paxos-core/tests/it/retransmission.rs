//! A leader retransmits lost Accepts, but not those that are only recent or queued.

use paxos_core::config::Config;
use paxos_core::message::Body;
use paxos_core::output::Recipients;

use crate::support::harness::{Harness, accepted, id};

/// Advances by one interval, and returns the first slot of each Accept retransmitted to replica 2.
fn tick(harness: &mut Harness) -> Vec<u64> {
    harness.take_sent();
    harness.pass(Config::default().retransmit_interval);
    harness.hear(&[2], |_, _| {});
    let sent = harness.take_sent().into_iter().filter(|(to, _)| *to == Recipients::One(id(2)));
    let first = |(_, body)| if let Body::Accept(accept) = body { Some(accept.first) } else { None };
    sent.filter_map(first).map(paxos_core::ids::Slot::number).collect()
}

/// Returns the number of the first tick that retransmits, counted from one.
fn ticks_until_retransmission(harness: &mut Harness) -> Option<usize> {
    (1..=20).find(|_| !tick(harness).is_empty())
}

#[test]
fn slot_proposed_after_an_idle_tick_waits_a_whole_interval() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    for _ in 0..3 {
        assert_eq!(tick(&mut harness), [0; 0]);
    }
    harness.propose("a");
    harness.sync();
    assert_eq!(ticks_until_retransmission(&mut harness), Some(2));
}

/// **F5** An Accept is retransmitted to a voter only if the voter has accepted a later slot, or its
/// highest accepted slot has not advanced for an interval. That wait grows by one interval for each
/// 256 KiB outstanding for the voter, by at most eight.
#[test]
fn f5_a_voter_that_works_through_its_queue_gets_no_retransmission() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    for text in ["a", "b", "c", "d", "e", "f"] {
        harness.propose(text);
    }
    harness.sync();
    for slot in 1..=5 {
        harness.receive(id(2), accepted(own, slot, slot));
        assert_eq!(tick(&mut harness), [0; 0], "after the vote in slot {slot}");
    }
    assert_eq!(tick(&mut harness), [6], "the votes stopped");
}

#[test]
fn f5_a_skipped_slot_is_retransmitted_while_later_votes_arrive() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    for text in ["a", "b", "c", "d"] {
        harness.propose(text);
    }
    harness.sync();
    harness.receive(id(2), accepted(own, 2, 2));
    assert_eq!(tick(&mut harness), [0; 0]);
    harness.receive(id(2), accepted(own, 3, 3));
    assert_eq!(tick(&mut harness), [1]);
    harness.receive(id(2), accepted(own, 1, 1));
    assert!(!harness.has_sent("Accept"), "slot 4 may still be queued");
}

#[test]
fn f5_outstanding_bytes_extend_the_wait_up_to_a_limit() {
    for (values, ticks) in [(1, 3), (3, 5), (8, 10)] {
        let mut harness = Harness::new(1, 3);
        harness.lead(&[2]);
        for _ in 0..values {
            harness.propose(&"a".repeat(300 << 10));
        }
        harness.sync();
        assert_eq!(ticks_until_retransmission(&mut harness), Some(ticks), "{values} values");
    }
}
