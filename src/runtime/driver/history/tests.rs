use paxos_core::value::Level;

use super::*;
use crate::runtime::driver::tests::{Fixture, PEER, THIRD};

#[test]
fn peer_is_asked_before_it_is_trusted_unless_its_release_compares_nothing() {
    let mut node = Fixture::follower();
    node.history.set_verified();
    assert!(!node.history.trusts(&node.links, PEER));
    node.history.prepare_to_learn_from(&node.env, &mut node.links, PEER);
    assert!(matches!(node.take_frames()[..], [(PEER, HostFrame::Announce { asks: true, .. })]));

    for (peer, features, is_trusted) in [(PEER, HISTORY, false), (THIRD, 0, true)] {
        node.links.record_announcement(&node.env, peer, features, Level::known(0), false);
        assert_eq!(node.history.trusts(&node.links, peer), is_trusted);
    }
}
