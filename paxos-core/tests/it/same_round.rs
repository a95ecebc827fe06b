//! Ballots of one round are ordered by their leaders, wherever a replica compares them.
//!
//! Two candidates often pick the same round, yet few simulated runs fail when a comparison looks
//! only at rounds. Each test here does.

use std::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::codec::{decode, encode};
use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Incarnation, ReplicaId, Slot};
use paxos_core::membership::LeaseTerms;
use paxos_core::message::{
    Body, Commit, Confirm, Confirmed, Connectivity, Heartbeat, Message, Origin, Prepare,
    PromiseEntry, Reject, SlotState, Transfer,
};
use paxos_core::output::Role;
use paxos_core::single::{self, Acceptor, Answer, Proposer, Remembered};

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, id, members, promise, remembered, slot, text, value,
};

const LOW: Ballot = Ballot::new(1, ReplicaId::new(2));
const HIGH: Ballot = Ballot::new(1, ReplicaId::new(3));

fn prepare(harness: &mut Harness, ballot: Ballot) {
    harness.receive(ballot.leader(), Prepare { ballot, from: Slot::FIRST });
    harness.sync();
}

fn vote(harness: &mut Harness, ballot: Ballot, text: &str) {
    harness.receive(ballot.leader(), accept(ballot, 1, &[text], 0));
    harness.sync();
}

fn rejects(harness: &Harness) -> Vec<Reject> {
    harness.sent_of(|body| if let Body::Reject(reject) = body { Some(*reject) } else { None })
}

/// Delivers a heartbeat in which the ballot's leader reports that it leads.
fn hear_leader(harness: &mut Harness, ballot: Ballot) {
    harness.hear(&[ballot.leader().number()], |_, heartbeat| {
        (heartbeat.leader, heartbeat.promised) = (Some(ballot), Some(ballot));
        heartbeat.connectivity = Connectivity::Quorum;
    });
}

/// Starts replica 2 of 3 as leader at `LOW`.
fn leader() -> Harness {
    let mut harness = Harness::new(2, 3);
    assert_eq!(harness.lead(&[1, 3]), LOW);
    harness
}

#[test]
fn the_leader_breaks_ties_and_the_round_comes_first() {
    assert!(LOW < HIGH && LOW != HIGH && HIGH < ballot(2, 1));
    assert!(Ballot::above(Some(HIGH), LOW.leader()) > HIGH);
}

// --- acceptor

#[test]
fn prepare_of_the_higher_leader_is_a_new_promise_and_of_the_lower_one_is_rejected() {
    let mut harness = Harness::new(1, 3);
    for ballot in [LOW, HIGH, LOW] {
        prepare(&mut harness, ballot);
    }
    assert!(harness.disk.ends_with(&[Write::Promised(LOW), Write::Promised(HIGH)]));
    assert_eq!(harness.promises().iter().map(|page| page.ballot).collect::<Vec<_>>(), [LOW, HIGH]);
    assert_eq!(rejects(&harness), [Reject { refused: LOW, promised: HIGH }]);
}

#[test]
fn accept_of_the_higher_leader_replaces_a_vote_and_of_the_lower_one_is_rejected() {
    let mut harness = Harness::new(1, 3);
    for (ballot, text) in [(LOW, "low"), (HIGH, "high"), (LOW, "low")] {
        vote(&mut harness, ballot, text);
    }
    let last = Write::Accepted { slot: slot(1), ballot: HIGH, value: value("high") };
    assert_eq!((harness.disk.last(), &harness.halted), (Some(&last), &None));
    assert_eq!(rejects(&harness), [Reject { refused: LOW, promised: HIGH }]);
}

#[test]
fn rejected_accept_of_the_lower_leader_commits_nothing() {
    let mut harness = Harness::new(1, 3);
    vote(&mut harness, LOW, "low");
    prepare(&mut harness, HIGH);
    harness.receive(id(2), accept(LOW, 1, &["low"], 1));
    assert_eq!(rejects(&harness), [Reject { refused: LOW, promised: HIGH }]);
    assert_eq!(harness.committed(), Slot::ZERO);
}

