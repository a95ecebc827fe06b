//! Tests of when snapshots are due, and of how much log is kept.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::runtime::history::InterimSlots;
use crate::runtime::snapshot::tests::meta;
use crate::runtime::snapshot::{frame, receive};

fn at(seconds: u64) -> Time {
    Time::from_nanos(seconds * 1_000_000_000)
}

/// Trimming keeps the tail and the slots that peers need, up to the reserve, and everything
/// above the newest snapshot (p24 in tests/docs/coverage.toml).
#[test]
fn p24_trim_keeps_tail_and_slots_peers_need_up_to_reserve() {
    let options =
        NodeOptions { trim_tail_slots: 10, trim_reserve_bytes: 50 << 20, ..NodeOptions::default() };

    let timeout = Duration::from_secs(1);
    let mut snapshots = Snapshots::new(SnapshotInit::default(), &options, timeout, at(0));
    for slot in 1..=100 {
        snapshots.count_delivered(Slot::new(slot), 1 << 20);
    }

    let trimmable = |snapshots: &Snapshots, applied, lowest_peer_prefix: Option<u64>| {
        snapshots
            .trimmable(Slot::new(applied), lowest_peer_prefix.map(Slot::new), &options)
            .number()
    };
    assert_eq!(trimmable(&snapshots, 100, None), 0, "no snapshot includes it");

    snapshots.insert_known(meta(95, 10));
    assert_eq!(trimmable(&snapshots, 100, None), 90, "the tail stays");
    assert_eq!(trimmable(&snapshots, 100, Some(70)), 70, "a peer lacks the rest");
    assert_eq!(trimmable(&snapshots, 100, Some(20)), 50, "a peer lacks more than the reserve");
    assert_eq!(trimmable(&snapshots, 60, None), 0, "slot 95 is not applied yet");

    snapshots.insert_known(meta(30, 10));
    assert_eq!(trimmable(&snapshots, 60, None), 30, "slot 30 is applied");
    assert_eq!(snapshots.newest().unwrap().slot, Slot::new(95));
    snapshots.insert_known(meta(95, 20));

    let of = |meta: &SnapshotMeta| (meta.slot.number(), meta.bytes);
    let known: Vec<_> = snapshots.known.iter().map(of).collect();
    assert_eq!(known, [(30, 10), (95, 20)], "the new image replaces the old one");

    // For a 60 MiB image, 60 MiB of log is kept for a lagging peer.
    snapshots.insert_known(meta(95, 60 << 20));
    assert_eq!(trimmable(&snapshots, 100, Some(20)), 40, "sending the image would cost more");
    assert_eq!(trimmable(&snapshots, 100, Some(95)), 90, "no peer needs older slots");

    let wide = NodeOptions { trim_tail_slots: 90, ..options.clone() };
    let through = snapshots.trimmable(Slot::new(100), Some(Slot::new(95)), &wide);
    assert_eq!(through, Slot::new(50), "the tail is within the reserve");

    let mut early = Snapshots::new(SnapshotInit::default(), &options, timeout, at(0));
    early.insert_known(meta(30, 10));
    assert_eq!(trimmable(&early, 100, None), 30, "no snapshot covers later slots");

    let weights = (1..=30).map(|slot| (Slot::new(slot), slot << 21)).collect();
    let mut again = Snapshots::new(
        SnapshotInit { weights, ..SnapshotInit::default() },
        &options,
        timeout,
        at(0),
    );
    again.insert_known(meta(30, 10));
    assert_eq!(trimmable(&again, 30, Some(2)), 5, "the log exceeded the reserve at startup");
}

