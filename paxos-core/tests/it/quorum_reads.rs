//! Quorum reads: rules R10 to R12 of docs/protocol.md §12.

use std::sync::Arc;
use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Epoch, Incarnation, Slot, Time};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::message::{Accept, Body, Commit, Fetch, Fetched, Message, Survey, Surveyed};
use paxos_core::output::{QuorumReadLoss, ReadError, ReadTicket, Recipients, Role};
use paxos_core::quorum::QuorumRule;
use paxos_core::replica::Replica;
use paxos_core::value::Value;

use crate::support::harness::{
    Harness, ballot, blank, id, members, remembered, slot, value, voters_under,
};

/// Takes the Survey messages sent since the last call, as (peer, round).
fn rounds(harness: &mut Harness) -> Vec<(u16, u64)> {
    let sent = harness.take_sent().into_iter();
    sent.filter_map(|(to, body)| match (to, body) {
        (Recipients::One(peer), Body::Survey(Survey { round })) => Some((peer.number(), round)),
        _ => None,
    })
    .collect()
}

/// Starts a quorum read on the replica.
fn read(harness: &mut Harness) -> ReadTicket {
    let ticket = harness.replica.read_quorum(harness.now).unwrap();
    harness.drain();
    ticket
}

/// Returns a reply addressed to the replica's current incarnation.
fn surveyed(harness: &Harness, round: u64, committed: u64, highest: u64) -> Surveyed {
    let asker = harness.replica.incarnation();
    Surveyed { asker, round, committed: slot(committed), highest: slot(highest) }
}

fn answer(harness: &mut Harness, from: u16, round: u64, committed: u64, highest: u64) {
    let answer = surveyed(harness, round, committed, highest);
    harness.receive(id(from), answer);
}

/// Sends a Survey from replica 2 and returns the committed prefix and highest slot in the reply.
fn named(harness: &mut Harness) -> (Slot, Slot) {
    harness.take_sent();
    harness.receive(id(2), Survey { round: 5 });
    let to = Recipients::One(id(2));
    let answers = harness.take_sent().into_iter().filter(|(at, _)| *at == to);
    let mut answers =
        answers.filter_map(
            |(_, body)| {
                if let Body::Surveyed(surveyed) = body { Some(surveyed) } else { None }
            },
        );
    let Surveyed { asker, round, committed, highest } = answers.next().unwrap();
    assert_eq!((asker, round), (Incarnation::new(1, 0), 5));
    (committed, highest)
}

fn accept(round: u64, committed: u64, first: u64, texts: &[&str]) -> Accept {
    let values = texts.iter().map(|text| value(text)).collect();
    Accept { ballot: ballot(round, 2), committed: slot(committed), first: slot(first), values }
}

/// Delivers `texts` from peer `from` as the chosen values of the first slots.
fn catch_up(harness: &mut Harness, from: u16, texts: &[&str]) {
    let values = texts.iter().map(|text| value(text)).collect();
    let committed = slot(texts.len() as u64);
    harness.receive(id(from), Fetched { first: slot(1), values, committed, trimmed: slot(0) });
    harness.sync();
}

