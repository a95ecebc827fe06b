//! Handling of a peer that violates the protocol, on every carrier.

use std::time::Duration;

use paxos_core::port::{Lane, Sent, Transport as _, TransportEvent};
use paxos_transport_quic::Limits;

use super::attack::{Aim, Attack, HelloFields, Raw, hello, opening};
use super::support::{KEYS, PATIENCE, eventually, frame, id};

pub(crate) fn frame_header(len: u32, channel: u8, flags: u8, version: u16) -> Vec<u8> {
    let mut bytes = len.to_le_bytes().to_vec();
    bytes.extend([channel, flags]);
    bytes.extend(version.to_le_bytes());
    bytes
}

/// p42: a later release that still supports this version is linked using this version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p42_later_release_that_supports_this_version_is_linked() {
    let mut attack = Attack::new(&Limits::default());
    let mut connection = attack.connect().await;
    let later = HelloFields { version: 9, oldest: 1, ..hello() };
    connection.say(&opening(0, &later)).await;
    attack.host.up(2).await;
}

/// Regression: a peer that redialled after losing its link was treated as a duplicate dial. Frames
/// in flight to it were lost without a `Down` event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redial_reports_the_old_link_as_down() {
    let mut attack = Attack::new(&Limits::default());
    let _first = attack.link().await;
    let _second = attack.link().await;
    assert!(attack.host.down(2).await.contains("lost the link and reconnected"));
}

/// t08: a frame header that claims 4 GiB must not cause an allocation, and a partial frame or Hello
/// must not hold a task forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t08_broken_frames_end_the_link_with_a_reason() {
    let mut attack = Attack::new(&Limits::default());
    let cases = [
        (frame_header(u32::MAX, 1, 0, 1), "claims 4294967295 bytes"),
        (frame_header((8 << 20) + 1, 1, 0, 1), "the limit is 8388608"),
        (frame_header(4, 99, 0, 1), "unknown channel 99"),
        (frame_header(4, 1, 0, 7), "unknown version 7"),
    ];
    for (bytes, text) in cases {
        let mut connection = attack.link().await;
        connection.say(&bytes).await;
        let reason = connection.closed().await;
        assert!(reason.contains(text), "{reason}");
        let reason = attack.host.down(2).await;
        assert!(reason.contains(text), "the reason is also reported locally: {reason}");
    }
    // Half a frame followed by a close delivers nothing.
    let mut connection = attack.link().await;
    let mut bytes = frame_header(100, 1, 0, 1);
    bytes.extend([1; 50]);
    connection.say(&bytes).await;
    connection.hang_up();
    attack.host.down(2).await;
    let events = attack.host.all_within(Duration::from_millis(20)).await;
    let frames = events.iter().filter(|event| matches!(event, TransportEvent::Frame { .. }));
    assert_eq!(frames.count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fragmented_frames_are_reassembled_and_ignorable_ones_skipped() {
    let mut attack = Attack::new(&Limits::default());
    let mut connection = attack.link().await;
    let mut bytes = Vec::new();
    let sizes = [0_u32, 1, 7, 1024, 1025, 3, 70_000, 2];
    for (fill, size) in (1_u8..).zip(sizes) {
        bytes.extend(frame_header(size, 3, 0, 1));
        bytes.extend(vec![fill; size as usize]);
        // A frame on a channel of a later version, flagged as ignorable.
        bytes.extend(frame_header(5, 200, 1, 1));
        bytes.extend([0xee; 5]);
    }
    // Send pieces of every length up to 40, some of which split headers.
    let mut rest = &bytes[..];
    let mut piece = 1;
    while !rest.is_empty() {
        let (now, after) = rest.split_at(piece.min(rest.len()));
        connection.say(now).await;
        if piece < 40 {
            tokio::task::yield_now().await;
            piece += 1;
        } else {
            piece = 5000;
        }
        rest = after;
    }
    for (fill, size) in (1_u8..).zip(sizes) {
        let received = attack.host.frame().await;
        assert!(received.len() == size as usize && received.iter().all(|byte| *byte == fill));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t08_slow_hello_delays_no_other_peer() {
    // The test gives up before these handshakes do.
    let mut attack = Attack::new(&Limits { handshake_timeout: 3 * PATIENCE, ..Limits::default() });
    let _silent = attack.connect().await;
    let mut slow = attack.connect().await;
    slow.say(&opening(0, &hello())[..20]).await;

    let _linked = attack.link().await;
    assert_eq!(attack.host.handle.links().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t08_slow_hello_times_out_and_leaves_the_link() {
    let limits = Limits {
        handshake_timeout: Duration::from_secs(3),
        // The valid peer also stays silent once it is linked.
        idle_timeout: PATIENCE,
        ..Limits::default()
    };
    let mut attack = Attack::new(&limits);
    let silent = attack.connect().await;
    let mut slow = attack.connect().await;
    slow.say(&opening(0, &hello())[..20]).await;
    let _linked = attack.link().await;

    for mut connection in [silent, slow] {
        assert!(connection.closed().await.contains("no Hello within"));
    }
    let (peer, reason) = attack.host.refused("no Hello").await;
    assert_eq!(peer, KEYS.then_some(id(2)), "the key identifies the peer before Hello");
    assert!(reason.starts_with("too slow"), "{reason}");
    assert_eq!(attack.host.handle.links().len(), 1, "the honest peer is linked");
}

/// A length that no version's Hello can have is refused immediately, without allocating or waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t08_hello_with_invalid_length_is_refused() {
    let attack = Attack::new(&Limits::default());
    for len in [0_u32, 39, 1025, 1 << 20] {
        let mut connection = attack.connect().await;
        let mut bytes = opening(0, &hello());
        bytes[4..8].copy_from_slice(&len.to_le_bytes());
        connection.say(&bytes).await;
        let reason = connection.closed().await;
        assert!(reason.contains("does not begin with Hello"), "{len}: {reason}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_without_a_link_is_turned_away() {
    let mut attack = Attack::new(&Limits::default());
    let connecting = Raw::connect(attack.target, attack.crypto(Aim::Bulk), Aim::Bulk);
    let mut connection = connecting.await.unwrap();
    connection.say(&opening(2, &hello())).await;
    assert!(connection.closed().await.contains("no link to this incarnation"));
    assert_eq!(attack.host.transport.counters().links_up, 0);
    assert_eq!(attack.host.send(2, frame(Lane::Log, &b"nobody"[..])), Sent::Down);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshake_flood_is_limited_and_transport_recovers() {
    let limits = Limits {
        handshakes_max: 8,
        handshake_timeout: Duration::from_millis(1500),
        ..Limits::default()
    };
    let mut attack = Attack::new(&limits);

    // If every dialer of the flood is refused, it may pass between two polls.
    let _silent = attack.connect().await;
    let mut most = attack.host.handle.connections();

    let mut flood = Vec::new();
    for _ in 0..40 {
        let connecting = Raw::connect(attack.target, attack.crypto(Aim::Link), Aim::Link);
        flood.push(tokio::spawn(connecting));
    }
    let handle = attack.host.handle.clone();
    eventually("the flood to pass", || {
        most = most.max(handle.connections());
        most > 0 && handle.connections() == 0
    })
    .await;
    assert!(attack.host.transport.counters().handshakes_refused > 0, "refusals are counted");
    // Connections whose close is not yet acknowledged count in addition to those in progress.
    assert!(most <= 3 * limits.handshakes_max, "{most} connections at once");
    for connecting in flood {
        connecting.abort();
    }
    attack.link().await;
}
