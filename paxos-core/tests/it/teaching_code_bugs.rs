//! Regression scenarios for errors in the teaching code published with "Patterns of Distributed
//! Systems".
//!
//! "The workshop" is the `distrib-patterns-workshop` project, `replicate` is the author's other
//! example project, and "the article" is the pattern's original article on martinfowler.com.

use core::time::Duration;

use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::output::Halt;
use paxos_core::quorum::{QuorumRule, QuorumSystem, VoterSet};
use paxos_core::sim::{Kind, Options, Script};
use paxos_core::value::Value;

const fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

const MOMENT: Duration = Duration::from_millis(20);

/// The workshop's `MultiPaxos.logIndex` counts only local appends, so a first-time leader proposes
/// over a chosen slot and its command is lost.
#[test]
fn n01_new_leader_appends_after_chosen_slots() {
    let mut script = Script::new(3);
    script.elect(1);
    let old: Vec<Slot> = (0..3_u8).map(|n| script.commit(1, &[n], 1)).collect();
    script.crash(1);
    let leader = script.expect_leader_among(4, |leader| leader != 1);
    let new = script.commit(leader, b"new", 1);
    assert!(old.iter().all(|slot| *slot < new));
    for (n, slot) in (0..3_u8).zip(old) {
        assert_eq!(script.payloads(slot), [[n]]);
    }
    script.restart(1);
    script.expect_applied(&[1, 2, 3], 4);
}

/// The workshop's promises omit chosen entries, so a candidate that missed them treats the slots as
/// free and proposes other values.
#[test]
fn n02_candidate_that_missed_chosen_slots_keeps_them() {
    let mut script = Script::new(3);
    script.elect(1);
    script.isolate(3);
    let old: Vec<Slot> = (0..10_u8).map(|n| script.commit(1, &[n], 1)).collect();
    script.crash(1);
    script.drop_kind(Kind::Prepare, Some(2), None);
    script.heal();
    script.expect_leader_among(8, |leader| leader == 3);
    let new = script.commit(3, b"new", 2);
    assert!(old.iter().all(|slot| *slot < new));
    for (n, slot) in (0..10_u8).zip(old) {
        assert_eq!(script.payloads(slot), [[n]]);
    }
    script.restart(1);
    script.expect_applied(&[1, 2, 3], 4);
}

/// The workshop assigns `promisedGeneration` instead of taking the maximum, so a late quorum or a
/// stale rejection lowers a promise.
#[test]
fn n03_promise_never_decreases() {
    let mut script = Script::new(3);
    script.elect(1);
    let old = script.status(1).leader;
    // The isolated leader keeps its ballot while the others elect a new one. Then the partition
    // heals.
    script.isolate(1);
    let leader = script.expect_leader_among(4, |leader| leader != 1);
    script.heal();
    script.propose(leader, b"new").unwrap();
    let mut highest = [None; 3];
    let mut lowered = None;
    script.expect("the old leader promises the new ballot", 4, |cluster| {
        for replica in 1..=3_u16 {
            let promised = cluster.status(id(replica)).and_then(|status| status.promised);
            let before = &mut highest[usize::from(replica) - 1];
            if promised < *before {
                lowered = Some((replica, *before, promised));
            }
            *before = promised;
        }
        highest.iter().all(|promised| *promised > old)
    });
    assert_eq!(lowered, None);
    // A crash does not lower the promise either.
    for replica in 1..=3_u16 {
        script.crash(replica);
        script.restart(replica);
        let promised = script.status(replica).promised;
        assert!(promised >= highest[usize::from(replica) - 1]);
    }
}

/// Proposes in two slots, of which only the second reaches the followers.
fn gap(script: &mut Script) -> (Slot, Slot) {
    script.elect(1);
    script.drop_kind(Kind::Accept, Some(1), None);
    let first = script.propose(1, b"first").unwrap().slot;
    script.run_for(Duration::from_millis(1));
    script.drop_nothing();
    let second = script.propose(1, b"second").unwrap().slot;
    script.run_for(MOMENT);
    assert_eq!(second, first.next());
    assert_eq!(script.payloads(second), [b"second"], "chosen out of order");
    assert_eq!(script.cluster().check().chosen(first), None);
    (first, second)
}