#[test]
fn votes_for_two_leaders_are_acknowledged_separately() {
    let mut harness = Harness::new(1, 3);
    for (ballot, first) in [(LOW, 1), (HIGH, 2)] {
        let (from, body) = (ballot.leader(), accept(ballot, first, &["x"], 0).into());
        harness.replica.handle_message(
            from,
            Message { origin: harness.origin_of(from), body },
            harness.now,
        );
    }
    harness.drain();
    harness.sync();
    let sent =
        harness.sent_of(|body| if let Body::Accepted(one) = body { Some(*one) } else { None });
    assert_eq!(sent, [accepted(LOW, 1, 1), accepted(HIGH, 2, 2)]);
}

#[test]
fn a_replica_with_a_stalled_disk_does_not_vote_for_the_higher_leader() {
    let mut harness = Harness::new(1, 3);
    // Each promise waits for the disk, until the replica takes no new ballot.
    let mut round = 0;
    while harness.replica.status().promised.is_none_or(|promised| promised.round() == round) {
        round += 1;
        assert!(round < 100_000, "the replica never applies backpressure");
        harness.receive(id(2), Prepare { ballot: ballot(round, 2), from: Slot::FIRST });
    }
    let promised = harness.replica.status().promised.unwrap();
    harness.receive(id(3), accept(ballot(promised.round(), 3), 1, &["x"], 0));
    assert_eq!(harness.replica.status().promised, Some(promised));
}

#[test]
#[should_panic(expected = "a recovered vote implies its promise")]
fn recovery_refuses_a_vote_for_a_higher_leader_than_the_promised_one() {
    let vote = Write::Accepted { slot: slot(1), ballot: HIGH, value: value("x") };
    let mut recovered = remembered(1, &members(3, 8), &[vote]);
    recovered.promised = Some(LOW);
    Harness::start(recovered, Config::default());
}

// --- candidate

/// Returns the values that replica 1 of 5 proposes after these reports of slot 1 from two peers.
fn adopted(reports: [SlotState; 2]) -> Vec<String> {
    let recovered = remembered(1, &members(5, 8), &[Write::Promised(HIGH)]);
    let mut harness = Harness::start(recovered, Config::default());
    let own = harness.campaign(&[2, 3, 4, 5]);
    harness.sync();
    for (peer, state) in [4, 5].into_iter().zip(reports) {
        let entries = vec![PromiseEntry { slot: slot(1), state }];
        harness.receive(id(peer), promise(own, 1, Slot::ZERO, entries));
    }
    harness.sync();
    harness.accepts().iter().flat_map(|accept| &accept.values).map(text).collect()
}

#[test]
fn a_candidate_adopts_the_vote_for_the_higher_leader_in_either_order() {
    let low = || SlotState::Accepted(LOW, value("low"));
    let high = || SlotState::Accepted(HIGH, value("high"));
    assert_eq!(adopted([low(), high()]), ["high"]);
    assert_eq!(adopted([high(), low()]), ["high"]);
}

#[test]
fn a_vote_for_the_lower_leader_does_not_cover_a_lost_vote_for_the_higher_one() {
    assert!(adopted([SlotState::Unknown(HIGH), SlotState::Accepted(LOW, value("x"))]).is_empty());
    assert_eq!(adopted([SlotState::Unknown(LOW), SlotState::Accepted(HIGH, value("x"))]), ["x"]);
}

#[test]
fn a_promise_to_another_leader_does_not_count() {
    let mut harness = Harness::new(2, 3);
    assert_eq!(harness.campaign(&[1, 3]), LOW);
    harness.sync();
    for (ballot, role) in [(HIGH, Role::Candidate), (LOW, Role::Leader)] {
        harness.receive(id(1), promise(ballot, 1, Slot::ZERO, Vec::new()));
        assert_eq!(harness.role(), role);
    }
}

