//! Tests of the receiver of snapshots.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::runtime::snapshot::tests::meta;

const ONE: ReplicaId = ReplicaId::new(1);
const TWO: ReplicaId = ReplicaId::new(2);
const PATIENCE: Duration = Duration::from_millis(100);

fn at(millis: u64) -> Time {
    Time::from_nanos((1000 + millis) * 1_000_000)
}

fn receiver() -> Receiver {
    Receiver::new(10, 1 << 40, PATIENCE)
}

/// Returns a receiver that is downloading `meta` from peer 1 and already has `held` bytes.
fn pulling(meta: &SnapshotMeta, held: u64) -> Receiver {
    let mut receiver = receiver();
    receiver.wanted(ONE, Slot::new(2), at(0));
    let ask = SnapshotFrame::Ask { above: Slot::new(2), wanted: None };
    assert_eq!(receiver.take_acts(), [Act::Send(ONE, ask)]);

    receiver.offered(ONE, meta.clone(), |_| true, at(0));
    assert_eq!(receiver.take_acts(), [Act::Hold(meta.clone())]);
    receiver.began(Name::of(meta), held, at(0));
    receiver
}

fn read(to: ReplicaId, meta: &SnapshotMeta, offset: u64, len: u32) -> Act {
    Act::Send(to, SnapshotFrame::Read { name: Name::of(meta), offset, len })
}

fn bytes(len: usize) -> Bytes {
    Bytes::from(vec![7; len])
}

#[test]
fn writes_reordered_chunks_in_order_and_once() {
    let meta = meta(9, 45);
    let name = Name::of(&meta);
    let mut receiver = pulling(&meta, 0);
    let four = [0, 10, 20, 30].map(|offset| read(ONE, &meta, offset, 10));
    assert_eq!(receiver.take_acts(), four, "four chunks are in flight");

    receiver.chunk(name, 10, bytes(10), at(1));
    receiver.chunk(name, 40, bytes(5), at(1));
    receiver.chunk(name, 0, bytes(11), at(1));
    receiver.chunk(name, 0, bytes(0), at(1));
    receiver.chunk(Name { slot: Slot::new(8), ..name }, 0, bytes(10), at(1));
    assert_eq!(
        receiver.take_acts(),
        [],
        "out of order, unrequested, too long, empty, wrong snapshot"
    );

    receiver.chunk(name, 0, bytes(10), at(1));
    assert_eq!(receiver.take_acts(), [Act::Write(bytes(10)), read(ONE, &meta, 40, 5)]);
    receiver.chunk(name, 0, bytes(10), at(1));
    receiver.chunk(name, 20, bytes(10), at(1));
    assert_eq!(receiver.take_acts(), [], "the store writes one at a time");

    let mut held = 0;
    let mut written = vec![10];
    receiver.chunk(name, 30, bytes(10), at(2));
    receiver.chunk(name, 40, bytes(5), at(2));

    loop {
        held += written.last().unwrap();
        receiver.written(name, held, at(3));
        match &receiver.take_acts()[..] {
            [Act::Write(bytes)] => written.push(bytes.len() as u64),
            [Act::Finish(finished)] => break assert_eq!(*finished, meta),
            other => panic!("{other:?}"),
        }
    }

    assert_eq!(written, [10, 10, 10, 10, 5]);
    receiver.finished(name, true, at(3));
    assert_eq!(receiver.take_acts(), [Act::Restore(meta.clone())]);

    receiver.wanted(TWO, Slot::new(2), at(4));
    assert_eq!(receiver.take_acts(), [], "one at a time");
    receiver.restored();
    assert_eq!(receiver.status(), None);
}

#[test]
fn retries_missing_chunks_then_switches_peer() {
    let meta = meta(9, 30);
    let mut receiver = pulling(&meta, 15);
    let two = |from| [read(from, &meta, 15, 10), read(from, &meta, 25, 5)];
    assert_eq!(receiver.take_acts(), two(ONE), "stored bytes are not fetched again");
    assert_eq!(receiver.wake_at(), Some(at(100)));
    receiver.tend(Slot::new(8), Slot::new(8), at(99));
    assert_eq!(receiver.take_acts(), []);

    receiver.tend(Slot::new(8), Slot::new(8), at(100));
    assert_eq!(receiver.take_acts(), two(ONE));
    receiver.wanted(TWO, Slot::new(2), at(299));
    assert_eq!(receiver.take_acts(), [], "the first peer has not timed out yet");
    receiver.wanted(TWO, Slot::new(2), at(300));

    let wanted = Some(Name::of(&meta));
    let ask = SnapshotFrame::Ask { above: Slot::new(2), wanted };
    assert_eq!(receiver.take_acts(), [Act::Send(TWO, ask)]);
    receiver.offered(TWO, meta.clone(), |_| true, at(301));
    assert_eq!(receiver.take_acts(), two(TWO), "the second peer resumes the same snapshot");
}

