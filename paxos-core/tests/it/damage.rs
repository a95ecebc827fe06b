//! Rules X2 and X3, for a replica that lost records in the middle of its log, and rule A7, which
//! prevents such a loss from going undetected.

use std::time::Duration;

use paxos_core::config::Config;
use paxos_core::durable::Write;
use paxos_core::ids::{Slot, Time};
use paxos_core::message::{Body, Fetch, Fetched, Prepare, PromiseEntry, SlotState, Survey};
use paxos_core::output::{Recipients, Role};
use paxos_core::port::{Loaded, Recovered};
use paxos_core::replica::Replica;

use crate::members::{accept_from, change, leader, set};
use crate::support::harness::{
    Harness, accept, ballot, id, members, promise, remembered, slot, snapshot, text, value,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

fn accepted(at: u64, round: u64, text: &str) -> Write {
    Write::Accepted { slot: slot(at), ballot: ballot(round, 2), value: value(text) }
}

/// Returns a recovered log with votes in `slots` slots, `committed` of them committed, and the
/// slots in `lost` damaged.
fn damaged(slots: u64, committed: u64, lost: &[u64]) -> Recovered {
    let votes = (1..=slots).filter(|at| !lost.contains(at)).map(|at| accepted(at, 1, "old"));
    let writes: Vec<_> = votes.chain([Write::Committed(slot(committed))]).collect();
    let mut recovered = remembered(1, &members(3, 8), &writes);
    recovered.lost = lost.iter().map(|at| slot(*at)).collect();
    recovered.promised = Some(ballot(4, 3));
    recovered
}

/// Sends a Prepare with a higher ballot from replica 2 and returns the entries of the promise.
fn told(harness: &mut Harness) -> Vec<(u64, SlotState)> {
    let round = harness.replica.status().promised.map_or(1, |promised| promised.round() + 1);
    harness.receive(id(2), Prepare { ballot: ballot(round, 2), from: slot(1) });
    harness.sync();
    let promises =
        harness.sent_of(|body| if let Body::Promise(p) = body { Some(p.clone()) } else { None });
    harness.take_sent();
    let entries = promises.into_iter().flat_map(|promise| promise.entries);
    entries.map(|PromiseEntry { slot, state }| (slot.number(), state)).collect()
}

/// **A7** An acceptor that knows the chosen value of a slot votes for no other value in it.
///
/// A replica fetches slot 2 and records the chosen value, then loses power before recording its
/// committed prefix, so the value lies beyond a gap. A deposed leader then sends a different value
/// for that slot. If the replica voted for it, and a bad sector later destroyed the chosen record,
/// the vote would be the slot's only record and would be applied and served as chosen.
#[test]
fn a7_acceptor_does_not_vote_against_a_chosen_value() {
    let chosen = Write::Chosen { slot: slot(2), value: value("b") };
    let writes = [Write::Promised(ballot(1, 2)), chosen];
    let mut harness = Harness::start(remembered(1, &members(3, 8), &writes), Config::default());
    let votes = |harness: &Harness| {
        let vote = |write: &Write| {
            let Write::Accepted { slot, value, .. } = write else { return None };
            Some((slot.number(), text(value)))
        };
        harness.disk.iter().filter_map(vote).collect::<Vec<_>>()
    };
    harness.receive(id(2), accept(ballot(1, 2), 2, &["c", "d"], 0));
    harness.sync();
    assert_eq!(votes(&harness), [(3, "d".to_owned())], "other proposals are accepted");
    assert_eq!(harness.replica.counters().dropped_stale, 1);
    harness.receive(id(3), accept(ballot(2, 3), 2, &["b"], 0));
    harness.sync();
    assert_eq!(votes(&harness), [(3, "d".to_owned()), (2, "b".to_owned())]);
}

/// **X2** An acceptor reports a lost slot above its recorded prefix as Unknown, up to the ballot
/// that it had promised when it started, until it accepts in that slot again or learns the chosen
/// value.
#[test]
fn x2_lost_vote_is_unknown_until_the_next_one() {
    let mut harness = Harness::start(damaged(4, 1, &[2, 3]), Config::default());
    let old = |round| SlotState::Accepted(ballot(round, 2), value("old"));
    let unknown = || SlotState::Unknown(ballot(4, 3));
    assert_eq!(told(&mut harness), [(2, unknown()), (3, unknown()), (4, old(1))]);
    assert_eq!(harness.replica.status().repairing, Some((slot(2), slot(3))));
    harness.receive(id(2), accept(ballot(5, 2), 3, &["new"], 1));
    harness.sync();
    let new = SlotState::Accepted(ballot(5, 2), value("new"));
    assert_eq!(told(&mut harness), [(2, unknown()), (3, new), (4, old(1))]);
    let values = vec![value("chosen"), value("new")];
    harness.receive(
        id(3),
        Fetched { first: slot(2), values, committed: slot(3), trimmed: Slot::ZERO },
    );
    assert_eq!(told(&mut harness), [(4, old(1))]);
    assert_eq!(harness.replica.status().repairing, None);
}

/// A candidate treats its own lost votes like those of any other acceptor (P5).
#[test]
fn x2_candidate_accounts_for_its_own_lost_vote() {
    let mut harness = Harness::start(damaged(3, 1, &[3]), Config::default());
    let own = harness.campaign(&[2, 3]);
    harness.sync();
    harness.receive(id(2), promise(own, 2, slot(1), Vec::new()));
    assert_eq!(
        harness.role(),
        Role::Candidate,
        "two promised, and one of them may have forgotten slot 3"
    );
    let third =
        PromiseEntry { slot: slot(3), state: SlotState::Accepted(ballot(2, 2), value("theirs")) };
    harness.receive(id(3), promise(own, 2, slot(1), vec![third]));
    assert_eq!(harness.role(), Role::Leader);
    let proposed: Vec<_> = harness.accepts().into_iter().flat_map(|accept| accept.values).collect();
    assert_eq!(proposed.iter().map(text).collect::<Vec<_>>(), ["old", "theirs"]);
}

/// A lost vote is no newer than the ballot reported with it, so a known vote at or above that
/// ballot decides the slot. Otherwise two damaged voters out of three could block every election.
#[test]
fn p5_known_vote_at_or_above_its_ballot_overrides_a_lost_vote() {
    for (named, role) in [(2, Role::Candidate), (3, Role::Leader)] {
        let mut harness = Harness::new(1, 5);
        let own = harness.campaign(&[2, 3, 4, 5]);
        harness.sync();
        let lost = vec![PromiseEntry { slot: slot(1), state: SlotState::Unknown(ballot(3, 2)) }];
        harness.receive(id(2), promise(own, 1, Slot::ZERO, lost));
        let vote = SlotState::Accepted(ballot(named, 2), value("kept"));
        let vote = vec![PromiseEntry { slot: slot(1), state: vote }];
        harness.receive(id(3), promise(own, 1, Slot::ZERO, vote));
        assert_eq!(harness.role(), role, "reported vote at round {named}");
    }
}

/// Regression: a leader elected before a membership change had promises from a quorum of the new
/// voters, one of which had lost its vote in their first slot. The leader asked no other voter,
/// ignored later promises, and never proposed in that slot.
#[test]
fn p5_leader_asks_more_voters_when_a_new_voter_lost_a_vote() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 4, 5], &[2, 3])).unwrap();
    accept_from(&mut harness, own, &[2], 1, 1);
    accept_from(&mut harness, own, &[2], 2, 8);
    let lost = vec![PromiseEntry { slot: slot(9), state: SlotState::Unknown(ballot(0, 5)) }];
    harness.receive(id(4), promise(own, 9, slot(8), lost));
    harness.take_sent();
    let asked = |harness: &Harness| {
        harness.sent.iter().any(|(to, body)| {
        matches!((to, body), (Recipients::One(to), Body::Prepare(_)) if *to == id(5))
    })
    };
    for _ in 0..20 {
        harness.pass(HEARTBEAT);
        harness.sync();
        harness.hear(&[2, 3, 4], |_, heartbeat| heartbeat.promised = Some(own));
        harness.hear(&[5], |_, _| {});
    }
    assert!(asked(&harness), "replica 4's report is not enough");
    assert_eq!((harness.role(), harness.has_sent("Accept")), (Role::Leader, false));
    let kept = SlotState::Accepted(ballot(0, 5), value("kept"));
    harness.receive(
        id(5),
        promise(own, 9, slot(8), vec![PromiseEntry { slot: slot(9), state: kept }]),
    );
    let proposed = harness.accepts().into_iter().next().map(|accept| (accept.first, accept.values));
    assert_eq!(proposed, Some((slot(9), vec![value("kept")])));
}

