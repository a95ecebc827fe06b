//! Partial partitions: the cluster makes progress within four election timeouts if some replica can
//! reach a quorum.
//!
//! The scripts `p09_*` and the presets have the other topologies.

use core::time::Duration;

use paxos_core::ids::ReplicaId;
use paxos_core::output::Role;
use paxos_core::sim::{Script, Shape};

const fn id(number: u16) -> ReplicaId {
    ReplicaId::new(number)
}

/// Asserts that a leader matching `among` commits a command within `timeouts` election timeouts,
/// and returns that leader.
fn progress_within(script: &mut Script, timeouts: u32, among: impl Fn(u16) -> bool) -> u16 {
    let start = script.cluster().now();
    let leader = script.expect_leader_among(timeouts, among);
    script.commit(leader, b"after the partition", timeouts);
    let took = script.cluster().now().since(start);
    let limit = script.election_timeout() * timeouts;
    assert!(took <= limit, "took {took:?}, more than {limit:?}");
    leader
}

#[test]
fn chained_partition_keeps_one_leader() {
    let mut script = Script::new(3);
    script.elect(1);
    script.commit(1, b"before", 1);
    script.shape(&Shape::Chained(id(1), id(2)));
    progress_within(&mut script, 4, |_| true);
    script.run_timeouts(4);
    let campaigns = |script: &Script| (1..=3).map(|r| script.status(r).promised).max().flatten();
    let before = campaigns(&script);
    for number in 0..10_u8 {
        let leader = script.leader().unwrap();
        script.commit(leader, &[number], 1);
        script.run_timeouts(1);
    }
    assert_eq!(campaigns(&script), before, "no replica campaigns in a chain");
}

#[test]
fn a_follower_that_hears_nothing_from_the_leader_does_not_depose_it() {
    let mut script = Script::new(3);
    script.elect(1);
    let ballot = script.status(1).leader;
    script.cut_one_way(1, 3);
    script.run_timeouts(8);
    script.commit(1, b"with two", 1);
    script.heal();
    script.expect_applied(&[1, 2, 3], 4);
    assert_eq!(script.status(1).leader, ballot);
}

#[test]
fn leader_that_cannot_receive_is_replaced() {
    let mut script = Script::new(3);
    script.elect(1);
    script.commit(1, b"before", 1);
    script.cut_one_way(2, 1);
    script.cut_one_way(3, 1);
    progress_within(&mut script, 4, |leader| leader != 1);
}

#[test]
fn paused_leader_steps_down_after_resuming() {
    let mut script = Script::new(3);
    script.elect(1);
    script.commit(1, b"before", 1);
    script.cluster().pause(id(1), Duration::from_secs(10));
    let leader = progress_within(&mut script, 4, |leader| leader != 1);
    script.run_for(Duration::from_secs(10));
    script.run_timeouts(2);
    assert_ne!(script.status(1).role, Role::Leader);
    script.commit(leader, b"after the pause", 1);
    script.expect_applied(&[1, 2, 3], 4);
}