/// Images must not pile up while a slow peer reads one, and a damaged one must not be offered
/// again.
#[test]
fn download_limits_new_snapshots_and_damaged_one_is_replaced() {
    let options = NodeOptions { snapshot_slots: 10, ..NodeOptions::default() };
    let timeout = Duration::from_secs(1);
    let mut snapshots = Snapshots::new(SnapshotInit::default(), &options, timeout, at(0));
    snapshots.insert_known(meta(5, 100));
    snapshots.count_delivered(Slot::new(20), 1000);

    let applied = Slot::new(20);
    assert!(snapshots.is_due(applied, &options, at(1)));

    let peer = ReplicaId::new(2);
    let known = snapshots.known.clone();
    snapshots.senders.ask(peer, Slot::ZERO, None, &known, at(1));
    assert!(!snapshots.is_due(applied, &options, at(1)), "the log is short");

    snapshots.mark_damaged(&known[0], at(1));
    snapshots.replace_known(known.clone());
    assert_eq!(snapshots.newest(), None, "the store still lists it");

    let unlimited = NodeOptions { snapshot_slots: u64::MAX, ..NodeOptions::default() };
    assert!(snapshots.is_due(applied, &unlimited, at(1)), "the first is replaced at once");
    snapshots.mark_damaged(&known[0], at(1));
    assert!(
        !snapshots.is_due(applied, &options, at(1)) && snapshots.is_due(applied, &options, at(99))
    );
    snapshots.insert_known(meta(5, 100));
    assert_eq!(snapshots.newest(), known.first(), "the snapshot was retaken");
}

/// A sender that gave up on a rate-limited receiver would remove the snapshot, and the receiver
/// would restart forever.
#[test]
fn rate_limited_peer_is_not_considered_idle() {
    let timeout = Duration::from_secs(1);
    let chunk = 256 << 10;
    assert_eq!(paced_chunk_bytes(chunk, 64 << 20, 2, timeout), chunk);
    assert_eq!(paced_chunk_bytes(chunk, u64::MAX, 1, Duration::MAX), chunk);
    assert_eq!(paced_chunk_bytes(chunk, 1, 3, timeout), 1);

    let options = NodeOptions {
        snapshot_receive_bytes_per_second: 8_000,
        snapshot_send_bytes_per_second: 32_000,
        ..NodeOptions::default()
    };

    let init = SnapshotInit { frame_bytes_max: 1 << 20, ..SnapshotInit::default() };
    let mut slow = Snapshots::new(init, &options, timeout, at(0));
    let one = ReplicaId::new(1);
    let known = meta(9, 1 << 20);
    slow.insert_known(known.clone());
    slow.receiver.wanted(one, Slot::ZERO, at(0));
    slow.receiver.offered(one, known.clone(), |_| true, at(0));
    slow.receiver.began(Name::of(&known), 0, at(0));

    let acts = slow.receiver.take_acts();
    let name = Name::of(&known);
    let asked = |act: &receive::Act| {
        let receive::Act::Send(_, frame::SnapshotFrame::Read { len, .. }) = act else {
            return None;
        };
        Some(*len)
    };

    assert_eq!(acts.iter().filter_map(asked).collect::<Vec<_>>(), [1_000], "an eighth of a second");
    slow.senders.read(one, name, 0, 1 << 20, &slow.known, at(0));

    let read = slow.senders.next(at(0)).unwrap();
    assert_eq!(read.len, 2_000, "1/8 s at half the rate");
}

/// A received snapshot may be durable but fail to restore, so older snapshots are kept.
#[test]
fn unrestored_snapshot_does_not_replace_older_ones() {
    let options = NodeOptions { trim_tail_slots: 0, ..NodeOptions::default() };
    let mut snapshots =
        Snapshots::new(SnapshotInit::default(), &options, Duration::from_secs(1), at(0));
    snapshots.insert_known(meta(30, 10));
    snapshots.insert_known(meta(95, 10));

    let trimmable = |snapshots: &Snapshots, applied| {
        snapshots.trimmable(Slot::new(applied), None, &options).number()
    };
    assert_eq!(snapshots.newest_held(Slot::new(40)), Some(Slot::new(30)));
    assert_eq!(trimmable(&snapshots, 40), 30);
    assert_eq!(trimmable(&snapshots, 95), 95);
}

#[test]
fn snapshot_that_failed_to_restore_stays_unlisted() {
    let unrestorable = vec![Name::of(&meta(50, 10))];
    let init = SnapshotInit { unrestorable, known: vec![meta(30, 10)], ..SnapshotInit::default() };
    let options = NodeOptions::default();
    let mut snapshots = Snapshots::new(init, &options, Duration::from_secs(1), at(0));
    assert!(!snapshots.is_restorable(&meta(50, 10)) && snapshots.is_restorable(&meta(51, 10)));

    let slots = |snapshots: &Snapshots| {
        snapshots.known.iter().map(|meta| meta.slot.number()).collect::<Vec<_>>()
    };
    snapshots.replace_known(vec![meta(30, 10), meta(50, 10)]);
    assert_eq!(slots(&snapshots), [30]);

    snapshots.insert_known(meta(60, 10));
    snapshots.replace_known(vec![meta(50, 10)]);
    assert_eq!(slots(&snapshots), [60], "the newer snapshot is kept");
}