/// **X3** A replica that lost the value of a slot in its recorded prefix has committed only the
/// slots before it. Until it has recovered that prefix, it answers no Prepare, does not campaign,
/// and votes in no slot of the prefix.
#[test]
fn x3_lost_value_is_fetched_before_anything_is_promised() {
    let mut harness = Harness::start(damaged(7, 6, &[3, 4]), Config::default());
    assert_eq!(harness.committed(), slot(2));
    assert_eq!(told(&mut harness), [], "nothing is promised");
    assert_eq!(harness.replica.counters().prepares_withheld, 1);
    harness.receive(id(2), accept(ballot(5, 2), 5, &["old"], 0));
    harness.sync();
    assert!(!harness.disk.iter().any(|write| matches!(write, Write::Accepted { .. })));
    // A quorum read must wait for every slot in which this replica may have voted.
    harness.receive(id(3), Survey { round: 1 });
    let named = harness.sent_of(|body| if let Body::Surveyed(s) = body { Some(*s) } else { None });
    assert_eq!(named[0].highest, slot(7));
    assert_eq!(named[0].committed, slot(2));

    // The two lost slots are fetched, and the rest is loaded from the log.
    for _ in 0..3 {
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(6));
        harness.pass(HEARTBEAT);
    }
    assert_eq!(harness.replica.role(), Role::Follower);
    let asked = harness.sent_of(|body| if let Body::Fetch(f) = body { Some(*f) } else { None });
    assert_eq!(asked[0], Fetch { from: slot(3), through: slot(4) });
    harness.loads.clear();
    let values = vec![value("c"), value("d")];
    harness.receive(
        id(2),
        Fetched { first: slot(3), values, committed: slot(6), trimmed: Slot::ZERO },
    );
    harness.sync();
    assert_eq!(harness.committed(), slot(4));
    assert!(harness.disk.contains(&Write::Chosen { slot: slot(3), value: value("c") }));
    let read = harness.loads.iter().find(|(_, range)| range.from == slot(5)).copied();
    let (ticket, range) = read.expect("slot 5 is in the log");
    assert_eq!(range.through, slot(6));
    let values = vec![value("e"), value("f")];
    harness.replica.handle_loaded(ticket, Loaded { values, trimmed: Slot::ZERO }, harness.now);
    harness.drain();
    assert_eq!(harness.committed(), slot(6));
    assert_eq!(told(&mut harness).len(), 1, "it promises again");
}

