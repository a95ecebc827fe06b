//! Judges each event of a transport by what was started and sent. It does no I/O.
//!
//! It allows all that the contract allows: loss, duplication, delay, reordering and reconnection.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use paxos_core::ids::{Incarnation, ReplicaId};
use paxos_core::port::{Channel, TransportEvent};

/// The content of the frame that is passed to `set_former`.
pub(super) const NOTICE: &[u8] = b"you were removed";
/// The content of frames that are sent without a link.
pub(super) const UNLINKED: &[u8] = b"sent without a link";

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Route {
    pub(super) from: ReplicaId,
    pub(super) to: ReplicaId,
    pub(super) channel: Channel,
}

struct Delivery {
    /// The first incarnation that sent this frame.
    sender: Incarnation,
    arrivals: usize,
}

#[derive(Default)]
pub(super) struct Model {
    incarnations: BTreeMap<ReplicaId, Vec<Incarnation>>,
    /// The incarnation in the last `Up`, by local replica and peer.
    announced: BTreeMap<(ReplicaId, ReplicaId), Incarnation>,
    links: BTreeSet<(ReplicaId, ReplicaId)>,
    frames: BTreeMap<Bytes, BTreeMap<Route, Delivery>>,
    /// Whether a link has had any reason to end.
    pub(super) is_disturbed: bool,
    pub(super) former: Option<ReplicaId>,
    pub(super) is_former_notified: bool,
}

impl Model {
    /// Records a start, and returns its incarnation. That uses all 64 bits, and its nonce falls.
    pub(super) fn start(&mut self, id: ReplicaId) -> Incarnation {
        self.announced.retain(|(at, _), _| *at != id);
        self.links.retain(|(at, _)| *at != id);
        let earlier = self.incarnations.entry(id).or_default();
        let next = match earlier.last() {
            Some(last) => last.following(last.nonce() - 1),
            None => Incarnation::new(0x0102_0304, 0xfedc_ba98 ^ (u32::from(id.number()) << 16)),
        };
        earlier.push(next);
        next
    }

    fn incarnation(&self, id: ReplicaId) -> Option<&Incarnation> {
        self.incarnations.get(&id)?.last()
    }

    /// Returns whether `at` reports a link to any incarnation of `peer`.
    pub(super) fn is_up(&self, at: ReplicaId, peer: ReplicaId) -> bool {
        self.links.contains(&(at, peer))
    }

    /// Returns whether `at` reports a link to the latest incarnation of `peer`.
    pub(super) fn is_current(&self, at: ReplicaId, peer: ReplicaId) -> bool {
        self.is_up(at, peer) && self.announced.get(&(at, peer)) == self.incarnation(peer)
    }

    /// Permits a frame to arrive, and counts its arrivals from zero.
    pub(super) fn permit(&mut self, route: Route, bytes: &Bytes) {
        let sender = *self.incarnation(route.from).expect("only a started replica sends");
        let routes = self.frames.entry(bytes.clone()).or_default();
        routes.entry(route).or_insert(Delivery { sender, arrivals: 0 }).arrivals = 0;
    }

    pub(super) fn arrivals(&self, route: Route, bytes: &Bytes) -> usize {
        self.frames[bytes][&route].arrivals
    }

    /// Records an event of replica `at`, or returns the rule that it breaks.
    pub(super) fn observe(&mut self, at: ReplicaId, event: &TransportEvent) -> Result<(), String> {
        let rule = match *event {
            TransportEvent::Frame { from, channel, ref bytes } => {
                return self.receive(Route { from, to: at, channel }, bytes).map_err(|rule| {
                    format!("{rule}: {at} got {} bytes from {from} on {channel:?}", bytes.len())
                });
            }
            TransportEvent::Up { peer, incarnation } => {
                let was_up = !self.links.insert((at, peer));
                let before = self.announced.insert((at, peer), incarnation);
                let known = self.incarnations.get(&peer).filter(|_| peer != at);
                if known.is_none_or(|known| !known.contains(&incarnation)) {
                    "Up must name the peer and its incarnation"
                } else if was_up && before == Some(incarnation) {
                    "a link must come up only once"
                } else {
                    return Ok(());
                }
            }
            TransportEvent::Down { peer, .. } => {
                if !self.links.remove(&(at, peer)) || self.is_disturbed {
                    return Ok(());
                }
                "a link must come up only once, and not end without a cause"
            }
            TransportEvent::Refused { .. } | TransportEvent::Drained { .. } => return Ok(()),
        };
        Err(format!("{rule}: {at} reported {event:?}"))
    }

    fn receive(&mut self, route: Route, bytes: &Bytes) -> Result<(), &'static str> {
        if bytes == UNLINKED {
            return Err("a frame for which `send` returned Down must be dropped");
        }
        if bytes == NOTICE && route.channel == Channel::Core {
            if self.former != Some(route.to) {
                return Err("only a former member may get the notice of `set_former`");
            }
            self.is_former_notified = true;
            return Ok(());
        }

        let routes = self.frames.get_mut(bytes);
        let routes = routes.ok_or("a frame must arrive unaltered, with all its chunks in order")?;
        let Some(delivery) = routes.get_mut(&route) else {
            return Err(if routes.keys().all(|sent| sent.to != route.to) {
                "a frame must reach only the replica that it was sent to"
            } else if routes.keys().all(|sent| sent.from != route.from) {
                "a frame must name its sender"
            } else {
                "a frame must keep its channel"
            });
        };
        delivery.arrivals += 1;
        if self.announced.get(&(route.to, route.from)).is_none_or(|up| *up < delivery.sender) {
            return Err("Up must precede the first frame of each incarnation");
        }
        Ok(())
    }
}
