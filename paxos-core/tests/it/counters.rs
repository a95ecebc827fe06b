//! Replica counters. An invalid or stale peer message does no more than increment a counter, and
//! each counter has a single meaning.

use paxos_core::config::Config;
use paxos_core::ids::{Epoch, Incarnation, ReplicaId, Slot};
use paxos_core::membership::{Member, Membership};
use paxos_core::message::{
    Body, Commit, Confirm, Confirmed, Connectivity, Fetch, Fetched, Message, Prepare, PromiseEntry,
    Reject, Removed, SlotState, Surveyed, Transfer,
};
use paxos_core::output::Counters;
use paxos_core::quorum::QuorumRule;

use crate::members::{change, leader, set};
use crate::support::harness::{Harness, accept, accepted, ballot, blank, id, promise, slot, value};

/// A replica and the counter mismatches seen so far.
struct Counted {
    harness: Harness,
    wrong: Vec<String>,
}

impl Counted {
    fn new(harness: Harness) -> Self {
        Self { harness, wrong: Vec::new() }
    }

    /// Runs `act` and checks that the counters change exactly as `count` changes them.
    fn when(&mut self, what: &str, act: impl FnOnce(&mut Harness), count: fn(&mut Counters)) {
        let mut expected = self.harness.replica.counters();
        act(&mut self.harness);
        count(&mut expected);
        let counted = self.harness.replica.counters();
        if counted != expected {
            self.wrong.push(format!("{what}: {counted:?}\ninstead of {expected:?}"));
        }
    }

    fn told(&mut self, from: u16, body: impl Into<Body>, count: fn(&mut Counters)) {
        let body = body.into();
        let what = format!("{body:?} of {from}");
        self.when(&what, |harness| harness.receive(id(from), body), count);
    }

    fn end(self) {
        assert!(self.wrong.is_empty(), "{}", self.wrong.join("\n"));
    }
}

/// Starts replica 1 in a membership of voters 1 to 3 and observer 4.
fn follower() -> Counted {
    let voters = (1..=3).map(|number| Member::new(id(number))).collect();
    let (observers, rule) = (vec![Member::new(id(4))], QuorumRule::Majority);
    let membership = Membership::new(Epoch::FIRST, voters, observers, rule, 8).unwrap();
    Counted::new(Harness::start(blank(1, &membership), Config::default()))
}

#[test]
fn invalid_messages_are_counted() {
    let absurd = |counters: &mut Counters| counters.dropped_absurd += 1;
    let mut all = follower();
    let (others, own) = (ballot(5, 3), ballot(5, 1));
    let nothing = Slot::ZERO;
    all.told(2, Prepare { ballot: others, from: slot(1) }, absurd);
    all.told(2, Prepare { ballot: ballot(5, 2), from: nothing }, absurd);
    all.told(2, accept(others, 1, &["a"], 0), absurd);
    all.told(2, Commit { ballot: others, committed: nothing }, absurd);
    all.told(2, Confirm { ballot: others, round: 1 }, absurd);
    all.told(2, Transfer { ballot: others, committed: nothing, released: 0 }, absurd);
    all.told(2, Fetch { from: Slot::MAX, through: Slot::MAX }, absurd);
    all.told(4, promise(own, 1, nothing, Vec::new()), absurd);
    let asker = all.harness.replica.incarnation();
    all.told(4, Surveyed { asker, round: 1, committed: nothing, highest: nothing }, absurd);
    all.end();
}

#[test]
fn stale_messages_are_counted() {
    let stale = |counters: &mut Counters| counters.dropped_stale += 1;
    let mut all = follower();
    let (own, nothing) = (ballot(5, 1), Slot::ZERO);
    let again = all.harness.pulse_of_a_peer();
    all.told(2, again, stale);
    all.told(2, promise(own, 1, nothing, Vec::new()), stale);
    all.told(2, accepted(own, 1, 1), stale);
    all.told(2, Confirmed { ballot: own, round: 1 }, stale);
    all.told(2, Reject { refused: own, promised: ballot(6, 2) }, stale);
    all.told(4, Reject { refused: own, promised: ballot(6, 2) }, stale);
    all.told(2, Removed { epoch: Epoch::FIRST, from: slot(1) }, stale);
    all.told(2, Fetch { from: slot(3), through: slot(4) }, stale);
    let asker = all.harness.replica.incarnation();
    all.told(2, Surveyed { asker, round: 9, committed: nothing, highest: nothing }, stale);
    let page = |first| Fetched {
        first: slot(first),
        values: vec![value("a")],
        committed: slot(1),
        trimmed: Slot::ZERO,
    };
    all.told(2, page(3), stale);
    all.told(2, page(1), |counters| counters.values_fetched += 1);
    let transfer = Transfer { ballot: ballot(6, 2), committed: slot(1), released: 0 };
    all.told(2, transfer, |counters| counters.transfers_ignored += 1);
    let far = accept(ballot(6, 2), 18, &["z"], 1);
    all.told(2, far, |counters| counters.dropped_beyond_window += 1);
    all.end();
}

