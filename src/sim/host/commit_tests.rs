//! Tests of when a leader sends `Commit`, in virtual time.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use core::time::Duration;

use paxos_core::output::Role;
use paxos_core::port::Storage as _;

use super::world::{CALM_DELAY, World};
use super::*;
use crate::Consistency;

const WRITES: usize = 20;

/// Returns an idle cluster with this commit delay on a calm network, its leader and a follower.
fn calm(delay: Duration) -> (World, usize, usize) {
    let mut world = World::new(1);
    for node in world.nodes.iter_mut().flatten() {
        node.host.driver.set_commit_delay(delay);
    }

    world.is_calm = true;
    world.run_for(Duration::from_secs(2));

    let leads = |node: &usize| world.nodes[*node].as_ref().unwrap().host.status().role;
    let leader = (0..3).find(|node| leads(node) == Role::Leader).unwrap();
    (world, leader, (leader + 1) % 3)
}

/// Writes back to back, and returns the number of `Commit` frames sent meanwhile.
fn stream(world: &mut World, node: usize) -> usize {
    let before = world.commits;
    (0..WRITES).for_each(|_| world.add(node, 1));
    world.commits - before
}

#[test]
fn without_a_delay_followers_learn_of_each_write_after_one_hop() {
    let (mut world, leader, follower) = calm(Duration::ZERO);
    // The first write may also open the node's session.
    world.add(leader, 1);
    assert_eq!(stream(&mut world, leader), 2 * WRITES);
    assert!(world.time_to_commit(follower, world.committed(leader)) <= CALM_DELAY);
}

#[test]
fn stream_of_writes_needs_one_commit_at_its_end() {
    let (mut world, leader, follower) = calm(COMMIT_DELAY);
    let commits = stream(&mut world, leader);
    assert!(commits <= 4, "{commits} frames for {WRITES} writes");
    let waited = world.time_to_commit(follower, world.committed(leader));
    assert!(waited > CALM_DELAY && waited <= CALM_DELAY + COMMIT_DELAY, "{waited:?}");
}

#[test]
fn isolated_write_is_announced_at_once() {
    let (mut world, leader, follower) = calm(COMMIT_DELAY);
    stream(&mut world, leader);
    for _ in 0..3 {
        world.run_for(Duration::from_millis(5));
        world.add(leader, 1);
        assert!(world.time_to_commit(follower, world.committed(leader)) <= CALM_DELAY);
    }
}

#[test]
fn forwarded_writes_are_announced_at_once() {
    let (mut world, _, follower) = calm(COMMIT_DELAY);
    // The first write may also open the node's session.
    world.add(follower, 1);
    world.run_for(Duration::from_millis(5));

    let before = world.commits;
    stream(&mut world, follower);
    // The last reply may precede the leader's commit.
    world.run_for(Duration::from_millis(5));
    assert_eq!(world.commits - before, 2 * WRITES);
}

#[test]
fn write_at_a_follower_takes_one_round_trip() {
    let (mut world, leader, follower) = calm(Duration::ZERO);
    world.calm_delay = Duration::from_millis(10);

    for node in [leader, follower] {
        world.add(node, 1);
        let begin = world.now;
        stream(&mut world, node);

        let hops = world.now.since(begin).as_millis() / 10 / WRITES as u128;
        assert_eq!(hops, 2, "at node {node}");
    }
}

#[test]
fn read_at_a_follower_does_not_wait_for_the_delay() {
    for consistency in [Consistency::Linearizable, Consistency::Quorum] {
        let (mut world, leader, follower) = calm(COMMIT_DELAY);
        stream(&mut world, leader);

        // Act as the follower's client, which asks right after the leader has replied.
        let client = world.client(follower);
        let mut read = Box::pin(client.read(consistency, ()));
        assert!(futures::FutureExt::now_or_never(&mut read).is_none());
        world.schedule(world.now, follower, HostInput::Asked);

        let waited = world.time_to_commit(follower, world.committed(leader));
        assert!(waited <= 2 * CALM_DELAY, "{consistency:?}: {waited:?}");
        assert_eq!(world.wait(follower, read), Ok(100 + WRITES as u64));
        assert_eq!(stream(&mut world, leader), 2 * WRITES, "while the follower reads");
    }
}

/// Regression: the delayed `Commit` was sent after the leader had promised a higher ballot (P7).
#[test]
fn delayed_commit_is_dropped_when_the_leadership_ends() {
    let (mut world, leader, _) = calm(COMMIT_DELAY);
    stream(&mut world, leader);
    let before = world.commits;
    world.schedule(world.now, leader, HostInput::Campaign);
    world.run_for(Duration::from_millis(1));
    assert_eq!(world.commits, before);
}

#[test]
fn leader_that_shuts_down_records_what_a_follower_has_answered() {
    let (mut world, leader, follower) = calm(Duration::ZERO);
    world.calm_delay = Duration::from_millis(10);
    world.add(follower, 1);
    let answered = world.committed(follower);
    assert!(world.committed(leader) < answered);

    // The votes are lost, and the link stays down for longer than the wait for a successor.
    world.unreachable = Some(leader);
    world.begin_shutdown(leader);
    world.run_for(Duration::from_secs(2));
    world.unreachable = None;
    world.run_for(Duration::from_secs(1));

    assert!(world.nodes[leader].is_none(), "it must stop before `shutdown_timeout`");
    assert!(world.disks[leader].recover(0).unwrap()[0].committed >= answered);
}