#[test]
fn snapshot_is_due_by_bytes_slots_or_time_but_not_without_changes() {
    let never = NodeOptions {
        snapshot_log_bytes: u64::MAX,
        snapshot_slots: u64::MAX,
        snapshot_interval: None,
        ..NodeOptions::default()
    };

    let by_bytes = NodeOptions { snapshot_log_bytes: 1 << 20, ..never.clone() };
    let by_slots = NodeOptions { snapshot_slots: 10, ..never.clone() };
    let interval = Some(Duration::from_secs(60));
    let by_time = NodeOptions { snapshot_interval: interval, ..never.clone() };
    let mut snapshots =
        Snapshots::new(SnapshotInit::default(), &never, Duration::from_secs(1), at(0));
    let due = |snapshots: &mut Snapshots, applied, seconds| {
        [&never, &by_bytes, &by_slots, &by_time]
            .map(|options| snapshots.is_due(Slot::new(applied), options, at(seconds)))
    };
    assert_eq!(due(&mut snapshots, 0, 100), [false; 4], "nothing is applied yet");
    assert_eq!(due(&mut snapshots, 9, 59), [false; 4]);

    snapshots.count_delivered(Slot::new(9), 1 << 20);
    assert_eq!(due(&mut snapshots, 9, 59), [false, true, false, false]);
    assert_eq!(due(&mut snapshots, 10, 60), [false, true, true, true]);

    snapshots.insert_known(meta(9, 3 << 20));
    snapshots.maker.last_at = at(60);
    assert_eq!(due(&mut snapshots, 9, 300), [false; 4], "the snapshot is current");
    snapshots.count_delivered(Slot::new(10), 2 << 20);
    assert_eq!(due(&mut snapshots, 10, 61), [false; 4], "the log grew by less than the image");

    snapshots.count_delivered(Slot::new(11), 1 << 20);
    assert_eq!(due(&mut snapshots, 11, 61), [false, true, false, false]);
    snapshots.lost_slot = Slot::new(9);

    let by_bytes_alone = [false, true, false, false];
    assert_eq!(
        due(&mut snapshots, 11, 61),
        by_bytes_alone,
        "the newest snapshot covers the lost slots"
    );
    snapshots.lost_slot = Slot::new(10);
    assert_eq!(due(&mut snapshots, 11, 61), [true; 4], "peers need a snapshot for slot 10");

    snapshots.maker.retry.failed(at(52));
    assert_eq!(due(&mut snapshots, 11, 61), [false; 4], "an attempt has just failed");
    assert_eq!(due(&mut snapshots, 11, 300), [true; 4]);

    let peer = ReplicaId::new(2);
    let later = meta(90, 10);
    snapshots.receiver.wanted(peer, Slot::new(11), at(300));
    assert_eq!(due(&mut snapshots, 11, 300), [true; 4], "no peer has offered one yet");

    snapshots.receiver.offered(peer, later, |_| true, at(300));
    assert_eq!(due(&mut snapshots, 11, 300), [false; 4], "a newer one is being received");
    snapshots.count_delivered(Slot::new(20), 4 << 20);

    let by_bytes_alone = [false, true, false, false];
    assert_eq!(due(&mut snapshots, 20, 300), by_bytes_alone, "the log supplied the missing slots");
    assert_eq!(due(&mut snapshots, 21, 300), [false, true, true, false]);
}

#[test]
fn small_interim_snapshot_does_not_hide_a_large_ordinary_one() {
    let options = NodeOptions::default();
    let mut snapshots =
        Snapshots::new(SnapshotInit::default(), &options, Duration::from_secs(1), at(0));
    snapshots.insert_known(meta(10, 100 << 20));
    snapshots.insert_known(meta(20, 1));
    let size = StateSize::default();
    size.set(1000, Slot::new(21));
    assert!(!snapshots.has_shrunk(&size, at(0)), "the older one is about to be removed");

    let slots =
        InterimSlots { base: Slot::new(10), through: Slot::new(20), streams_after: Slot::ZERO };
    snapshots.interim.slots = Some(slots);
    assert!(snapshots.has_shrunk(&size, at(0)));
}