/// **R10** A quorum read's index is the highest slot reported, in reply to one Survey round, by a
/// prepare quorum of the membership in effect for the slot after the index; or the requester's
/// committed prefix at the start of the round, if that is higher. A round serves only the reads
/// that were requested before it started.
#[test]
fn r10_read_index_is_highest_slot_reported_by_a_prepare_quorum() {
    let mut harness = Harness::new(1, 5);
    let first = harness.replica.read_quorum(harness.now).unwrap();
    let second = read(&mut harness);
    assert_eq!(rounds(&mut harness), [(2, 1), (3, 1), (4, 1), (5, 1)], "one round for both");
    let late = read(&mut harness);
    assert_eq!(rounds(&mut harness), []);
    answer(&mut harness, 2, 1, 0, 2);
    answer(&mut harness, 2, 1, 0, 2);
    catch_up(&mut harness, 5, &["a", "b"]);
    assert_eq!(harness.quorum_reads_ready, [], "a duplicate answer counts once");
    answer(&mut harness, 4, 1, 0, 1);
    assert_eq!(harness.quorum_reads_ready, [(second, slot(2))]);
    assert!(first < second && second < late);
    assert_eq!(harness.role(), Role::Follower, "no leader is needed");
    assert_eq!(
        rounds(&mut harness),
        [(2, 2), (3, 2), (4, 2), (5, 2)],
        "the late read gets the next round"
    );
    assert_eq!(harness.replica.status().quorum_reads_waiting, 1);
    answer(&mut harness, 3, 1, 0, 1);
    answer(&mut harness, 5, 2, 0, 1);
    assert_eq!(harness.quorum_reads_ready.len(), 1, "a stale answer does not count");
    answer(&mut harness, 3, 2, 0, 1);
    assert_eq!(
        harness.quorum_reads_ready.last(),
        Some(&(late, slot(2))),
        "the local vote counts too"
    );
    assert_eq!(harness.replica.status().quorum_reads_waiting, 0);
    let counters = harness.replica.counters();
    assert_eq!((counters.surveys, counters.quorum_reads_asked), (2, 3));
}

/// R10: a read completes only once its read index is committed locally.
#[test]
fn r10_read_waits_until_its_index_is_committed() {
    let mut harness = Harness::new(1, 3);
    let ticket = read(&mut harness);
    answer(&mut harness, 2, 1, 1, 2);
    assert_eq!(harness.quorum_reads_ready, [], "a peer's vote may be chosen");
    harness.take_sent();
    harness.pass(Config::default().heartbeat_interval);
    let fetches = |(to, body): &(Recipients, Body)| {
        *to == Recipients::One(id(2)) && matches!(body, Body::Fetch(Fetch { .. }))
    };
    assert!(harness.take_sent().iter().any(fetches), "the reported prefix is fetched");
    catch_up(&mut harness, 2, &["a"]);
    assert_eq!(harness.quorum_reads_ready, []);
    catch_up(&mut harness, 2, &["a", "b"]);
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(2))]);
    assert_eq!(harness.replica.status().applied, slot(2));
}

/// R10: the responders must intersect every accept quorum, which any prepare quorum does regardless
/// of size.
#[test]
fn r10_round_completes_with_a_prepare_quorum_of_any_size() {
    for (prepare, accept) in [(2, 4), (4, 2)] {
        let membership = voters_under(5, QuorumRule::Counts { prepare, accept });
        let mut harness = Harness::start(blank(1, &membership), Config::default());
        let ticket = read(&mut harness);
        for peer in 2..=prepare {
            assert_eq!(harness.quorum_reads_ready, [], "{peer} of {prepare}");
            answer(&mut harness, peer, 1, 0, 0);
        }
        assert_eq!(harness.quorum_reads_ready, [(ticket, slot(0))]);
    }
    // In a grid of two rows, a row completes the read and a column does not.
    let membership = voters_under(6, QuorumRule::grid(2, 3).unwrap());
    let mut harness = Harness::start(blank(1, &membership), Config::default());
    let ticket = read(&mut harness);
    for peer in [4, 2, 5] {
        answer(&mut harness, peer, 1, 0, 0);
        assert_eq!(harness.quorum_reads_ready, [], "no row yet: {peer}");
    }
    answer(&mut harness, 3, 1, 0, 0);
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(0))], "1, 2 and 3 are a row");
    // One voter is a quorum by itself.
    let mut harness = Harness::new(1, 1);
    let ticket = read(&mut harness);
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(0))]);
}

