//! Conformance tests for implementations of [`Transport`], and for carriers.
//!
//! The tests check the trait's documented contract and use only the trait. The caller supplies
//! anything else, such as an impostor or a way to silence a replica.

#![expect(clippy::disallowed_methods, reason = "the suite tests real adapters in real time")]
#![allow(clippy::wildcard_enum_match_arm, reason = "a test names what it waits for")]

use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::port::{Channel, CoalesceKey, Frame, Lane, Sent, Transport, TransportEvent};
use tokio::time::Instant;

#[cfg(feature = "quic")]
mod by_format;
mod by_id;
mod frames;
mod links;
#[cfg(feature = "quic")]
mod messages;
mod model;
mod network;
mod payloads;
mod report;
#[cfg(feature = "quic")]
mod streams;

#[cfg(feature = "quic")]
pub use by_format::transport_adapter;
#[cfg(feature = "quic")]
pub use messages::message_carrier;
pub use report::Report;
#[cfg(feature = "quic")]
pub use streams::carrier;

/// Timeout for every expected event.
const PATIENCE: Duration = Duration::from_secs(20);
/// Retry interval for frames that may be lost.
const AGAIN: Duration = Duration::from_millis(20);
/// How long to wait for something that need not happen.
const QUIET: Duration = Duration::from_millis(200);
/// Size of the frames used to fill a lane.
const FILLING: usize = 16 << 10;
/// A lane that accepts this many unread bytes counts as unbounded.
const UNBOUNDED: usize = 256 << 20;
const OVERTAKING_ATTEMPTS: usize = 5;
/// Size of the largest frame tested.
const LARGE: usize = 64 << 20;
const LANES: [Lane; 3] = [Lane::Control, Lane::Log, Lane::Bulk];

/// Checks the behaviour that a node requires of every transport:
///
/// - a link comes up once, with the peer's id and incarnation, even if both sides dial at once;
/// - frames of any size and number of chunks arrive unaltered, with the right sender and channel,
///   though they may be lost, duplicated or reordered;
/// - a lost link and a peer's new incarnation are reported, and each event wakes the node;
/// - oversized frames are rejected, `send` does not block, and queues are bounded;
/// - links follow `set_members`.
///
/// `make` returns an unstarted transport for a replica of one cluster. It is called for replicas 1
/// to 3, and again for each after its transport is dropped. The members have no addresses or keys.
/// If replica 3 or such members cause a panic or do not link, the suite goes on without them. It
/// prints what it could not check to standard error. Needs a tokio runtime.
///
/// Prefer `transport_adapter`, which supplies addresses and keys. It also saves the 20 seconds in
/// which this function finds out that a transport needs `set_members`.
///
/// # Panics
///
/// Panics with a description of the first violated requirement.
pub async fn transport<T: Transport>(mut make: impl AsyncFnMut(ReplicaId) -> T) {
    check_required(&mut make).await;
}

/// Returns whether the transport links only after `set_members`.
#[expect(clippy::print_stderr, reason = "the released signatures cannot return the report")]
async fn check_required<T: Transport>(make: &mut impl AsyncFnMut(ReplicaId) -> T) -> bool {
    let (report, needs_members) = Box::pin(by_id::run(make)).await;
    eprintln!("{report}");
    needs_members
}

/// Runs [`transport`], then checks the behaviour that a cluster needs to perform well:
///
/// - while a link is up, each lane delivers frames of any size in order and without loss;
/// - a full lane rejects new frames, does not block other lanes and reports when it has drained;
/// - frames queued on a lost link are not delivered on the next one.
///
/// Intended for stream-based transports.
#[doc(hidden)]
pub async fn lanes<T: Transport>(mut make: impl AsyncFnMut(ReplicaId) -> T) {
    let needs_members = check_required(&mut make).await;
    let mut pair = Pair::started(&mut make, needs_members).await;
    pair.are_up().await;
    pair.order_is_kept(ONE).await;
    pair.order_is_kept(TWO).await;
    pair.sizes_are_kept().await;
    pair.a_key_keeps_its_newest().await;
    pair.other_keys_are_kept().await;
    pair.a_full_lane_says_so().await;

    for lane in LANES {
        assert_eq!(
            pair.send(ONE, lane, b"for the old life"),
            Sent::Queued,
            "the lane must accept the frame"
        );
    }

    pair.begin_again(&mut make).await;
    pair.order_is_kept(ONE).await;
    pair.a_full_control_lane_keeps_its_newest().await;
}

