//! Leases (docs/protocol.md §12).
//!
//! Simulated clusters show that reads are fresh while clock drift is within the limit, and that the
//! checker detects overlapping leases when it is not. Single-replica tests cover leases across
//! membership changes.

use core::time::Duration;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::config::Config;
use paxos_core::ids::{Epoch, ReplicaId, Time};
use paxos_core::membership::{Change, LeaseTerms, Member, Membership};
use paxos_core::message::{Accept, Confirm, Confirmed, Prepare, PromiseEntry, SlotState};
use paxos_core::output::{ReconfigureError, Role};
use paxos_core::quorum::QuorumRule;
use paxos_core::sim::{Invariant, Options, Script, Shape};
use paxos_core::value::Value;
use testkit::few_or_all;

use crate::support::harness::{
    Harness, accepted, ballot, blank, id, promise, remembered, slot, value,
};

/// Isolates a lease-holding leader, sets its clock to `rate` (in millionths) and keeps reading from
/// it while the others elect a new leader. Returns the number of lease reads and the invariant
/// violated, if any.
fn reads_of_a_leader_cut_off(seed: u64, drift_ppm: u32, rate: u32) -> (u64, Option<Invariant>) {
    let mut options = Options::new(seed, 3);
    options.lease = LeaseTerms::new(Duration::from_millis(450), drift_ppm).ok();
    let mut script = Script::with(options);
    let leader = script.expect_leader(8);
    script.commit(leader, b"before", 1);
    script.run_timeouts(1);
    assert!(script.status(leader).lease_until.is_some(), "it has a lease");
    let old = ReplicaId::new(leader);
    script.shape(&Shape::Isolate(old));
    script.cluster().set_clock_rate(old, rate);
    let mut served = 0;
    for step in 0..600_u16 {
        let cluster = script.cluster();
        cluster.run_for(Duration::from_millis(5));
        let asked = cluster.read(old).expect("the replica is running");
        let waiting = cluster.status(old).expect("the replica is running").reads_waiting;
        served += u64::from(asked.is_ok() && waiting == 0);
        if let Some(violation) = cluster.violation() {
            return (served, Some(violation.invariant));
        }
        if step % 20 == 0 {
            // Non-leaders reject the proposal.
            for other in (1..=3).filter(|other| *other != leader) {
                let _ = script.propose(other, &step.to_le_bytes());
            }
        }
    }
    let other = leader % 3 + 1;
    assert!(script.status(other).committed.number() > 1, "the others made progress");
    (served, None)
}

#[test]
fn leases_do_not_overlap_within_the_drift_limit() {
    let mut most = 0;
    for seed in 0..few_or_all(2, 20) {
        for rate in [750_000, 1_000_000, 1_250_000] {
            let (served, broken) = reads_of_a_leader_cut_off(seed, 250_000, rate);
            assert_eq!(broken, None, "seed {seed}, rate {rate}");
            most = most.max(served);
        }
    }
    assert!(most > 10, "too few lease reads: {most}");
}

#[test]
fn checker_detects_overlapping_leases_beyond_the_drift_limit() {
    let mut overlaps = 0;
    for seed in 0..20 {
        for rate in [0, 300_000] {
            match reads_of_a_leader_cut_off(seed, 1000, rate).1 {
                Some(Invariant::LeasesDisjoint) => overlaps += 1,
                Some(other) => panic!("seed {seed}, rate {rate}: {other}"),
                None => {}
            }
        }
    }
    assert!(overlaps > 20, "{overlaps} of 40");
}

fn members(ids: &[u16]) -> Vec<Member> {
    ids.iter().map(|number| Member::new(id(*number))).collect()
}

fn terms(millis: u64) -> LeaseTerms {
    LeaseTerms::new(Duration::from_millis(millis), 1000).unwrap()
}

/// Returns a membership of voters 1 to 3 and observers 4 and 5.
fn first() -> Membership {
    let (voters, observers) = (members(&[1, 2, 3]), members(&[4, 5]));
    Membership::new(Epoch::FIRST, voters, observers, QuorumRule::Majority, 8).unwrap()
}

/// Starts replica 1 as leader of `first` and commits `change` in slot 1, so that it takes effect at
/// slot 9.
fn leader_before(first: &Membership, change: Change) -> (Harness, Ballot) {
    let mut harness = Harness::start(blank(1, first), Config::default());
    let own = harness.lead(&[2]);
    harness.hear(&[2, 3, 4, 5], |_, _| {});
    harness.replica.reconfigure(change, harness.now).unwrap();
    harness.drain();
    harness.sync();
    harness.receive(id(2), accepted(own, 1, 1));
    harness.sync();
    (harness, own)
}

/// Like `leader_before`, with leases and a change to voters 1, 4 and 5.
fn leader_before_others() -> (Harness, Ballot) {
    let (voters, observers) = (members(&[1, 4, 5]), members(&[2, 3]));
    let others = Change::Set { voters, observers, rule: QuorumRule::Majority };
    leader_before(&first().with_lease(terms(400)), others)
}

