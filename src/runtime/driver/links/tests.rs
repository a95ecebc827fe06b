#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::runtime::driver::tests::{Fixture, NOW, PEER, THIRD, incarnation};
use crate::runtime::wire::frame::HostFrame;

#[test]
fn only_the_connected_incarnation_is_current() {
    let Fixture { env, mut links, .. } = Fixture::follower();
    assert!(!links.on_up(&env, PEER, incarnation(1)), "the link is not new");
    assert!(links.on_up(&env, PEER, incarnation(2)));
    assert!(links.is_from_current(PEER, incarnation(2)));
    assert!(!links.is_from_current(PEER, incarnation(1)));

    links.on_link_down(&env, PEER, "cut");
    assert!(!links.is_from_current(PEER, incarnation(2)));
}

#[test]
fn full_lanes_block_proposals_until_a_quorum_has_room() {
    let mut node = Fixture::follower();
    let frame = HostFrame::Leaving { origin: node.env.incarnation };
    node.wire.lock().unwrap().is_full = true;
    for (peer, is_blocked) in [(PEER, false), (THIRD, true)] {
        node.links.send_frame(&node.env, peer, Lane::Log, &frame);
        assert_eq!(node.links.is_quorum_blocked(&node.env, &node.replica), is_blocked);
    }

    node.wire.lock().unwrap().is_full = false;
    node.links.on_drained(THIRD, Lane::Log);
    node.links.flush_backlog(&node.env, &node.replica, &node.timing, true, NOW);
    assert!(matches!(node.take_frames()[..], [(THIRD, HostFrame::Leaving { .. })]));
    assert!(!node.links.is_quorum_blocked(&node.env, &node.replica));
}