/// **R11** The slot that a voter reports is not below its committed prefix, any slot in which it
/// has accepted a value, durably or not, or any slot that it knows to be chosen.
#[test]
fn r11_voter_reports_its_highest_known_slot() {
    let mut harness = Harness::new(1, 3);
    assert_eq!(named(&mut harness), (slot(0), slot(0)));
    harness.receive(id(2), accept(1, 0, 1, &["a", "b", "c"]));
    assert_eq!(named(&mut harness), (slot(0), slot(3)), "a pending vote is reported too");
    harness.sync();
    assert_eq!(named(&mut harness), (slot(0), slot(3)));
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(3) });
    assert_eq!(named(&mut harness), (slot(3), slot(3)), "the prefix covers the votes");
    // A vote beyond a gap left by lost Accepts.
    harness.receive(id(2), accept(1, 3, 7, &["g"]));
    assert_eq!(named(&mut harness), (slot(3), slot(7)));
}

/// R11 holds after a restart, even if the recorded committed prefix lags or a value was recorded as
/// chosen without a vote.
#[test]
fn r11_highest_slot_survives_a_restart() {
    let membership = members(3, 8);
    let vote = |number, text| Write::Accepted {
        slot: slot(number),
        ballot: ballot(1, 2),
        value: value(text),
    };
    let writes = [
        vote(1, "a"),
        vote(2, "b"),
        vote(3, "c"),
        Write::Committed(slot(1)),
        Write::Chosen { slot: slot(5), value: value("e") },
    ];
    let mut harness = Harness::start(remembered(1, &membership, &writes[..4]), Config::default());
    assert_eq!(named(&mut harness), (slot(1), slot(3)));
    let mut harness = Harness::start(remembered(1, &membership, &writes), Config::default());
    assert_eq!(named(&mut harness), (slot(1), slot(5)));
}

/// R11: no quorum depends on an observer's vote, so an observer does not reply.
#[test]
fn r11_an_observer_asks_and_does_not_answer() {
    let mut harness = observer(4);
    harness.receive(id(2), Survey { round: 5 });
    assert_eq!(rounds(&mut harness), []);
    assert_eq!(harness.replica.counters().dropped_absurd, 1);
    let ticket = read(&mut harness);
    assert_eq!(rounds(&mut harness), [(1, 1), (2, 1), (3, 1)]);
    answer(&mut harness, 2, 1, 0, 0);
    assert_eq!(harness.quorum_reads_ready, []);
    answer(&mut harness, 3, 1, 0, 0);
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(0))]);
}

/// Starts replica `own` in a membership of voters 1 to 3 and observer 4.
fn observer(own: u16) -> Harness {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let observers = vec![Member::new(id(4))];
    let membership =
        Membership::new(Epoch::FIRST, voters, observers, QuorumRule::Majority, 8).unwrap();
    Harness::start(blank(own, &membership), Config::default())
}

/// **R12** A reply counts only for the round and the requester's incarnation that it names. Rounds
/// are numbered within an incarnation, and no number is reused. A read that gets no index fails and
/// is never answered.
#[test]
fn r12_reply_to_an_earlier_incarnation_is_ignored() {
    let membership = members(3, 8);
    let mut harness = Harness::start(remembered(1, &membership, &[]), Config::default());
    let ticket = read(&mut harness);
    assert_eq!(rounds(&mut harness), [(2, 1), (3, 1)], "round numbers restart");
    let asker = Incarnation::new(1, 0);
    assert_ne!(asker, harness.replica.incarnation());
    let (committed, highest) = (slot(0), slot(0));
    harness.receive(id(2), Surveyed { asker, round: 1, committed, highest });
    assert_eq!(harness.quorum_reads_ready, [], "the answer predates the read");
    answer(&mut harness, 2, 2, 0, 0);
    assert_eq!(harness.quorum_reads_ready, [], "that round has not begun");
    answer(&mut harness, 2, 1, 0, 0);
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(0))]);
}

