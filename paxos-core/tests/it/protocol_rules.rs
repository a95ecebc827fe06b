//! The rules of docs/protocol.md, checked on a single replica.
//!
//! Each test quotes its rule verbatim. The workspace's `docs` tests compare the quotes with the
//! document.

use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, LogClock, Slot};
use paxos_core::message::{
    Body, Commit, Connectivity, Echo, Fetched, Heartbeat, Message, Prepare, Promise, PromiseEntry,
    Reject, SlotState,
};
use paxos_core::output::{NotProposed, Recipients, Role};
use paxos_core::quorum::{QuorumRule, QuorumSystem, VoterSet};
use paxos_core::replica::Replica;
use paxos_core::value::Value;

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, command, id, members, promise, remembered, slot,
    text, value, voters_under,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

fn entry(at: u64, state: SlotState) -> PromiseEntry {
    PromiseEntry { slot: slot(at), state }
}

fn voted(at: u64, round: u64, leader: u16, text: &str) -> PromiseEntry {
    entry(at, SlotState::Accepted(ballot(round, leader), value(text)))
}

// --- values and slots

/// **V1** A leader stamps a new batch with a clock at or above that of every batch in earlier
/// slots. It does so only when it knows all those values, either as chosen or as its own proposals.
#[test]
fn v1_new_batches_never_turn_the_clock_back() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    for (given, expected) in [(100, 100), (40, 100), (120, 120)] {
        let clock = LogClock::from_millis(given);
        harness.replica.propose(vec![command("a")], clock, harness.now).unwrap();
        harness.drain();
        let accepts = harness.accepts();
        let Value::Batch(batch) = &accepts.last().unwrap().values[0] else {
            panic!("expected a batch")
        };
        assert_eq!(batch.clock(), LogClock::from_millis(expected));
    }
}

/// **V2** A value is proposed in one slot only. A deposed leader never moves a value to another
/// slot, so a command whose slot was filled with another value is guaranteed never to be applied.
#[test]
fn v2_deposed_leader_never_moves_a_value() {
    let mut harness = Harness::new(1, 3);
    let first = harness.lead(&[2]);
    harness.propose("once");
    harness.sync();
    harness.receive(id(2), Reject { refused: first, promised: ballot(9, 3) });
    assert_eq!(harness.role(), Role::Follower);
    harness.take_sent();
    // The replica is re-elected, and slot 1 turns out to hold another value.
    let again = harness.campaign(&[2, 3]);
    harness.sync();
    let taken = vec![voted(1, 9, 3, "other")];
    harness.receive(id(3), promise(again, 1, Slot::ZERO, taken));
    let proposed: Vec<_> = harness.accepts().into_iter().flat_map(|accept| accept.values).collect();
    assert_eq!(proposed.iter().map(text).collect::<Vec<_>>(), ["other"]);
}

// --- quorums

/// **Q1** Every prepare quorum intersects every accept quorum, including when the number of voters
/// is even.
#[test]
fn q1_majority_quorums_intersect() {
    for voters in 1..=6 {
        let system = QuorumSystem::new(voters, QuorumRule::Majority).unwrap();
        for bits in 0..1_u32 << voters {
            let mut set = VoterSet::EMPTY;
            (0..voters).filter(|voter| bits & (1 << voter) != 0).for_each(|voter| {
                set.insert(voter);
            });
            let rest = VoterSet::first(voters).without(set);
            assert!(!(system.is_prepare_quorum(set) && system.is_accept_quorum(rest)));
        }
    }
}

/// **Q2** A voter is counted once per request: a duplicate Promise or Accepted adds nothing.
#[test]
fn q2_repeated_answers_add_nothing() {
    let mut harness = Harness::new(1, 5);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    for _ in 0..3 {
        harness.receive(id(2), promise(own, 1, Slot::ZERO, Vec::new()));
    }
    assert_eq!(harness.role(), Role::Candidate);
    harness.receive(id(3), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
    harness.propose("a");
    harness.sync();
    for _ in 0..3 {
        harness.receive(id(2), accepted(own, 1, 1));
    }
    assert_eq!(harness.committed(), Slot::ZERO);
    harness.receive(id(3), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1));
}