// --- leader

#[test]
fn a_leader_steps_down_only_for_the_higher_leader() {
    type Tell = fn(&mut Harness, Ballot);
    let ways: [(&str, Tell); 5] = [
        ("Prepare", prepare),
        ("Accept", |harness, other| vote(harness, other, "x")),
        ("Commit", |harness, ballot| {
            harness.receive(ballot.leader(), Commit { ballot, committed: Slot::ZERO });
        }),
        ("Reject", |harness, promised| harness.receive(id(1), Reject { refused: LOW, promised })),
        ("Heartbeat", |harness, other| {
            harness.hear(&[1], |_, heartbeat| heartbeat.promised = Some(other));
        }),
    ];
    for (way, tell) in ways {
        for (other, role) in [(ballot(1, 1), Role::Leader), (HIGH, Role::Follower)] {
            let mut harness = leader();
            tell(&mut harness, other);
            assert_eq!(harness.role(), role, "{way} with {other}");
        }
    }
}

#[test]
fn a_reject_of_another_leader_is_ignored() {
    let mut harness = leader();
    harness.receive(id(1), Reject { refused: ballot(1, 1), promised: HIGH });
    assert_eq!(harness.role(), Role::Leader);
}

#[test]
fn a_vote_for_another_leader_does_not_count() {
    let mut harness = leader();
    harness.propose("x");
    harness.sync();
    for (ballot, committed) in [(ballot(1, 1), 0), (HIGH, 0), (LOW, 1)] {
        harness.receive(id(1), accepted(ballot, 1, 1));
        assert_eq!(harness.committed(), slot(committed), "{ballot}");
    }
}

#[test]
fn a_confirmation_of_another_leader_serves_no_read() {
    let mut harness = leader();
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    let asked =
        harness.sent_of(|body| if let Body::Confirm(one) = body { Some(*one) } else { None });
    let round = asked.last().unwrap().round;
    for (ballot, served) in [(ballot(1, 1), 0), (HIGH, 0), (LOW, 1)] {
        harness.receive(id(1), Confirmed { ballot, round });
        assert_eq!(harness.reads_ready.len(), served, "{ballot}");
    }
}

// --- follower

#[test]
fn a_commit_of_another_leader_does_not_choose_a_vote() {
    for (voted, told, committed) in [(LOW, HIGH, 0), (HIGH, LOW, 0), (HIGH, HIGH, 1)] {
        let mut harness = Harness::new(1, 3);
        vote(&mut harness, voted, "x");
        harness.receive(told.leader(), Commit { ballot: told, committed: slot(1) });
        assert_eq!(harness.committed(), slot(committed), "voted {voted}, told {told}");
    }
}

#[test]
fn the_watermark_of_the_higher_leader_is_kept_in_either_order() {
    for commits in [[(LOW, 2), (HIGH, 1)], [(HIGH, 1), (LOW, 2)]] {
        let mut harness = Harness::new(1, 3);
        for (ballot, committed) in commits {
            harness.receive(ballot.leader(), Commit { ballot, committed: slot(committed) });
        }
        vote(&mut harness, HIGH, "x");
        assert_eq!(harness.committed(), slot(1), "{commits:?}");
    }
}

#[test]
fn a_read_of_the_lower_leader_is_rejected_and_of_the_higher_one_confirmed() {
    for (promised, asks) in [(HIGH, LOW), (LOW, HIGH)] {
        let mut harness = Harness::new(1, 3);
        prepare(&mut harness, promised);
        harness.receive(asks.leader(), Confirm { ballot: asks, round: 1 });
        assert_eq!(
            (harness.has_sent("Confirmed"), harness.has_sent("Reject")),
            (asks == HIGH, asks == LOW)
        );
    }
}

