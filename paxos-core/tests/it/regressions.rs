//! Regression tests for bugs found in the core by review or simulation. Each comment describes the
//! bug.

use std::collections::BTreeSet;
use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Epoch, Incarnation, LogClock, Slot};
use paxos_core::membership::LeaseTerms;
use paxos_core::message::{
    Body, Commit, Confirm, Connectivity, Fetched, Heartbeat, Message, Origin, Prepare, Promise,
    PromiseEntry, Refused, Reject, SlotState,
};
use paxos_core::output::{Halt, Recipients, Role};

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, command, id, members, promise, slot, value,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// A new leader adopted a slot that it already knew to be chosen. The committed prefix passed the
/// slot but its vote tally stayed open, so in-flight bytes leaked and the slot was retransmitted
/// forever.
#[test]
fn adopted_chosen_slot_does_not_stay_in_flight() {
    let mut harness = Harness::new(1, 3);
    let first = harness.lead(&[2]);
    for text in ["a", "b", "c"] {
        harness.propose(text);
    }
    harness.sync();
    harness.receive(id(2), accepted(first, 2, 3));
    harness.receive(id(2), Reject { refused: first, promised: ballot(9, 3) });
    let second = harness.campaign(&[2, 3]);
    harness.sync();
    harness.receive(id(3), promise(second, 1, Slot::ZERO, Vec::new()));
    assert_eq!((harness.role(), harness.replica.status().slots_in_flight), (Role::Leader, 3));
    harness.sync();
    harness.receive(id(2), accepted(second, 1, 2));
    let status = harness.replica.status();
    assert_eq!(status.committed, slot(3));
    assert_eq!((status.slots_in_flight, status.bytes_in_flight), (0, 0));
}

/// A deposed leader fetched slots in which it had never proposed, remained leader, and hit an
/// assertion by proposing in a committed slot.
#[test]
fn a_leader_that_was_overtaken_steps_down() {
    let mut harness = Harness::new(1, 3);
    harness.lead(&[2]);
    harness.propose("v");
    harness.sync();
    let values = ["v", "x", "y"].map(value).into();
    harness.receive(
        id(3),
        Fetched { first: slot(1), values, committed: slot(3), trimmed: Slot::ZERO },
    );
    assert_eq!((harness.role(), harness.committed()), (Role::Follower, slot(3)));
    let refused = harness.replica.propose(vec![command("w")], LogClock::default(), harness.now);
    assert!(refused.is_err());
}

/// The same happened to a leader that received a Commit with a higher ballot.
#[test]
fn a_leader_that_hears_a_higher_watermark_steps_down() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    let higher = ballot(own.round() + 1, 3);
    harness.receive(id(3), Commit { ballot: higher, committed: Slot::ZERO });
    assert_eq!(harness.role(), Role::Follower);
}

/// The only replica that had committed a prefix reported it and crashed. The new leader could
/// neither propose in those slots nor fetch them, and stayed leader without making progress.
#[test]
fn leader_that_cannot_fetch_reported_prefix_steps_down() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    harness.receive(id(3), promise(own, 1, slot(5), Vec::new()));
    assert_eq!(harness.role(), Role::Leader);
    for _ in 0..20 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2], |_, _| {});
    }
    assert!(harness.replica.counters().step_downs > 0, "no peer serves slots 1 to 5");
    // A new election succeeds without that replica's promise.
    let again = match harness.role() {
        Role::Candidate => harness.replica.status().promised.unwrap(),
        Role::Follower | Role::Leader | Role::Observer => harness.campaign(&[2]),
    };
    harness.sync();
    harness.receive(id(2), promise(again, 1, Slot::ZERO, Vec::new()));
    assert_eq!(harness.propose("a").slot, slot(1));
}