/// **Q3** No replica sends an Accept for a slot more than α above its own committed prefix.
#[test]
fn q3_window_bounds_what_is_in_flight() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    for number in 1..=8 {
        assert_eq!(harness.propose("a").slot, slot(number));
    }
    let refused = harness.replica.propose(vec![command("b")], LogClock::default(), harness.now);
    assert_eq!(refused.unwrap_err().reason, NotProposed::Busy);
    harness.sync();
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(harness.propose("b").slot, slot(9));
    // Adopted values wait for the window too.
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, Slot::ZERO, vec![voted(12, 1, 2, "far")]));
    let highest = harness
        .accepts()
        .iter()
        .map(|accept| accept.first.plus(accept.values.len() as u64 - 1))
        .max();
    assert_eq!(highest, Some(slot(8)));
}

// --- durability

/// **D1** A Promise is sent only after the promise and every vote that it reports are durable.
#[test]
fn d1_promise_waits_for_the_disk() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
    assert!(!harness.has_sent("Promise"), "neither the vote nor the promise is durable");
    harness.sync();
    assert_eq!(harness.promises()[0].entries, [voted(1, 1, 2, "a")]);
    assert!(harness.disk.contains(&Write::Promised(ballot(2, 3))));
}

/// **D2** An Accepted is sent only after the votes that it reports are durable.
#[test]
fn d2_accepted_waits_for_the_disk() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 0));
    assert!(!harness.has_sent("Accepted"));
    // A retransmission needs no new write, but its reply must still wait for the first one.
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 0));
    assert!(!harness.has_sent("Accepted"));
    harness.sync();
    let sent: Vec<_> = harness
        .sent_of(|body| if let Body::Accepted(accepted) = body { Some(*accepted) } else { None });
    assert_eq!(sent, [accepted(ballot(1, 2), 1, 2), accepted(ballot(1, 2), 1, 2)]);
}

/// **D3** A Prepare is sent only after its sender's own promise of the ballot is durable, so that
/// no ballot is used twice.
#[test]
fn d3_prepare_waits_for_the_disk() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    assert!(!harness.has_sent("Prepare"));
    harness.sync();
    assert!(harness.has_sent("Prepare"));
    // After a restart, the replica campaigns with a higher ballot.
    let membership = members(3, 8);
    let mut again = Harness::start(remembered(1, &membership, &harness.disk), Config::default());
    assert!(again.campaign(&[2, 3]) > own);
}

/// **D4** A replica counts its own promise and its own vote only after they are durable.
#[test]
fn d4_own_votes_wait_for_the_disk() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.receive(id(2), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Candidate, "its own promise is not durable");
    harness.sync();
    assert_eq!(harness.role(), Role::Leader);
    harness.propose("a");
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(harness.committed(), Slot::ZERO, "its own vote is not durable");
    harness.sync();
    assert_eq!(harness.committed(), slot(1));
}

/// **D5** A message from an incarnation of a peer is answered only after that incarnation is
/// durably recorded.
#[test]
fn d5_new_incarnation_is_recorded_before_it_is_answered() {
    let mut harness = Harness::new(1, 3);
    let mut origin = harness.origin_of(id(2));
    origin.incarnation = Incarnation::new(2, 5);
    let fetch = paxos_core::message::Fetch { from: slot(1), through: slot(1) };
    let prepare = Prepare { ballot: ballot(1, 2), from: slot(1) };
    for body in [Body::Fetch(fetch), Body::Prepare(prepare)] {
        harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
    }
    harness.drain();
    assert_eq!(harness.pending.len(), 1);
    assert!(harness.sent.is_empty(), "nothing is answered yet: {:?}", harness.sent);
    harness.sync();
    assert!(harness.disk.contains(&Write::Peer { peer: id(2), incarnation: origin.incarnation }));
    assert!(harness.has_sent("Promise"));
}