#[test]
fn a_lease_rejects_the_lower_leader_and_makes_the_higher_one_wait() {
    let terms = LeaseTerms::new(Duration::from_millis(400), 1000).unwrap();
    for (holder, other) in [(HIGH, LOW), (LOW, HIGH)] {
        let mut harness =
            Harness::start(blank(1, &members(3, 8).with_lease(terms)), Config::default());
        vote(&mut harness, holder, "x");
        harness.receive(holder.leader(), Confirm { ballot: holder, round: 1 });
        assert!(harness.has_sent("Confirmed"));
        harness.take_sent();
        prepare(&mut harness, other);
        assert_eq!(
            (harness.has_sent("Reject"), harness.has_sent("Promise")),
            (other == LOW, false)
        );
        harness.receive(other.leader(), Confirm { ballot: other, round: 1 });
        assert!(!harness.has_sent("Confirmed"), "{other} got the lease of {holder}");
    }
}

#[test]
fn a_follower_follows_no_leader_below_its_promise() {
    for (promised, heard, follows) in [(HIGH, LOW, None), (LOW, HIGH, Some(HIGH))] {
        let mut harness = Harness::new(1, 3);
        prepare(&mut harness, promised);
        hear_leader(&mut harness, heard);
        assert_eq!(harness.replica.leader(), follows);
    }
}

/// Waits longer than a hastened election does, and less than the election timeout.
fn wait_without_a_leader(harness: &mut Harness) {
    for _ in 0..9 {
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.connectivity = Connectivity::Quorum);
        harness.pass(Duration::from_millis(50));
    }
}

#[test]
fn a_follower_leaves_time_only_to_a_candidate_above_the_leader_that_stepped_down() {
    for (led, candidate, role) in [(LOW, HIGH, Role::Follower), (HIGH, LOW, Role::Candidate)] {
        let mut harness = Harness::new(1, 3);
        harness.pass(Config::default().heartbeat_interval);
        hear_leader(&mut harness, led);
        prepare(&mut harness, candidate);
        wait_without_a_leader(&mut harness);
        assert_eq!(harness.role(), role, "{led} stepped down for {candidate}");
    }
}

#[test]
fn a_withheld_promise_to_the_lower_leader_does_not_hide_the_higher_candidate() {
    let terms = LeaseTerms::new(Duration::from_millis(10), 1000).unwrap();
    let mut harness = Harness::start(blank(1, &members(3, 8).with_lease(terms)), Config::default());
    harness.pass(Config::default().heartbeat_interval);
    hear_leader(&mut harness, LOW);
    harness.receive(id(3), Confirm { ballot: HIGH, round: 1 });
    prepare(&mut harness, LOW);
    prepare(&mut harness, HIGH);
    assert_eq!(harness.replica.counters().prepares_withheld, 1);
    wait_without_a_leader(&mut harness);
    assert_eq!(harness.role(), Role::Follower);
}

/// Replica 1 of 3 follows one leader, and gets a leadership transfer from another or the same.
fn transferred(follows: Ballot, from: Ballot) -> Harness {
    let mut harness = Harness::new(1, 3);
    harness.pass(Config::default().heartbeat_interval);
    hear_leader(&mut harness, follows);
    harness.receive(from.leader(), Transfer { ballot: from, committed: Slot::ZERO, released: 0 });
    harness
}

#[test]
fn a_transfer_from_another_leader_is_ignored() {
    assert_eq!(transferred(HIGH, LOW).role(), Role::Follower);
    assert_eq!(transferred(LOW, HIGH).role(), Role::Follower);
    assert_eq!(transferred(LOW, LOW).role(), Role::Candidate);
}

