//! Joins a program's transport adapter and the links on the node's port into one transport.
//!
//! # Invariants
//!
//! - The node sees one link to each peer: that of its later incarnation, or else the adapter's.
//! - A link moves to the adapter without an event, because the port still delivers its frames in
//!   flight. Any other move is a `Down` and an `Up`, because frames may be lost in it.
//! - For a peer without a link on the port, frames and events pass to and from the adapter unchanged.

use core::task::{Context, Poll};
use std::collections::BTreeMap;

use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::membership::{FormerMember, Member};
use paxos_core::port::{Frame, Released, Sent, Transport, TransportCounters, TransportEvent};

use crate::service::control::links::AdapterPeers;

#[derive(Clone, Copy, Eq, PartialEq)]
enum Side {
    Adapter,
    Port,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::Adapter => Self::Port,
            Self::Port => Self::Adapter,
        }
    }
}

/// A transport, and the peers that it reports as up.
struct Links {
    transport: Box<dyn Transport>,
    up: BTreeMap<ReplicaId, Incarnation>,
}

pub(super) struct Bridge {
    adapter: Links,
    port: Links,
    /// The side to poll first. They take turns, so that a busy one cannot starve the other.
    turn: Side,
    /// The `Up` that follows the `Down` of a move.
    pending: Option<TransportEvent>,
    on_adapter: AdapterPeers,
}

impl Bridge {
    pub(super) fn new(
        adapter: Box<dyn Transport>,
        port: Box<dyn Transport>,
        on_adapter: AdapterPeers,
    ) -> Self {
        Self {
            adapter: Links { transport: adapter, up: BTreeMap::new() },
            port: Links { transport: port, up: BTreeMap::new() },
            turn: Side::Adapter,
            pending: None,
            on_adapter,
        }
    }

    fn links(&mut self, side: Side) -> &mut Links {
        match side {
            Side::Adapter => &mut self.adapter,
            Side::Port => &mut self.port,
        }
    }

    /// Returns the side that carries the frames to `peer`.
    fn side_of(&self, peer: ReplicaId) -> Side {
        if self.port.up.get(&peer) > self.adapter.up.get(&peer) {
            Side::Port
        } else {
            Side::Adapter
        }
    }

    /// Records which side carries the frames to `peer`, for the node's status.
    fn publish(&self, peer: ReplicaId) {
        let mut peers = self.on_adapter.lock();
        if self.side_of(peer) == Side::Adapter && self.adapter.up.contains_key(&peer) {
            peers.insert(peer);
        } else {
            peers.remove(&peer);
        }
    }

    /// Returns what the node is told of an event.
    fn translate(&mut self, side: Side, event: TransportEvent) -> Option<TransportEvent> {
        match event {
            // The peer may send over the other side, as it does with a removal notice.
            TransportEvent::Frame { from, .. } => {
                let is_current = self.side_of(from) == side
                    || self.port.up.get(&from) == self.adapter.up.get(&from);
                is_current.then_some(event)
            }
            TransportEvent::Up { peer, incarnation } => self.on_up(side, peer, incarnation),
            TransportEvent::Down { peer, .. } => {
                let was_used = self.side_of(peer) == side;
                self.links(side).up.remove(&peer);
                self.publish(peer);
                let next = self.links(side.other()).up.get(&peer).copied().filter(|_| was_used);
                self.pending = next.map(|incarnation| TransportEvent::Up { peer, incarnation });
                was_used.then_some(event)
            }
            TransportEvent::Refused { .. } | TransportEvent::Drained { .. } => Some(event),
        }
    }

    fn on_up(
        &mut self,
        side: Side,
        peer: ReplicaId,
        incarnation: Incarnation,
    ) -> Option<TransportEvent> {
        let before = self.side_of(peer);
        let earlier = self.links(before).up.get(&peer).copied();
        self.links(side).up.insert(peer, incarnation);
        // The link to an earlier incarnation is dead, even if its transport has yet to notice.
        self.links(side.other()).up.retain(|id, known| *id != peer || *known >= incarnation);
        self.publish(peer);

        let now = self.side_of(peer);
        if now != before && earlier == Some(incarnation) {
            return None;
        }
        let up = TransportEvent::Up { peer, incarnation: self.links(now).up[&peer] };
        if earlier.is_some() && now != before {
            self.pending = Some(up);
            let reason = "its link moves to another transport".to_owned();
            return Some(TransportEvent::Down { peer, reason });
        }
        (now == side).then_some(up)
    }
}

impl Transport for Bridge {
    fn replica(&self) -> ReplicaId {
        self.adapter.transport.replica()
    }

    fn start(&mut self, incarnation: Incarnation) {
        self.adapter.transport.start(incarnation);
        self.port.transport.start(incarnation);
    }