/// The workshop never fills empty slots with no-ops, so execution stalls at the first gap left by a
/// crashed leader.
#[test]
fn n04_new_leader_fills_gaps_with_no_ops() {
    let mut script = Script::new(3);
    let (first, second) = gap(&mut script);
    script.crash(1);
    let leader = script.expect_leader_among(4, |leader| leader != 1);
    let third = script.commit(leader, b"third", 2);
    assert!(third > second);
    assert_eq!(script.cluster().check().chosen(first), Some(&Value::Noop));
    assert_eq!(script.payloads(second), [b"second"]);
    script.expect_applied(&[2, 3], 4);
    // The old leader voted for "first" and must not bring it back.
    script.restart(1);
    script.expect_applied(&[1, 2, 3], 4);
}

/// `replicate` checks only entries that exist, so a missing slot counts as committed. Values are
/// applied across the gap and applied again later.
#[test]
fn n05_values_are_not_applied_across_a_gap() {
    let mut script = Script::new(3);
    let (first, second) = gap(&mut script);
    for replica in 1..=3 {
        let status = script.status(replica);
        assert!(status.applied < first && status.committed < first, "{status:?}");
    }
    // The retransmission closes the gap; the observer checks that each slot follows the last.
    script.expect("the gap is closed", 2, |cluster| cluster.check().chosen_prefix() >= second);
    script.expect_applied(&[1, 2, 3], 2);
    assert_eq!(script.payloads(first), [b"first"]);
    assert_eq!(script.status(1).applied, second);
}

/// Both projects send each commit once and omit it from heartbeats, so a follower that misses it
/// never learns that the value is chosen.
#[test]
fn n06_follower_catches_up_after_lost_commit() {
    let mut script = Script::new(3);
    script.elect(1);
    script.drop_kind(Kind::Commit, None, None);
    script.commit(1, b"once", 1);
    script.run_for(MOMENT);
    script.expect_applied(&[1, 2, 3], 2);
    // If every message that carries the committed prefix is lost, the follower catches up once the
    // loss stops.
    for kind in [Kind::Accept, Kind::Heartbeat, Kind::Fetched] {
        script.drop_kind(kind, Some(1), Some(3));
    }
    let slot = script.commit(1, b"twice", 1);
    script.run_for(MOMENT);
    assert!(script.status(3).committed < slot);
    script.drop_nothing();
    script.expect_applied(&[1, 2, 3], 4);
}

/// Both projects keep the promise, votes and round counter in memory, so a restarted acceptor
/// forgets its promise. Here, peers refuse a known replica id that restarts with an empty
/// directory.
#[test]
fn n07_wiped_replica_is_refused() {
    let mut script = Script::new(3);
    script.elect(1);
    script.commit(1, b"before", 1);
    script.run_timeouts(1);
    script.crash(2);
    script.cluster().wipe(id(2));
    script.restart(2);
    script.expect("the wiped replica stops", 4, |cluster| {
        matches!(cluster.halted(id(2)), Some(Halt::Refused { .. }))
    });
    script.commit(1, b"without it", 4);
}

/// `replicate` resets its round counter to 1 on restart, so two incarnations lead with the same
/// ballot. Here, each incarnation uses a new ballot.
#[test]
fn n07_ballot_is_not_reused_after_restart() {
    let mut script = Script::new(3);
    script.elect(1);
    let mut last = script.status(1).leader;
    // Prevent the other replicas from winning.
    for other in [2, 3] {
        script.drop_kind(Kind::Prepare, Some(other), None);
    }
    for n in 0..5_u8 {
        script.crash(1);
        script.restart(1);
        script.expect("replica 1 leads again", 12, |cluster| {
            let status = cluster.status(id(1)).unwrap();
            status.leader > last && status.leader.is_some_and(|b| b.leader() == id(1))
        });
        script.commit(1, &[n], 8);
        last = script.status(1).leader;
    }
}

