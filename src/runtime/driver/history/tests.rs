use super::*;
use crate::runtime::driver::tests::{Fixture, NOW, PEER};

#[test]
fn silent_peer_is_asked_and_never_trusted() {
    let mut node = Fixture::follower();
    node.history.set_verified();
    node.links.begin_negotiation(&node.env, PEER, NOW);
    node.links.retry_announcements(&node.env, NOW.after(node.env.config.election_timeout * 100));
    assert_eq!(node.take_frames().len(), 2, "the question and its repetition");

    assert!(!node.history.may_learn_from(PEER));
    node.history.prepare_to_learn_from(&node.env, &mut node.links, PEER);
    assert!(matches!(node.take_frames()[..], [(PEER, HostFrame::Announce { asks: true, .. })]));
}