/// The replica rotates through three peers, and returns to each just as the request to that
/// peer times out.
#[test]
fn skips_unresponsive_peer_in_rotation() {
    let three = ReplicaId::new(3);
    let mut receiver = receiver();
    let mut asked = Vec::new();
    for (turn, peer) in [ONE, TWO, three].into_iter().cycle().take(12).enumerate() {
        receiver.wanted(peer, Slot::new(2), at(turn as u64 * 40));
        for act in receiver.take_acts() {
            let Act::Send(to, SnapshotFrame::Ask { .. }) = act else { panic!("{act:?}") };
            asked.push(to);
        }
    }
    assert_eq!(asked, [ONE, TWO, three]);
}

/// The receiver switches snapshots only when the current one becomes unavailable (r36 and p27
/// in tests/docs/coverage.toml).
#[test]
fn switches_snapshot_only_when_current_is_unavailable() {
    let old = meta(9, 30);
    let new = meta(12, 30);
    let mut receiver = pulling(&old, 0);
    receiver.take_acts();
    receiver.offered(TWO, new.clone(), |_| true, at(1));
    receiver.offered(ONE, new.clone(), |_| true, at(1));
    assert_eq!(receiver.take_acts(), [], "the old snapshot is still available");
    receiver.gone(TWO, Name::of(&old));
    receiver.gone(ONE, Name::of(&new));
    assert_eq!(receiver.take_acts(), []);
    receiver.gone(ONE, Name::of(&old));
    assert_eq!(receiver.take_acts(), [Act::Abandon]);
    receiver.wanted(TWO, Slot::new(2), at(2));
    let ask = SnapshotFrame::Ask { above: Slot::new(2), wanted: Some(Name::of(&old)) };
    assert_eq!(receiver.take_acts(), [Act::Send(TWO, ask)]);
    receiver.offered(TWO, new.clone(), |_| false, at(3));
    assert_eq!(receiver.take_acts(), [], "the replica rejects the snapshot");
    receiver.offered(TWO, new.clone(), |_| true, at(3));
    assert_eq!(receiver.take_acts(), [Act::Hold(new.clone())]);

    let mut silent = pulling(&old, 0);
    silent.on_down(ONE);
    silent.wanted(TWO, Slot::new(2), at(4));
    silent.take_acts();
    silent.offered(TWO, new.clone(), |_| true, at(5));
    assert_eq!(silent.take_acts(), [Act::Abandon, Act::Hold(new.clone())]);

    // The only peer with the newest snapshot never returns, so an older one must be accepted.
    let mut bereft = pulling(&new, 20);
    bereft.on_down(ONE);
    bereft.wanted(TWO, Slot::new(2), at(4));
    bereft.take_acts();
    bereft.offered(TWO, old.clone(), |_| false, at(5));
    assert_eq!(bereft.take_acts(), [], "an already committed slot is not fetched");
    bereft.offered(TWO, old.clone(), |_| true, at(5));
    assert_eq!(bereft.take_acts(), [Act::Abandon, Act::Hold(old)]);
}

/// Short chunks must advance the download, or the same range is requested forever.
#[test]
fn requests_remainder_of_short_chunk() {
    let meta = meta(9, 10);
    let name = Name::of(&meta);
    let mut receiver = pulling(&meta, 0);
    assert_eq!(receiver.take_acts(), [read(ONE, &meta, 0, 10)]);
    receiver.chunk(name, 0, bytes(4), at(1));
    assert_eq!(receiver.take_acts(), [Act::Write(bytes(4)), read(ONE, &meta, 4, 6)]);

    receiver.written(name, 4, at(2));
    receiver.chunk(name, 4, bytes(4), at(3));
    assert_eq!(receiver.take_acts(), [Act::Write(bytes(4)), read(ONE, &meta, 8, 2)]);

    receiver.written(name, 8, at(4));
    receiver.chunk(name, 8, bytes(2), at(5));
    assert_eq!(receiver.take_acts(), [Act::Write(bytes(2))]);
    receiver.written(name, 10, at(6));
    assert_eq!(receiver.take_acts(), [Act::Finish(meta)]);
}

/// Checking a large partial image after a restart can outlast the sender's session, which would
/// waste the partial image.
#[test]
fn keeps_sender_session_alive_while_checking_partial_image() {
    let meta = meta(9, 30);
    let mut receiver = receiver();
    receiver.wanted(ONE, Slot::new(2), at(0));
    receiver.offered(ONE, meta.clone(), |_| true, at(1));
    receiver.take_acts();
    receiver.tend(Slot::new(3), Slot::new(3), at(100));
    assert_eq!((receiver.take_acts(), receiver.wake_at()), (Vec::new(), Some(at(101))));
    receiver.tend(Slot::new(3), Slot::new(3), at(101));

    let wanted = Some(Name::of(&meta));
    let ask = SnapshotFrame::Ask { above: Slot::new(3), wanted };
    assert_eq!(receiver.take_acts(), [Act::Send(ONE, ask)]);
    receiver.offered(ONE, meta, |_| true, at(102));
    assert_eq!(receiver.take_acts(), [], "a repeated offer is ignored");
}