/// A leader assigned a new slot before fetching the prefix that a promise reported, and gave the
/// batch a clock lower than those in the prefix.
#[test]
fn a_leader_waits_for_the_reported_prefix() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2]);
    harness.sync();
    harness.receive(id(2), promise(own, 1, slot(2), Vec::new()));
    let early = harness.replica.propose(vec![command("early")], LogClock::default(), harness.now);
    assert!(early.is_err());
    let values = ["a", "b"].map(value).into();
    harness.receive(
        id(2),
        Fetched { first: slot(1), values, committed: slot(2), trimmed: Slot::ZERO },
    );
    assert_eq!(harness.propose("then").slot, slot(3));
}

/// A wiped directory was refused only until its boot count reached that of the original.
#[test]
fn a_wiped_directory_is_refused_however_often_it_starts() {
    let mut harness = Harness::new(1, 3);
    for boot in 1..=9 {
        let mut origin = harness.origin_of(id(2));
        origin.incarnation = Incarnation::new(boot, 0x7777_0000 | boot);
        let body = Prepare { ballot: ballot(5, 2), from: slot(1) }.into();
        harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
        harness.drain();
        harness.sync();
        assert!(!harness.has_sent("Promise"), "boot {boot} of another directory");
        assert!(harness.has_sent("Refused"));
        harness.take_sent();
    }
    // A later start of the original directory is accepted.
    let mut origin = harness.origin_of(id(2));
    origin.incarnation = Incarnation::new(2, 0x0000_1234);
    let body = Prepare { ballot: ballot(5, 2), from: slot(1) }.into();
    harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
    harness.drain();
    harness.sync();
    assert!(harness.has_sent("Promise"));
}

/// A candidate kept sending Prepare after seeing a healthy leader, and deposed it as soon as one
/// got through.
#[test]
fn a_candidate_that_hears_a_leader_gives_up() {
    let mut harness = Harness::new(1, 5);
    harness.campaign(&[2, 3]);
    harness.sync();
    harness.hear(&[4], |_, heartbeat| {
        heartbeat.connectivity = Connectivity::Quorum;
        heartbeat.leader = Some(ballot(1, 4));
    });
    assert_eq!(harness.role(), Role::Follower);
    harness.take_sent();
    harness.pass(HEARTBEAT);
    assert!(!harness.has_sent("Prepare"));
}

/// A candidate with a hung disk campaigned repeatedly. Its Prepares piled up behind the write
/// barrier and were all sent when the disk recovered.
#[test]
fn a_replica_whose_disk_stalls_does_not_campaign() {
    let mut harness = Harness::new(1, 3);
    harness.campaign(&[2, 3]);
    // No write completes from here on.
    for _ in 0..100 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2, 3], |_, _| {});
    }
    let campaigns = harness.replica.counters().campaigns;
    assert!(campaigns <= 6, "{campaigns} campaigns in ten seconds without a disk");
    harness.take_sent();
    harness.sync();
    let prepares =
        harness.sent_of(|body| if let Body::Prepare(p) = body { Some(*p) } else { None });
    assert!(prepares.len() <= 1, "only the last Prepare is kept: {prepares:?}");
}

/// The record that marks a directory as refused was output together with the halt, so a host that
/// stopped at the halt never wrote it.
#[test]
fn refusal_is_durable_before_the_replica_halts() {
    let mut harness = Harness::new(1, 3);
    let remembered = Incarnation::new(7, 0x5555_0000);
    harness.receive(id(2), Refused { refused: harness.replica.incarnation(), remembered });
    assert!(harness.halted.is_none(), "it is not recorded yet");
    harness.sync();
    assert!(harness.disk.contains(&Write::Refused { by: id(2), remembered }));
    assert!(matches!(harness.halted, Some(Halt::Refused { .. })));
}