/// R12: a non-voter's reply does not count. A voter's reply counts even if it knows another
/// membership.
#[test]
fn r12_only_replies_from_voters_count() {
    let mut harness = observer(1);
    let ticket = read(&mut harness);
    let answer = surveyed(&harness, 1, 0, 0);
    harness.receive(id(4), answer);
    assert_eq!(harness.quorum_reads_ready, []);
    // Voters are asked again.
    rounds(&mut harness);
    harness.pass(Config::default().retransmit_interval);
    assert_eq!(rounds(&mut harness), [(2, 1), (3, 1)]);
    let mut origin = harness.origin_of(id(2));
    origin.epoch = Epoch::new(9);
    harness.replica.handle_message(id(2), Message { origin, body: answer.into() }, harness.now);
    harness.drain();
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(0))]);
}

/// R12: a round with too few replies times out and reports the loss. The next round has a new
/// number.
#[test]
fn r12_read_times_out_without_a_quorum() {
    let config = Config::default();
    let mut harness = Harness::new(1, 3);
    let asked_at = harness.now;
    let ticket = read(&mut harness);
    harness.pass(config.retransmit_interval);
    let late = read(&mut harness);
    let mut asked = Vec::new();
    while harness.quorum_reads_lost.is_empty() {
        harness.pass(Duration::from_millis(10));
        asked.extend(rounds(&mut harness));
    }
    assert_eq!(harness.now, asked_at.after(config.quorum_read_timeout));
    assert_eq!(harness.quorum_reads_lost, [(ticket, QuorumReadLoss::Unreached)]);
    assert!(asked.contains(&(2, 1)) && asked.contains(&(3, 1)), "asked again: {asked:?}");
    answer(&mut harness, 2, 1, 0, 0);
    assert_eq!(harness.quorum_reads_ready, [], "no read is waiting");
    assert!(asked.contains(&(2, 2)), "the late read gets a new round: {asked:?}");
    while harness.quorum_reads_lost.len() < 2 {
        harness.pass(Duration::from_millis(10));
    }
    assert_eq!(harness.quorum_reads_lost[1], (late, QuorumReadLoss::Unreached));
    assert!(
        harness.now <= asked_at.after(config.retransmit_interval + 2 * config.quorum_read_timeout)
    );
    let status = harness.replica.status();
    assert_eq!((status.quorum_reads_waiting, harness.replica.counters().quorum_reads_lost), (0, 2));
}

/// R12: reads also time out if their read index is never committed. A later round may return a
/// lower index.
#[test]
fn r12_read_times_out_if_its_index_is_never_committed() {
    let config = Config::default();
    let mut harness = Harness::new(1, 3);
    let asked_at = harness.now;
    let ticket = read(&mut harness);
    answer(&mut harness, 2, 1, 0, 4);
    rounds(&mut harness);
    harness.pass(config.retransmit_interval);
    assert_eq!(rounds(&mut harness), [(2, 2), (3, 2)], "the peers may have forgotten it");
    answer(&mut harness, 3, 2, 0, 4);
    while harness.quorum_reads_lost.is_empty() {
        harness.pass(Duration::from_millis(10));
    }
    assert_eq!(harness.now, asked_at.after(config.quorum_read_timeout));
    let unsettled = QuorumReadLoss::Unsettled { point: slot(4) };
    assert_eq!(harness.quorum_reads_lost, [(ticket, unsettled)]);

    // The vote was not durable and is lost in a power failure. A second read starts in the
    // meantime.
    let mut harness = Harness::new(1, 3);
    read(&mut harness);
    answer(&mut harness, 2, 1, 0, 4);
    let second = read(&mut harness);
    assert_eq!(harness.quorum_reads_ready, []);
    harness.pass(config.retransmit_interval);
    answer(&mut harness, 2, 2, 0, 0);
    assert_eq!(harness.quorum_reads_ready, [(second, slot(0))], "both report the lower index");
}

