//! Direct tests for protocol checks that mutation testing showed to be covered only by random runs,
//! or not at all. Each test fails under the mutant named in its comment.

use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{ClusterId, Epoch, GroupId, Incarnation, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::message::{
    Accept, Accepted, Body, Commit, Connectivity, Fetch, Fetched, Heartbeat, Message, Origin,
    Prepare, Promise, PromiseEntry, Reject, SlotState, Surveyed, Transfer,
};
use paxos_core::output::{Halt, Output, Recipients, Role};
use paxos_core::port::Loaded;
use paxos_core::quorum::QuorumRule;
use paxos_core::replica::LogPage;

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, id, members, promise, remembered, slot, snapshot,
    text, value,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

fn voted(at: u64, round: u64, leader: u16, text: &str) -> PromiseEntry {
    PromiseEntry { slot: slot(at), state: SlotState::Accepted(ballot(round, leader), value(text)) }
}

/// Mutant `promise-page-claims-the-rest`: a full page would claim to be the last one.
#[test]
fn full_promise_page_does_not_claim_later_slots() {
    let config = Config { page_bytes_max: 100, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 0));
    harness.receive(id(2), accept(ballot(1, 2), 5, &["e"], 0));
    let expected = [
        (1, slot(1), voted(1, 1, 2, "a")),
        (2, slot(4), voted(2, 1, 2, "b")),
        (5, Slot::MAX, voted(5, 1, 2, "e")),
    ];
    for (from, through, entry) in expected {
        harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(from) });
        harness.sync();
        let page = harness.promises().pop().unwrap();
        assert_eq!((page.from, page.through, page.entries), (slot(from), through, vec![entry]));
    }
}

/// Mutant `promise-omits-chosen`: a value known to be chosen beyond a gap would not be reported as
/// chosen, whether or not the slot also holds a vote for another value.
#[test]
fn promise_reports_values_chosen_beyond_a_gap() {
    let vote =
        |at, text| Write::Accepted { slot: slot(at), ballot: ballot(1, 2), value: value(text) };
    let chosen = |at, text| Write::Chosen { slot: slot(at), value: value(text) };
    let writes = [vote(2, "b"), vote(3, "other"), chosen(3, "c"), chosen(5, "e")];
    let mut harness = Harness::start(remembered(1, &members(3, 8), &writes), Config::default());
    harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
    harness.sync();
    let named = |at, text| PromiseEntry { slot: slot(at), state: SlotState::Chosen(value(text)) };
    let expected = [voted(2, 1, 2, "b"), named(3, "c"), named(5, "e")];
    assert_eq!(harness.promises().pop().unwrap().entries, expected);
}

/// Mutants `prepare-under-a-foreign-ballot` and `accept-under-a-foreign-ballot`: only the replica
/// named in a ballot may send Prepare or Accept with it.
#[test]
fn drops_prepare_and_accept_with_another_replicas_ballot() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), Prepare { ballot: ballot(1, 3), from: slot(1) });
    harness.receive(id(2), accept(ballot(1, 3), 1, &["a"], 0));
    harness.sync();
    assert_eq!(harness.replica.status().promised, None);
    assert_eq!(harness.replica.counters().dropped_absurd, 2);
    assert!(!harness.has_sent("Promise") && !harness.has_sent("Accepted"));
}

/// Mutant `accepted-beats-chosen`: an older vote would replace the chosen value.
#[test]
fn chosen_value_overrides_votes_in_any_arrival_order() {
    for chosen_first in [true, false] {
        let mut harness = Harness::new(1, 5);
        let own = harness.campaign(&[2, 3]);
        harness.sync();
        let chosen = PromiseEntry { slot: slot(1), state: SlotState::Chosen(value("chosen")) };
        let mut answers = [chosen, voted(1, 1, 5, "voted")];
        if !chosen_first {
            answers.reverse();
        }
        for (peer, entry) in [2, 3].into_iter().zip(answers) {
            harness.receive(id(peer), promise(own, 1, Slot::ZERO, vec![entry]));
        }
        assert_eq!(harness.role(), Role::Leader);
        assert_eq!(text(&harness.accepts()[0].values[0]), "chosen", "chosen first: {chosen_first}");
    }
}

/// Mutant `promise-of-another-ballot`.
#[test]
fn promise_for_another_ballot_is_not_counted() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(ballot(own.round() + 1, 1), 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Candidate);
    harness.receive(id(2), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
}