#[test]
fn a_transfer_target_gives_up_only_for_a_leader_above_the_one_it_succeeds() {
    for (from, other, role) in [(LOW, HIGH, Role::Follower), (HIGH, LOW, Role::Candidate)] {
        let mut harness = transferred(from, from);
        harness.hear(&[from.leader().number()], |_, _| {});
        assert_eq!(harness.role(), Role::Candidate);
        hear_leader(&mut harness, other);
        assert_eq!(harness.role(), role, "succeeds {from}, hears {other}");
    }
}

#[test]
fn a_restarted_peer_that_remembers_only_the_lower_leader_is_refused() {
    for votes in [[LOW, HIGH], [HIGH, LOW]] {
        for remembers in [LOW, HIGH] {
            let mut harness = Harness::new(1, 3);
            harness.hear(&[2], |_, _| {});
            for ballot in votes {
                harness.receive(id(2), accepted(ballot, 1, 1));
            }
            let origin = Origin { incarnation: Incarnation::new(2, 0), ..harness.origin_of(id(2)) };
            let (promised, durable) = (Some(remembers), slot(1));
            let body = Heartbeat { promised, durable, ..harness.pulse_of_a_peer() }.into();
            harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
            harness.drain();
            harness.sync();
            assert_eq!(
                harness.has_sent("Refused"),
                remembers == LOW,
                "{votes:?}, then {remembers}"
            );
        }
    }
}

#[test]
fn an_absent_ballot_with_a_leader_does_not_decode() {
    let harness = Harness::new(1, 3);
    let [absent, zero, with_leader] =
        [None, Some(ballot(0, 0)), Some(ballot(0, 1))].map(|promised| {
            let body = Heartbeat { promised, ..harness.pulse_of_a_peer() }.into();
            encode(&Message { origin: harness.origin_of(id(2)), body }).concat()
        });
    let mixed: Vec<u8> =
        (0..absent.len()).map(|at| absent[at] ^ zero[at] ^ with_leader[at]).collect();
    assert!(decode(&absent.into()).is_ok() && decode(&mixed.into()).is_err());
}

// --- single-decree Paxos

#[test]
fn a_single_acceptor_orders_the_leaders() {
    let offer = |ballot, value| single::Accept { ballot, value };
    let mut acceptor = Acceptor::new(id(1));
    assert!(matches!(acceptor.accept(offer(LOW, "low")), Answer::Written(..)));
    assert!(matches!(acceptor.accept(offer(HIGH, "high")), Answer::Written(..)));
    assert!(matches!(acceptor.accept(offer(LOW, "low")), Answer::Refused(_)));
    assert!(matches!(acceptor.prepare(single::Prepare { ballot: LOW }), Answer::Refused(_)));
    assert_eq!(acceptor.remembered().accepted, Some((HIGH, "high")));

    for (promised, voted) in [(LOW, HIGH), (HIGH, LOW)] {
        let stored = Remembered { promised: Some(promised), accepted: Some((voted, "x")) };
        assert_eq!(Acceptor::recover(id(1), stored).remembered().promised, Some(HIGH));
    }
}

#[test]
fn a_single_proposer_adopts_the_higher_leaders_value_and_counts_only_its_own_ballot() {
    for votes in [[(LOW, "low"), (HIGH, "high")], [(HIGH, "high"), (LOW, "low")]] {
        let mut proposer = Proposer::recover(id(1), members(3, 8), "own", Some(HIGH));
        let _prepare = proposer.prepare();
        let (own, other) = (ballot(2, 1), ballot(2, 2));
        let mut promise = |from, ballot, accepted| {
            proposer.on_promise(id(from), single::Promise { ballot, accepted })
        };
        assert_eq!(promise(1, other, None), None);
        assert_eq!(promise(2, own, Some(votes[0])), None);
        assert_eq!(promise(3, own, Some(votes[1])).unwrap().value, "high");
        let mut vote = |from, ballot| proposer.on_accepted(id(from), single::Accepted { ballot });
        assert_eq!([vote(1, other), vote(2, own), vote(3, own)], [None, None, Some("high")]);
    }
}
