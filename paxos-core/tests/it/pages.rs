//! Limits on message size and on pending work. A page is filled up to its byte limit and no
//! further.

use paxos_core::codec::{PROMISE_ENTRY_LEN, VALUE_HEADER_LEN};
use paxos_core::config::Config;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::message::{Body, Commit, Fetch, Fetched, Prepare, PromiseEntry, Reject, SlotState};
use paxos_core::output::{Recipients, Role};

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, id, members, promise, slot, value,
};

/// Returns the encoded length of the value that these tests use.
fn len() -> usize {
    value("a").encoded_len()
}

fn with_pages_of(page_bytes_max: usize) -> Harness {
    Harness::start(blank(1, &members(3, 8)), Config { page_bytes_max, ..Config::default() })
}

/// Takes the Accepts sent since the last call, as (recipients, number of values).
fn accepts(harness: &mut Harness) -> Vec<(Recipients, usize)> {
    let sent = harness.take_sent().into_iter();
    let sizes = sent.filter_map(|(to, body)| {
        if let Body::Accept(accept) = body { Some((to, accept.values.len())) } else { None }
    });
    sizes.collect()
}

#[test]
fn a_promise_is_cut_into_pages() {
    let two = 2 * (PROMISE_ENTRY_LEN + len());
    for (bytes, fit) in [(two, 2), (two - 1, 1), (1, 1)] {
        let mut harness = with_pages_of(bytes);
        harness.receive(id(2), accept(ballot(1, 2), 1, &["a"; 3], 0));
        harness.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
        harness.sync();
        let [page] = &harness.promises()[..] else { panic!("expected exactly one page") };
        assert_eq!((page.entries.len(), page.through), (fit, slot(fit as u64)), "{bytes} bytes");
    }
}

#[test]
fn adopted_values_are_proposed_in_pages() {
    let two = 2 * (VALUE_HEADER_LEN + len());
    for (bytes, fit) in [(two, vec![2, 1]), (two - 1, vec![1; 3])] {
        let mut harness = with_pages_of(bytes);
        let own = harness.campaign(&[2, 3]);
        harness.sync();
        harness.take_sent();
        let state = SlotState::Accepted(ballot(0, 3), value("a"));
        let entries = (1..=3).map(|at| PromiseEntry { slot: slot(at), state: state.clone() });
        harness.receive(id(2), promise(own, 1, Slot::ZERO, entries.collect()));
        let sizes: Vec<_> = accepts(&mut harness).into_iter().map(|(_, size)| size).collect();
        assert_eq!(sizes, fit, "{bytes} bytes");
    }
}

/// Also checks that nothing is retransmitted to a silent voter.
#[test]
fn proposals_are_retransmitted_in_pages() {
    let two = 2 * (VALUE_HEADER_LEN + len());
    for (bytes, fit) in [(two, 2), (two - 1, 1)] {
        let mut harness = with_pages_of(bytes);
        harness.lead(&[2, 3]);
        // Voter 3 falls silent.
        for _ in 0..20 {
            harness.pass(Config::default().heartbeat_interval);
            harness.hear(&[2], |_, _| {});
        }
        assert_eq!(harness.role(), Role::Leader);
        for text in ["a", "b", "c"] {
            harness.propose(text);
        }
        harness.sync();
        accepts(&mut harness);
        let mut again = Vec::new();
        while again.is_empty() {
            harness.pass(Config::default().retransmit_interval);
            harness.hear(&[2], |_, _| {});
            again = accepts(&mut harness);
        }
        assert_eq!(again, [(Recipients::One(id(2)), fit)], "{bytes} bytes");
    }
}

/// Replies to a retransmitted Prepare do not accumulate without limit while the disk hangs.
#[test]
fn replies_to_retransmitted_prepare_are_limited_while_disk_hangs() {
    let mut harness = Harness::new(1, 3);
    let mut ask = |times: usize| {
        for _ in 0..times {
            harness.receive(id(2), Prepare { ballot: ballot(1, 2), from: slot(1) });
        }
        harness.replica.status().messages_waiting
    };
    let waiting = ask(2000);
    assert!((1..2000).contains(&waiting), "{waiting} wait");
    assert_eq!(ask(100), waiting);
}

/// The same limit applies to promises and votes at ever-increasing ballots.
#[test]
fn promises_and_votes_of_ever_higher_ballots_are_bounded_while_a_disk_hangs() {
    let mut harness = Harness::new(1, 3);
    let mut ask = |rounds: std::ops::Range<u64>| {
        for round in rounds {
            harness.receive(id(2), Prepare { ballot: ballot(2 * round, 2), from: slot(1) });
            harness.receive(id(2), accept(ballot(2 * round + 1, 2), 1, &[""; 4], 0));
        }
        let written = harness.pending.iter().map(|batch| batch.writes().len()).sum::<usize>();
        (harness.replica.status().messages_waiting, written)
    };
    let waiting = ask(1..2000);
    assert!((1..2000).contains(&waiting.0), "{waiting:?} wait");
    assert_eq!(ask(2000..2100), waiting);
    harness.sync();
    harness.receive(id(3), Prepare { ballot: ballot(5000, 3), from: slot(1) });
    assert_eq!(harness.replica.status().promised, Some(ballot(5000, 3)), "the disk has recovered");
}

