//! Two checks that exchange frames directly.

use paxos_core::ids::GroupId;

use super::*;
use crate::runtime::history::chain::tests::value;

const A: ReplicaId = ReplicaId::new(1);
const B: ReplicaId = ReplicaId::new(2);

fn snapshot(slot: u64) -> SnapshotMeta {
    SnapshotMeta {
        group: GroupId::default(),
        slot: Slot::new(slot),
        clock: LogClock::from_millis(5),
        governs: Vec::new(),
        bytes: 0,
        digest: paxos_core::snapshot::ImageDigest::default(),
    }
}

/// Commits up to `last`, with other values from slot `fork` on.
fn commit(check: &mut HistoryCheck, last: u64, fork: Option<u64>) {
    for slot in check.chain.latest().slot.number() + 1..=last {
        let payload = if fork.is_some_and(|fork| slot >= fork) { !slot } else { slot };
        check.on_committed(Slot::new(slot), &value(payload));
    }
}

/// Returns a node that restarted from a snapshot of slot `start`, whose digest it does not have.
fn node(start: u64, last: u64, fork: Option<u64>) -> HistoryCheck {
    let snapshot = (start > 0).then(|| snapshot(start));
    let mut check = HistoryCheck::new(Checkpoints::default(), snapshot.as_ref(), Slot::new(last));
    commit(&mut check, last, fork);
    check
}

/// Runs one periodic round to its end.
fn exchange(a: &mut HistoryCheck, b: &mut HistoryCheck) {
    for round in 0..100 {
        for (check, peer) in [(&mut *a, B), (&mut *b, A)] {
            check.catch_up();
            check.tend(peer, round == 0);
        }

        let to_b = a.take_frames();
        let to_a = b.take_frames();
        if to_a.is_empty() && to_b.is_empty() {
            return;
        }

        for (_, frame) in to_b {
            b.on_frame(A, frame);
        }
        for (_, frame) in to_a {
            a.on_frame(B, frame);
        }
    }
    panic!("the exchange does not end");
}

fn located(check: &HistoryCheck) -> Option<u64> {
    let mut conflicts = check.conflicts(&[A, B]);
    conflicts.find(|(_, located)| *located).map(|(conflict, _)| conflict.slot.number())
}

#[test]
fn both_sides_find_the_first_differing_slot() {
    for fork in 1..=40 {
        let mut a = node(0, 40, None);
        let mut b = node(0, 55, Some(fork));
        exchange(&mut a, &mut b);
        assert_eq!((located(&a), located(&b)), (Some(fork), Some(fork)));
        assert!(!a.is_supported_by(B, true) && !b.is_supported_by(A, true));
    }
}

#[test]
fn follower_ahead_of_its_peer_waits_until_the_peer_catches_up() {
    let mut a = node(0, 30, None);
    let mut b = node(0, 10, None);
    exchange(&mut a, &mut b);
    assert!(!a.is_supported_by(B, false));
    assert!(a.is_supported_by(B, true), "a leader does not wait for followers");

    commit(&mut b, 30, None);
    exchange(&mut a, &mut b);
    assert!(a.is_supported_by(B, false) && b.is_supported_by(A, false));
    a.restart(Slot::new(30));
    assert!(!a.is_supported_by(B, false), "agreement ends with the leader");
}

/// **H7** A node that lacks the digest of its snapshot adopts that of a peer whose digest covers more
/// slots, at the lowest slot that both remember.
#[test]
fn h7_adopted_digest_still_reveals_later_forks() {
    for (start_a, start_b) in [(0, 7), (7, 0), (3, 7), (7, 7)] {
        for fork in [None, Some(8)] {
            let mut a = node(start_a, 20, None);
            let mut b = node(start_b, 20, fork);
            exchange(&mut a, &mut b);
            assert_eq!((located(&a), located(&b)), (fork, fork));
            assert_eq!(a.is_supported_by(B, false), fork.is_none());
            assert_eq!(b.is_supported_by(A, false), fork.is_none());
        }
    }
}