/// Leader reads and quorum reads have independent tickets. Also checks that a zero timeout is
/// rejected and that a halted replica accepts no read.
#[test]
fn leader_and_quorum_read_tickets_are_independent() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    let led = harness.replica.read(harness.now).unwrap();
    let quorum = read(&mut harness);
    assert_eq!((led, quorum), (ReadTicket::new(1), ReadTicket::new(1)));
    answer(&mut harness, 2, 1, 0, 0);
    assert_eq!((harness.quorum_reads_ready.len(), harness.reads_ready.len()), (1, 0));
    let status = harness.replica.status();
    assert_eq!((status.reads_waiting, status.quorum_reads_waiting), (1, 0));

    let membership = members(3, 8);
    let config = Config { quorum_read_timeout: Duration::ZERO, ..Config::default() };
    let refused = Replica::recover(config, blank(1, &membership), slot(0), 1, Time::ZERO);
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("quorum_read_timeout must be above zero"), "{error}");

    let mut harness = Harness::new(1, 3);
    let (refused, remembered) = (harness.replica.incarnation(), Incarnation::new(9, 9));
    harness.receive(id(2), paxos_core::message::Refused { refused, remembered });
    assert_eq!(harness.replica.read_quorum(harness.now), Err(ReadError::Halted));
}

/// Returns the memberships before and after a change from voters 1 to 3 to voters 2, 5 and 6, with
/// observers 4 and 7.
fn handover() -> (Membership, Membership) {
    let members =
        |ids: &[u16]| ids.iter().map(|number| Member::new(id(*number))).collect::<Vec<_>>();
    let rule = QuorumRule::Majority;
    let first = Membership::new(Epoch::FIRST, members(&[1, 2, 3]), members(&[5, 6, 7]), rule, 8);
    let (voters, observers) = (members(&[2, 5, 6]), members(&[4, 7]));
    let change = Change::Set { voters, observers, rule: QuorumRule::Majority };
    let first = first.unwrap();
    let second = first.changed(change).unwrap();
    (first, second)
}

/// Returns a log with that change in slot 2, up to the last slot of the first membership.
fn log_of_handover(second: &Membership) -> Vec<Value> {
    let change = Value::Membership(Arc::new(second.clone()));
    [vec![value("a"), change], vec![Value::Noop; 7]].concat()
}

/// A joiner formatted with the second membership asks replicas 2, 5 and 6. They may not know of
/// slot 2, although replicas 1 and 3 have already acknowledged a write there.
#[test]
fn r10_joiner_completes_no_read_before_it_knows_the_membership() {
    let (_, second) = handover();
    let mut harness = Harness::start(blank(4, &second), Config::default());
    let log = log_of_handover(&second);
    let fetched = |first: usize, last: usize| Fetched {
        first: slot(first as u64),
        values: log[first - 1..last].to_vec(),
        committed: slot(last as u64),
        trimmed: slot(0),
    };
    harness.receive(id(2), fetched(1, 1));
    let ticket = read(&mut harness);
    let asked = rounds(&mut harness);
    assert_eq!(asked, [(2, 1), (5, 1), (6, 1)]);
    for voter in [5, 6] {
        answer(&mut harness, voter, 1, 1, 1);
    }
    assert_eq!(harness.quorum_reads_ready, [], "1 and 3 may have chosen slot 2");
    // Once it knows the membership, it starts a new round.
    harness.receive(id(2), fetched(2, 9));
    harness.sync();
    assert_eq!(harness.committed(), slot(9));
    assert_eq!(rounds(&mut harness), [(2, 2), (5, 2), (6, 2)]);
    for voter in [5, 6] {
        answer(&mut harness, voter, 2, 9, 9);
    }
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(9))]);
}

