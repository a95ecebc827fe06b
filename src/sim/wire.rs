//! A node's endpoint on the simulated network.
//!
//! The node uses [`SimTransport`]. The simulator uses [`Wire`] to deliver events and collect sent
//! frames, and its network decides whether they arrive.
//!
//! # Invariants
//!
//! - A frame is sent only over a link that is up at this end.
//! - A lane that rejects a frame later reports `Drained`.

use core::task::{Context, Poll, Waker};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::port::{Frame, Lane, Sent, Transport, TransportCounters, TransportEvent};
use paxos_core::sim::Rng;

use super::clock::SimClock;

/// The simulator's side of the endpoint.
#[derive(Clone, Debug)]
pub(super) struct Wire {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    arrived: VecDeque<TransportEvent>,
    left: Vec<(ReplicaId, Frame)>,
    linked: BTreeSet<ReplicaId>,
    waker: Option<Waker>,
    rng: Rng,
    /// Chance per thousand that a log or bulk lane rejects a frame as full.
    full: Arc<AtomicU32>,
    counters: TransportCounters,
}

/// The node's side of the endpoint.
#[derive(Debug)]
pub(super) struct SimTransport {
    wire: Wire,
    replica: ReplicaId,
    /// The node's clock, which catches up with simulated time when the node polls for events.
    clock: SimClock,
}

impl Wire {
    /// Creates both sides of an endpoint.
    pub(super) fn new(
        replica: ReplicaId,
        clock: SimClock,
        rng: Rng,
        full: Arc<AtomicU32>,
    ) -> (Self, SimTransport) {
        let state = State {
            arrived: VecDeque::new(),
            left: Vec::new(),
            linked: BTreeSet::new(),
            waker: None,
            rng,
            full,
            counters: TransportCounters::default(),
        };
        let wire = Self { state: Arc::new(Mutex::new(state)) };
        (wire.clone(), SimTransport { wire, replica, clock })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Delivers an event to the node.
    pub(super) fn arrive(&self, event: TransportEvent) {
        let mut state = self.state();
        match &event {
            TransportEvent::Up { peer, .. } => {
                state.linked.insert(*peer);
                state.counters.links_up += 1;
            }
            TransportEvent::Down { peer, .. } => {
                state.linked.remove(peer);
            }
            TransportEvent::Frame { bytes, .. } => {
                state.counters.frames_received += 1;
                state.counters.bytes_received += bytes.len() as u64;
            }
            TransportEvent::Refused { .. } | TransportEvent::Drained { .. } => {}
        }

        state.arrived.push_back(event);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Takes the frames sent since the last call, in order.
    pub(super) fn take(&self) -> Vec<(ReplicaId, Frame)> {
        core::mem::take(&mut self.state().left)
    }
}

impl Transport for SimTransport {
    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn start(&mut self, _incarnation: Incarnation) {}

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let mut state = self.wire.state();
        if !state.linked.contains(&to) {
            state.counters.refused_down += 1;
            return Sent::Down;
        }

        let full = state.full.load(Ordering::Relaxed);
        if frame.lane != Lane::Control && state.rng.chance(full) {
            state.counters.refused_full += 1;
            let drained = TransportEvent::Drained { peer: to, lane: frame.lane };
            state.arrived.push_back(drained);
            return Sent::Full;
        }

        state.counters.frames_sent += 1;
        state.counters.bytes_sent += frame.len() as u64;
        state.left.push((to, frame));
        Sent::Queued
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        self.clock.show();
        let mut state = self.wire.state();
        if let Some(event) = state.arrived.pop_front() {
            return Poll::Ready(Some(event));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn counters(&self) -> TransportCounters {
        self.wire.state().counters
    }
}