/// Votes beyond the limit on pending writes are dropped and counted.
#[test]
fn votes_that_wait_for_the_disk_are_bounded() {
    let config = Config { window_bytes_max: len(), batch_bytes_max: 1, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    for at in 1..=6 {
        harness.receive(id(2), accept(ballot(1, 2), at, &["a"], 0));
    }
    let written = harness.pending.iter().map(|batch| batch.writes().len()).sum::<usize>();
    let dropped = harness.replica.counters().dropped_beyond_window;
    assert_eq!((written, dropped), (2, 4), "the second exceeds the limit");
}

/// Each complete promise extends the campaign's deadline, because slow disks deliver them one at a
/// time.
#[test]
fn a_campaign_lasts_as_long_as_promises_arrive() {
    let mut harness = Harness::new(1, 9);
    let peers: Vec<u16> = (2..=9).collect();
    let own = harness.campaign(&peers);
    harness.sync();
    for peer in 2..=5 {
        for _ in 0..4 {
            harness.pass(Config::default().heartbeat_interval);
            harness.hear(&peers, |_, _| {});
        }
        assert_eq!(
            (harness.role(), harness.replica.status().promised),
            (Role::Candidate, Some(own))
        );
        harness.receive(ReplicaId::new(peer), promise(own, 1, Slot::ZERO, Vec::new()));
    }
    assert_eq!(harness.role(), Role::Leader);
}

/// No correct acceptor rejects the ballot that it promised, so such a Reject must not end the
/// campaign.
#[test]
fn reject_with_the_same_ballot_is_ignored() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.receive(id(2), Reject { refused: own, promised: own });
    assert_eq!((harness.role(), harness.replica.counters().dropped_stale), (Role::Candidate, 1));
}

/// Regression: a probed peer that caught up was sent all in-flight values in one message, which
/// exceeded every transport's size limit.
#[test]
fn in_flight_values_are_sent_in_pages_after_catch_up() {
    let mut harness = with_pages_of(2 * (VALUE_HEADER_LEN + len()));
    let own = harness.lead(&[2]);
    // Voter 3 goes silent, so the leader stops sending it proposals.
    for _ in 0..12 {
        harness.pass(Config::default().heartbeat_interval);
        harness.hear(&[2], |_, _| {});
    }
    for text in ["a"; 6] {
        harness.propose(text);
    }
    harness.sync();
    harness.receive(id(2), accepted(own, 1, 1));
    assert_eq!(harness.committed(), slot(1));
    harness.hear(&[3], |_, _| {});
    accepts(&mut harness);
    harness.receive(id(3), Fetch { from: slot(1), through: slot(1) });
    let to = Recipients::One(id(3));
    assert_eq!(accepts(&mut harness), [(to, 2), (to, 2), (to, 1)]);
}

/// A replica with a disk backlog still votes at the ballot it has promised, because the window
/// limits those votes.
#[test]
fn votes_at_promised_ballot_despite_disk_backlog() {
    let mut harness = Harness::new(1, 3);
    for _ in 0..2000 {
        harness.receive(id(2), Prepare { ballot: ballot(1, 2), from: slot(1) });
    }
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    assert_eq!(harness.replica.status().votes_held, 1);
}

/// A lagging replica fetches only once it stops making progress.
#[test]
fn no_fetch_while_accepts_still_make_progress() {
    let mut harness = Harness::new(1, 3);
    let soon = Config::default().heartbeat_interval / 2;
    harness.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(3) });
    harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 3));
    assert_eq!(harness.committed(), slot(1));
    harness.pass(soon);
    assert!(!harness.has_sent("Fetch"));
    harness.pass(soon);
    assert!(harness.has_sent("Fetch"));
}

/// An unsolicited Fetched that reports a longer prefix does not trigger an immediate fetch.
#[test]
fn unsolicited_fetched_triggers_no_fetch() {
    let mut harness = Harness::new(1, 3);
    let (first, trimmed) = (slot(1), Slot::ZERO);
    harness.receive(id(2), Fetched { first, values: Vec::new(), committed: slot(3), trimmed });
    assert!(!harness.has_sent("Fetch"));
}

/// An empty Fetched triggers an immediate retry only if it says that the requested slot was
/// trimmed.
#[test]
fn empty_fetched_triggers_retry_only_if_trimmed() {
    for (first, trimmed, again) in [(2, 0, false), (1, 1, false), (2, 2, true)] {
        let mut harness = Harness::new(1, 3);
        harness.receive(id(2), accept(ballot(1, 2), 1, &["a"], 1));
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(3));
        while !harness.has_sent("Fetch") {
            harness.pass(Config::default().heartbeat_interval / 2);
        }
        let asked = harness.sent.iter().rfind(|(_, body)| body.name() == "Fetch").unwrap().0;
        let Recipients::One(asked) = asked else { panic!("expected a single recipient") };
        harness.take_sent();
        let (first, trimmed) = (slot(first), slot(trimmed));
        harness.receive(asked, Fetched { first, values: Vec::new(), committed: slot(3), trimmed });
        assert_eq!(harness.has_sent("Fetch"), again, "{first}, trimmed to {trimmed}");
    }
}