/// **D7** If a heartbeat was received from a peer's previous incarnation, messages from its next
/// incarnation are processed only from that incarnation's first heartbeat on, and only if that
/// heartbeat reports slots and a ballot at least as high as the previous incarnation reported as
/// durable.
#[test]
fn d7_incarnation_that_reports_less_than_the_previous_is_refused() {
    let (told, promised) = (slot(7), ballot(3, 2));
    let heard = |boot: u32, durable: Slot, promised| {
        let mut harness = Harness::new(1, 3);
        harness.hear(&[2], |_, heartbeat| heartbeat.durable = told);
        harness.receive(id(2), accepted(ballot(3, 2), 6, 6));
        let mut origin = harness.origin_of(id(2));
        origin.incarnation = Incarnation::new(boot, 0);
        harness.take_sent();
        let prepare = Prepare { ballot: ballot(5, 2), from: slot(1) };
        harness.replica.handle_message(
            id(2),
            Message { origin, body: prepare.into() },
            harness.now,
        );
        harness.drain();
        assert!(
            harness.sent.is_empty() && harness.pending.is_empty(),
            "it must wait for a heartbeat"
        );
        let heartbeat = Heartbeat { sequence: 1, durable, promised, ..harness.pulse_of_a_peer() };
        let message = Message { origin, body: heartbeat.into() };
        harness.replica.handle_message(id(2), message, harness.now);
        harness.drain();
        harness.sync();
        harness.replica.handle_message(
            id(2),
            Message { origin, body: prepare.into() },
            harness.now,
        );
        harness.drain();
        harness.sync();
        assert_ne!(harness.has_sent("Promise"), harness.has_sent("Refused"));
        harness.has_sent("Promise")
    };
    assert!(heard(2, told, Some(promised)));
    assert!(heard(9, slot(8), Some(ballot(4, 1))), "more may have been written");
    assert!(!heard(2, slot(6), Some(promised)), "a vote is missing");
    assert!(!heard(9, slot(6), Some(promised)), "more restarts do not help");
    assert!(!heard(2, told, Some(ballot(2, 3))), "a promise is missing");
    assert!(!heard(2, told, None), "every promise is missing");
}

/// **D6** A value is delivered to the state machine only after it is durable in this replica's own
/// log.
#[test]
fn d6_value_is_applied_only_once_durable() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 1));
    assert_eq!(harness.committed(), slot(1), "others hold it durably");
    assert!(harness.applied.is_empty(), "it is not durable locally");
    harness.sync();
    assert_eq!(harness.applied.len(), 1);
    // The same applies to fetched values.
    let values = vec![value("b")];
    harness.receive(
        id(2),
        Fetched { first: slot(2), values, committed: slot(2), trimmed: Slot::ZERO },
    );
    assert_eq!((harness.committed(), harness.applied.len()), (slot(2), 1));
    harness.sync();
    assert_eq!(harness.applied.len(), 2);
}

// --- the acceptor

/// **A1** A promise never decreases. On a Prepare at or above its promise, an acceptor raises its
/// promise to that ballot, unless a lease makes it wait (R6, R9). On a lower one it replies with
/// Reject.
#[test]
fn a1_promise_never_goes_back() {
    let mut harness = Harness::new(1, 3);
    for round in [3, 3, 5] {
        harness.receive(id(2), Prepare { ballot: ballot(round, 2), from: slot(1) });
        harness.sync();
        assert_eq!(harness.promises().last().unwrap().ballot, ballot(round, 2));
    }
    harness.receive(id(3), Prepare { ballot: ballot(4, 3), from: slot(1) });
    let reject = Reject { refused: ballot(4, 3), promised: ballot(5, 2) };
    assert_eq!(harness.sent.last(), Some(&(Recipients::One(id(3)), reject.into())));
    assert_eq!(harness.replica.status().promised, Some(ballot(5, 2)));
}

