//! An in-process transport for tests and experiments.
//!
//! A [`MemoryNetwork`] holds the links and injects faults. Each node gets a [`MemoryTransport`].
//!
//! # Invariants
//!
//! - A full control lane drops its oldest frame.
//! - A full log or bulk lane returns `Full`, and reports `Drained` once the receiver has emptied
//!   it.
//! - A frame replaces a queued frame with the same key.
//! - A cut link delivers nothing, and the frames queued on it are lost.

use core::fmt;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll, Waker};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::port::{
    Channel, CoalesceKey, Frame, Lane, Sent, Transport, TransportCounters, TransportEvent,
};

/// Maximum bytes queued in one lane of one link.
#[doc(hidden)]
pub const LANE_BYTES_MAX: usize = 64 << 20;
/// Maximum frames queued in one lane of one link.
#[doc(hidden)]
pub const LANE_FRAMES_MAX: usize = 4096;
/// Maximum size of a frame in bytes.
#[doc(hidden)]
pub const FRAME_BYTES_MAX: usize = 8 << 20;

/// Fault probabilities, in percent per frame.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MemoryFaults {
    /// Probability that a frame is lost.
    pub loss: u8,
    /// Probability that a frame is delivered twice.
    pub duplication: u8,
    /// Probability that a frame overtakes those queued before it.
    pub reorder: u8,
    /// Seed of the random number generator.
    pub seed: u64,
}

/// A network that connects nodes in one process. Clones are cheap and share the network.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    ends: BTreeMap<ReplicaId, End>,
    cuts: BTreeSet<(ReplicaId, ReplicaId)>,
    faults: MemoryFaults,
}

/// One replica's inbox.
struct End {
    life: Incarnation,
    /// Distinguishes this endpoint from later ones of the same replica.
    serial: u64,
    links: VecDeque<TransportEvent>,
    lanes: BTreeMap<(Lane, ReplicaId), Queue>,
    /// Set while there are events that the transport has not fetched.
    unread: Arc<AtomicBool>,
    waker: Waker,
    counters: TransportCounters,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<(Option<CoalesceKey>, Channel, Bytes)>,
    bytes: usize,
    refused: bool,
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("MemoryNetwork")
            .field("started", &state.ends.keys())
            .field("cuts", &state.cuts)
            .finish_non_exhaustive()
    }
}

impl MemoryNetwork {
    /// Creates an empty network without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a transport for `replica`. It joins the network when its node starts and leaves when
    /// dropped, after which a new one may replace it.
    pub fn transport(&self, replica: ReplicaId) -> MemoryTransport {
        MemoryTransport {
            network: self.clone(),
            replica,
            serial: None,
            arrived: VecDeque::new(),
            unread: Arc::new(AtomicBool::new(true)),
            waker: Waker::noop().clone(),
        }
    }

    /// Cuts the link between two replicas: both see it go down.
    pub fn cut(&self, one: ReplicaId, other: ReplicaId) {
        let mut state = self.lock();
        state.cuts.insert(pair(one, other));
        state.unlink(one, other, "cut");
    }

    /// Cuts all links of a replica.
    pub fn isolate(&self, replica: ReplicaId) {
        let others: Vec<_> = self.lock().ends.keys().copied().collect();
        for other in others.into_iter().filter(|other| *other != replica) {
            self.cut(replica, other);
        }
    }

    /// Restores every link.
    pub fn heal(&self) {
        let mut state = self.lock();
        for (one, other) in core::mem::take(&mut state.cuts) {
            state.link(one, other);
        }
    }