/// Checks that a half-open link is detected and later re-established.
///
/// `make` is as for [`transport`]. `silence(true)` must drop all traffic from replica 2 without
/// closing anything, like an unplugged cable, and `silence(false)` must restore it.
///
/// # Panics
///
/// Panics unless the transport notices each change within 20 seconds.
#[doc(hidden)]
pub async fn half_open<T: Transport>(
    mut make: impl AsyncFnMut(ReplicaId) -> T,
    mut silence: impl FnMut(bool),
) {
    let mut pair = Pair::linked(&mut make).await;
    silence(true);

    let silent = pair.ends[TWO].take();
    let begin = Instant::now();
    let mut event = pair.next(ONE, "the end of a silent link").await;
    // If both ends dialled, the silence may also have cut off the handshake of a second connection.
    while matches!(event, TransportEvent::Refused { .. }) && begin.elapsed() < PATIENCE {
        event = pair.next(ONE, "the end of a silent link").await;
    }
    assert!(matches!(event, TransportEvent::Down { .. }), "a silent link must go down: {event:?}");
    pair.ends[TWO] = silent;
    silence(false);

    let begin = Instant::now();
    // The link may flap until both sides have recovered.
    while !matches!(pair.soon(TWO, AGAIN).await, Some(TransportEvent::Frame { .. })) {
        assert!(begin.elapsed() < PATIENCE, "timed out waiting for the link to recover");
        let _sent = pair.send(ONE, Lane::Control, b"again");
    }
}

/// Checks that an authenticating transport rejects an impostor.
///
/// `honest` is replica 1, and `impostor` claims to be replica 2 without valid credentials. Both
/// must be unstarted.
///
/// # Panics
///
/// Panics unless the first event from `honest` is a refusal, within 20 seconds.
#[doc(hidden)]
pub async fn identity<T: Transport>(honest: T, impostor: T) {
    let mut pair = Pair::of(honest, impostor);
    pair.start(ONE);
    pair.start(TWO);
    let event = pair.next(ONE, "the refusal of an impostor").await;
    assert!(matches!(event, TransportEvent::Refused { .. }), "expected a refusal: {event:?}");
    assert_eq!(pair.send(ONE, Lane::Log, b"secret"), Sent::Down, "the link must stay down");
}

const ONE: usize = 0;
const TWO: usize = 1;

fn id(end: usize) -> ReplicaId {
    ReplicaId::new(end as u16 + 1)
}

fn life(boot: u32) -> Incarnation {
    Incarnation::new(boot, boot)
}

/// Gives each lane its own channel, so that the receiver can tell the lanes apart.
fn channel_of(lane: Lane) -> Channel {
    match lane {
        Lane::Control => Channel::Core,
        Lane::Log => Channel::Host,
        Lane::Bulk => Channel::Snapshot,
    }
}

fn frame(lane: Lane, key: Option<CoalesceKey>, chunks: Vec<Bytes>) -> Frame {
    Frame { lane, key, channel: channel_of(lane), chunks }
}

/// Two replicas and the link between them.
struct Pair<T> {
    ends: [Option<T>; 2],
    boots: [u32; 2],
    sets_members: bool,
    /// Buffered events of each end.
    events: [VecDeque<TransportEvent>; 2],
}

impl<T: Transport> Pair<T> {
    fn of(one: T, two: T) -> Self {
        Self {
            ends: [Some(one), Some(two)],
            boots: [11, 12],
            sets_members: false,
            events: Default::default(),
        }
    }

    /// Links a pair, with `set_members` if nothing happens without it.
    async fn linked(make: &mut impl AsyncFnMut(ReplicaId) -> T) -> Self {
        let mut pair = Self::started(make, false).await;
        if let Some(event) = pair.soon(ONE, PATIENCE).await {
            pair.events[ONE].push_front(event);
        } else {
            drop(pair);
            pair = Self::started(make, true).await;
        }
        pair.are_up().await;
        pair
    }

    async fn started(make: &mut impl AsyncFnMut(ReplicaId) -> T, sets_members: bool) -> Self {
        let mut pair = Self::of(make(id(ONE)).await, make(id(TWO)).await);
        pair.sets_members = sets_members;
        pair.start(ONE);
        let early = pair.send(ONE, Lane::Log, b"early");
        assert_eq!(early, Sent::Down, "sending before Up must return Down");
        pair.start(TWO);
        pair
    }

    fn end(&mut self, end: usize) -> &mut T {
        self.ends[end].as_mut().expect("a transport is absent only during a restart")
    }

