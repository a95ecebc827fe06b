//! What every transport must do, whatever it is made of, as tests that any adapter can run.
//!
//! Owns: nothing; written against the port [`Transport`] alone. What the port cannot do, to make an impostor or to
//! silence a replica, the caller does.
//! Source: the promises in the documentation of the port.

#![allow(clippy::wildcard_enum_match_arm, reason = "a test names what it waits for")]

use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::port::{Channel, CoalesceKey, Frame, Lane, Sent, Transport, TransportEvent};

/// Anything that is promised happens within this time.
const PATIENCE: Duration = Duration::from_secs(20);
/// What may be lost is sent again after this time.
const AGAIN: Duration = Duration::from_millis(20);
/// Frames of this size fill a lane.
const FILLING: usize = 16 << 10;
/// A lane that takes so many bytes, while nobody reads, has no bound.
const UNBOUNDED: usize = 256 << 20;
/// A frame of more bytes is not tried.
const LARGE: usize = 64 << 20;
const LANES: [Lane; 3] = [Lane::Control, Lane::Log, Lane::Bulk];

/// Holds a transport against what a node cannot do without, and panics with the promise that is broken: who
/// is linked, in which life, and once, though both dial at the same moment; that frames arrive unaltered, from whom they say; that the end of a link is noticed
/// and a new life is told; and that a frame beyond the bound is refused. Frames may be lost and disordered.
///
/// `make` gives the end of a replica of one cluster, not started yet. It is asked for those of the replicas 1
/// and 2, and again for that of 2 after its first one was dropped. Runs inside a tokio runtime.
pub async fn transport<T: Transport>(mut make: impl AsyncFnMut(ReplicaId) -> T) {
    let mut pair = Pair::linked(&mut make).await;
    for from in [ONE, TWO] {
        for lane in LANES {
            pair.something_arrives(from, lane).await;
        }
    }
    let max = pair.end(ONE).frame_bytes_max();
    if max <= LARGE {
        let sent = pair.send(ONE, Lane::Log, &vec![7; max + 1]);
        assert_eq!(sent, Sent::TooLarge, "a frame has a bound");
    }
    let stranger = pair.end(ONE).send(ReplicaId::new(999), frame(Lane::Log, None, vec![]));
    assert_eq!(stranger, Sent::Down, "there is no link to a replica that nobody knows");
    pair.begin_again(&mut make).await;
    pair.something_arrives(ONE, Lane::Control).await;
    pair.something_arrives(TWO, Lane::Control).await;
}

/// The same, and what makes a cluster fast: as long as a link stays up, nothing queued is lost or overtaken
/// within its lane, whatever its size; a full lane refuses what is new, holds up no other and tells when it has
/// room; what was queued when a link ended does not come out of the next. For adapters on top of streams; takes about a second.
pub async fn lanes<T: Transport>(mut make: impl AsyncFnMut(ReplicaId) -> T) {
    transport(&mut make).await;
    let mut pair = Pair::linked(&mut make).await;
    pair.order_is_kept(ONE).await;
    pair.order_is_kept(TWO).await;
    pair.sizes_are_kept().await;
    pair.a_key_keeps_its_newest().await;
    pair.a_full_lane_says_so().await;
    for lane in LANES {
        assert_eq!(pair.send(ONE, lane, b"for the old life"), Sent::Queued, "there is room");
    }
    pair.begin_again(&mut make).await;
    pair.order_is_kept(ONE).await;
}

/// A link that is half open is given up, and made anew when it can be. `make` is as for [`transport`]. After
/// `silence(true)` nothing of replica 2 is heard, and nothing is closed, as when its cable is pulled; `silence(false)`
/// ends that. Panics unless each is noticed within 20 seconds.
pub async fn half_open<T: Transport>(
    mut make: impl AsyncFnMut(ReplicaId) -> T,
    mut silence: impl FnMut(bool),
) {
    let mut pair = Pair::linked(&mut make).await;
    silence(true);
    let silent = pair.ends[TWO].take();
    let event = pair.next(ONE, "the end of a silent link").await;
    assert!(matches!(event, TransportEvent::Down { .. }), "a silent link ends: {event:?}");
    pair.ends[TWO] = silent;
    silence(false);
    let begin = Instant::now();
    // Links may come and go until both sides have understood.
    while !matches!(pair.soon(TWO, AGAIN).await, Some(TransportEvent::Frame { .. })) {
        assert!(begin.elapsed() < PATIENCE, "waited in vain for a link after the silence");
        let _sent = pair.send(ONE, Lane::Control, b"again");
    }
}