/// **A2** An acceptor accepts a proposal at or above its promise, and raises its promise to that
/// ballot. On a lower one it replies with Reject.
#[test]
fn a2_accept_respects_and_raises_the_promise() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(4, 2), 1, &["a"], 0));
    assert_eq!(harness.replica.status().promised, Some(ballot(4, 2)));
    harness.sync();
    harness.receive(id(3), accept(ballot(3, 3), 2, &["b"], 0));
    let reject = Reject { refused: ballot(3, 3), promised: ballot(4, 2) };
    assert_eq!(harness.sent.last(), Some(&(Recipients::One(id(3)), reject.into())));
    harness.sync();
    assert!(
        !harness
            .disk
            .iter()
            .any(|write| matches!(write, Write::Accepted { slot, .. } if slot.number() == 2))
    );
}

/// **A3** An acceptor holds at most one value per ballot and slot.
#[test]
fn a3_second_value_at_one_ballot_is_a_violation() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    harness.receive(id(2), accept(ballot(1, 2), 1, &["b"], 0));
    assert!(harness.halted.is_some(), "two values at one ballot must halt the replica");
}

/// **A4** A promise reports the acceptor's committed prefix and everything above it that the
/// acceptor has accepted or knows to be chosen. A slot is omitted only if the acceptor never
/// accepted a value in it.
#[test]
fn a4_promise_reports_prefix_and_every_vote_above_it() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b", "c"], 0));
    harness.receive(id(2), accept(ballot(1, 2), 6, &["f"], 1));
    harness.sync();
    harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
    harness.sync();
    let page = harness.promises().pop().unwrap();
    assert_eq!((page.committed, page.through), (slot(1), Slot::MAX));
    let named: Vec<_> = page.entries.iter().map(|entry| entry.slot.number()).collect();
    assert_eq!(named, [2, 3, 6]);
}

/// **A5** An acceptor does not vote in a slot that it has committed. It replies with the chosen
/// value.
#[test]
fn a5_committed_slot_is_answered_with_its_value() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 1));
    harness.sync();
    harness.take_sent();
    harness.receive(id(3), accept(ballot(2, 3), 1, &["a"], 0));
    harness.sync();
    assert!(!harness.has_sent("Accepted"));
    let fetched =
        harness.sent_of(|body| if let Body::Fetched(f) = body { Some(f.clone()) } else { None });
    assert_eq!(fetched[0].values.iter().map(text).collect::<Vec<_>>(), ["a"]);
}

/// **A6** An acceptor does not vote in a slot more than twice the window above its committed
/// prefix.
#[test]
fn a6_far_votes_are_refused() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 16, &["a", "b"], 0));
    harness.sync();
    let votes: Vec<_> =
        harness.disk.iter().filter(|write| matches!(write, Write::Accepted { .. })).collect();
    assert_eq!(votes.len(), 1, "slot 16 is within twice the window of 8, slot 17 is not");
    assert_eq!(harness.replica.counters().dropped_beyond_window, 1);
}

// --- the proposer