    /// Injects `faults` into all frames sent from now on.
    pub fn set_faults(&self, faults: MemoryFaults) {
        let mut state = self.lock();
        state.faults = faults;
        // Xorshift needs a nonzero seed.
        state.faults.seed |= 1;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn pair(one: ReplicaId, other: ReplicaId) -> (ReplicaId, ReplicaId) {
    (one.min(other), one.max(other))
}

impl State {
    fn is_cut(&self, one: ReplicaId, other: ReplicaId) -> bool {
        !self.cuts.is_empty() && self.cuts.contains(&pair(one, other))
    }

    fn link(&mut self, one: ReplicaId, other: ReplicaId) {
        for (at, peer) in [(one, other), (other, one)] {
            let Some(incarnation) = self.ends.get(&peer).map(|end| end.life) else {
                continue;
            };
            if let Some(end) = self.ends.get_mut(&at) {
                end.counters.links_up += 1;
                end.tell(TransportEvent::Up { peer, incarnation });
            }
        }
    }

    fn unlink(&mut self, one: ReplicaId, other: ReplicaId, reason: &str) {
        for (at, peer) in [(one, other), (other, one)] {
            if let Some(end) = self.ends.get_mut(&at) {
                let lanes = end.lanes.iter().filter(|((_, from), _)| *from == peer);
                let lost: u64 = lanes.map(|(_, queue)| queue.frames.len() as u64).sum();
                end.lanes.retain(|(_, from), _| *from != peer);
                let reason = reason.to_owned();
                end.tell(TransportEvent::Down { peer, reason });
                if let Some(sender) = self.ends.get_mut(&peer) {
                    sender.counters.dropped_down += lost;
                }
            }
        }
    }

    /// Returns `true` with a probability of `percent` percent.
    fn draw(&mut self, percent: u8) -> bool {
        if percent == 0 {
            return false;
        }

        let seed = &mut self.faults.seed;
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        *seed % 100 < u64::from(percent)
    }
}

impl End {
    fn tell(&mut self, event: TransportEvent) {
        self.links.push_back(event);
        self.wake();
    }

    fn wake(&self) {
        if !self.unread.swap(true, Ordering::AcqRel) {
            self.waker.wake_by_ref();
        }
    }
}

impl Queue {
    /// Queues a frame, applying its lane's coalescing and overflow rules.
    fn push(&mut self, frame: &Frame, bytes: Bytes, counters: &mut TransportCounters) -> Sent {
        if let Some(key) = frame.key
            && let Some(old) = self.frames.iter_mut().find(|old| old.0 == Some(key))
        {
            self.bytes = self.bytes - old.2.len() + bytes.len();
            *old = (frame.key, frame.channel, bytes);
            counters.coalesced += 1;
            return Sent::Queued;
        }

        let full = |queue: &Self| {
            queue.bytes + bytes.len() > LANE_BYTES_MAX || queue.frames.len() >= LANE_FRAMES_MAX
        };
        while full(self) {
            if frame.lane != Lane::Control {
                self.refused = true;
                counters.refused_full += 1;
                return Sent::Full;
            }
            counters.dropped_oldest += 1;
            let (_, _, old) = self.frames.pop_front().expect("a full lane is not empty");
            self.bytes -= old.len();
        }

        self.bytes += bytes.len();
        self.frames.push_back((frame.key, frame.channel, bytes));
        Sent::Queued
    }
}

/// One replica's endpoint on a [`MemoryNetwork`].
pub struct MemoryTransport {
    network: MemoryNetwork,
    replica: ReplicaId,
    /// Set once started.
    serial: Option<u64>,
    /// Events fetched but not yet returned. Fetching in bulk takes the lock once for many events.
    arrived: VecDeque<TransportEvent>,
    /// Shared with this replica's `End`, so that a poll without events needs no lock.
    unread: Arc<AtomicBool>,
    /// The waker that the `End` holds.
    waker: Waker,
}

impl fmt::Debug for MemoryTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryTransport").field("replica", &self.replica).finish_non_exhaustive()
    }
}

impl MemoryTransport {
    /// Fetches all queued events, control lane first, and reports `Drained` to blocked senders.
    /// Returns `false` if this endpoint is not on the network.
    #[inline(never)]
    fn fetch(&mut self, cx: &Context<'_>) -> bool {
        let mut state = self.network.lock();
        let Some(end) = state.ends.get_mut(&self.replica) else {
            return false;
        };
        if Some(end.serial) != self.serial {
            return false;
        }

        let mut drained = Vec::new();
        self.unread.store(false, Ordering::Release);
        self.waker.clone_from(cx.waker());
        end.waker.clone_from(cx.waker());

        if !end.links.is_empty() {
            self.arrived.extend(end.links.drain(..));
        }

        // A lane that has refused a frame is not empty.
        for ((lane, from), queue) in end.lanes.iter_mut().filter(|lane| !lane.1.frames.is_empty()) {
            end.counters.frames_received += queue.frames.len() as u64;
            end.counters.bytes_received += queue.bytes as u64;
            queue.bytes = 0;
            if core::mem::take(&mut queue.refused) {
                drained.push((*from, *lane));
            }
            while let Some((_, channel, bytes)) = queue.frames.pop_front() {
                self.arrived.push_back(TransportEvent::Frame { from: *from, channel, bytes });
            }
        }

        for (sender, lane) in drained {
            if let Some(sender) = state.ends.get_mut(&sender) {
                let peer = self.replica;
                sender.tell(TransportEvent::Drained { peer, lane });
            }
        }
        true
    }
}