/// The sender disappears and another peer's log fills the gap, so the replica stops asking.
#[test]
fn cancels_download_once_slot_is_committed() {
    let meta = meta(9, 30);
    let mut receiver = pulling(&meta, 0);
    receiver.take_acts();
    receiver.tend(Slot::new(8), Slot::new(8), at(1));
    assert_eq!(receiver.take_acts(), []);

    receiver.tend(Slot::new(9), Slot::new(9), at(200));
    assert_eq!(receiver.take_acts(), [Act::Abandon]);
    assert_eq!((receiver.status(), receiver.wake_at()), (None, None));
}

/// On two cores, applying the log during a full-speed download delays heartbeats.
#[test]
fn throttles_download_while_applying_log() {
    let meta = meta(9, 100);
    let mut receiver = Receiver::new(10, 1_000, Duration::from_secs(1));
    receiver.wanted(ONE, Slot::new(2), at(0));
    receiver.offered(ONE, meta.clone(), |_| true, at(0));
    receiver.began(Name::of(&meta), 0, at(0));
    assert_eq!(receiver.wake_at(), Some(at(10)));

    receiver.tend(Slot::new(8), Slot::new(7), at(10));
    assert_eq!(receiver.wake_at(), Some(at(50)), "a quarter of its rate");
    receiver.tend(Slot::new(8), Slot::new(8), at(50));
    assert_eq!(receiver.wake_at(), Some(at(60)));
}

#[test]
fn asks_next_peer_after_refusal_or_timeout() {
    let mut receiver = receiver();
    receiver.holds(&meta(5, 10));

    let ask = |to| {
        let wanted = Some(Name::of(&meta(5, 10)));
        Act::Send(to, SnapshotFrame::Ask { above: Slot::new(2), wanted })
    };
    receiver.wanted(ONE, Slot::new(2), at(0));
    assert_eq!(receiver.take_acts(), [ask(ONE)], "asks for the partly stored snapshot");

    receiver.wanted(TWO, Slot::new(2), at(50));
    assert_eq!(receiver.take_acts(), []);
    receiver.refused(TWO);
    receiver.wanted(TWO, Slot::new(2), at(50));
    assert_eq!(receiver.take_acts(), []);

    receiver.refused(ONE);
    receiver.wanted(TWO, Slot::new(2), at(50));
    assert_eq!(receiver.take_acts(), [ask(TWO)]);

    receiver.offered(TWO, meta(2, 10), |_| true, at(51));
    assert_eq!(receiver.take_acts(), [], "the offered snapshot is too old");
    receiver.wanted(ONE, Slot::new(2), at(150));
    assert_eq!(receiver.take_acts(), [ask(ONE)]);
}

#[test]
fn restarts_download_after_failed_finish() {
    let meta = meta(9, 10);
    let mut receiver = pulling(&meta, 10);
    assert_eq!(receiver.take_acts(), [Act::Finish(meta.clone())], "the image is already complete");
    receiver.finished(Name::of(&meta), false, at(0));
    assert_eq!(receiver.take_acts(), []);

    receiver.wanted(ONE, Slot::new(2), at(99));
    assert_eq!(receiver.take_acts(), [], "the receiver is backing off");
    receiver.wanted(ONE, Slot::new(2), at(100));

    let ask = SnapshotFrame::Ask { above: Slot::new(2), wanted: None };
    assert_eq!(receiver.take_acts(), [Act::Send(ONE, ask)]);
}

/// Without backoff, a receiver with a full disk would download the image over and over.
#[test]
fn store_failures_back_off_exponentially() {
    let meta = meta(9, 30);
    let name = Name::of(&meta);
    let mut receiver = receiver();
    let mut fetched = Vec::new();
    let mut now = 0;
    while now < 3200 {
        receiver.wanted(ONE, Slot::new(2), at(now));
        if !receiver.take_acts().is_empty() {
            fetched.push(now);
            receiver.offered(ONE, meta.clone(), |_| true, at(now));
            if fetched.len() % 2 == 0 {
                receiver.began(name, 0, at(now));
            }
            receiver.failed(name, at(now));
            assert_eq!(receiver.take_acts().last(), Some(&Act::Abandon));
        }
        now += 10;
    }
    assert_eq!(fetched, [0, 100, 300, 700, 1500, 3100]);
}

#[test]
fn only_one_peer_is_asked_twice_to_prepare_an_image() {
    for (has_part, expected) in [(false, [1, 1, 1, 1]), (true, [1, 2, 1, 1])] {
        let mut receiver = Receiver::new(100, u64::MAX, Duration::from_secs(1));
        if has_part {
            receiver.holds(&meta(9, 1000));
        }

        let asked = [1, 2, 1, 2].map(|next| {
            receiver.wanted(ReplicaId::new(next), Slot::ZERO, Time::ZERO);
            let [Act::Send(peer, _)] = receiver.take_acts()[..] else { panic!("no request") };
            receiver.preparing(peer, Time::ZERO);
            peer.number()
        });
        assert_eq!(asked, expected);
    }
}
