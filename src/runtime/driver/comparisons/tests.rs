use super::*;
use crate::runtime::driver::tests::{Fixture, PEER, THIRD};
use crate::runtime::mailbox::SlotDigest;

const SLOT: Slot = Slot::new(100);

/// Returns the confirmed slot and the stop of a replica with the digest 1.
fn compare_with(others: [u128; 2]) -> (Option<Slot>, Option<StopReason>) {
    let mut node = Fixture::follower();
    let deps = &mut Deps {
        env: &node.env,
        replica: &mut node.replica,
        links: &mut node.links,
        log: &mut node.log,
        clocks: &mut node.clocks,
        progress: &ProgressTracker::default(),
        snapshots: &node.snapshots,
    };
    let of = |digest| SlotDigest { slot: SLOT, digest: StateDigest(digest) };

    let mut comparisons = Comparisons::default();
    assert!(comparisons.on_own_digest(deps, of(1)).is_none());
    assert!(comparisons.on_peer_digest(deps, PEER, of(others[0]), false).is_none());
    let stop = comparisons.on_peer_digest(deps, THIRD, of(others[1]), false);
    (comparisons.confirmed(), stop)
}

#[test]
fn replica_stops_only_if_a_majority_agrees_on_another_state() {
    assert!(matches!(compare_with([2, 2]), (None, Some(StopReason::Diverged { slot: SLOT, .. }))));
    assert!(matches!(compare_with([2, 1]), (Some(SLOT), None)));
    assert!(matches!(compare_with([2, 3]), (None, None)));
}
