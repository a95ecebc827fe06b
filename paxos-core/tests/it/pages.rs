//! Limits on message size and on pending work. A page is filled up to its byte limit and no
//! further.

use paxos_core::codec::{PROMISE_ENTRY_LEN, VALUE_HEADER_LEN};
use paxos_core::config::Config;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::message::{Body, Commit, Fetch, Fetched, Prepare, PromiseEntry, Reject, SlotState};
use paxos_core::output::{Recipients, Role};

use crate::bed::{Bed, accept, accepted, ballot, blank, id, members, promise, slot, value};

/// Returns the encoded length of the value that these tests use.
fn len() -> usize {
    value("a").encoded_len()
}

fn with_pages_of(page_bytes_max: usize) -> Bed {
    Bed::start(blank(1, &members(3, 8)), Config { page_bytes_max, ..Config::default() })
}

/// Takes the Accepts sent since the last call, as (recipients, number of values).
fn accepts(bed: &mut Bed) -> Vec<(Recipients, usize)> {
    let sent = bed.take_sent().into_iter();
    let sizes = sent.filter_map(|(to, body)| {
        if let Body::Accept(accept) = body { Some((to, accept.values.len())) } else { None }
    });
    sizes.collect()
}

#[test]
fn a_promise_is_cut_into_pages() {
    let two = 2 * (PROMISE_ENTRY_LEN + len());
    for (bytes, fit) in [(two, 2), (two - 1, 1), (1, 1)] {
        let mut bed = with_pages_of(bytes);
        bed.receive(id(2), accept(ballot(1, 2), 1, &["a"; 3], 0));
        bed.receive(id(3), Prepare { ballot: ballot(2, 3), from: slot(1) });
        bed.sync();
        let [page] = &bed.promises()[..] else { panic!("expected exactly one page") };
        assert_eq!((page.entries.len(), page.through), (fit, slot(fit as u64)), "{bytes} bytes");
    }
}

#[test]
fn adopted_values_are_proposed_in_pages() {
    let two = 2 * (VALUE_HEADER_LEN + len());
    for (bytes, fit) in [(two, vec![2, 1]), (two - 1, vec![1; 3])] {
        let mut bed = with_pages_of(bytes);
        let own = bed.campaign(&[2, 3]);
        bed.sync();
        bed.take_sent();
        let state = SlotState::Accepted(ballot(0, 3), value("a"));
        let entries = (1..=3).map(|at| PromiseEntry { slot: slot(at), state: state.clone() });
        bed.receive(id(2), promise(own, 1, Slot::ZERO, entries.collect()));
        let sizes: Vec<_> = accepts(&mut bed).into_iter().map(|(_, size)| size).collect();
        assert_eq!(sizes, fit, "{bytes} bytes");
    }
}

/// Also checks that nothing is retransmitted to a silent voter.
#[test]
fn proposals_are_retransmitted_in_pages() {
    let two = 2 * (VALUE_HEADER_LEN + len());
    for (bytes, fit) in [(two, 2), (two - 1, 1)] {
        let mut bed = with_pages_of(bytes);
        bed.lead(&[2, 3]);
        // Voter 3 falls silent.
        for _ in 0..20 {
            bed.pass(Config::default().heartbeat_interval);
            bed.hear(&[2], |_, _| {});
        }
        assert_eq!(bed.role(), Role::Leader);
        for text in ["a", "b", "c"] {
            bed.propose(text);
        }
        bed.sync();
        accepts(&mut bed);
        let mut again = Vec::new();
        while again.is_empty() {
            bed.pass(Config::default().retransmit_interval);
            bed.hear(&[2], |_, _| {});
            again = accepts(&mut bed);
        }
        assert_eq!(again, [(Recipients::One(id(2)), fit)], "{bytes} bytes");
    }
}

/// Replies to a retransmitted Prepare do not accumulate without limit while the disk hangs.
#[test]
fn replies_to_retransmitted_prepare_are_limited_while_disk_hangs() {
    let mut bed = Bed::new(1, 3);
    let mut ask = |times: usize| {
        for _ in 0..times {
            bed.receive(id(2), Prepare { ballot: ballot(1, 2), from: slot(1) });
        }
        bed.replica.status().messages_waiting
    };
    let waiting = ask(2000);
    assert!((1..2000).contains(&waiting), "{waiting} wait");
    assert_eq!(ask(100), waiting);
}

/// The same limit applies to promises and votes at ever-increasing ballots.
#[test]
fn promises_and_votes_of_ever_higher_ballots_are_bounded_while_a_disk_hangs() {
    let mut bed = Bed::new(1, 3);
    let mut ask = |rounds: std::ops::Range<u64>| {
        for round in rounds {
            bed.receive(id(2), Prepare { ballot: ballot(2 * round, 2), from: slot(1) });
            bed.receive(id(2), accept(ballot(2 * round + 1, 2), 1, &[""; 4], 0));
        }
        let written = bed.pending.iter().map(|batch| batch.writes().len()).sum::<usize>();
        (bed.replica.status().messages_waiting, written)
    };
    let waiting = ask(1..2000);
    assert!((1..2000).contains(&waiting.0), "{waiting:?} wait");
    assert_eq!(ask(2000..2100), waiting);
    bed.sync();
    bed.receive(id(3), Prepare { ballot: ballot(5000, 3), from: slot(1) });
    assert_eq!(bed.replica.status().promised, Some(ballot(5000, 3)), "the disk has recovered");
}

