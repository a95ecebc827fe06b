//! Tests of the checks on snapshots.

use super::*;
use crate::snapshot::{EffectiveMembership, ImageDigest, SnapshotMeta};

fn meta(at: u64) -> SnapshotMeta {
    SnapshotMeta {
        group: GroupId::new(1),
        slot: slot(at),
        clock: LogClock::default(),
        governs: vec![EffectiveMembership {
            from: Slot::FIRST,
            membership: Membership::voters_only((1..=3).map(id)).unwrap(),
        }],
        bytes: 8,
        digest: ImageDigest(u128::from(at)),
    }
}

/// Returns a world in which slots 1 to 3 are chosen and replica 1 has applied two of them.
fn world() -> World {
    let mut world = World::new();
    (1..=3).for_each(|n| world.choose(n, slot(n)));
    (1..=2).for_each(|n| world.check.applied(id(1), slot(n), &value(n)));
    world.assert_no_violation();
    world
}

#[test]
fn detects_trim_without_durable_snapshot() {
    let mut world = world();
    world.check.snapshot_made(id(1), &meta(1));
    world.check.snapshot_kept(id(1), &meta(1));
    world.write_durably(1, Write::Trimmed(slot(1)));
    world.assert_no_violation();
    world.write_durably(1, Write::Trimmed(slot(2)));
    world.assert_broken(Invariant::SnapshotFirst);
}

#[test]
fn detects_snapshot_of_unapplied_or_unchosen_slot() {
    let mut early = world();
    early.check.snapshot_made(id(1), &meta(3));
    early.assert_broken(Invariant::SnapshotFirst);

    let mut world = world();
    world.check.snapshot_kept(id(2), &meta(3));
    world.assert_no_violation();
    world.check.snapshot_kept(id(2), &meta(4));
    world.assert_broken(Invariant::CommittedPrefix);
}

#[test]
fn detects_differing_images_of_one_slot() {
    let others = [
        SnapshotMeta { digest: ImageDigest(7), ..meta(2) },
        SnapshotMeta { bytes: 9, ..meta(2) },
        SnapshotMeta { clock: LogClock::from_millis(1), ..meta(2) },
    ];
    for other in others {
        let mut world = world();
        world.check.snapshot_made(id(1), &meta(2));
        world.check.snapshot_kept(id(2), &meta(2));
        world.assert_no_violation();
        world.check.snapshot_kept(id(3), &other);
        world.assert_broken(Invariant::SnapshotFirst);
    }

    let mut world = World::new();
    world.choose_value(1, slot(1), &value_at(1, 50));
    world.check.snapshot_kept(id(2), &meta(1));
    world.assert_broken(Invariant::ClockMonotonic);
}

#[test]
fn detects_non_durable_stale_or_diverged_install() {
    let state = |world: &World| world.check.state_at(slot(2));
    let mut whole = world();
    whole.check.snapshot_kept(id(2), &meta(2));
    whole.check.installed(id(2), slot(2), Some(state(&whole)));
    whole.check.applied(id(2), slot(3), &value(3));
    whole.assert_no_violation();
    whole.check.installed(id(2), slot(2), Some(state(&whole)));
    whole.assert_broken(Invariant::AppliedInOrder);

    let mut early = world();
    early.check.installed(id(2), slot(2), Some(state(&early)));
    early.assert_broken(Invariant::SnapshotFirst);

    let mut other = world();
    other.check.snapshot_kept(id(2), &meta(2));
    other.check.installed(id(2), slot(2), Some(77));
    other.assert_broken(Invariant::EqualState);

    let mut restored = world();
    restored.check.restored(id(2), slot(2), 77);
    restored.assert_broken(Invariant::EqualState);
}

#[test]
fn detects_recovery_without_snapshot_or_trimmed_slots() {
    let recover = |snapshot: Option<u64>, trimmed| {
        let mut world = world();
        world.check.snapshot_kept(id(3), &meta(2));
        let mut recovered = world.recovered(3, 2);
        recovered.snapshot = snapshot.map(meta);
        recovered.trimmed = slot(trimmed);
        world.recover(3, &recovered);
        world
    };

    recover(Some(2), 2).assert_no_violation();
    recover(Some(1), 0).assert_broken(Invariant::RecoveryExact);
    recover(None, 0).assert_broken(Invariant::RecoveryExact);
    recover(Some(2), 3).assert_broken(Invariant::SnapshotFirst);
    recover(Some(9), 2).assert_broken(Invariant::CommittedPrefix);
}

/// Slots in a snapshot need no recovered votes, and count as copies of the chosen values.
#[test]
fn snapshot_replaces_votes_in_its_slots() {
    let mut world = world();
    world.check.disk_fault_injected(id(1), FaultImpact::Damage);
    world.check.snapshot_kept(id(3), &meta(3));
    world.check.replica(id(2)).held = DurableState::default();
    world.check.require_stable("a test");
    world.assert_no_violation();

    let mut recovered = world.recovered(1, 2);
    recovered.promised = Some(ballot(1, 1));
    recovered.snapshot = Some(meta(3));
    recovered.trimmed = slot(3);
    world.recover(1, &recovered);
    world.assert_no_violation();
}

#[test]
fn lost_trim_is_allowed_only_after_lost_write() {
    let recover = |harm| {
        let mut world = world();
        world.check.snapshot_kept(id(1), &meta(3));
        world.write_durably(1, Write::Trimmed(slot(2)));
        world.check.disk_fault_injected(id(1), harm);
        let promised = Some(ballot(1, 1));
        let committed = slot(3);
        let snapshot = Some(meta(3));
        world.recover(1, &Recovered { promised, committed, snapshot, ..world.recovered(1, 2) });
        world
    };
    recover(FaultImpact::Gap).assert_no_violation();
    recover(FaultImpact::Damage).assert_broken(Invariant::RecoveryExact);
}

/// A disk that faked fsync may have lost a snapshot.
#[test]
fn detects_snapshot_lost_to_faked_fsync() {
    let mut world = world();
    world.check.snapshot_kept(id(3), &meta(2));
    world.check.disk_fault_injected(id(3), FaultImpact::Amnesia);
    let mut recovered = world.recovered(3, 2);
    assert!(world.check.forgets(id(3), &recovered));
    recovered.snapshot = Some(meta(2));
    assert!(!world.check.forgets(id(3), &recovered));
}

#[test]
fn detects_snapshot_with_wrong_membership() {
    let mut wrong = world();
    let mut meta = meta(1);
    meta.governs[0].membership = Membership::voters_only((1..=2).map(id)).unwrap();
    wrong.check.snapshot_made(id(1), &meta);
    wrong.assert_broken(Invariant::SnapshotFirst);
}