/// Delivers heartbeats that report `held` as every peer's durable committed prefix, then lets the
/// leader start another round.
fn beat(harness: &mut Harness, held: u64) {
    harness.hear(&[2, 3, 4, 5], |_, heartbeat| heartbeat.held = slot(held));
    harness.pass(Config::default().heartbeat_interval);
    harness.sync();
}

/// Delivers confirmations of the latest round from the replicas in `by`.
fn confirm(harness: &mut Harness, own: Ballot, by: &[u16]) {
    let round = harness.replica.counters().read_rounds;
    for peer in by {
        harness.receive(id(*peer), Confirmed { ballot: own, round });
    }
}

/// A lease from the old voters would let the leader serve reads while the new voters elect another
/// leader.
#[test]
fn r7_lease_requires_the_voters_of_the_next_slot() {
    let (mut harness, own) = leader_before_others();
    harness.receive(id(4), promise(own, 2, slot(1), Vec::new()));
    confirm(&mut harness, own, &[4, 5]);
    assert_eq!(harness.replica.status().lease_until, None, "those voters are not in effect yet");
    confirm(&mut harness, own, &[2]);
    assert!(harness.replica.status().lease_until.is_some());
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(harness.replica.counters().lease_reads, 1);
    // The last slot of the old voters is chosen.
    harness.receive(id(2), accepted(own, 2, 8));
    assert_eq!((harness.committed(), harness.replica.status().lease_until), (slot(8), None));
    let rounds = harness.replica.counters().read_rounds;
    let answered = harness.reads_ready.len();
    let waits = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(harness.replica.counters().read_rounds, rounds + 1);
    confirm(&mut harness, own, &[2, 3]);
    assert_eq!(harness.reads_ready.len(), answered);
    confirm(&mut harness, own, &[5]);
    assert_eq!(harness.reads_ready.last(), Some(&(waits, slot(8))));
    assert_eq!(harness.replica.status().lease_until, None, "5 has not acknowledged the terms");
    beat(&mut harness, 1);
    confirm(&mut harness, own, &[5]);
    assert!(harness.replica.status().lease_until.is_some());
    harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!(harness.replica.counters().lease_reads, 2);
}

/// The old voters may stop once the new ones have their slots, so a round that waits for them could
/// hang.
#[test]
fn pending_read_round_moves_to_the_new_voters() {
    let (mut harness, own) = leader_before_others();
    harness.receive(id(4), promise(own, 2, slot(1), Vec::new()));
    let waits = harness.replica.read(harness.now).unwrap();
    harness.receive(id(2), accepted(own, 2, 8));
    beat(&mut harness, 8);
    confirm(&mut harness, own, &[4]);
    assert_eq!(harness.reads_ready, [(waits, slot(8))]);
}

/// Rule R1 applies even with a lease: a value reported by the new voters may already be chosen and
/// acknowledged.
#[test]
fn r1_lease_read_waits_for_values_reported_by_new_voters() {
    let (mut harness, own) = leader_before_others();
    confirm(&mut harness, own, &[2]);
    assert!(harness.replica.status().lease_until.is_some());
    let state = SlotState::Accepted(ballot(0, 5), value("a"));
    harness.receive(id(4), promise(own, 2, slot(1), vec![PromiseEntry { slot: slot(9), state }]));
    harness.sync();
    let waits = harness.replica.read(harness.now).unwrap();
    harness.drain();
    assert_eq!((&harness.reads_ready[..], harness.replica.counters().lease_reads), (&[][..], 0));
    harness.receive(id(2), accepted(own, 2, 8));
    harness.receive(id(4), accepted(own, 9, 9));
    assert_eq!(harness.committed(), slot(9));
    confirm(&mut harness, own, &[4]);
    assert_eq!(harness.reads_ready, [(waits, slot(9))]);
}

/// Voters that granted a lease to another leader ignore Prepare, so a leader waiting for them
/// cannot progress and must step down. A reply from one voter that lost its vote in the next slot
/// and then crashed makes no difference.
#[test]
fn leader_steps_down_if_new_voters_are_leased_to_another() {
    for one_answered in [false, true] {
        let (mut harness, own) = leader_before_others();
        harness.receive(id(2), accepted(own, 2, 8));
        if one_answered {
            let state = SlotState::Unknown(ballot(0, 5));
            let lost = vec![PromiseEntry { slot: slot(9), state }];
            harness.receive(id(4), promise(own, 9, slot(8), lost));
        }
        let waits_since = harness.now;
        let config = Config::default();
        while harness.role() == Role::Leader {
            harness.pass(config.heartbeat_interval);
            harness.sync();
            harness.hear(if one_answered { &[2, 3, 5] } else { &[2, 3, 4, 5] }, |_, _| {});
            assert!(
                harness.now < waits_since.after(config.election_timeout * 4),
                "the leader never stepped down"
            );
        }
        let noticed = config.retransmit_interval + config.heartbeat_interval;
        let longest = config.election_timeout + config.election_jitter + noticed;
        assert!(harness.now <= waits_since.after(longest), "the wait is not extended");
        assert!(
            harness.now >= waits_since.after(config.election_timeout),
            "they had time to answer"
        );
    }
}

