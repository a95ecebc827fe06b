//! Checks one replica against a simple reference model, with random or exhaustive small inputs.
//!
//! A cluster of correct replicas rarely reaches corner cases such as a value chosen beyond a gap or
//! a reply to a long-deposed leader. These tests play the peers and construct such cases directly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use paxos_core::bootstrap::Bootstrap;
use paxos_core::config::Config;
use paxos_core::durable::{Write, WriteBatch};
use paxos_core::ids::{Incarnation, Slot};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::message::{Accept, Confirmed, Heartbeat, Message, Origin, Prepare, SlotState};
use paxos_core::port::Loaded;
use paxos_core::sim::Rng;
use paxos_core::value::Value;

use crate::support::harness::{
    Harness, accept, accepted, ballot, blank, id, members, promise, remembered, slot, value,
};

const CASES: u64 = 200;

/// Returns the next membership, with one more observer.
fn grown(membership: &Membership) -> Membership {
    membership.changed(Change::AddObserver(Member::new(id(9)))).unwrap()
}

/// Delivers `value` as chosen in slot `at`, with replica 2 as the leader.
fn learn(harness: &mut Harness, at: Slot, value: Value) {
    harness.receive(
        id(2),
        Accept { ballot: ballot(1, 2), committed: at, first: at, values: vec![value] },
    );
    harness.sync();
    assert_eq!(harness.committed(), at);
}

/// Rules A1, A2, A4 and A7, across restarts. Slot 1 stays a gap.
#[test]
fn acceptor_matches_reference_model_across_restarts() {
    let membership = members(5, 8);
    let start =
        |disk: &[Write]| Harness::start(remembered(1, &membership, disk), Config::default());
    for seed in 0..CASES {
        let mut rng = Rng::new(seed);
        let chosen: Vec<_> = (2..=6).filter(|_| rng.chance(300)).map(slot).collect();
        let record = |at: &Slot| Write::Chosen { slot: *at, value: value("a") };
        let mut disk: Vec<_> = chosen.iter().map(record).collect();
        let mut harness = start(&disk);
        let (mut promised, mut votes) = (None, BTreeMap::new());
        for step in 0..30 {
            let asks = ballot(1 + step / 4 + rng.below(3), rng.between(2, 3) as u16);
            let (at, is_heeded) = (rng.between(2, 6), promised <= Some(asks));
            if rng.chance(600) {
                let text = if (asks.round() + at).is_multiple_of(2) { "a" } else { "b" };
                harness.receive(asks.leader(), accept(asks, at, &[text], 0));
                harness.sync();
                let is_owed = is_heeded && (text == "a" || !chosen.contains(&slot(at)));
                assert_eq!(harness.has_sent("Accepted"), is_owed, "seed {seed}, step {step}");
                if is_owed {
                    promised = Some(asks);
                    votes.insert(slot(at), SlotState::Accepted(asks, value(text)));
                }
            } else {
                harness.receive(asks.leader(), Prepare { ballot: asks, from: slot(at) });
                harness.sync();
                promised = promised.max(Some(asks));
                let mut known = votes.clone();
                known.extend(chosen.iter().map(|at| (*at, SlotState::Chosen(value("a")))));
                let told = harness.promises().pop().map(|promise| {
                    promise.entries.into_iter().map(|entry| (entry.slot, entry.state)).collect()
                });
                let owed = is_heeded.then(|| known.split_off(&slot(at)));
                assert_eq!(told, owed, "seed {seed}, step {step}");
            }
            harness.take_sent();
            if rng.chance(100) {
                disk.append(&mut harness.disk);
                harness = start(&disk);
            }
        }
    }
}

/// Rule D6, on a disk whose reads can overtake its writes.
#[test]
fn nothing_is_read_back_or_applied_before_it_is_durable() {
    let mut loads = 0;
    for seed in 0..CASES {
        let mut rng = Rng::new(seed);
        let config = Config { tail_bytes_max: rng.below(200) as usize, ..Config::default() };
        let mut harness = Harness::start(blank(1, &members(3, 8)), config);
        let (mut sent, mut durable) = (0, BTreeMap::new());
        for _ in 0..40 {
            if rng.chance(400) {
                sent += 1;
                harness.receive(id(2), accept(ballot(1, 2), sent, &[&sent.to_string()], sent));
            } else if let Some((ticket, range)) = harness.loads.pop() {
                assert!(durable.contains_key(&range.through), "seed {seed}: {range:?}");
                let found = durable.range(range.from..=range.through);
                let values = found.map(|(_, value)| Value::clone(value)).collect();
                harness.replica.handle_loaded(
                    ticket,
                    Loaded { values, trimmed: Slot::ZERO },
                    harness.now,
                );
                loads += 1;
            } else if !harness.pending.is_empty() {
                let batch = harness.pending.remove(0);
                for write in batch.writes() {
                    if let Write::Accepted { slot, value, .. } = write {
                        durable.insert(*slot, value.clone());
                    }
                }
                harness.replica.handle_durable(batch.into_durable(), harness.now);
            }
            harness.drain();
            let prefix: Vec<_> = durable.clone().into_iter().take(harness.applied.len()).collect();
            assert_eq!(harness.applied, prefix, "seed {seed}");
        }
    }
    assert!(loads > CASES, "{loads} loads");
}