/// A replica with a slow disk queued votes without limit, because its committed prefix kept up with
/// the cluster.
#[test]
fn a_slow_disk_does_not_make_memory_grow() {
    let config = Config { window_bytes_max: 1 << 20, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    let long = "x".repeat(600_000);
    for at in 1..=3 {
        harness.receive(id(2), accept(ballot(1, 2), at, &[&long], at));
    }
    assert_eq!(harness.replica.counters().dropped_beyond_window, 1);
    assert_eq!(harness.committed(), slot(2));
    harness.sync();
    harness.receive(id(2), accept(ballot(1, 2), 3, &[&long], 3));
    harness.sync();
    assert_eq!(harness.committed(), slot(3));
}

/// A single marker tracked all values evicted from memory. While the newest of them waited for the
/// disk, older ones could not be loaded and applied.
#[test]
fn evicted_value_is_loaded_as_soon_as_it_is_durable() {
    let config = Config { tail_bytes_max: 1, ..Config::default() };
    let mut harness = Harness::start(blank(1, &members(3, 8)), config);
    for (at, text) in [(1, "a"), (2, "b"), (3, "c")] {
        harness.receive(id(2), accept(ballot(1, 2), at, &[text], at));
    }
    assert_eq!((harness.pending.len(), harness.committed()), (3, slot(3)));
    let first = harness.pending.remove(0);
    harness.replica.handle_durable(first.into_durable(), harness.now);
    harness.drain();
    let ranges: Vec<_> =
        harness.loads.iter().map(|(_, range)| (range.from, range.through)).collect();
    assert_eq!(ranges, [(slot(1), slot(1))]);
}

/// A promise with many pages took longer than an election timeout, so every campaign was abandoned.
#[test]
fn a_campaign_lasts_as_long_as_pages_arrive() {
    let mut harness = Harness::new(1, 3);
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    for page in 1..=10 {
        for _ in 0..4 {
            harness.pass(HEARTBEAT);
            harness.hear(&[2, 3], |_, _| {});
        }
        assert_eq!(
            (harness.role(), harness.replica.status().promised),
            (Role::Candidate, Some(own))
        );
        let entry =
            PromiseEntry { slot: slot(page), state: SlotState::Accepted(ballot(0, 2), value("v")) };
        let through = if page == 10 { Slot::MAX } else { slot(page) };
        let (from, entries) = (slot(page), vec![entry]);
        harness
            .receive(id(2), Promise { ballot: own, committed: Slot::ZERO, from, through, entries });
    }
    assert_eq!(harness.role(), Role::Leader);
}

/// Several windows of votes were written in one batch, with the committed prefix at the end. A torn
/// write left votes far above the recorded prefix, and a correct promise that reported them was
/// dropped as invalid.
#[test]
fn no_vote_is_written_far_above_the_recorded_prefix() {
    let mut harness = Harness::new(1, 3);
    for window in 0..6_u64 {
        let body = accept(ballot(1, 2), 8 * window + 1, &["v"; 8], 8 * window).into();
        let message = Message { origin: harness.origin_of(id(2)), body };
        harness.replica.handle_message(id(2), message, harness.now);
    }
    harness.drain();
    assert_eq!(harness.pending.len(), 1);
    let mut recorded = Slot::ZERO;
    for write in harness.pending[0].writes() {
        match write {
            Write::Committed(committed) => recorded = *committed,
            Write::Accepted { slot, .. } => assert!(slot.distance_from(recorded) <= 16, "{slot}"),
            Write::Promised(_)
            | Write::Chosen { .. }
            | Write::Trimmed(_)
            | Write::Refused { .. }
            | Write::Governs { .. }
            | Write::Peer { .. } => panic!("expected only votes, got {write:?}"),
        }
    }
}

/// A lagging replica asked the first peer for every page, even if another peer had served the
/// previous one. With the first peer unreachable, each page cost a fetch timeout, and a new leader
/// was unavailable for seconds. Found by seeds 1018160, 1035993 and 1043341 at depth `core`.
#[test]
fn next_page_is_fetched_from_the_peer_that_served_the_last() {
    let mut harness = Harness::new(1, 3);
    harness.pass(HEARTBEAT);
    harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(2000));
    let asked =
        |harness: &mut Harness| {
            let sent = harness.take_sent().into_iter();
            sent.filter_map(|(to, body)| {
                if let Body::Fetch(fetch) = body { Some((to, fetch.from)) } else { None }
            })
            .collect::<Vec<_>>()
        };
    let of = |peer, from| (Recipients::One(id(peer)), slot(from));
    assert_eq!(asked(&mut harness), [of(2, 1)], "a large gap is fetched immediately");
    harness.pass(Config::default().fetch_timeout);
    assert_eq!(asked(&mut harness), [of(3, 1)], "no answer, so the other peer is asked");
    for page in 1..4 {
        let values = vec![value("a")];
        let (first, committed) = (slot(page), slot(2000));
        harness.receive(id(3), Fetched { first, values, committed, trimmed: Slot::ZERO });
        assert_eq!(asked(&mut harness), [of(3, page + 1)]);
        harness.sync();
    }
    harness.pass(Config::default().fetch_timeout);
    assert_eq!(asked(&mut harness), [of(2, 4)], "the peer stopped answering");
}