#[test]
fn fork_below_a_snapshot_is_found_after_a_restart_or_a_transfer() {
    let mut forked = node(0, 20, Some(5));
    forked.on_own_snapshot(&snapshot(20));
    let note = forked.take_note(&[]).and_then(|note| Checkpoints::decode(&note));
    let note = note.expect("a snapshot changes the note");
    let restarted = HistoryCheck::new(note, Some(&snapshot(20)), Slot::new(20));

    let mut receiver = node(0, 0, None);
    forked.offer(A, &snapshot(20));
    forked.take_frames().into_iter().for_each(|(_, frame)| receiver.on_frame(B, frame));
    receiver.on_received_snapshot(&snapshot(20));
    receiver.on_installed(&snapshot(20));

    for mut b in [restarted, receiver] {
        // Later slots hold the cluster's values.
        commit(&mut b, 30, None);
        exchange(&mut node(0, 30, None), &mut b);
        assert_eq!(located(&b), Some(20));
    }
}

/// **H8** A node takes no fetched value and no snapshot from a peer whose history differs. Once it satisfies
/// H5, it takes them only from a peer that satisfies H5 too, or has seen its digest and found no difference.
#[test]
fn h8_verified_node_learns_only_from_a_compatible_peer() {
    for (start, fork, learns) in [(0, None, true), (0, Some(5), false), (20, None, true)] {
        let mut a = node(0, 10, None);
        let mut ahead = node(start, 30, fork);
        assert!(a.may_learn_from(B), "catching up must not wait for verification");
        a.set_verified();
        assert!(!a.may_learn_from(B));
        exchange(&mut a, &mut ahead);
        assert_eq!(a.may_learn_from(B), learns);
    }
}

#[test]
fn lost_report_is_requested_again_unless_the_histories_differ() {
    for (fork, learns) in [(None, true), (Some(5), false)] {
        let mut behind = node(0, 10, None);
        let mut ahead = node(0, 30, fork);
        behind.set_verified();
        ahead.set_verified();
        behind.tend(B, true);
        ahead.tend(A, true);
        drop((behind.take_frames(), ahead.take_frames()));
        exchange(&mut behind, &mut ahead);
        assert!(!behind.may_learn_from(B), "neither has news, so neither reports");

        behind.request_missing_report(B);
        exchange(&mut behind, &mut ahead);
        assert_eq!(behind.may_learn_from(B), learns);
        behind.request_missing_report(B);
        assert!(behind.take_frames().is_empty(), "no report is missing");
    }
}

#[test]
fn peer_that_replays_or_cannot_be_compared_does_not_vouch_for_a_leader() {
    let mut replaying = node(0, 3, None);
    replaying.restart(Slot::new(30));
    for (mut leader, mut peer) in
        [(node(0, 30, Some(5)), replaying), (node(20, 30, None), node(0, 10, None))]
    {
        exchange(&mut leader, &mut peer);
        assert!(!leader.is_supported_by(B, true));
    }
}

/// A snapshot of an older release has no digest, but its clock shows that it is from another history.
#[test]
fn clocks_reveal_a_fork_inside_a_snapshot_without_a_digest() {
    // The cluster is behind the snapshot, or has passed it. Its batches have the later clock.
    for last in [10, 30] {
        let old = SnapshotMeta { clock: LogClock::from_millis(4), ..snapshot(20) };
        let mut returning = HistoryCheck::new(Checkpoints::default(), Some(&old), old.slot);
        commit(&mut returning, last, None);
        let mut cluster = node(0, last, None);
        exchange(&mut cluster, &mut returning);
        assert_eq!(
            (located(&cluster), located(&returning)),
            (Some(last.min(20)), Some(last.min(20)))
        );
        assert!(!cluster.may_learn_from(B));
    }
}

#[test]
fn check_is_quiet_only_until_a_peer_changes_or_its_deferred_report_is_due() {
    let mut a = node(0, 10, None);
    let mut b = node(0, 10, None);
    exchange(&mut a, &mut b);
    a.verified = true;
    exchange(&mut a, &mut b);
    a.unsaved = false;
    assert!(a.is_quiet());

    commit(&mut b, 20, None);
    exchange(&mut a, &mut b);
    assert!(a.is_quiet());
    commit(&mut a, 20, None);
    assert!(!a.is_quiet());

    exchange(&mut a, &mut b);
    assert!(a.is_quiet());
    a.forget(B);
    assert!(!a.is_quiet());
}