/// Votes beyond the limit on pending writes are dropped and counted.
#[test]
fn votes_that_wait_for_the_disk_are_bounded() {
    let config = Config { window_bytes_max: len(), batch_bytes_max: 1, ..Config::default() };
    let mut bed = Bed::start(blank(1, &members(3, 8)), config);
    for at in 1..=6 {
        bed.receive(id(2), accept(ballot(1, 2), at, &["a"], 0));
    }
    let written = bed.pending.iter().map(|batch| batch.writes().len()).sum::<usize>();
    let dropped = bed.replica.counters().dropped_beyond_window;
    assert_eq!((written, dropped), (2, 4), "the second exceeds the limit");
}

/// Each complete promise extends the campaign's deadline, because slow disks deliver them one at a
/// time.
#[test]
fn a_campaign_lasts_as_long_as_promises_arrive() {
    let mut bed = Bed::new(1, 9);
    let peers: Vec<u16> = (2..=9).collect();
    let own = bed.campaign(&peers);
    bed.sync();
    for peer in 2..=5 {
        for _ in 0..4 {
            bed.pass(Config::default().heartbeat_interval);
            bed.hear(&peers, |_, _| {});
        }
        assert_eq!((bed.role(), bed.replica.status().promised), (Role::Candidate, Some(own)));
        bed.receive(ReplicaId::new(peer), promise(own, 1, Slot::ZERO, Vec::new()));
    }
    assert_eq!(bed.role(), Role::Leader);
}

/// No correct acceptor rejects the ballot that it promised, so such a Reject must not end the
/// campaign.
#[test]
fn reject_with_the_same_ballot_is_ignored() {
    let mut bed = Bed::new(1, 3);
    let own = bed.campaign(&[2, 3]);
    bed.receive(id(2), Reject { refused: own, promised: own });
    assert_eq!((bed.role(), bed.replica.counters().dropped_stale), (Role::Candidate, 1));
}

/// Regression: a probed peer that caught up was sent all in-flight values in one message, which
/// exceeded every transport's size limit.
#[test]
fn in_flight_values_are_sent_in_pages_after_catch_up() {
    let mut bed = with_pages_of(2 * (VALUE_HEADER_LEN + len()));
    let own = bed.lead(&[2]);
    // Voter 3 goes silent, so the leader stops sending it proposals.
    for _ in 0..12 {
        bed.pass(Config::default().heartbeat_interval);
        bed.hear(&[2], |_, _| {});
    }
    for text in ["a"; 6] {
        bed.propose(text);
    }
    bed.sync();
    bed.receive(id(2), accepted(own, 1, 1));
    assert_eq!(bed.committed(), slot(1));
    bed.hear(&[3], |_, _| {});
    accepts(&mut bed);
    bed.receive(id(3), Fetch { from: slot(1), through: slot(1) });
    let to = Recipients::One(id(3));
    assert_eq!(accepts(&mut bed), [(to, 2), (to, 2), (to, 1)]);
}

/// A replica with a disk backlog still votes at the ballot it has promised, because the window
/// limits those votes.
#[test]
fn votes_at_promised_ballot_despite_disk_backlog() {
    let mut bed = Bed::new(1, 3);
    for _ in 0..2000 {
        bed.receive(id(2), Prepare { ballot: ballot(1, 2), from: slot(1) });
    }
    bed.receive(id(2), accept(ballot(1, 2), 1, &["a"], 0));
    assert_eq!(bed.replica.status().votes_held, 1);
}

/// A lagging replica fetches only once it stops making progress.
#[test]
fn no_fetch_while_accepts_still_make_progress() {
    let mut bed = Bed::new(1, 3);
    let soon = Config::default().heartbeat_interval / 2;
    bed.receive(id(2), Commit { ballot: ballot(1, 2), committed: slot(3) });
    bed.receive(id(2), accept(ballot(1, 2), 1, &["a"], 3));
    assert_eq!(bed.committed(), slot(1));
    bed.pass(soon);
    assert!(!bed.has_sent("Fetch"));
    bed.pass(soon);
    assert!(bed.has_sent("Fetch"));
}

/// An unsolicited Fetched that reports a longer prefix does not trigger an immediate fetch.
#[test]
fn unsolicited_fetched_triggers_no_fetch() {
    let mut bed = Bed::new(1, 3);
    let (first, trimmed) = (slot(1), Slot::ZERO);
    bed.receive(id(2), Fetched { first, values: Vec::new(), committed: slot(3), trimmed });
    assert!(!bed.has_sent("Fetch"));
}

/// An empty Fetched triggers an immediate retry only if it says that the requested slot was
/// trimmed.
#[test]
fn empty_fetched_triggers_retry_only_if_trimmed() {
    for (first, trimmed, again) in [(2, 0, false), (1, 1, false), (2, 2, true)] {
        let mut bed = Bed::new(1, 3);
        bed.receive(id(2), accept(ballot(1, 2), 1, &["a"], 1));
        bed.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(3));
        while !bed.has_sent("Fetch") {
            bed.pass(Config::default().heartbeat_interval / 2);
        }
        let asked = bed.sent.iter().rfind(|(_, body)| body.name() == "Fetch").unwrap().0;
        let Recipients::One(asked) = asked else { panic!("expected a single recipient") };
        bed.take_sent();
        let (first, trimmed) = (slot(first), slot(trimmed));
        bed.receive(asked, Fetched { first, values: Vec::new(), committed: slot(3), trimmed });
        assert_eq!(bed.has_sent("Fetch"), again, "{first}, trimmed to {trimmed}");
    }
}