/// For adapters that authenticate: `impostor` calls itself replica 2 and cannot prove it. Panics unless `honest`, which
/// is replica 1, tells of a refusal within 20 seconds, and of nothing before. Neither is started yet.
pub async fn identity<T: Transport>(honest: T, impostor: T) {
    let mut pair = Pair::of(honest, impostor);
    pair.start(ONE);
    pair.start(TWO);
    let event = pair.next(ONE, "the refusal of an impostor").await;
    assert!(matches!(event, TransportEvent::Refused { .. }), "an impostor is refused: {event:?}");
    assert_eq!(pair.send(ONE, Lane::Log, b"secret"), Sent::Down, "an impostor is sent nothing");
}

const ONE: usize = 0;
const TWO: usize = 1;

fn id(end: usize) -> ReplicaId {
    ReplicaId::new(end as u16 + 1)
}

fn life(boot: u32) -> Incarnation {
    Incarnation::new(boot, boot)
}

/// A receiver tells the lanes apart by the channels of their frames.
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
    /// What each end told while the other one was listened to.
    events: [VecDeque<TransportEvent>; 2],
}

impl<T: Transport> Pair<T> {
    fn of(one: T, two: T) -> Self {
        Self { ends: [Some(one), Some(two)], boots: [11, 12], events: Default::default() }
    }

    async fn linked(make: &mut impl AsyncFnMut(ReplicaId) -> T) -> Self {
        let mut pair = Self::of(make(id(ONE)).await, make(id(TWO)).await);
        pair.start(ONE);
        let early = pair.send(ONE, Lane::Log, b"early");
        assert_eq!(early, Sent::Down, "before a link is up there is none");
        pair.start(TWO);
        pair.are_up().await;
        pair
    }

    fn end(&mut self, end: usize) -> &mut T {
        self.ends[end].as_mut().expect("both ends are there, but while one is made anew")
    }

    fn start(&mut self, end: usize) {
        let boot = self.boots[end];
        assert_eq!(self.end(end).replica(), id(end), "an end says whose it is");
        self.end(end).start(life(boot));
    }

    async fn are_up(&mut self) {
        for end in [ONE, TWO] {
            let other = (id(1 - end), life(self.boots[1 - end]));
            match self.next(end, "a link").await {
                TransportEvent::Up { peer, incarnation } => {
                    assert_eq!((peer, incarnation), other, "who is linked, in which life");
                }
                event => panic!("nothing comes before the link is up: {event:?}"),
            }
        }
    }

    /// Replica 2 goes, and comes back in another life.
    async fn begin_again(&mut self, make: &mut impl AsyncFnMut(ReplicaId) -> T) {
        self.ends[TWO] = None;
        self.events = Default::default();
        loop {
            match self.next(ONE, "the end of a link whose other side is gone").await {
                TransportEvent::Down { peer, .. } => break assert_eq!(peer, id(TWO)),
                TransportEvent::Frame { .. } => {} // It was under way.
                event => panic!("a link ends before anything else happens to it: {event:?}"),
            }
        }
        let late = self.send(ONE, Lane::Log, b"late");
        assert_eq!(late, Sent::Down, "after the end of a link there is none");
        self.ends[TWO] = Some(make(id(TWO)).await);
        self.boots[TWO] += 1;
        self.start(TWO);
        self.are_up().await;
    }

    fn send(&mut self, from: usize, lane: Lane, bytes: &[u8]) -> Sent {
        let frame = frame(lane, None, vec![Bytes::copy_from_slice(bytes)]);
        self.end(from).send(id(1 - from), frame)
    }

    /// The next event of an end, if there is one soon. Both are listened to: a transport may do its work
    /// while it is asked.
    async fn soon(&mut self, end: usize, patience: Duration) -> Option<TransportEvent> {
        let Self { ends, events, .. } = self;
        let next = poll_fn(|cx| {
            for (end, events) in ends.iter_mut().zip(events.iter_mut()) {
                while let Some(end) = end
                    && let Poll::Ready(event) = end.poll_event(cx)
                {
                    events.push_back(event.expect("a transport that runs has events"));
                }
            }
            events[end].pop_front().map_or(Poll::Pending, Poll::Ready)
        });
        tokio::time::timeout(patience, next).await.ok()
    }

    async fn next(&mut self, end: usize, what: &str) -> TransportEvent {
        let next = self.soon(end, PATIENCE).await;
        next.unwrap_or_else(|| panic!("waited in vain for {what}"))
    }