    fn start(&mut self, end: usize) {
        let boot = self.boots[end];
        assert_eq!(
            self.end(end).replica(),
            id(end),
            "`replica` must return the transport's own id"
        );
        if self.sets_members {
            self.end(end).set_members(&by_id::members(2));
        }
        self.end(end).start(life(boot));
    }

    async fn are_up(&mut self) {
        for end in [ONE, TWO] {
            let other = (id(1 - end), life(self.boots[1 - end]));
            match self.next(end, "a link").await {
                TransportEvent::Up { peer, incarnation } => {
                    assert_eq!(
                        (peer, incarnation),
                        other,
                        "Up must name the peer and its incarnation"
                    );
                }
                event => panic!("expected Up as the first event: {event:?}"),
            }
        }
    }

    /// Restarts replica 2 with a new incarnation.
    async fn begin_again(&mut self, make: &mut impl AsyncFnMut(ReplicaId) -> T) {
        self.ends[TWO] = None;
        self.events = Default::default();
        loop {
            match self.next(ONE, "Down after the peer was dropped").await {
                TransportEvent::Down { peer, .. } => break assert_eq!(peer, id(TWO)),
                TransportEvent::Frame { .. } => {} // Already in flight.
                event => panic!("expected Down: {event:?}"),
            }
        }

        let late = self.send(ONE, Lane::Log, b"late");
        assert_eq!(late, Sent::Down, "sending after Down must return Down");
        self.ends[TWO] = Some(make(id(TWO)).await);
        self.boots[TWO] += 1;
        self.start(TWO);
        self.are_up().await;
    }

    fn send(&mut self, from: usize, lane: Lane, bytes: &[u8]) -> Sent {
        let frame = frame(lane, None, vec![Bytes::copy_from_slice(bytes)]);
        self.end(from).send(id(1 - from), frame)
    }

    /// Returns the next event of `end`, or `None` after `patience`. Polls both ends, because a
    /// transport may only make progress while polled.
    async fn soon(&mut self, end: usize, patience: Duration) -> Option<TransportEvent> {
        let Self { ends, events, .. } = self;
        let next = poll_fn(|cx| {
            for (end, events) in ends.iter_mut().zip(events.iter_mut()) {
                while let Some(end) = end
                    && let Poll::Ready(event) = end.poll_event(cx)
                {
                    events.push_back(event.expect("a running transport must not end its events"));
                }
            }
            events[end].pop_front().map_or(Poll::Pending, Poll::Ready)
        });
        tokio::time::timeout(patience, next).await.ok()
    }

    async fn next(&mut self, end: usize, what: &str) -> TransportEvent {
        let next = self.soon(end, PATIENCE).await;
        next.unwrap_or_else(|| panic!("timed out waiting for {what}"))
    }

    /// Returns the next event of `end`, which must be a frame.
    async fn frame(&mut self, end: usize) -> (Channel, Bytes) {
        match self.next(end, "a frame").await {
            TransportEvent::Frame { from, channel, bytes } => {
                assert_eq!(from, id(1 - end), "a frame must name its sender");
                (channel, bytes)
            }
            event => panic!("expected a frame: {event:?}"),
        }
    }

    async fn order_is_kept(&mut self, from: usize) {
        let each = 200_u32;
        for number in 0..each {
            for lane in LANES {
                let sent = self.send(from, lane, &number.to_le_bytes());
                assert_eq!(sent, Sent::Queued, "an empty lane must accept a frame");
            }
        }

        let mut counts: BTreeMap<Channel, u32> = BTreeMap::new();
        while counts.values().sum::<u32>() < 3 * each {
            let (channel, bytes) = self.frame(1 - from).await;
            let count = counts.entry(channel).or_default();
            assert_eq!(&bytes[..], &count.to_le_bytes(), "a lane must preserve frame order");
            *count += 1;
        }
    }

    async fn sizes_are_kept(&mut self) {
        let max = self.end(ONE).frame_bytes_max();
        let largest = [max];
        let known = [&[][..], &[0], &[1, 0, 2], &[5000, 3, 100_000, 1], &[1 << 20], &largest];
        for sizes in known {
            if sizes.iter().sum::<usize>() > max.min(LARGE) {
                continue;
            }
            let fills = sizes.iter().zip(1_u8..);
            let chunks: Vec<_> = fills.map(|(size, fill)| vec![fill; *size].into()).collect();
            let expected = chunks.concat();
            let sent = self.end(ONE).send(id(TWO), frame(Lane::Log, None, chunks));
            assert_eq!(sent, Sent::Queued, "an empty lane must accept chunks of {sizes:?} bytes");
            let arrived = self.frame(TWO).await.1;
            assert!(arrived == expected[..], "chunks of {sizes:?} bytes must arrive as one frame");
        }
    }