/// **P1** A promise counts only when its pages cover every slot from the candidate's first slot to
/// the end.
#[test]
fn p1_promise_counts_when_it_is_whole() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.take_sent();
    let page = |from: u64, through: Slot, entries| Promise {
        ballot: own,
        committed: Slot::ZERO,
        from: slot(from),
        through,
        entries,
    };
    harness.receive(id(2), page(4, Slot::MAX, Vec::new()));
    assert_eq!(harness.role(), Role::Candidate, "slots 1 to 3 are not covered");
    harness.receive(id(2), page(1, slot(2), vec![voted(2, 1, 2, "b")]));
    assert_eq!(harness.role(), Role::Candidate);
    let asked = Prepare { ballot: own, from: slot(3) };
    assert_eq!(harness.take_sent(), [(Recipients::One(id(2)), asked.into())]);
    harness.receive(id(2), page(3, Slot::MAX, Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
    let proposed: Vec<_> = harness.accepts().into_iter().flat_map(|accept| accept.values).collect();
    assert_eq!(proposed.iter().map(text).collect::<Vec<_>>(), ["no-op", "b"]);
}

/// **P2** In each slot above the highest reported committed prefix, up to the highest reported
/// slot, a new leader proposes the chosen value if one was reported, otherwise the value accepted
/// at the highest ballot, otherwise a no-op.
#[test]
fn p2_new_leader_adopts_chosen_or_highest_vote_and_fills_gaps() {
    let mut harness = Harness::new(1, 5);
    harness.receive(id(4), accept(ballot(2, 4), 1, &["own low", "own high"], 0));
    harness.sync();
    harness.receive(id(4), accept(ballot(5, 4), 2, &["own high"], 0));
    harness.sync();
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    let second = vec![voted(1, 3, 5, "higher"), voted(2, 4, 5, "lower"), voted(6, 1, 5, "six")];
    let third = vec![voted(1, 1, 2, "lowest"), entry(4, SlotState::Chosen(value("chosen")))];
    harness.receive(id(2), promise(own, 1, Slot::ZERO, second));
    harness.receive(id(3), promise(own, 1, Slot::ZERO, third));
    assert_eq!(harness.role(), Role::Leader);
    let accepts = harness.accepts();
    assert_eq!((accepts.len(), accepts[0].first, accepts[0].ballot), (1, slot(1), own));
    let proposed: Vec<_> = accepts[0].values.iter().map(text).collect();
    assert_eq!(proposed, ["higher", "own high", "no-op", "chosen", "no-op", "six"]);
}

/// **P3** A new leader proposes nothing in a slot at or below a reported committed prefix: it
/// fetches those values.
#[test]
fn p3_reported_prefix_is_fetched() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, slot(3), vec![voted(4, 1, 2, "four")]));
    assert_eq!(harness.role(), Role::Leader);
    assert_eq!(harness.accepts()[0].first, slot(4));
    harness.pass(HEARTBEAT);
    assert!(harness.has_sent("Fetch"));
    let values = ["a", "b", "c"].map(value).into();
    let fetched = Fetched { first: slot(1), values, committed: slot(3), trimmed: Slot::ZERO };
    harness.receive(id(2), fetched);
    assert_eq!(harness.committed(), slot(3));
    let lowest = harness.accepts().iter().map(|accept| accept.first).min();
    assert_eq!(lowest, Some(slot(4)));
}

/// **P4** A new leader assigns new commands only to slots above every reported slot.
#[test]
fn p4_new_commands_go_above_all_reported_slots() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, slot(2), vec![voted(5, 1, 2, "five")]));
    let early = harness.replica.propose(vec![command("new")], LogClock::default(), harness.now);
    assert_eq!(early.unwrap_err().reason, NotProposed::Busy, "the reported prefix is missing");
    let values = vec![value("a"), value("b")];
    harness.receive(
        id(2),
        Fetched { first: slot(1), values, committed: slot(2), trimmed: Slot::ZERO },
    );
    assert_eq!(harness.propose("new").slot, slot(6));
}

/// **P5** If an acceptor reports a slot as Unknown up to a ballot, its promise covers that slot
/// only if some acceptor reported the chosen value or a vote at or above that ballot. Otherwise the
/// other acceptors must form a prepare quorum for the slot.
#[test]
fn p5_unknown_slot_needs_other_promises() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    let lost = vec![entry(2, SlotState::Unknown(ballot(1, 2)))];
    harness.receive(id(2), promise(own, 1, Slot::ZERO, lost));
    assert_eq!(harness.role(), Role::Candidate, "replica 2 has not covered slot 2");
    harness.receive(id(3), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
}