/// Rule R2: with five voters, the leader needs two other confirmations.
#[test]
fn a_read_is_ready_when_a_quorum_confirmed_its_round_at_its_ballot() {
    for seed in 0..CASES {
        let mut rng = Rng::new(seed);
        let before = [Write::Promised(ballot(4, 1))];
        let mut harness = Harness::start(remembered(1, &members(5, 8), &before), Config::default());
        let own = harness.lead(&[2, 3]);
        for round in 1..=4 {
            let ticket = harness.replica.read(harness.now).unwrap();
            harness.drain();
            let mut confirmed = BTreeSet::new();
            while confirmed.len() < 2 {
                assert_eq!(harness.reads_ready, [], "seed {seed}: by {confirmed:?}");
                let (from, at) =
                    (id(rng.between(2, 5) as u16), ballot(own.round() - rng.below(2), 1));
                let answer = Confirmed { ballot: at, round: round - 1 + rng.below(3) };
                if answer == (Confirmed { ballot: own, round }) {
                    confirmed.insert(from);
                }
                harness.receive(from, answer);
            }
            assert_eq!(harness.reads_ready.pop(), Some((ticket, Slot::ZERO)), "seed {seed}");
        }
    }
}

/// Rule M8, for each window size and each slot in which the joiner's membership is chosen.
#[test]
fn joiner_campaigns_once_its_membership_is_in_effect() {
    for (window, stands) in (1..=4).flat_map(|window| (1..=3).map(move |at| (window, at))) {
        let own = grown(&members(3, window));
        let mut harness = Harness::start(blank(3, &own), Config::default());
        let governs = stands + u64::from(window);
        for at in 1..governs {
            let value =
                if at == stands { Value::Membership(Arc::new(own.clone())) } else { Value::Noop };
            learn(&mut harness, slot(at), value);
            for _ in 0..40 {
                harness.pass(Config::default().heartbeat_interval);
                harness.hear(&[1, 2], |_, _| {});
            }
            let campaigns = harness.replica.counters().campaigns > 0;
            assert_eq!(campaigns, at + 1 == governs, "after slot {at}; in effect from {governs}");
        }
    }
}

/// Rule D7, for each kind of message in which the previous incarnation reported its durable state.
#[test]
fn incarnation_is_refused_if_it_holds_less_than_previously_reported() {
    for seed in 0..CASES {
        let mut rng = Rng::new(seed);
        let mut harness = Harness::new(1, 3);
        harness.hear(&[2], |_, _| {});
        let (mut ballots, mut slots) = (Vec::new(), Vec::new());
        for _ in 0..rng.below(4) {
            let (under, at) = (ballot(rng.between(1, 4), 1), rng.between(1, 4));
            let (tells_ballot, tells_slot) = (rng.chance(700), rng.chance(700));
            match (tells_ballot, tells_slot) {
                (true, true) => harness.receive(id(2), accepted(under, at, at)),
                (true, false) => harness.receive(id(2), promise(under, 1, Slot::ZERO, Vec::new())),
                (false, true) => harness.hear(&[2], |_, heartbeat| heartbeat.durable = slot(at)),
                // The promise in a heartbeat is not necessarily durable.
                (false, false) => {
                    harness.hear(&[2], |_, heartbeat| heartbeat.promised = Some(under));
                }
            }
            ballots.extend(tells_ballot.then_some(under));
            slots.extend(tells_slot.then_some(slot(at)));
        }
        let (promised, durable) = (Some(ballot(rng.between(1, 4), 1)), slot(rng.between(1, 4)));
        let origin = Origin { incarnation: Incarnation::new(2, 0), ..harness.origin_of(id(2)) };
        let body = Heartbeat { promised, durable, ..harness.pulse_of_a_peer() }.into();
        harness.replica.handle_message(id(2), Message { origin, body }, harness.now);
        harness.drain();
        let forgot =
            ballots.into_iter().max() > promised || slots.into_iter().max() > Some(durable);
        assert_eq!(harness.has_sent("Refused"), forgot, "seed {seed}");
    }
}

/// Rule B3, for every three-slot bootstrap log: a replica that learns the log from slot 1 ends up
/// with the same membership as the bootstrapped replicas.
#[test]
fn bootstrap_log_never_changes_the_first_membership() {
    let first = members(3, 1);
    let values = [Value::Noop, value("a"), Value::Membership(Arc::new(grown(&first)))];
    for past in 0..27 {
        let mut founding = Bootstrap::begin(blank(2, &first), None).unwrap();
        for place in [1, 3, 9] {
            founding.fill(values[past / place % 3].clone());
        }
        let (last, batch) = founding.finish();
        let mut harness = Harness::start(blank(1, &first), Config::default());
        for write in batch.iter().flat_map(WriteBatch::writes) {
            if let Write::Chosen { slot, value } = write {
                learn(&mut harness, *slot, value.clone());
            }
        }
        assert_eq!(
            (harness.committed(), harness.replica.membership()),
            (last, &first),
            "past {past}"
        );
    }
}