/// Mutant `absurd-vote-far-away`: no acceptor votes more than two windows above its committed
/// prefix, so a faulty peer cannot make a candidate fill an arbitrarily long gap.
#[test]
fn drops_promise_with_vote_beyond_twice_the_window() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, slot(3), vec![voted(20, 1, 2, "too far")]));
    assert_eq!((harness.role(), harness.replica.counters().dropped_absurd), (Role::Candidate, 1));
    harness.receive(id(2), promise(own, 1, slot(3), vec![voted(19, 1, 2, "just near")]));
    assert_eq!(harness.role(), Role::Leader);
}

/// Mutant `observer-counts-as-a-voter`.
#[test]
fn observer_promises_and_votes_are_not_counted() {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let observers = vec![Member::new(id(4))];
    let majority = QuorumRule::Majority;
    let membership = Membership::new(Epoch::FIRST, voters, observers, majority, 8).unwrap();
    let mut harness = Harness::start(blank(1, &membership), Config::default());
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(4), promise(own, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.role(), Role::Candidate);
    harness.receive(id(2), promise(own, 1, Slot::ZERO, Vec::new()));
    harness.propose("a");
    harness.sync();
    harness.receive(id(4), accepted(own, 1, 1));
    assert_eq!(harness.committed(), Slot::ZERO);
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1));
}

/// Mutants `foreign-cluster-heard`, `foreign-group-heard`, `sender-taken-at-its-word`.
#[test]
fn drops_message_with_wrong_cluster_group_or_sender() {
    let mut harness = Harness::new(1, 3);
    let own = harness.origin_of(id(2));
    let strangers = [
        Origin { cluster: ClusterId::new(0xC2), ..own },
        Origin { group: GroupId::new(7), ..own },
        Origin { replica: id(3), ..own },
    ];
    for origin in strangers {
        let body = Prepare { ballot: ballot(1, 2), from: slot(1) }.into();
        harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
    }
    let body = Prepare { ballot: ballot(1, 9), from: slot(1) }.into();
    let origin = Origin { replica: id(9), ..own };
    harness.replica.handle_message(id(9), Message { origin, body }, harness.now);
    harness.drain();
    harness.sync();
    assert_eq!(harness.replica.counters().dropped_foreign, 4);
    assert_eq!(harness.replica.status().promised, None);
}

/// Mutant `vouches-for-one-who-denies-it`: replica 3 still reports replica 2 as leader, but replica
/// 2 itself does not.
#[test]
fn campaigns_when_reported_leader_denies_leading() {
    let mut harness = Harness::new(1, 3);
    for _ in 0..40 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], |peer, heartbeat| {
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.leader = (peer == 3).then_some(ballot(1, 2));
        });
    }
    assert!(harness.replica.counters().campaigns > 0);
}

/// Mutant `prepare-sent-once`.
#[test]
fn prepare_is_retransmitted_to_voters_that_have_not_replied() {
    let mut harness = Harness::new(1, 5);
    let own = harness.campaign(&[2, 3, 4, 5]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, Slot::ZERO, Vec::new()));
    harness.take_sent();
    harness.pass(HEARTBEAT);
    let again = Body::Prepare(Prepare { ballot: own, from: slot(1) });
    let asked: Vec<_> = harness
        .take_sent()
        .into_iter()
        .filter(|(_, body)| *body == again)
        .map(|(to, _)| to)
        .collect();
    assert_eq!(asked, [3, 4, 5].map(|peer| Recipients::One(id(peer))));
}

/// Mutant `asks-the-same-peer-for-ever`.
#[test]
fn a_fetch_that_is_not_answered_goes_to_another_peer() {
    let mut harness = Harness::new(1, 3);
    let mut asked = Vec::new();
    for _ in 0..12 {
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(4));
        harness.pass(HEARTBEAT);
        let fetch = Body::Fetch(Fetch { from: slot(1), through: slot(4) });
        asked
            .extend(harness.take_sent().into_iter().filter(|(_, b)| *b == fetch).map(|(to, _)| to));
    }
    let turns: Vec<_> = asked.windows(2).map(|pair| pair[0] != pair[1]).collect();
    assert!(turns.len() >= 2 && turns.iter().all(|turned| *turned), "{asked:?}");
}