/// **P6** A leader proposes at most one value per ballot and slot.
#[test]
fn p6_retransmissions_carry_the_same_value() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    let slots: Vec<_> = ["a", "b", "c"].map(|text| harness.propose(text).slot).into();
    assert_eq!(slots, [slot(1), slot(2), slot(3)]);
    harness.sync();
    for _ in 0..3 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], |_, _| {});
    }
    for accept in harness.accepts() {
        for (offset, value) in accept.values.iter().enumerate() {
            let expected = ["a", "b", "c"][accept.first.number() as usize - 1 + offset];
            assert_eq!((accept.ballot, text(value).as_str()), (own, expected));
        }
    }
    assert!(harness.accepts().len() > 3, "unaccepted slots are retransmitted");
}

/// **P7** A replica that promises a ballot above its own immediately stops leading and campaigning.
#[test]
fn p7_higher_promise_ends_leadership_and_campaign() {
    for lead in [false, true] {
        let mut harness = Harness::new(1, 3);
        let own = if lead { harness.lead(&[2]) } else { harness.campaign(&[2]) };
        let higher = ballot(own.round() + 1, 3);
        harness.receive(id(3), Prepare { ballot: higher, from: slot(1) });
        assert_eq!(harness.role(), Role::Follower);
        harness.sync();
        assert_eq!(harness.replica.status().promised, Some(higher));
    }
}

/// **P8** A leader that learns of a chosen value that differs from its own proposal in that slot
/// stops leading before it sends anything else.
#[test]
fn p8_deposed_leader_sends_no_watermark() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    harness.propose("mine");
    harness.sync();
    harness.take_sent();
    let values = vec![value("theirs")];
    harness.receive(
        id(3),
        Fetched { first: slot(1), values, committed: slot(1), trimmed: Slot::ZERO },
    );
    assert_eq!((harness.role(), harness.committed()), (Role::Follower, slot(1)));
    harness.sync();
    for (_, body) in harness.take_sent() {
        assert!(!matches!(body, Body::Commit(Commit { ballot, .. }) if ballot == own));
        assert!(!matches!(body, Body::Heartbeat(heartbeat) if heartbeat.leader == Some(own)));
    }
    assert!(harness.disk.contains(&Write::Chosen { slot: slot(1), value: value("theirs") }));
}

// --- the learner

/// **L1** A value is chosen when an accept quorum of voters has sent Accepted for its exact slot and
/// ballot.
#[test]
fn l1_vote_counts_only_for_its_exact_slot_and_ballot() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    harness.propose("a");
    harness.sync();
    harness.receive(id(2), accepted(ballot(own.round() - 1, 1), 1, 1));
    harness.receive(id(2), accepted(own, 2, 9));
    assert_eq!(harness.committed(), Slot::ZERO);
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1));
}

/// **L2** The committed prefix is contiguous and never shrinks.
#[test]
fn l2_prefix_is_contiguous() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    for text in ["a", "b", "c"] {
        harness.propose(text);
    }
    harness.sync();
    harness.receive(id(2), accepted(own, 3, 3));
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1));
    harness.receive(id(2), accepted(own, 2, 2));
    assert_eq!(harness.committed(), slot(3));
    harness.receive(id(3), Commit { ballot: ballot(9, 3), committed: slot(1) });
    assert_eq!(harness.committed(), slot(3));
}

/// **L3** From a watermark (ballot, committed), a replica concludes that the value it accepted in a
/// slot at or below committed is chosen only if it accepted that value at exactly the watermark's
/// ballot.
#[test]
fn l3_watermark_counts_at_its_own_ballot() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["old"], 0));
    harness.sync();
    harness.receive(id(3), Commit { ballot: ballot(2, 3), committed: slot(1) });
    assert_eq!(harness.committed(), Slot::ZERO, "a vote at ballot 1.2 may not be chosen");
    harness.receive(id(3), accept(ballot(2, 3), 1, &["new"], 0));
    assert_eq!(harness.committed(), slot(1));
    harness.sync();
    assert_eq!(harness.applied.iter().map(|(_, value)| text(value)).collect::<Vec<_>>(), ["new"]);
    // Only a ballot's leader may send Commit for it.
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    harness.receive(id(3), Commit { ballot: ballot(1, 2), committed: slot(1) });
    assert_eq!(harness.committed(), Slot::ZERO);
}

