//! Regression scenarios for errors in the teaching code published with "Patterns of Distributed
//! Systems".
//!
//! `replicate` is the author's example project, and "the article" is the pattern's original article
//! on martinfowler.com. The other errors have scripts in `tests/scripts`.

use paxos_core::ids::ReplicaId;
use paxos_core::quorum::{QuorumRule, QuorumSystem, VoterSet};
use paxos_core::sim::{Kind, Options, Script};

const fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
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