impl Transport for MemoryTransport {
    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn frame_bytes_max(&self) -> usize {
        FRAME_BYTES_MAX
    }

    fn start(&mut self, incarnation: Incarnation) {
        let mut state = self.network.lock();
        assert!(
            !state.ends.contains_key(&self.replica),
            "this replica is already on the network: drop its old transport first"
        );

        // Incarnations of a replica are unique, so they can identify its endpoints.
        let serial = incarnation.bits();
        self.serial = Some(serial);

        let end = End {
            life: incarnation,
            serial,
            links: VecDeque::new(),
            lanes: BTreeMap::new(),
            unread: Arc::clone(&self.unread),
            waker: self.waker.clone(),
            counters: TransportCounters::default(),
        };
        state.ends.insert(self.replica, end);

        let peers: Vec<_> = state.ends.keys().copied().collect();
        for peer in peers {
            if peer != self.replica && !state.is_cut(self.replica, peer) {
                state.link(self.replica, peer);
            }
        }
    }

    fn send(&mut self, to: ReplicaId, mut frame: Frame) -> Sent {
        let len = frame.len();
        if len > FRAME_BYTES_MAX {
            return Sent::TooLarge;
        }

        let bytes = match frame.chunks.as_mut_slice() {
            [one] => core::mem::take(one),
            many => Bytes::from(many.concat()),
        };

        let mut state = self.network.lock();
        let up = state.ends.contains_key(&to) && !state.is_cut(self.replica, to);
        let lost = up && {
            let loss = state.faults.loss;
            state.draw(loss)
        };

        let duplication = state.faults.duplication;
        let reorder = state.faults.reorder;
        let copies = 1 + usize::from(state.draw(duplication));
        let overtakes = state.draw(reorder);
        let mut counters = TransportCounters::default();
        let mut sent = if up { Sent::Queued } else { Sent::Down };
        if up
            && !lost
            && let Some(end) = state.ends.get_mut(&to)
        {
            let queue = end.lanes.entry((frame.lane, self.replica)).or_default();
            for bytes in core::iter::repeat_n(bytes, copies) {
                sent = queue.push(&frame, bytes, &mut counters);
                if overtakes && let Some(last) = queue.frames.pop_back() {
                    queue.frames.push_front(last);
                }
            }
            end.wake();
        }

        if let Some(own) = state.ends.get_mut(&self.replica) {
            let total = &mut own.counters;
            total.coalesced += counters.coalesced;
            total.dropped_oldest += counters.dropped_oldest;
            total.refused_full += counters.refused_full;
            total.refused_down += u64::from(!up);
            if sent == Sent::Queued {
                total.frames_sent += 1;
                total.bytes_sent += len as u64;
            }
        }
        sent
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        if let Some(event) = self.arrived.pop_front() {
            return Poll::Ready(Some(event));
        }
        if !self.unread.load(Ordering::Acquire) && self.waker.will_wake(cx.waker()) {
            return Poll::Pending;
        }
        if !self.fetch(cx) {
            return Poll::Ready(None);
        }

        match self.arrived.pop_front() {
            Some(event) => Poll::Ready(Some(event)),
            None => Poll::Pending,
        }
    }

    fn counters(&self) -> TransportCounters {
        let state = self.network.lock();
        let end = state.ends.get(&self.replica);
        end.map_or_default(|end| end.counters)
    }
}

impl Drop for MemoryTransport {
    fn drop(&mut self) {
        let mut state = self.network.lock();
        let own = state.ends.get(&self.replica).map(|end| end.serial);
        if own.is_none() || own != self.serial {
            return;
        }

        state.ends.remove(&self.replica);
        let peers: Vec<_> = state.ends.keys().copied().collect();
        for peer in peers {
            if !state.is_cut(self.replica, peer) {
                state.unlink(self.replica, peer, "the peer stopped");
            }
        }
    }
}