/// **L4** If a watermark does not determine a slot's value, the value is fetched.
#[test]
fn l4_missing_values_are_fetched() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(2) });
    harness.sync();
    harness.pass(HEARTBEAT);
    let asked = paxos_core::message::Fetch { from: slot(1), through: slot(2) };
    assert!(harness.sent.contains(&(Recipients::One(id(2)), asked.into())));
    let values = vec![value("a"), value("b")];
    harness.receive(
        id(2),
        Fetched { first: slot(1), values, committed: slot(2), trimmed: Slot::ZERO },
    );
    harness.sync();
    assert_eq!(harness.committed(), slot(2));
    assert!(harness.disk.contains(&Write::Chosen { slot: slot(2), value: value("b") }));
}

/// **L5** Values are applied in slot order, and each slot once per incarnation of the state
/// machine.
#[test]
fn l5_applied_in_order_and_once() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 2, &["b"], 2));
    assert!(harness.applied.is_empty());
    for _ in 0..2 {
        harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 2));
        harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 2));
    }
    harness.sync();
    let applied: Vec<_> =
        harness.applied.iter().map(|(at, value)| (at.number(), text(value))).collect();
    assert_eq!(applied, [(1, "a".to_owned()), (2, "b".to_owned())]);
}

// --- elections

/// **E1** A peer is connected if it has echoed a heartbeat that was sent within the last election
/// timeout.
#[test]
fn e1_peer_is_connected_only_by_a_recent_echo() {
    let mut harness = Harness::new(1, 3);
    harness.pass(HEARTBEAT);
    harness.hear(&[2, 3], |peer, heartbeat| {
        if peer == 3 {
            heartbeat.echoes.clear();
        }
    });
    assert_eq!(
        harness.replica.status().connected_peers,
        [id(2)],
        "replica 3 does not hear this one"
    );
    // An echo addressed to another incarnation does not count.
    harness.hear(&[3], |_, heartbeat| {
        let echo = heartbeat.echoes[0];
        heartbeat.echoes = vec![Echo { incarnation: Incarnation::new(9, 9), ..echo }];
    });
    assert_eq!(harness.replica.status().connected_peers, [id(2)]);
    harness.pass(Config::default().election_timeout + HEARTBEAT);
    assert!(harness.replica.status().connected_peers.is_empty(), "the echo is stale");
}

/// **E2** A replica is quorum-connected if it and its connected peers include both a prepare quorum
/// and an accept quorum of every membership in effect for an open slot.
#[test]
fn e2_connectivity_requires_prepare_and_accept_quorums() {
    let membership = voters_under(4, QuorumRule::Counts { prepare: 3, accept: 2 });
    let mut harness = Harness::start(blank(1, &membership), Config::default());
    harness.pass(HEARTBEAT);
    harness.hear(&[2], |_, _| {});
    assert_eq!(harness.replica.status().connectivity, Connectivity::Partial);
    harness.hear(&[3], |_, _| {});
    assert_eq!(harness.replica.status().connectivity, Connectivity::Quorum);

    // A grid of two rows, {1, 2, 3} and {4, 5, 6}: a full row prepares, a full column accepts.
    let grid = QuorumRule::grid(2, 3).unwrap();
    let membership = voters_under(6, grid);
    for (connected, expected) in [
        (&[2, 3][..], Connectivity::Partial),
        (&[4], Connectivity::Partial),
        (&[3, 4, 5], Connectivity::Partial),
        (&[2, 3, 4], Connectivity::Quorum),
        (&[2, 3, 5], Connectivity::Quorum),
        (&[4, 5, 6], Connectivity::Quorum),
    ] {
        let mut harness = Harness::start(blank(1, &membership), Config::default());
        harness.pass(HEARTBEAT);
        harness.hear(connected, |_, _| {});
        assert_eq!(harness.replica.status().connectivity, expected, "{connected:?}");
    }
}