/// Mutant `duel-without-back-off`: a candidate that is outbid once waits at most one heartbeat
/// interval plus one jitter (350 ms). Repeated losses increase the wait, up to one interval plus
/// eight jitters.
#[test]
fn candidates_that_outbid_each_other_wait_longer_each_time() {
    let mut harness = Harness::new(1, 3);
    let mut waits = Vec::new();
    for _ in 0..40 {
        let begin = harness.now;
        let own = harness.campaign(&[2, 3]);
        harness.sync();
        waits.push(harness.now.since(begin));
        harness.receive(id(3), Reject { refused: own, promised: ballot(own.round() + 1, 3) });
        assert_eq!(harness.role(), Role::Follower);
    }
    let longest = waits[1..].iter().max().unwrap();
    assert!(*longest >= Duration::from_millis(600), "{waits:?}");
    // The harness advances time in whole heartbeat intervals.
    assert!(*longest <= Duration::from_millis(2_200), "{waits:?}");
}

/// Mutant `record-of-the-prefix-without-the-vote`: a crash can leave any prefix of a batch, so the
/// `Committed` record must follow the votes that it covers.
#[test]
fn committed_record_is_written_after_its_votes() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b"], 2));
    let writes: Vec<_> = harness.pending.iter().flat_map(WriteBatch::writes).collect();
    let recorded = writes.iter().position(|write| **write == Write::Committed(slot(2))).unwrap();
    let votes = writes.iter().filter(|write| matches!(write, Write::Accepted { .. }));
    let last = writes.iter().rposition(|write| matches!(write, Write::Accepted { .. })).unwrap();
    assert_eq!(votes.count(), 2);
    assert!(last < recorded, "{writes:?}");
}

/// A vote is kept in memory until its slot is committed.
#[test]
fn votes_stay_in_memory_until_committed() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b", "c"], 1));
    assert_eq!(harness.replica.status().votes_held, 2);
    harness.receive(id(2), accept(ballot(1, 2), 4, &["d"], 3));
    assert_eq!(harness.replica.status().votes_held, 1);
}

/// Mutant `log-read-before-it-is-written`: a load of evicted values is issued only after the write
/// that stores them.
#[test]
fn load_is_issued_after_the_write_it_reads() {
    let config = Config { tail_bytes_max: 1, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    let messages: [Body; 3] = [
        accept(ballot(1, 2), 1, &["a", "b", "c"], 0).into(),
        Commit { ballot: ballot(1, 2), committed: slot(3) }.into(),
        Fetch { from: slot(1), through: slot(2) }.into(),
    ];
    for body in messages {
        let message = Message { origin: harness.origin_of(id(2)), body };
        harness.replica.handle_message(id(2), message, harness.now);
    }
    let mut written = false;
    loop {
        match harness.replica.poll_output() {
            Output::Persist(batch) => {
                written = true;
                harness.pending.push(batch);
            }
            Output::Load { .. } => break assert!(written, "the log is read before it is written"),
            Output::Idle { .. } => panic!("expected a load of slots 1 and 2"),
            Output::Send { .. }
            | Output::Apply { .. }
            | Output::ReadsReady { .. }
            | Output::ReadsLost { .. }
            | Output::QuorumReadsReady { .. }
            | Output::QuorumReadsLost { .. }
            | Output::SnapshotWanted { .. }
            | Output::Halt(_) => {}
        }
    }
}

/// Mutant `value-loaded-before-durable`: evicted values are loaded only up to the last durable
/// slot.
#[test]
fn evicted_values_are_loaded_only_once_durable() {
    let config = Config { tail_bytes_max: 1, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b", "c"], 0));
    harness.receive(id(2), accept(ballot(1, 2), 4, &["d", "e", "f"], 6));
    assert_eq!((harness.committed(), harness.pending.len()), (slot(6), 2));
    assert!(harness.loads.is_empty(), "nothing is durable yet: {:?}", harness.loads);
    let first = harness.pending.remove(0);
    harness.replica.handle_durable(first.into_durable(), harness.now);
    harness.drain();
    let (_, range) = harness.loads.pop().unwrap();
    assert_eq!((range.from, range.through), (slot(1), slot(3)));
}

/// The host can read only slots already delivered to the state machine, either from memory or
/// through a load.
#[test]
fn read_log_returns_only_delivered_slots() {
    // The last value stays in memory regardless of the limit.
    let config = Config { tail_bytes_max: 1, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a", "b", "c"], 0));
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(3) });
    assert_eq!(
        harness.replica.read_log(slot(1), slot(9)),
        LogPage::NotYet,
        "it is not durable yet"
    );
    harness.sync();
    let (ticket, range) = harness.loads.pop().expect("evicted slots are loaded for apply");
    let values = ["a", "b"].map(value).to_vec();
    harness.replica.handle_loaded(ticket, Loaded { values, trimmed: slot(0) }, harness.now);
    harness.drain();
    assert_eq!(harness.applied.len(), 3);
    let LogPage::Load(own, page) = harness.replica.read_log(slot(1), slot(9)) else {
        panic!("the first two have left memory")
    };
    assert_eq!((page.from, page.through), (range.from, slot(2)));
    let values = vec![value("a")];
    harness.replica.handle_loaded(own, Loaded { values, trimmed: slot(0) }, harness.now);
    harness.drain();
    assert_eq!(harness.applied.len(), 3, "the replica did not ask for it");
    assert_eq!(harness.replica.read_log(slot(3), slot(9)), LogPage::Values(vec![value("c")]));
    assert_eq!(harness.replica.read_log(slot(4), slot(9)), LogPage::NotYet);
    assert_eq!(harness.replica.read_log(slot(3), slot(2)), LogPage::NotYet, "the range is empty");
    harness.replica.handle_snapshot(&snapshot(2, &members(3, 8)));
    harness.replica.trim(slot(2)).unwrap();
    let begin = LogPage::Trimmed { first: slot(3) };
    assert_eq!(harness.replica.read_log(slot(2), slot(9)), begin);
}

/// Mutant `new-life-answered-at-once`: every message from a new incarnation waits until that
/// incarnation is durably recorded, even if the reply does not depend on the disk.
#[test]
fn new_incarnation_gets_no_reply_until_it_is_recorded() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(3), Prepare { ballot: ballot(5, 3), from: slot(1) });
    harness.sync();
    harness.take_sent();
    let origin = Origin { incarnation: Incarnation::new(2, 0), ..harness.origin_of(id(2)) };
    for _ in 0..2 {
        let body = Prepare { ballot: ballot(1, 2), from: slot(1) }.into();
        harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
        harness.drain();
    }
    assert_eq!(harness.take_sent(), []);
    harness.sync();
    let reject = Reject { refused: ballot(1, 2), promised: ballot(5, 3) };
    assert_eq!(harness.take_sent(), [(); 2].map(|()| (Recipients::One(id(2)), reject.into())));
}