/// Departing members rely on the durable committed prefix (M6), so a refetched value counts towards
/// it only once it is durable again.
#[test]
fn m6_refetched_value_counts_only_once_durable() {
    let mut harness = Harness::start(damaged(4, 4, &[2]), Config::default());
    assert_eq!(harness.replica.durable_committed(), slot(1));
    let values = vec![value("b")];
    harness.receive(
        id(2),
        Fetched { first: slot(2), values, committed: slot(4), trimmed: Slot::ZERO },
    );
    assert_eq!((harness.committed(), harness.replica.durable_committed()), (slot(2), slot(1)));
    harness.sync();
    assert_eq!(harness.replica.durable_committed(), slot(2));
    let (ticket, _) = harness.loads.pop().expect("the rest is in the log");
    let values = vec![value("old"), value("old")];
    harness.replica.handle_loaded(ticket, Loaded { values, trimmed: Slot::ZERO }, harness.now);
    assert_eq!(
        (harness.committed(), harness.replica.durable_committed()),
        (slot(4), slot(4)),
        "it was never lost"
    );
}

/// A lost value is not needed if the state machine has already applied its slot.
#[test]
fn x3_lost_value_that_was_applied_needs_no_repair() {
    for applied in [2, 3].map(slot) {
        let recovered = damaged(4, 4, &[2]);
        let replica = Replica::recover(Config::default(), recovered, applied, 1, Time::ZERO);
        let replica = replica.expect("nothing is missing");
        assert_eq!((replica.committed(), replica.status().repairing), (slot(4), None));
    }
}

/// If a load does not return values that the log should hold after a lost slot, the replica fetches
/// them from peers. Otherwise it would retry the load forever.
#[test]
fn x3_value_missing_from_a_load_is_fetched() {
    let mut harness = Harness::start(damaged(4, 4, &[1]), Config::default());
    let values = vec![value("a")];
    harness.receive(
        id(2),
        Fetched { first: slot(1), values, committed: slot(4), trimmed: Slot::ZERO },
    );
    let (ticket, range) = harness.loads.pop().expect("the rest is in the log");
    assert_eq!((range.from, range.through), (slot(2), slot(4)));
    let nothing = Loaded { values: Vec::new(), trimmed: Slot::ZERO };
    harness.replica.handle_loaded(ticket, nothing, harness.now);
    harness.drain();
    assert_eq!(harness.loads, [], "the read is not retried");
    harness.take_sent();
    for _ in 0..3 {
        harness.hear(&[2, 3], |_, heartbeat| heartbeat.committed = slot(4));
        harness.pass(HEARTBEAT);
    }
    let asked = harness.sent_of(|body| if let Body::Fetch(f) = body { Some(*f) } else { None });
    assert_eq!(asked.first(), Some(&Fetch { from: slot(2), through: slot(2) }));
}

/// A snapshot below the recorded committed prefix repairs only the slots that it covers. A replica
/// that promised at this point would omit the recorded slots above the snapshot.
#[test]
fn x3_snapshot_below_recorded_prefix_does_not_allow_promises() {
    let mut harness = Harness::start(damaged(8, 8, &[3]), Config::default());
    harness.replica.install(&snapshot(5, &members(3, 8)), harness.now).unwrap();
    harness.drain();
    harness.sync();
    assert_eq!(harness.committed(), slot(5));
    assert_eq!(told(&mut harness), []);
    assert_eq!(harness.replica.counters().prepares_withheld, 1);
}

/// The first heartbeat reports at least what the previous incarnation reported (D7), despite the
/// damage.
#[test]
fn d7_damaged_replica_reports_its_previous_durable_state() {
    let mut harness = Harness::start(damaged(6, 3, &[2, 6]), Config::default());
    harness.pass(HEARTBEAT);
    let told =
        harness.sent_of(|body| if let Body::Heartbeat(h) = body { Some(h.clone()) } else { None });
    assert_eq!((told[0].committed, told[0].durable), (slot(1), slot(6)));
    assert_eq!(told[0].promised, Some(ballot(4, 3)));
    // Departing members rely on this value (M6).
    assert_eq!(told[0].held, slot(1));
}
