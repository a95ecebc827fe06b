//! Collects a round's frames to one peer, and shares a full transport lane among groups.
//!
//! While a lane is full, each group may leave one frame here. The frames go out in arrival order,
//! so a busy group cannot keep the lane from the others. Collected frames that find their lane full
//! wait here too.

use std::collections::{BTreeMap, VecDeque};

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::port::{Frame, Lane, Sent, Transport};

use crate::runtime::wire::offer::offer;

/// A larger frame fills datagrams by itself. Every transport carries frames of this size.
const COLLECTED_FRAME_BYTES_MAX: usize = 4096;
/// The collected frames are sent before the round's end once they reach this size.
const COLLECTED_BYTES_MAX: usize = 128 << 10;

/// The frames that wait for one lane to one peer.
#[derive(Debug, Default)]
struct Waiting {
    frames: VecDeque<(GroupId, Frame)>,
    /// The groups of those frames, each with whether a further frame of it was refused.
    groups: BTreeMap<GroupId, bool>,
}

/// The frames that wait to be sent to one peer.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    full: BTreeMap<Lane, Waiting>,
    collected: Vec<(GroupId, Frame)>,
    collected_bytes: usize,
}

/// A frame must not overtake those that wait.
fn offer_unless_full(
    full: &BTreeMap<Lane, Waiting>,
    transport: &mut dyn Transport,
    to: ReplicaId,
    frame: Frame,
) -> Result<Sent, Frame> {
    if full.contains_key(&frame.lane) { Err(frame) } else { offer(transport, to, frame) }
}

impl Lanes {
    pub(super) fn can_collect(&self, frame: &Frame) -> bool {
        frame.len() <= COLLECTED_FRAME_BYTES_MAX
            && self.collected_bytes < COLLECTED_BYTES_MAX
            && !self.full.contains_key(&frame.lane)
    }

    pub(super) fn collect(&mut self, group: GroupId, frame: Frame) {
        self.collected_bytes += frame.len();
        self.collected.push((group, frame));
    }

    pub(super) fn send_collected(&mut self, transport: &mut dyn Transport, to: ReplicaId) {
        self.collected_bytes = 0;
        for (group, frame) in self.collected.drain(..) {
            if frame.lane == Lane::Control {
                // Control frames are never held. The protocol repeats them.
                let _ = transport.send(to, frame);
            } else if let Err(frame) = offer_unless_full(&self.full, transport, to, frame) {
                let waiting = self.full.entry(frame.lane).or_default();
                waiting.groups.entry(group).or_default();
                waiting.frames.push_back((group, frame));
            }
        }
    }

    /// Sends a frame now, after those that were collected.
    pub(super) fn send(
        &mut self,
        transport: &mut dyn Transport,
        (group, to): (GroupId, ReplicaId),
        frame: Frame,
    ) -> Sent {
        self.send_collected(transport, to);

        if frame.lane == Lane::Control {
            return transport.send(to, frame);
        }
        let frame = match offer_unless_full(&self.full, transport, to, frame) {
            Ok(sent) => return sent,
            Err(frame) => frame,
        };
        let waiting = self.full.entry(frame.lane).or_default();
        if let Some(was_refused) = waiting.groups.get_mut(&group) {
            *was_refused = true;
            return Sent::Full;
        }
        waiting.groups.insert(group, false);
        waiting.frames.push_back((group, frame));
        Sent::Queued
    }

    /// Sends waiting frames until their lanes are full again. Returns the groups that were refused
    /// and may now send again.
    pub(super) fn flush(
        &mut self,
        transport: &mut dyn Transport,
        to: ReplicaId,
    ) -> Vec<(GroupId, Lane)> {
        let mut drained = Vec::new();
        self.full.retain(|lane, waiting| {
            while let Some((group, frame)) = waiting.frames.front() {
                if transport.send(to, frame.clone()) == Sent::Full {
                    return true;
                }
                if waiting.groups.remove(group) == Some(true) {
                    drained.push((*group, *lane));
                }
                waiting.frames.pop_front();
            }
            false
        });
        drained
    }
}

#[cfg(test)]
mod tests {
    use core::task::{Context, Poll};

    use paxos_core::ids::Incarnation;
    use paxos_core::port::{Channel, TransportCounters, TransportEvent};

    use super::*;

    /// Records the lengths of up to `capacity` frames.
    struct Recorder {
        lengths: Vec<usize>,
        capacity: usize,
    }

    impl Transport for Recorder {
        fn replica(&self) -> ReplicaId {
            ReplicaId::new(1)
        }

        fn start(&mut self, _: Incarnation) {}

        fn send(&mut self, _: ReplicaId, frame: Frame) -> Sent {
            if self.lengths.len() == self.capacity {
                return Sent::Full;
            }
            self.lengths.push(frame.len());
            Sent::Queued
        }

        fn poll_event(&mut self, _: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
            Poll::Pending
        }

        fn counters(&self) -> TransportCounters {
            TransportCounters::default()
        }
    }

    fn frame(length: usize) -> Frame {
        Frame {
            lane: Lane::Log,
            key: None,
            channel: Channel::Core,
            chunks: vec![vec![0; length].into()],
        }
    }

    #[test]
    fn collected_frames_keep_their_order_through_a_full_lane() {
        let group = GroupId::new(1);
        let peer = ReplicaId::new(2);
        let mut transport = Recorder { lengths: Vec::new(), capacity: 1 };
        let mut lanes = Lanes::default();
        (1..=3).for_each(|length| lanes.collect(group, frame(length)));

        assert_eq!(lanes.send(&mut transport, (group, peer), frame(4)), Sent::Full);
        assert!(!lanes.can_collect(&frame(4)));

        transport.capacity = 9;
        assert_eq!(lanes.flush(&mut transport, peer), [(group, Lane::Log)]);
        assert_eq!(transport.lengths, [1, 2, 3]);
    }
}