/// A retransmitted Prepare is answered again without a second write.
#[test]
fn retransmitted_prepare_causes_no_write() {
    let mut harness = Harness::new(1, 3);
    for _ in 0..2 {
        harness.receive(id(3), Prepare { ballot: ballot(1, 3), from: slot(1) });
        harness.sync();
    }
    assert_eq!(harness.promises().len(), 2);
    assert_eq!(harness.disk.iter().filter(|w| **w == Write::Promised(ballot(1, 3))).count(), 1);
}

/// Mutant `two-chosen-values-kept-quiet`: a peer with a different chosen value proves that a safety
/// assumption was violated.
#[test]
fn two_values_chosen_in_one_slot_halt_the_replica() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 1));
    harness.sync();
    assert_eq!(harness.committed(), slot(1));
    let values = vec![value("b")];
    harness.receive(
        id(3),
        Fetched { first: slot(1), values, committed: slot(1), trimmed: Slot::ZERO },
    );
    assert_eq!(harness.halted, Some(Halt::AgreementBroken { slot: slot(1) }));
}

/// Mutant `watermark-from-whoever-vouches`: a follower's committed prefix may have been chosen
/// under another ballot than its current leader's. It triggers a fetch but does not commit local
/// votes.
#[test]
fn followers_committed_prefix_does_not_commit_local_votes() {
    let mut harness = Harness::new(1, 3);
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    harness.sync();
    harness.hear(&[3], |_, heartbeat| {
        heartbeat.leader = Some(ballot(1, 2));
        heartbeat.committed = slot(1);
    });
    assert_eq!(harness.committed(), Slot::ZERO);
    harness.pass(HEARTBEAT);
    assert!(harness.has_sent("Fetch"));
    harness.hear(&[2], |_, heartbeat| {
        heartbeat.leader = Some(ballot(1, 2));
        heartbeat.committed = slot(1);
    });
    assert_eq!(harness.committed(), slot(1), "the leader's own heartbeat commits it");
}

/// Mutant `unasked-page-leaves-a-gap`: fetched values beyond a gap are dropped, so a peer cannot
/// make the replica buffer values without limit.
#[test]
fn a_page_that_leaves_a_gap_is_dropped() {
    let mut harness = Harness::new(1, 3);
    let page = |first, text| Fetched {
        first: slot(first),
        values: vec![value(text)],
        committed: slot(3),
        trimmed: Slot::ZERO,
    };
    harness.receive(id(2), page(3, "c"));
    assert_eq!(harness.replica.counters().dropped_stale, 1);
    for (first, text) in [(1, "a"), (2, "b")] {
        harness.receive(id(2), page(first, text));
    }
    assert_eq!(harness.committed(), slot(2), "slot 3 is asked for again");
}