    /// The next frame at an end, which is the next event.
    async fn frame(&mut self, end: usize) -> (Channel, Bytes) {
        match self.next(end, "a frame").await {
            TransportEvent::Frame { from, channel, bytes } => {
                assert_eq!(from, id(1 - end), "a frame comes with its sender");
                (channel, bytes)
            }
            event => panic!("frames flow, and nothing else happens: {event:?}"),
        }
    }

    /// What is sent often enough arrives.
    async fn something_arrives(&mut self, from: usize, lane: Lane) {
        let sent = format!("from {from} over {lane:?}, with every byte: \0\u{ff}\r\n");
        let begin = Instant::now();
        loop {
            assert!(begin.elapsed() < PATIENCE, "waited in vain for a frame over {lane:?}");
            assert_eq!(self.send(from, lane, sent.as_bytes()), Sent::Queued, "there is room");
            match self.soon(1 - from, AGAIN).await {
                Some(TransportEvent::Frame { from: sender, channel, bytes }) => {
                    assert_eq!(sender, id(from), "a frame comes with its sender");
                    // One that was sent before this lane's turn may come late.
                    if channel == channel_of(lane) {
                        break assert_eq!(bytes, sent.as_bytes(), "a frame is not altered");
                    }
                }
                Some(event) => panic!("frames flow, and nothing else happens: {event:?}"),
                None => {}
            }
        }
    }

    async fn order_is_kept(&mut self, from: usize) {
        let each = 200_u32;
        for number in 0..each {
            for lane in LANES {
                let sent = self.send(from, lane, &number.to_le_bytes());
                assert_eq!(sent, Sent::Queued, "an empty lane has room");
            }
        }
        let mut counts: BTreeMap<Channel, u32> = BTreeMap::new();
        while counts.values().sum::<u32>() < 3 * each {
            let (channel, bytes) = self.frame(1 - from).await;
            let count = counts.entry(channel).or_default();
            assert_eq!(&bytes[..], &count.to_le_bytes(), "frames of a lane keep their order");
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
            assert_eq!(sent, Sent::Queued, "an empty lane has room for chunks of {sizes:?} bytes");
            let arrived = self.frame(TWO).await.1;
            assert!(arrived == expected[..], "chunks of {sizes:?} bytes arrive as one frame");
        }
    }

    async fn a_key_keeps_its_newest(&mut self) {
        let last = 1000_u32;
        for number in 1..=last {
            let bytes = Bytes::copy_from_slice(&number.to_le_bytes());
            let frame = frame(Lane::Control, Some(CoalesceKey(5)), vec![bytes]);
            assert_eq!(self.end(ONE).send(id(TWO), frame), Sent::Queued, "a key has its place");
        }
        let mut before = 0;
        while before < last {
            let (_, bytes) = self.frame(TWO).await;
            let number = bytes[..].try_into().map(u32::from_le_bytes);
            let number = number.expect("a frame is not altered");
            assert!(number > before, "a frame gives way to a newer one of its key alone");
            before = number;
        }
    }

    async fn a_full_lane_says_so(&mut self) {
        let mut sent = 0_u32;
        // Nobody listens at the other side.
        loop {
            let mut bytes = vec![0; FILLING];
            bytes[..4].copy_from_slice(&sent.to_le_bytes());
            match self.send(ONE, Lane::Log, &bytes) {
                Sent::Queued => sent += 1,
                Sent::Full => break,
                other => panic!("a lane without room is full: {other:?}"),
            }
            assert!((sent as usize) * FILLING < UNBOUNDED, "a lane to a slow reader has a bound");
            // Whoever carries the frames has its turn.
            tokio::task::yield_now().await;
        }
        let urgent = self.send(ONE, Lane::Control, b"now");
        assert_eq!(urgent, Sent::Queued, "a full lane holds up no other");
        let (mut read, mut overtook) = (0_u32, false);
        while read < sent {
            let (channel, bytes) = self.frame(TWO).await;
            if channel == channel_of(Lane::Control) {
                overtook = true;
            } else {
                assert_eq!(bytes[..4], read.to_le_bytes(), "what was queued arrives, in order");
                read += 1;
            }
        }
        assert!(overtook, "what is urgent does not wait for all of the log");
        match self.next(ONE, "room in a lane that was full").await {
            TransportEvent::Drained { peer, lane } => {
                assert_eq!((peer, lane), (id(TWO), Lane::Log), "which lane has room");
            }
            event => panic!("who was refused hears of room first: {event:?}"),
        }
        assert_eq!(self.send(ONE, Lane::Log, b"again"), Sent::Queued, "there is room again");
        assert_eq!(self.frame(TWO).await.1, b"again"[..], "a lane that was full carries on");
    }
}
