//! A leader that votes only in a membership that is not in effect yet.

use super::*;

/// Regression: such a leader transferred leadership to a voter with a slow disk, outbid that voter
/// during its write, and did so again. No leader lasted until the window was chosen.
#[test]
fn m10_future_voter_keeps_leading_until_its_membership_takes_effect() {
    let old = first(&[1, 2, 3], &[4]);
    let new = old.changed(set(&[2, 3, 4], &[1])).unwrap();
    let mut harness = Harness::start(blank(4, &old), Config::default());
    let values = vec![Value::Membership(Arc::new(new))];
    let accept = Accept { ballot: ballot(1, 1), committed: slot(1), first: slot(1), values };
    harness.receive(id(1), accept);
    harness.sync();

    let own = harness.campaign(&[2, 3]);
    harness.sync();
    for peer in [2, 3] {
        harness.receive(id(peer), promise(own, 2, slot(1), Vec::new()));
    }
    assert_eq!(harness.role(), Role::Leader);

    for _ in 0..3 {
        harness.pass(Config::default().heartbeat_interval);
        harness.sync();
        harness.hear(&[2, 3], |_, heartbeat| {
            heartbeat.connectivity = Connectivity::Quorum;
            heartbeat.committed = slot(1);
        });
        assert_eq!(harness.replica.transferring(), None);
    }

    // Its own vote does not count yet.
    accept_from(&mut harness, own, &[2], 2, 8);
    assert_eq!(harness.committed(), slot(1));
    accept_from(&mut harness, own, &[3], 2, 8);
    assert_eq!(harness.committed(), slot(8));

    harness.propose("a");
    accept_from(&mut harness, own, &[2], 9, 9);
    assert_eq!(harness.committed(), slot(9));
}