/// Host timers fire up to a millisecond late. If each heartbeat were scheduled from the previous
/// send time, the delays would accumulate and peers would see every heartbeat as late.
#[test]
fn late_timers_do_not_shift_the_heartbeat_schedule() {
    let mut harness = Harness::new(1, 3);
    harness.pass(Duration::ZERO);
    // Every other timer fires a millisecond late.
    let steps = [(99, false), (2, true), (97, false), (2, true)];
    for (millis, is_due) in steps.into_iter().cycle().take(40) {
        harness.take_sent();
        harness.pass(Duration::from_millis(millis));
        assert_eq!(harness.has_sent("Heartbeat"), is_due);
    }
}

/// A message is dropped if any one of its numbers is implausibly large. Fails if any `&&` in
/// `Body::is_plausible` becomes `||`.
#[test]
fn drops_message_with_any_implausible_number() {
    let (far, absurd, own) = (Slot::new(1 << 63), ballot(1 << 63, 2), ballot(1, 2));
    let accept = Accept { ballot: own, committed: slot(0), first: slot(1), values: Vec::new() };
    let page = Promise {
        ballot: own,
        committed: slot(0),
        from: slot(1),
        through: Slot::MAX,
        entries: Vec::new(),
    };
    let fetched =
        Fetched { first: slot(1), values: Vec::new(), committed: slot(0), trimmed: slot(0) };
    let surveyed =
        Surveyed { asker: Incarnation::new(1, 0), round: 1, committed: slot(1), highest: slot(1) };
    let transfer = Transfer { ballot: own, committed: slot(0), released: 0 };
    let mut harness = Harness::new(1, 3);
    let beat = harness.pulse_of_a_peer();
    let bodies: Vec<Body> = vec![
        Prepare { ballot: own, from: far }.into(),
        Promise { committed: far, ..page.clone() }.into(),
        Promise { through: far, ..page.clone() }.into(),
        Promise { ballot: absurd, ..page }.into(),
        Accept { committed: far, ..accept.clone() }.into(),
        Accept { first: far, ..accept.clone() }.into(),
        Accept { ballot: absurd, ..accept }.into(),
        Accepted { ballot: own, first: slot(1), last: far }.into(),
        Accepted { ballot: absurd, first: slot(1), last: slot(1) }.into(),
        Reject { refused: absurd, promised: own }.into(),
        Reject { refused: own, promised: absurd }.into(),
        Commit { ballot: own, committed: far }.into(),
        Commit { ballot: absurd, committed: slot(0) }.into(),
        Heartbeat { promised: Some(absurd), ..beat.clone() }.into(),
        Heartbeat { leader: Some(absurd), ..beat.clone() }.into(),
        Heartbeat { committed: far, ..beat.clone() }.into(),
        Heartbeat { durable: far, ..beat.clone() }.into(),
        Heartbeat { held: far, ..beat }.into(),
        Fetch { from: far, through: slot(1) }.into(),
        Fetch { from: slot(1), through: far }.into(),
        Fetched { first: far, ..fetched.clone() }.into(),
        Fetched { committed: far, ..fetched.clone() }.into(),
        Fetched { trimmed: far, ..fetched }.into(),
        Transfer { ballot: absurd, ..transfer }.into(),
        Transfer { committed: far, ..transfer }.into(),
        Surveyed { highest: far, ..surveyed }.into(),
        Surveyed { highest: slot(0), ..surveyed }.into(),
    ];
    for (before, body) in (0..).zip(bodies) {
        let text = format!("{body:?}");
        harness.receive(id(2), body);
        assert_eq!(harness.replica.counters().dropped_absurd, before + 1, "{text}");
    }
}

/// Mutant `stuck-leader-waits-twice`: the leader's first progress check would have no baseline to
/// compare with.
#[test]
fn leader_unable_to_fetch_reported_prefix_steps_down_within_one_timeout() {
    let mut harness = Harness::new(1, 3);
    let config = Config::default();
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, slot(9), Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
    let end = harness.now.after(config.election_timeout + config.election_jitter);
    while harness.now < end {
        harness.pass(config.heartbeat_interval);
        harness.hear(&[3], |_, _| {});
    }
    assert_ne!(harness.role(), Role::Leader);
}
