//! Queues, limits and delivery on an established link.

use std::time::{Duration, Instant};

use bytes::Bytes;
use paxos_core::port::{Lane, Sent, Transport as _, TransportEvent};
use paxos_transport_quic::Limits;

use super::support::{self, Host, PATIENCE, eventually, frame, keyed};

/// Returns two linked hosts. The second reads only when the test asks it to, so backpressure fills
/// the first one's queues.
async fn pair(limits: &Limits) -> (Host, Host) {
    let mut hosts = support::cluster(2, limits);
    let mut other = hosts.pop().unwrap();
    let mut one = hosts.pop().unwrap();
    one.up(2).await;
    other.up(1).await;
    // If both sides dialled at once, frames may move to the surviving connection.
    eventually("one connection", || {
        [&one, &other].iter().all(|host| host.handle.connections() == 1)
    })
    .await;
    (one, other)
}

fn tight() -> Limits {
    Limits {
        stream_window: 16 << 10,
        connection_window: 64 << 10,
        receive_bytes_max: 16 << 10,
        control_bytes_max: 16 << 10,
        log_bytes_max: 64 << 10,
        bulk_bytes_max: 64 << 10,
        ..Limits::default()
    }
}

fn numbered(lane: Lane, number: u32) -> paxos_core::port::Frame {
    let mut bytes = vec![0; 1000];
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    frame(lane, bytes)
}