/// After losing Accepts, a leader retransmitted only one page per voter per interval, however
/// quickly the voter replied. With many pages in flight, recovery took seconds. Found by seed
/// 10041727 at depth `core`.
#[test]
fn reply_triggers_the_next_retransmitted_page() {
    let membership = members(3, 8);
    let config = Config { page_bytes_max: 1, ..Config::default() };
    let interval = config.retransmit_interval;
    let mut harness = Harness::start(blank(1, &membership), config);
    let ballot = harness.lead(&[2]);
    for text in ["a", "b", "c"] {
        harness.propose(text);
    }
    harness.sync();
    let again = |harness: &mut Harness| {
        let sent = harness.take_sent().into_iter();
        sent.filter_map(|(to, body)| match (to, body) {
            (Recipients::One(peer), Body::Accept(accept)) => Some((peer, accept.first)),
            _ => None,
        })
        .collect::<Vec<_>>()
    };
    // A value is retransmitted only after a full interval in flight, so wait for two.
    for _ in 0..2 {
        harness.hear(&[2, 3], |_, _| {});
        again(&mut harness);
        harness.pass(interval);
    }
    let first = harness.committed().next();
    assert_eq!(again(&mut harness), [(id(2), first), (id(3), first)], "a page to each");
    harness.receive(id(2), accepted(ballot, first.number(), first.number()));
    assert_eq!(again(&mut harness), [(id(2), first.next())], "only the peer that answered");
    harness.receive(id(2), accepted(ballot, first.number(), first.number()));
    assert_eq!(again(&mut harness), [], "a duplicate answer triggers nothing");
    harness.receive(id(2), accepted(ballot, first.number() + 1, first.number() + 1));
    assert_eq!(again(&mut harness), [(id(2), first.plus(2))]);
}

/// A replica that could send to the leader but not receive from it came back with a higher promise,
/// left over from an abandoned campaign. The leader stepped down although it had a quorum without
/// that replica. Found by seed 10037810 at depth `log`.
#[test]
fn higher_promise_of_disconnected_voter_does_not_depose_leader() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    let higher = Some(ballot(own.round() + 1, 3));
    let deaf = |peer: u16, heartbeat: &mut Heartbeat| {
        if peer == 3 {
            heartbeat.promised = higher;
            heartbeat.echoes.clear();
        }
    };
    for _ in 0..20 {
        harness.hear(&[2, 3], deaf);
        harness.pass(HEARTBEAT);
    }
    assert_eq!(harness.role(), Role::Leader);
    harness.hear(&[3], |_, heartbeat| heartbeat.promised = higher);
    assert_eq!(
        harness.role(),
        Role::Follower,
        "it hears the leader again, and will refuse its Accepts"
    );
}

/// A Reject from a permanently failed replica arrived seconds late. The leader stepped down
/// although it had long had a quorum without that replica. Found by seed 20626326 at depth `core`.
#[test]
fn late_reject_from_disconnected_voter_does_not_depose_leader() {
    let mut harness = Harness::new(1, 3);
    let own = harness.lead(&[2]);
    let refusal = Reject { refused: own, promised: ballot(own.round() + 1, 3) };
    for _ in 0..20 {
        harness.pass(HEARTBEAT);
        harness.hear(&[2], |_, _| {});
    }
    harness.receive(id(3), refusal);
    assert_eq!(harness.role(), Role::Leader, "no contact with 3 for an election timeout");
    harness.hear(&[3], |_, _| {});
    harness.receive(id(3), refusal);
    assert_eq!(harness.role(), Role::Follower);
}

