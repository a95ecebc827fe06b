//! A follower learns from the leader's vote: rules L6, L7 and R14 of docs/protocol.md.

use std::sync::Arc;
use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::membership::LeaseTerms;
use paxos_core::message::{Accept, Body, Confirmed, PromiseEntry, SlotState};
use paxos_core::output::Recipients;
use paxos_core::value::Value;

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, id, members, promise, slot, value,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Proposes a command that replica 2 forwarded.
fn propose_forwarded(harness: &mut Harness) {
    let proposed = harness.propose("forwarded");
    harness.replica.share_vote(proposed.slot, id(2));
    harness.drain();
}

fn shares_next_vote(harness: &mut Harness) -> bool {
    harness.take_sent();
    propose_forwarded(harness);
    harness.sync();
    harness.has_sent("Accepted")
}

/// Returns replica 2, whose heartbeat replica 1 has echoed.
fn follower(voters: u16) -> Harness {
    let mut harness = Harness::new(2, voters);
    harness.pass(HEARTBEAT);
    harness.hear(&[1], |_, _| {});
    harness
}

/// Returns a leader that shared its vote in slot 1, and then had a read confirmed.
fn leader_with_confirmed_read() -> (Harness, Ballot) {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2, 3]);
    assert!(shares_next_vote(&mut harness));

    harness.replica.read(harness.now).unwrap();
    harness.drain();
    harness.receive(id(3), Confirmed { ballot: own, round: 1 });
    (harness, own)
}

fn read_index(harness: &Harness) -> Option<u64> {
    harness.reads_ready.last().map(|(_, point)| point.number())
}

/// **L6** A leader may send a follower its own durable votes in the slots after its committed prefix.
/// It does so only while it may issue read indexes (R1), if none of the values is a membership, and if
/// one membership, without leases, is known to be in effect for those slots and the next.
#[test]
fn l6_leader_shares_its_open_votes_once_they_are_durable() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2, 3]);
    harness.propose("local");
    harness.sync();
    propose_forwarded(&mut harness);
    assert!(!harness.has_sent("Accepted"));

    harness.take_sent();
    harness.sync();
    assert_eq!(harness.sent, [(Recipients::One(id(2)), Body::Accepted(accepted(own, 1, 2)))]);
}

#[test]
fn no_vote_is_shared_where_the_next_membership_is_unknown() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2, 3]);

    for number in 1..=8 {
        assert_eq!(shares_next_vote(&mut harness), number < 8, "slot {number} of a window of 8");
    }
}

#[test]
fn no_vote_is_shared_with_leases() {
    let terms = LeaseTerms::new(HEARTBEAT * 4, 1000).unwrap();
    let mut harness = Harness::start(blank(1, &members(3, 8).with_lease(terms)), Config::default());
    harness.lead(&[2, 3]);

    assert!(!shares_next_vote(&mut harness));
}

#[test]
fn no_vote_is_shared_until_adopted_values_are_committed() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    let state = SlotState::Accepted(ballot(1, 2), value("adopted"));
    harness.receive(id(2), promise(own, 1, slot(0), vec![PromiseEntry { slot: slot(1), state }]));
    assert!(!shares_next_vote(&mut harness));

    harness.receive(id(2), accepted(own, 1, 1));
    assert!(shares_next_vote(&mut harness));
}

/// **L7** A follower commits the slot after its prefix if its own durable vote and the vote that a
/// leader sent it are both at that leader's ballot, are not for a membership, and are an accept quorum
/// of the slot's membership. The leader must have echoed a heartbeat of the follower's incarnation.
#[test]
fn l7_follower_commits_when_both_votes_are_durable() {
    let leader = ballot(1, 1);
    let mut harness = follower(3);
    harness.receive(id(1), accepted(leader, 1, 1));
    harness.receive(id(1), accept(leader, 1, &["a", "b"], 0));
    assert_eq!(harness.committed(), slot(0), "its own vote is not durable");

    harness.sync();
    assert_eq!(harness.applied, [(slot(1), value("a"))], "an Accept is not a vote");

    harness.receive(id(1), accepted(leader, 1, 2));
    assert_eq!(harness.committed(), slot(2));
}

#[test]
fn follower_learns_nothing_from_other_votes() {
    let leader = ballot(1, 1);
    let membership = Value::Membership(Arc::new(members(3, 8)));
    let cases = [
        ("two of five", follower(5), value("a"), 1, leader),
        ("another ballot", follower(3), value("a"), 1, ballot(2, 1)),
        ("not the leader's vote", follower(3), value("a"), 3, leader),
        ("a membership", follower(3), membership, 1, leader),
        ("an unchecked incarnation", Harness::new(2, 3), value("a"), 1, leader),
    ];

    for (case, mut harness, value, sender, voted_at) in cases {
        harness.receive(id(1), Accept { values: vec![value], ..accept(leader, 1, &[], 0) });
        harness.sync();
        assert!(harness.has_sent("Accepted"), "{case}");

        harness.receive(id(sender), accepted(voted_at, 1, 1));
        assert_eq!(harness.committed(), slot(0), "{case}");
    }
}

/// **R14** A round's read index is raised to the highest slot in which the leader had shared its vote
/// when the round started, and is issued only once the leader has committed it. A follower's slots are
/// left out as far as a heartbeat that it sent after that start shows no durable vote in or above them.
#[test]
fn r14_read_waits_for_the_slots_shared_before_its_round() {
    let (mut harness, own) = leader_with_confirmed_read();
    assert!(shares_next_vote(&mut harness));
    assert_eq!(read_index(&harness), None);

    harness.receive(id(3), accepted(own, 1, 1));
    assert_eq!(read_index(&harness), Some(1));
}

#[test]
fn reads_continue_while_no_follower_can_write() {
    let (mut harness, _) = leader_with_confirmed_read();
    harness.hear(&[2], |_, _| {});
    assert_eq!(read_index(&harness), None, "that heartbeat may be older than the read");

    harness.pass(HEARTBEAT);
    harness.hear(&[3], |_, _| {});
    assert_eq!(read_index(&harness), None, "replica 2 has the vote");

    harness.hear(&[2], |_, _| {});
    assert_eq!(read_index(&harness), Some(0));
}

#[test]
fn read_waits_for_a_follower_that_reports_the_vote() {
    let (mut harness, _) = leader_with_confirmed_read();
    harness.pass(HEARTBEAT);
    harness.hear(&[2], |_, heartbeat| heartbeat.durable = slot(1));

    assert_eq!(read_index(&harness), None);
}