/// Without leases, silent voters cannot be bound to another leader, so the leader keeps asking.
/// With leases, a leader that already has its promises has nothing to wait for.
#[test]
fn leader_stays_if_no_lease_can_block_its_prepare() {
    let (voters, observers) = (members(&[1, 4, 5]), members(&[2, 3]));
    let others = Change::Set { voters, observers, rule: QuorumRule::Majority };
    let (mut waits, own) = leader_before(&first(), others);
    waits.receive(id(2), accepted(own, 2, 8));
    let mut idle = Harness::start(blank(1, &first().with_lease(terms(400))), Config::default());
    idle.lead(&[2]);
    for mut harness in [waits, idle] {
        for _ in 0..30 {
            harness.hear(&[2, 3, 4, 5], |_, _| {});
            harness.pass(Config::default().heartbeat_interval);
            harness.sync();
        }
        assert_eq!(harness.role(), Role::Leader);
    }
}

/// Regression: a cluster grew from one voter to two, and the new voter's fsync took 1.3 s. The
/// leader repeatedly stepped down and abandoned each campaign before the promise was durable.
#[test]
fn leader_stays_while_new_voters_have_slow_disks() {
    let (mut harness, own) = leader_before_others();
    harness.receive(id(2), accepted(own, 2, 8));
    let config = Config::default();
    let waits_since = harness.now;
    while harness.now < waits_since.after(config.election_timeout * 10) {
        harness.pass(config.heartbeat_interval);
        harness.sync();
        // Replica 5 still follows another leader, but is not needed for the quorum.
        harness.hear(&[2, 3, 4, 5], |peer, heartbeat| {
            heartbeat.promised = (peer != 5).then_some(own);
        });
        assert_eq!(harness.role(), Role::Leader);
    }
    harness.receive(id(4), promise(own, 9, slot(8), Vec::new()));
    assert_eq!(harness.propose("a").slot, slot(9));
}

/// **R13** Lease terms belong to a membership and change with it. A leader uses the terms of the
/// membership in effect for the slot after its prefix. For a lease it counts only voters that had
/// reported, before the round started, that this membership was on their disks. A replica that
/// grants a lease or starts uses the longest D of all memberships that it knows and has not
/// discarded.
#[test]
fn r13_lease_starts_once_new_terms_are_in_effect_and_durable() {
    let (mut harness, own) = leader_before(&first(), Change::Leases(Some(terms(400))));
    harness.pass(Config::default().heartbeat_interval);
    assert_eq!(harness.replica.counters().read_rounds, 0, "there are no leases yet");
    harness.receive(id(2), accepted(own, 2, 8));
    assert_eq!(harness.replica.counters().read_rounds, 1);
    let waits = harness.replica.read(harness.now).unwrap();
    confirm(&mut harness, own, &[2, 3]);
    confirm(&mut harness, own, &[2, 3]);
    assert_eq!(harness.reads_ready.last(), Some(&(waits, slot(8))));
    assert_eq!(harness.replica.status().lease_until, None, "a restarted voter might not wait");
    beat(&mut harness, 1);
    confirm(&mut harness, own, &[3]);
    assert!(harness.replica.status().lease_until.is_some());
}

#[test]
fn r13_grantor_waits_for_the_longest_known_lease() {
    let before = first().with_lease(terms(400));
    let after = Arc::new(before.changed(Change::Leases(None)).unwrap());
    let promises = |harness: &mut Harness, ms: u64| {
        harness.now = Time::ZERO.after(Duration::from_millis(ms));
        harness.receive(id(3), Prepare { ballot: ballot(9, 3), from: slot(1) });
        harness.sync();
        harness.has_sent("Promise")
    };
    let mut harness = Harness::start(blank(2, &before), Config::default());
    harness.now = Time::ZERO.after(Duration::from_millis(400));
    let (own, values) = (ballot(1, 1), vec![Value::Membership(after.clone())]);
    harness.receive(id(1), Accept { ballot: own, committed: slot(1), first: slot(1), values });
    harness.sync();
    assert_eq!(harness.replica.membership().lease(), None);
    harness.receive(id(1), Confirm { ballot: own, round: 1 });
    assert!(!promises(&mut harness, 799), "the old terms apply up to slot 8");
    assert!(promises(&mut harness, 800));
    // The same applies after a restart.
    let mut harness = Harness::start(remembered(2, &before, &harness.disk), Config::default());
    assert_eq!(harness.replica.membership().lease(), None);
    assert!(!promises(&mut harness, 399));
    assert!(promises(&mut harness, 400));
}

#[test]
fn leases_that_outlast_an_election_timeout_are_not_proposed() {
    let mut harness = Harness::start(blank(1, &first()), Config::default());
    harness.lead(&[2]);
    harness.hear(&[2, 3, 4, 5], |_, _| {});
    let refused = harness.replica.reconfigure(Change::Leases(Some(terms(501))), harness.now);
    assert!(matches!(refused, Err(ReconfigureError::Config(_))), "{refused:?}");
    assert!(harness.replica.reconfigure(Change::Leases(Some(terms(500))), harness.now).is_ok());
}