/// A voter missed membership changes, and all the members that it knew were permanently down. It
/// received heartbeats from the current members, whose logs were trimmed, but kept fetching from
/// the dead ones. The cluster needed that voter and stalled. Found by seed 20144480 with leases.
#[test]
fn fetch_prefers_live_later_members_to_silent_known_ones() {
    let mut harness = Harness::new(3, 3);
    harness.hear(&[1, 2], |_, heartbeat| heartbeat.committed = slot(60));
    harness.pass(Config::default().election_timeout * 2);
    harness.take_sent();
    let later = |harness: &mut Harness, from, body: Body| {
        let origin = Origin { epoch: Epoch::new(5), ..harness.origin_of(from) };
        harness.replica.handle_message(from, Message { origin, body }, harness.now);
        harness.drain();
        harness.sync();
    };
    let mut asked = BTreeSet::new();
    for _ in 0..8 {
        for stranger in [7, 8].map(id) {
            let heartbeat = Heartbeat { committed: slot(69), ..harness.pulse_of_a_peer() };
            later(&mut harness, stranger, heartbeat.into());
        }
        harness.pass(Config::default().fetch_timeout);
        for (to, body) in harness.take_sent() {
            if let (Recipients::One(to), Body::Fetch(fetch)) = (to, body) {
                asked.insert(to);
                let nothing = Fetched {
                    first: fetch.from,
                    values: Vec::new(),
                    committed: slot(69),
                    trimmed: slot(66),
                };
                later(&mut harness, to, nothing.into());
            }
        }
    }
    assert_eq!(asked, [7, 8].map(id).into());
    assert!(
        harness.wanted.contains(&(id(7), Slot::ZERO))
            && harness.wanted.contains(&(id(8), Slot::ZERO))
    );
}

/// During a leadership transfer, a voter promised the target and then saw the old leader step down.
/// It concluded that there was no leader, campaigned early, and outbid the target, which was
/// waiting for a slow disk. Found by seed 2205 with leases in half of the runs.
///
/// In seed 16198, the Prepare arrived before the old leader's lease release, so the promise was
/// withheld.
#[test]
fn voter_does_not_campaign_early_after_prepare_from_transfer_target() {
    let members = members(3, 8);
    let terms = LeaseTerms::new(Duration::from_millis(400), 1000).unwrap();
    for (membership, waits) in [(members.clone(), false), (members.with_lease(terms), true)] {
        let mut harness = Harness::start(blank(3, &membership), Config::default());
        let led = ballot(1, 1);
        let hear = |harness: &mut Harness, leader| {
            harness.hear(&[1, 2], |from, heartbeat| {
                heartbeat.connectivity = Connectivity::Quorum;
                heartbeat.leader = if from == 1 { leader } else { None };
                heartbeat.released = u64::from(leader.is_none());
            });
        };
        for _ in 0..10 {
            harness.pass(HEARTBEAT);
            hear(&mut harness, Some(led));
        }
        harness.receive(id(1), Confirm { ballot: led, round: 1 });
        harness.receive(id(2), Prepare { ballot: ballot(2, 2), from: slot(1) });
        assert_eq!(harness.replica.counters().prepares_withheld, u64::from(waits));
        hear(&mut harness, None);
        for _ in 0..4 {
            harness.pass(HEARTBEAT);
            hear(&mut harness, None);
            assert_eq!(harness.role(), Role::Follower);
        }
        for _ in 0..4 {
            harness.pass(HEARTBEAT);
            hear(&mut harness, None);
        }
        assert_eq!(harness.role(), Role::Candidate, "the other replica's turn has passed");
    }
}