    async fn a_key_keeps_its_newest(&mut self) {
        let last = 1000_u32;
        for number in 1..=last {
            let bytes = Bytes::copy_from_slice(&number.to_le_bytes());
            let frame = frame(Lane::Control, Some(CoalesceKey(5)), vec![bytes]);
            assert_eq!(
                self.end(ONE).send(id(TWO), frame),
                Sent::Queued,
                "a keyed frame must be accepted"
            );
        }

        let mut before = 0;
        while before < last {
            let (_, bytes) = self.frame(TWO).await;
            let number = bytes[..].try_into().map(u32::from_le_bytes);
            let number = number.expect("a frame must arrive unaltered");
            assert!(number > before, "only a newer frame with the same key may replace a frame");
            before = number;
        }
    }

    async fn other_keys_are_kept(&mut self) {
        let keys = [None, Some(0), Some(1), Some(1 << 32)];
        for lane in LANES {
            for key in keys {
                let frame = frame(lane, key.map(CoalesceKey), vec!["keyed".into()]);
                self.end(ONE).send(id(TWO), frame);
            }
        }
        for _ in 0..LANES.len() * keys.len() {
            let is_frame =
                matches!(self.soon(TWO, PATIENCE).await, Some(TransportEvent::Frame { .. }));
            assert!(is_frame, "a frame may replace only one with the same lane and key");
        }
    }

    async fn a_full_control_lane_keeps_its_newest(&mut self) {
        let rule = "a full control lane must drop its oldest frame";
        let filling = Bytes::from(vec![0; 1024]);
        let newest = Bytes::from(vec![1; 1024]);
        for bytes in core::iter::repeat_n(filling, 10_000).chain([newest.clone()]) {
            let sent = self.end(ONE).send(id(TWO), frame(Lane::Control, None, vec![bytes]));
            assert_eq!(sent, Sent::Queued, "{rule}");
        }
        loop {
            let event = self.soon(TWO, PATIENCE).await.expect(rule);
            if matches!(event, TransportEvent::Frame { bytes, .. } if bytes == newest) {
                break;
            }
        }
    }

    async fn a_full_lane_says_so(&mut self) {
        // A whole backlog can pass while the thread that carries the control frame is not scheduled.
        // A transport without lanes fails every attempt.
        for _ in 0..OVERTAKING_ATTEMPTS {
            if self.fill_and_drain_log_lane().await {
                return;
            }
        }
        panic!("a control frame must overtake the log backlog");
    }

    /// Returns whether a control frame has overtaken the backlog.
    async fn fill_and_drain_log_lane(&mut self) -> bool {
        let mut sent = 0_u32;
        // The receiver is not polled, so the lane fills up.
        loop {
            let mut bytes = vec![0; FILLING];
            bytes[..4].copy_from_slice(&sent.to_le_bytes());
            match self.send(ONE, Lane::Log, &bytes) {
                Sent::Queued => sent += 1,
                Sent::Full => break,
                other => panic!("expected Queued or Full: {other:?}"),
            }

            assert!(
                (sent as usize) * FILLING < UNBOUNDED,
                "a lane to a slow reader must be bounded"
            );

            // Let the transport's tasks run.
            tokio::task::yield_now().await;
        }

        let urgent = self.send(ONE, Lane::Control, b"now");
        assert_eq!(urgent, Sent::Queued, "a full lane must not block other lanes");

        let mut read = 0_u32;
        let mut overtook = false;
        while read < sent {
            let (channel, bytes) = self.frame(TWO).await;
            if channel == channel_of(Lane::Control) {
                overtook = true;
            } else {
                assert_eq!(bytes[..4], read.to_le_bytes(), "queued frames must arrive in order");
                read += 1;
            }
        }

        if !overtook {
            let (_, bytes) = self.frame(TWO).await;
            assert_eq!(bytes, b"now"[..], "a full lane must not lose other lanes' frames");
        }
        match self.next(ONE, "Drained from a full lane").await {
            TransportEvent::Drained { peer, lane } => {
                assert_eq!(
                    (peer, lane),
                    (id(TWO), Lane::Log),
                    "Drained must name the peer and lane"
                );
            }
            event => panic!("expected Drained: {event:?}"),
        }

        assert_eq!(
            self.send(ONE, Lane::Log, b"again"),
            Sent::Queued,
            "a drained lane must accept frames"
        );
        assert_eq!(self.frame(TWO).await.1, b"again"[..], "a drained lane must deliver frames");
        overtook
    }
}