/// **E3** A replica campaigns only if it is quorum-connected and, within the last election timeout,
/// has heard of no quorum-connected leader, either from that leader or from a connected peer that
/// vouches for it.
#[test]
fn e3_campaigns_only_if_connected_and_no_leader_is_reported() {
    let quiet = |peers: &[u16], leader: fn(u16) -> Option<(u64, u16)>| {
        let mut harness = Harness::new(1, 3);
        for _ in 0..40 {
            harness.pass(HEARTBEAT);
            harness.hear(peers, |peer, heartbeat| {
                heartbeat.connectivity = Connectivity::Quorum;
                heartbeat.leader = leader(peer).map(|(round, leader)| ballot(round, leader));
            });
            if harness.role() != Role::Follower {
                return false;
            }
        }
        true
    };
    assert!(quiet(&[], |_| None), "not connected");
    assert!(quiet(&[2, 3], |peer| (peer == 2).then_some((1, 2))), "a leader is reachable");
    assert!(quiet(&[3], |_| Some((1, 2))), "replica 3 hears the leader");
    assert!(!quiet(&[2, 3], |_| None), "there is no leader");
    assert!(!quiet(&[3], |_| Some((1, 1))), "the reported leader is this replica");
}

/// **E4** A leader steps down if it is not quorum-connected, or if its oldest write has waited for
/// its disk longer than `disk_stall`. A replica whose disk has stalled that long does not campaign.
#[test]
fn e4_leader_steps_down_when_disconnected_or_disk_stalls() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    for _ in 0..8 {
        harness.pass(HEARTBEAT);
    }
    assert_eq!(harness.role(), Role::Follower, "no peer answers");
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    harness.propose("stuck");
    for step in 1..=21 {
        assert_eq!(harness.role(), Role::Leader, "step {step}");
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], |_, _| {});
    }
    assert_eq!(harness.role(), Role::Follower, "the disk is stalled");
}

/// **E5** A replica that detects that it was paused restarts its election timer and does not
/// campaign. This does not apply to a replica without peers, which has no leader to disturb.
#[test]
fn e5_paused_replica_does_not_campaign() {
    let mut harness = Harness::new(1, 1);
    harness.sync();
    harness.pass(Duration::ZERO);
    harness.sync();
    assert_eq!(harness.role(), Role::Leader, "a single voter is a quorum");
    let mut harness = Harness::new(1, 3);
    harness.pass(HEARTBEAT);
    harness.now = harness.now.after(Duration::from_secs(5));
    harness.hear(&[2, 3], |_, _| {});
    harness.pass(Duration::ZERO);
    assert_eq!(harness.role(), Role::Follower);
    assert_eq!(harness.replica.counters().campaigns, 0);
}

/// **E6** Every election timer has a random component, drawn from the replica's seed.
#[test]
fn e6_timers_are_random() {
    let membership = members(3, 8);
    let mut begins = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let recovered = blank(1, &membership);
        let mut harness = Harness::start(recovered.clone(), Config::default());
        harness.replica =
            Replica::recover(Config::default(), recovered, Slot::ZERO, seed, harness.now).unwrap();
        harness.drain();
        for step in 0..1000 {
            harness.pass(Duration::from_millis(1));
            if step % 50 == 0 {
                harness.hear(&[2, 3], |_, _| {});
                harness.sync();
            }
            if harness.role() == Role::Candidate {
                begins.insert(step);
                break;
            }
        }
    }
    assert!(begins.len() > 10, "different seeds campaign at different times: {begins:?}");
}