/// The joiner was formatted with a change that lost to another one of the same epoch. The replicas
/// that it asked are not the current voters, and may not know of writes above slot 9.
#[test]
fn r10_joiner_restarts_round_if_another_membership_was_chosen() {
    let (first, second) = handover();
    let voters = [1, 2, 4].map(|number| Member::new(id(number))).into();
    let observers = vec![Member::new(id(7))];
    let change = Change::Set { voters, observers, rule: QuorumRule::Majority };
    let expected = first.changed(change).unwrap();
    let mut harness = Harness::start(blank(7, &expected), Config::default());
    let ticket = read(&mut harness);
    assert_eq!(rounds(&mut harness), [(1, 1), (2, 1), (4, 1)]);
    for voter in [1, 4] {
        answer(&mut harness, voter, 1, 9, 9);
    }
    let (values, trimmed) = (log_of_handover(&second), slot(0));
    harness.receive(id(2), Fetched { first: slot(1), values, committed: slot(9), trimmed });
    harness.sync();
    assert_eq!((harness.committed(), &harness.quorum_reads_ready[..]), (slot(9), &[][..]));
    assert_eq!(rounds(&mut harness), [(2, 2), (5, 2), (6, 2)]);
    for voter in [5, 6] {
        answer(&mut harness, voter, 2, 9, 9);
    }
    harness.sync();
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(9))]);
}

/// The current voters may lag and report slots of an earlier membership. It is enough that they
/// know of no slot above the reader's committed prefix.
#[test]
fn r10_lagging_voters_do_not_lower_the_read_index() {
    let (first, second) = handover();
    let mut harness = Harness::start(blank(7, &first), Config::default());
    let (values, trimmed) = (log_of_handover(&second), slot(0));
    harness.receive(id(2), Fetched { first: slot(1), values, committed: slot(9), trimmed });
    harness.sync();
    let ticket = read(&mut harness);
    assert_eq!(rounds(&mut harness), [(2, 1), (5, 1), (6, 1)]);
    for voter in [5, 6] {
        answer(&mut harness, voter, 1, 3, 3);
    }
    assert_eq!(harness.quorum_reads_ready, [(ticket, slot(9))]);
    assert_eq!(rounds(&mut harness), [], "nothing is left to ask");
}

/// Restarting a round for a new membership does not extend the read's deadline.
#[test]
fn r12_restarted_round_keeps_its_deadline() {
    let (first, second) = handover();
    let mut harness = Harness::start(blank(7, &first), Config::default());
    let ticket = read(&mut harness);
    assert_eq!(rounds(&mut harness), [(1, 1), (2, 1), (3, 1)]);
    let patience = Config::default().quorum_read_timeout;
    harness.pass(patience / 2);
    for voter in [2, 3] {
        answer(&mut harness, voter, 1, 9, 9);
    }
    let (values, trimmed) = (log_of_handover(&second), slot(0));
    harness.receive(id(2), Fetched { first: slot(1), values, committed: slot(9), trimmed });
    harness.sync();
    assert!(rounds(&mut harness).contains(&(5, 2)), "the voters of slot 10 are asked");
    harness.pass(patience / 2);
    assert_eq!(harness.quorum_reads_lost, [(ticket, QuorumReadLoss::Unreached)]);
}

/// Only voters that have not replied are asked again, and a membership change does not by itself
/// restart the round.
#[test]
fn survey_is_retransmitted_only_to_silent_voters() {
    let mut harness = Harness::new(1, 5);
    read(&mut harness);
    assert_eq!(rounds(&mut harness).len(), 4);
    answer(&mut harness, 3, 1, 0, 0);
    harness.pass(Config::default().retransmit_interval);
    assert_eq!(rounds(&mut harness), [(2, 1), (4, 1), (5, 1)]);
    let next = members(5, 8).changed(Change::AddObserver(Member::new(id(6)))).unwrap();
    let values = vec![Value::Membership(Arc::new(next))];
    harness.receive(
        id(2),
        Accept { ballot: ballot(1, 2), committed: slot(1), first: slot(1), values },
    );
    harness.sync();
    assert_eq!(harness.replica.membership().epoch(), Epoch::new(2));
    assert_eq!(rounds(&mut harness), []);
}