    fn send(&mut self, to: ReplicaId, frame: Frame) -> Sent {
        let side = self.side_of(to);
        self.links(side).transport.send(to, frame)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
        if let Some(event) = self.pending.take() {
            return Poll::Ready(Some(event));
        }

        for side in [self.turn, self.turn.other()] {
            while let Poll::Ready(event) = self.links(side).transport.poll_event(cx) {
                let Some(event) = event else { return Poll::Ready(None) };
                if let Some(event) = self.translate(side, event) {
                    self.turn = side.other();
                    return Poll::Ready(Some(event));
                }
            }
        }
        Poll::Pending
    }

    fn counters(&self) -> TransportCounters {
        let mut sum = self.adapter.transport.counters();
        let port = self.port.transport.counters();
        sum.frames_sent += port.frames_sent;
        sum.bytes_sent += port.bytes_sent;
        sum.frames_received += port.frames_received;
        sum.bytes_received += port.bytes_received;
        sum.dropped_oldest += port.dropped_oldest;
        sum.dropped_down += port.dropped_down;
        sum.refused_full += port.refused_full;
        sum.refused_down += port.refused_down;
        sum.coalesced += port.coalesced;
        sum.links_up += port.links_up;
        sum.handshakes_refused += port.handshakes_refused;
        sum
    }

    fn set_members(&mut self, members: &[Member]) {
        self.adapter.transport.set_members(members);
        self.port.transport.set_members(members);
    }

    fn set_former(&mut self, former: &[FormerMember], notice: &Frame) {
        self.adapter.transport.set_former(former, notice);
        self.port.transport.set_former(former, notice);
    }

    fn admits(&self, members: &[Member]) -> Result<(), String> {
        self.adapter.transport.admits(members)?;
        if self.port.up.is_empty() { Ok(()) } else { self.port.transport.admits(members) }
    }

    fn locked_out_by(&self, members: &[Member]) -> Vec<ReplicaId> {
        let mut replicas = self.adapter.transport.locked_out_by(members);
        if !self.port.up.is_empty() {
            replicas.extend(self.port.transport.locked_out_by(members));
            replicas.sort_unstable();
            replicas.dedup();
        }
        replicas
    }

    fn frame_bytes_max(&self) -> usize {
        self.adapter.transport.frame_bytes_max()
    }

    fn release(&mut self) -> Released {
        let adapter = self.adapter.transport.release();
        let port = self.port.transport.release();
        Box::pin(async move {
            adapter.await;
            port.await;
        })
    }
}

#[cfg(test)]
mod tests {
    use core::task::Waker;

    use super::*;
    use crate::low_level::memory_transport::MemoryNetwork;

    /// Returns the incarnation of each `Up`, and `None` for each `Down`.
    fn changes(bridge: &mut Bridge) -> Vec<Option<Incarnation>> {
        let mut changes = Vec::new();
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(event)) = bridge.poll_event(&mut cx) {
            if let TransportEvent::Up { incarnation, .. } = event {
                changes.push(Some(incarnation));
            } else {
                changes.push(None);
            }
        }
        changes
    }

    #[test]
    fn later_incarnation_wins_and_then_the_adapter() {
        let own = ReplicaId::new(1);
        let old = Incarnation::new(1, 0);
        let new = Incarnation::new(2, 0);
        let adapter = MemoryNetwork::new();
        let port = MemoryNetwork::new();
        let peers = AdapterPeers::default();
        let mut bridge = Bridge::new(
            Box::new(adapter.transport(own)),
            Box::new(port.transport(own)),
            peers.clone(),
        );
        bridge.start(old);
        let link = |network: &MemoryNetwork, incarnation| {
            let mut peer = network.transport(ReplicaId::new(2));
            peer.start(incarnation);
            peer
        };

        let crashed = link(&adapter, old);
        assert_eq!(changes(&mut bridge), [Some(old)]);
        let on_port = link(&port, new);
        assert_eq!(changes(&mut bridge), [None, Some(new)]);
        drop(on_port);
        assert_eq!(changes(&mut bridge), [None], "the dead link does not return");

        let _on_port = link(&port, new);
        assert_eq!(changes(&mut bridge), [Some(new)]);
        drop(crashed);
        assert!(changes(&mut bridge).is_empty());

        let on_adapter = link(&adapter, new);
        assert!(changes(&mut bridge).is_empty(), "a `Down` would fail the forwarded requests");
        assert_eq!(peers.lock().len(), 1);
        drop(on_adapter);
        assert_eq!(changes(&mut bridge), [None, Some(new)]);
        assert!(peers.lock().is_empty());
    }
}
