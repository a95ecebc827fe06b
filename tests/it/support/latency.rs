//! A transport with latency. Without it, simulated time would stand still while clients are busy,
//! and a fault would never find a frame in flight.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use paxos::core::port::{Frame, Sent, Transport, TransportCounters, TransportEvent};
use paxos::{Incarnation, MemoryTransport, ReplicaId};
use tokio::time::{Sleep, sleep};

const LATENCY: Duration = Duration::from_millis(1);

/// In simulated time, leaves new frames in the network for [`LATENCY`].
pub(super) struct WithLatency {
    inner: MemoryTransport,
    /// Whether the last poll found no event, so that the next one is for a new event.
    is_idle: bool,
    delay: Option<Pin<Box<Sleep>>>,
}

impl WithLatency {
    pub(super) fn new(inner: MemoryTransport) -> Self {
        Self { inner, is_idle: false, delay: None }
    }
}

impl Transport for WithLatency {
    fn replica(&self) -> ReplicaId {
        self.inner.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.inner.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        self.inner.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        if self.is_idle && paxos_env::is_simulated() {
            ready!(self.delay.get_or_insert_with(|| Box::pin(sleep(LATENCY))).as_mut().poll(cx));
            self.delay = None;
        }

        let event = self.inner.poll_event(cx);
        self.is_idle = event.is_pending();
        event
    }

    fn counters(&self) -> TransportCounters {
        self.inner.counters()
    }

    fn frame_bytes_max(&self) -> usize {
        self.inner.frame_bytes_max()
    }
}