fn number(bytes: &Bytes) -> u32 {
    u32::from_le_bytes(*bytes.first_chunk().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_log_lane_refuses_new_frames_and_signals_when_drained() {
    let (mut one, mut other) = pair(&tight()).await;
    let deadline = Instant::now() + PATIENCE;
    let mut queued = 0;
    // The peer does not read, so the lane fills up and stays full.
    let mut full_since = None;
    while full_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(200)) {
        assert!(Instant::now() < deadline, "the lane never filled up");
        match one.send(2, numbered(Lane::Log, queued)) {
            Sent::Queued => {
                queued += 1;
                full_since = None;
            }
            Sent::Full => {
                full_since.get_or_insert_with(Instant::now);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            sent => panic!("expected a live link, got {sent:?}"),
        }
    }
    // The windows and queues limit the total of queued, in-flight and received frames.
    assert!(queued < 1000, "{queued} frames of 1000 bytes were queued");
    assert!(one.transport.counters().refused_full > 0);
    for expected in 0..queued {
        assert_eq!(number(&other.frame().await), expected, "nothing in the middle is lost");
    }
    one.drained(Lane::Log).await;
    assert_eq!(one.send(2, numbered(Lane::Log, queued)), Sent::Queued);
    assert_eq!(number(&other.frame().await), queued);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_control_lane_drops_the_oldest_and_counts_them() {
    let (mut one, mut other) = pair(&tight()).await;
    let last = 2000;
    for number in 0..=last {
        assert_eq!(one.send(2, numbered(Lane::Control, number)), Sent::Queued);
        if number % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }
    let dropped = one.transport.counters().dropped_oldest;
    assert!(dropped > 0);
    let mut received = 0;
    let mut before = None;
    while before != Some(last) {
        let number = number(&other.frame().await);
        assert!(before.is_none_or(|before| before < number), "order is kept");
        before = Some(number);
        received += 1;
    }
    assert_eq!(received + dropped, u64::from(last) + 1, "each frame arrived or was counted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_frame_is_replaced_by_a_newer_one_with_the_same_key() {
    let (mut one, mut other) = pair(&tight()).await;
    // Fill the path to the peer, so that later frames stay queued.
    let mut filled = 0;
    let mut full_since = None;
    while full_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(100)) {
        if one.send(2, numbered(Lane::Log, filled)) == Sent::Queued {
            (filled, full_since) = (filled + 1, None);
        } else {
            full_since.get_or_insert_with(Instant::now);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    // Read a frame to make space for the small keyed ones.
    assert_eq!(number(&other.frame().await), 0);
    let deadline = Instant::now() + PATIENCE;
    while one.send(2, keyed(Lane::Log, 1, &b"key 1: old!"[..])) == Sent::Full {
        assert!(Instant::now() < deadline, "the lane never drained");
        other.frame().await;
    }
    for attempt in 0..1000_u32 {
        one.send(2, keyed(Lane::Log, 1, format!("key 1: {attempt:4}")));
    }
    let coalesced = one.transport.counters().coalesced;
    assert!(coalesced > 0, "none of 1000 was coalesced");
    let mut keyed = Vec::new();
    while keyed.last().is_none_or(|last: &Bytes| &last[..] != b"key 1:  999") {
        let bytes = other.frame().await;
        if bytes.len() < 1000 {
            keyed.push(bytes);
        }
    }
    assert_eq!(keyed.len() as u64 + coalesced, 1001, "each was sent or replaced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frame_beyond_the_limit_is_refused_and_the_largest_passes() {
    let limits = Limits::default();
    let (mut one, mut other) = pair(&limits).await;
    let max = limits.frame_bytes_max as usize;
    for lane in [Lane::Control, Lane::Log, Lane::Bulk] {
        assert_eq!(one.send(2, frame(lane, vec![7; max + 1])), Sent::TooLarge);
        assert_eq!(one.send(2, frame(lane, vec![7; max])), Sent::Queued);
        assert_eq!(other.frame().await.len(), max);
    }
    // The last frame may be counted only after it has arrived.
    eventually("three frames", || one.transport.counters().frames_sent == 3).await;
    assert_eq!(other.transport.counters().bytes_received, 3 * max as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frame_sent_before_the_link_is_up_is_dropped() {
    let (mut seats, membership) = support::seats(2);
    let mut one = Host::start(seats[0].options(&membership), support::life(1));
    assert_eq!(one.send(2, frame(Lane::Log, &b"early"[..])), Sent::Down);
    let mut other = Host::start(seats[1].options(&membership), support::life(1));
    one.up(2).await;
    assert_eq!(one.send(2, frame(Lane::Log, &b"in time"[..])), Sent::Queued);
    assert_eq!(&other.frame().await[..], b"in time");
}

/// t04: heartbeats that share a connection with a snapshot transfer wait 5 ms or more, regardless
/// of stream priorities (<https://github.com/quinn-rs/quinn/issues/1131>).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t04_a_bulk_transfer_does_not_delay_control() {
    let limits = Limits { bulk_bytes_max: 64 << 20, ..Limits::default() };
    let (mut one, mut other) = pair(&limits).await;
    let chunk = Bytes::from(vec![1; 256 << 10]);
    // The bulk connection is dialled for its first frame, which anything would overtake.
    assert_eq!(one.send(2, frame(Lane::Bulk, chunk.clone())), Sent::Queued);
    other.frame().await;

    // The lane holds more than the receiver's buffers, so some chunks cannot leave before it reads.
    let mut queued = 0;
    while one.send(2, frame(Lane::Bulk, chunk.clone())) == Sent::Queued {
        queued += 1;
    }
    assert_eq!(one.send(2, frame(Lane::Control, &b"beat"[..])), Sent::Queued);

    let mut earlier = 0;
    while other.frame().await.len() == chunk.len() {
        earlier += 1;
    }
    assert!(earlier < queued, "the heartbeat waited for all {queued} chunks");
    assert_eq!(one.handle.connections(), 2, "the transfer has a connection of its own");
}

/// t11: the QUIC library's chunks are slices of a 64 KiB receive buffer, so a small payload could
/// keep the whole buffer alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t11_a_kept_frame_pins_a_bounded_buffer() {
    let (mut one, mut other) = pair(&Limits::default()).await;
    // A small frame that follows a large one must not keep the large one's packets alive.
    let mut kept = Vec::new();
    for _ in 0..64 {
        assert_eq!(one.send(2, frame(Lane::Log, vec![1; 60_000])), Sent::Queued);
        assert_eq!(one.send(2, frame(Lane::Log, vec![2; 100])), Sent::Queued);
        drop(other.frame().await);
        kept.push(other.frame().await);
    }
    for bytes in kept {
        assert_eq!(bytes.len(), 100);
        // An unshared buffer converts without a copy, which reveals its capacity.
        let buffer = bytes.try_into_mut().expect("the small frame has its own buffer");
        assert_eq!(buffer.capacity(), 100);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_receiver_applies_backpressure_with_limited_memory() {
    let (mut one, mut other) = pair(&tight()).await;
    let deadline = Instant::now() + Duration::from_millis(500);
    let mut queued = 0_u64;
    while Instant::now() < deadline {
        if one.send(2, numbered(Lane::Bulk, 0)) == Sent::Queued {
            queued += 1;
        } else {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let waiting = other.transport.counters().bytes_received;
    // The limit is the receive credit plus one batch of at most a stream window.
    assert!(waiting <= (16 << 10) + (64 << 10), "{waiting} bytes wait for the host");
    assert!(queued < 1000, "{queued} frames");
    for _ in 0..queued {
        other.frame().await;
    }
    let extra = other.all_within(Duration::from_millis(20)).await;
    assert!(
        !extra.iter().any(|event| matches!(event, TransportEvent::Frame { .. })),
        "each frame arrives once"
    );
}

/// The log lane can hold megabytes, and a leader whose heartbeats waited behind them would be
/// deposed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_log_lane_does_not_delay_control() {
    control_passes_a_full_log_lane(&tight()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_log_lane_leaves_part_of_the_connection_window() {
    control_passes_a_full_log_lane(&Limits { connection_window: 16 << 10, ..tight() }).await;
    Limits { connection_window: 1 << 20, ..Limits::default() }.check().unwrap();
}

async fn control_passes_a_full_log_lane(limits: &Limits) {
    let (mut one, mut other) = pair(limits).await;
    let mut queued = 0;
    let mut full_since = None;
    while full_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(100)) {
        if one.send(2, numbered(Lane::Log, queued)) == Sent::Queued {
            (queued, full_since) = (queued + 1, None);
        } else {
            full_since.get_or_insert_with(Instant::now);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let received = other.transport.counters().frames_received;
    assert_eq!(one.send(2, frame(Lane::Control, &b"beat"[..])), Sent::Queued);
    eventually("the beat", || other.transport.counters().frames_received > received).await;
    let mut before = 0;
    while &other.frame().await[..] != b"beat" {
        before += 1;
    }
    assert!(before < queued / 2, "{before} of {queued} log frames came first");
}