#[test]
fn messages_from_other_incarnations_are_counted() {
    let stale = |counters: &mut Counters| counters.dropped_stale_life += 1;
    let mut all = Counted::new(Harness::new(1, 3));
    let says = |harness: &mut Harness, from: ReplicaId, incarnation, body: Body| {
        let origin = paxos_core::message::Origin { incarnation, ..harness.origin_of(from) };
        harness.replica.handle_message(from, Message { origin, body }, harness.now);
        harness.drain();
    };
    let commit = || Body::from(Commit { ballot: ballot(1, 3), committed: Slot::ZERO });
    let next = Incarnation::new(2, 0);
    let other = Incarnation::new(1, 7);
    all.when("another directory", |harness| says(harness, id(3), other, commit()), stale);
    all.harness.hear(&[3], |_, heartbeat| heartbeat.durable = slot(2));
    all.when("no heartbeat before", |harness| says(harness, id(3), next, commit()), stale);
    // The promise waits for the disk, like the messages below.
    all.told(3, Prepare { ballot: ballot(1, 3), from: slot(1) }, |_| {});
    let beat = all.harness.pulse_of_a_peer();
    let few = |harness: &mut Harness| {
        (0..16).for_each(|_| says(harness, id(2), next, beat.clone().into()));
    };
    all.when("they wait until it is remembered", few, |_| {});
    all.when("one more", |harness| says(harness, id(2), next, beat.clone().into()), stale);
    assert_eq!(all.harness.replica.status().messages_waiting, 17);
    all.end();
}

#[test]
fn leader_actions_are_counted() {
    let mut all = Counted::new(Harness::new(1, 5));
    let own = all.harness.campaign(&[2, 3, 4, 5]);
    all.harness.sync();
    let tells = |at| {
        let state = SlotState::Accepted(ballot(0, 3), value("old"));
        promise(own, 1, Slot::ZERO, vec![PromiseEntry { slot: slot(at), state }])
    };
    all.told(2, tells(17), |counters| counters.dropped_absurd += 1);
    all.told(2, tells(2), |_| {});
    all.told(2, tells(2), |counters| counters.dropped_stale += 1);
    all.told(3, tells(2), |counters| {
        counters.elections_won += 1;
        counters.gaps_filled += 1;
        counters.values_adopted += 1;
    });
    all.told(4, tells(2), |counters| counters.dropped_stale += 1);
    all.harness.sync();
    all.told(2, accepted(own, 1, 1), |_| {});
    all.told(2, accepted(own, 1, 1), |counters| counters.dropped_stale += 1);
    let repeated = |harness: &mut Harness| {
        for _ in 0..10 {
            if harness.replica.counters().retransmissions == 0 {
                harness.pass(Config::default().retransmit_interval);
                harness.hear(&[2, 3, 4, 5], |_, heartbeat| {
                    heartbeat.connectivity = Connectivity::Quorum;
                });
            }
        }
    };
    all.when("once to each", repeated, |counters| counters.retransmissions += 4);
    all.told(2, accepted(own, 1, 2), |counters| counters.dropped_stale += 1);
    all.told(3, accepted(own, 1, 2), |counters| counters.values_chosen += 2);
    let reads = |harness: &mut Harness| {
        harness.replica.read(harness.now).unwrap();
        harness.drain();
    };
    all.when("a read", reads, |counters| {
        counters.reads_asked += 1;
        counters.read_rounds += 1;
    });
    all.told(2, Confirmed { ballot: own, round: 9 }, |counters| counters.dropped_stale += 1);
    let transfer = |harness: &mut Harness| harness.replica.transfer(id(2), harness.now).unwrap();
    all.when("it makes way", transfer, |counters| counters.transfers_begun += 1);
    let takes_over = Prepare { ballot: ballot(own.round() + 1, 2), from: slot(3) };
    all.told(2, takes_over, |counters| {
        counters.transfers_done += 1;
        counters.step_downs += 1;
    });
    all.end();
}

#[test]
fn campaign_after_transfer_is_counted() {
    let mut all = Counted::new(Harness::new(1, 3));
    all.harness.pass(Config::default().heartbeat_interval);
    all.harness.hear(&[2, 3], |peer, heartbeat| {
        heartbeat.connectivity = Connectivity::Quorum;
        heartbeat.leader = (peer == 2).then_some(ballot(1, 2));
    });
    let transfer = Transfer { ballot: ballot(1, 2), committed: Slot::ZERO, released: 0 };
    all.told(2, transfer, |counters| {
        counters.transfers_taken += 1;
        counters.campaigns += 1;
    });
    all.end();
}

#[test]
fn membership_change_is_counted() {
    let (mut harness, own) = leader();
    change(&mut harness, set(&[1, 2, 3], &[4])).unwrap();
    harness.sync();
    let mut all = Counted::new(harness);
    all.told(2, accepted(own, 1, 1), |counters| {
        counters.values_chosen += 1;
        counters.memberships += 1;
        counters.slots_filled += 7;
    });
    all.end();
}