/// Both projects report a missed quorum as a failed command, although the command can be applied
/// after the next election. The outcome is unknown until the slot is chosen.
#[test]
fn n08_unacknowledged_command_may_or_may_not_be_chosen() {
    let mut script = Script::new(3);
    script.elect(1);
    // The followers vote, but the leader crashes before receiving the votes.
    script.drop_kind(Kind::Accepted, None, Some(1));
    let slot = script.propose(1, b"maybe").unwrap().slot;
    script.run_for(MOMENT);
    assert!(script.status(1).committed < slot, "the leader has not committed it");
    script.crash(1);
    script.drop_nothing();
    let leader = script.expect_leader_among(4, |leader| leader != 1);
    script.commit(leader, b"after", 2);
    assert_eq!(script.payloads(slot), [b"maybe"], "the value was still chosen");
    script.restart(1);
    script.expect_applied(&[1, 2, 3], 4);

    // Only the leader votes. The client sees the same silence, but this command is never applied.
    let leader = script.expect_leader(4);
    let others = (1..=3).filter(|other| *other != leader);
    script.drop_kind(Kind::Accept, Some(leader), None);
    let slot = script.propose(leader, b"never").unwrap().slot;
    script.run_for(MOMENT);
    script.crash(leader);
    script.drop_nothing();
    let next = script.expect_leader_among(4, |next| next != leader);
    assert_eq!(script.commit(next, b"instead", 2), slot);
    script.restart(leader);
    let all: Vec<u16> = others.chain([leader]).collect();
    script.expect_applied(&all, 4);
    assert_eq!(script.payloads(slot), [b"instead"]);
}

/// The article's `runPaxos` returns success without an accept quorum if the value was the caller's
/// own. Here, nothing is committed without an accept quorum.
#[test]
fn n09_nothing_commits_without_an_accept_quorum() {
    let mut script = Script::new(5);
    script.elect(1);
    for other in 3..=5 {
        script.drop_kind(Kind::Accept, Some(1), Some(other));
    }
    let slot = script.propose(1, b"denied").unwrap().slot;
    script.run_timeouts(3);
    assert_eq!(script.cluster().check().chosen(slot), None);
    for replica in 1..=5 {
        assert!(script.status(replica).committed < slot);
    }
    script.drop_nothing();
    script.expect("it is committed with a quorum", 4, |cluster| {
        cluster.status(id(1)).is_some_and(|status| status.committed >= slot)
    });
    assert_eq!(script.payloads(slot), [b"denied"]);
}

/// The article's high-water mark sorts in ascending order and takes element n/2, which only half of
/// the servers hold when n is even. Here, every prepare quorum intersects every accept quorum.
#[test]
fn n10_quorums_intersect_for_even_counts_too() {
    for voters in 1..=9_u16 {
        let counts =
            (1..=voters).map(|accept| QuorumRule::Counts { prepare: voters + 1 - accept, accept });
        for rule in counts.chain([QuorumRule::Majority]) {
            let system = QuorumSystem::new(usize::from(voters), rule.clone()).unwrap();
            let sets = || (0..1_u32 << voters).map(set_of);
            for accept in sets().filter(|set| system.is_accept_quorum(*set)) {
                let rest = sets().find(|other| {
                    other.iter().all(|v| !accept.contains(v))
                        && other.len() + accept.len() == usize::from(voters)
                });
                let rest = rest.unwrap();
                assert!(!system.is_prepare_quorum(rest), "{rule:?}: {accept:?} and {rest:?}");
            }
        }
    }
}

fn set_of(bits: u32) -> VoterSet {
    let mut set = VoterSet::EMPTY;
    for voter in (0..9).filter(|voter| bits >> voter & 1 == 1) {
        assert!(set.insert(voter));
    }
    set
}

/// The same error at cluster level: half of the replicas must not be able to choose a value.
#[test]
fn n10_half_of_an_even_cluster_chooses_nothing() {
    for replicas in [2, 4, 6] {
        let mut script = Script::with(Options::new(11, replicas));
        script.elect(1);
        script.commit(1, b"whole", 1);
        for half in replicas / 2 + 1..=replicas {
            script.crash(half);
        }
        let slot = script.propose(1, b"half").unwrap().slot;
        script.run_timeouts(6);
        assert_eq!(script.cluster().check().chosen(slot), None);
        script.restart(replicas);
        let leader = script.expect_leader(4);
        script.commit(leader, b"more than half", 4);
    }
}
