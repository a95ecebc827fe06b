//! Holds the frames that a full transport lane refused, until the lane has room again.
//!
//! # Invariants
//!
//! - Frames of one lane reach the transport in the order in which they were sent.
//! - A log lane holds at most `bytes_max` bytes, or a single frame. Further frames are dropped.
//! - A bulk lane holds only its newest frame. Those answer requests that a peer repeats while it
//!   waits, and a queue of duplicates would delay the next answer.
//! - A held frame is retried on `Drained` and on a timer, since a transport need not send `Drained`.
//! - Control frames are never held.

use core::time::Duration;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::pacing::Backoff;
use paxos_core::port::{Frame, Lane, Sent, Transport};

use crate::types::metrics::Meters;

/// The first and the longest wait for a lane that does not report `Drained`.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(64);

/// The held frames of all lanes.
#[derive(Debug)]
pub(crate) struct Backlog {
    /// Only lanes with held frames have an entry.
    lanes: BTreeMap<(ReplicaId, Lane), Held>,
    bytes_max: usize,
    /// The time of the last flush.
    now: Time,
}

/// A frame to send.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    pub(crate) frame: Cow<'a, Frame>,
    /// The last slot of an `Accept`. A peer that has committed it no longer needs the frame.
    pub(crate) last_slot: Option<Slot>,
}

/// The held frames of one lane to one peer.
#[derive(Debug)]
struct Held {
    frames: VecDeque<(Frame, Option<Slot>)>,
    bytes: usize,
    backoff: Backoff,
    retry_at: Time,
}

impl Backlog {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { lanes: BTreeMap::new(), bytes_max, now: Time::ZERO }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Returns whether the log lane to `peer` is full.
    pub(crate) fn is_blocked(&self, peer: ReplicaId) -> bool {
        self.lanes.contains_key(&(peer, Lane::Log))
    }

    /// Returns the time of the next retry.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        self.lanes.values().map(|held| held.retry_at).min()
    }

    /// Passes a frame to the transport, or holds it if its lane is full. A held frame counts as
    /// [`Sent::Queued`]; every other result means that the frame was dropped.
    pub(crate) fn send(
        &mut self,
        transport: &mut dyn Transport,
        to: ReplicaId,
        Outgoing { frame, last_slot }: Outgoing<'_>,
        meters: &Meters,
    ) -> Sent {
        let key = (to, frame.lane);
        if frame.lane == Lane::Control {
            return count(transport.send(to, frame.into_owned()), meters);
        }

        if let Some(held) = self.lanes.get_mut(&key) {
            if frame.lane == Lane::Bulk {
                meters.dropped_full.add(held.frames.len() as u64);
                held.frames.clear();
                held.bytes = 0;
            } else if held.bytes + frame.len() > self.bytes_max {
                return count(Sent::Full, meters);
            }
        } else {
            let sent = transport.send(to, Frame::clone(&frame));
            if sent != Sent::Full {
                return count(sent, meters);
            }
        }

        let held = self.lanes.entry(key).or_insert_with(|| Held {
            frames: VecDeque::new(),
            bytes: 0,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            retry_at: self.now.after(RETRY_MIN),
        });

        held.bytes += frame.len();
        held.frames.push_back((frame.into_owned(), last_slot));
        meters.frames_held.add(1);
        Sent::Queued
    }

    /// Makes a lane's retry due, because the lane has room again.
    pub(crate) fn on_drained(&mut self, peer: ReplicaId, lane: Lane) {
        if let Some(held) = self.lanes.get_mut(&(peer, lane)) {
            held.retry_at = Time::ZERO;
        }
    }

    /// Drops the frames held for a link that has ended.
    pub(crate) fn on_down(&mut self, peer: ReplicaId, meters: &Meters) {
        for lane in [Lane::Log, Lane::Bulk] {
            if let Some(held) = self.lanes.remove(&(peer, lane)) {
                meters.dropped_down.add(held.frames.len() as u64);
            }
        }
    }

    /// Discards the held `Accept`s for slots that a peer has committed by fetching them.
    pub(crate) fn on_committed(&mut self, peer: ReplicaId, committed: Slot) {
        self.discard_accepts(|to, last_slot| to == peer && last_slot <= committed);
    }

    /// Discards the held `Accept`s that `is_obsolete` selects by their peer and last slot.
    pub(crate) fn discard_accepts(&mut self, is_obsolete: impl Fn(ReplicaId, Slot) -> bool) {
        self.lanes.retain(|(to, _), held| {
            held.frames
                .retain(|(_, last_slot)| last_slot.is_none_or(|last| !is_obsolete(*to, last)));
            held.bytes = held.frames.iter().map(|(frame, _)| frame.len()).sum();
            !held.frames.is_empty()
        });
    }

    /// Sends the frames of each lane whose retry is due, until that lane is full again.
    pub(crate) fn flush(&mut self, transport: &mut dyn Transport, meters: &Meters, now: Time) {
        self.now = now;
        if self.is_empty() {
            return;
        }

        self.lanes.retain(|(to, _), held| {
            if held.retry_at > now {
                return true;
            }

            held.backoff.double();
            while let Some((frame, _)) = held.frames.front() {
                let sent = transport.send(*to, frame.clone());
                if sent == Sent::Full {
                    held.retry_at = now.after(held.backoff.pause());
                    return true;
                }
                count(sent, meters);
                held.bytes -= frame.len();
                held.frames.pop_front();
                held.backoff.reset();
            }
            false
        });
    }
}

/// Counts a frame that was dropped.
fn count(sent: Sent, meters: &Meters) -> Sent {
    match sent {
        Sent::Queued => {}
        Sent::Full => meters.dropped_full.add(1),
        Sent::Down => meters.dropped_down.add(1),
        Sent::TooLarge => meters.dropped_too_large.add(1),
    }
    sent
}

#[cfg(test)]
mod tests {
    use core::task::{Context, Poll};

    use bytes::Bytes;
    use paxos_core::ids::Incarnation;
    use paxos_core::port::{Channel, TransportCounters, TransportEvent};

    use super::*;

    const PEER: ReplicaId = ReplicaId::new(2);

    /// A transport that takes `room` more frames, and records the byte of each.
    #[derive(Default)]
    struct Narrow {
        room: usize,
        taken: Vec<u8>,
    }

    impl Transport for Narrow {
        fn replica(&self) -> ReplicaId {
            ReplicaId::new(1)
        }

        fn start(&mut self, _: Incarnation) {}

        fn send(&mut self, _: ReplicaId, frame: Frame) -> Sent {
            let Some(room) = self.room.checked_sub(1) else { return Sent::Full };
            self.room = room;
            self.taken.push(frame.chunks[0][0]);
            Sent::Queued
        }

        fn poll_event(&mut self, _: &mut Context<'_>) -> Poll<Option<TransportEvent>> {
            Poll::Pending
        }

        fn counters(&self) -> TransportCounters {
            TransportCounters::default()
        }
    }

    /// A backlog of three one-byte frames in front of a full transport.
    struct Link {
        backlog: Backlog,
        transport: Narrow,
        meters: Meters,
    }

    impl Link {
        fn new() -> Self {
            Self { backlog: Backlog::new(3), transport: Narrow::default(), meters: Meters::new() }
        }

        /// Sends an `Accept` for the slot `byte`, or another frame if that is zero.
        fn send(&mut self, lane: Lane, byte: u8) -> Sent {
            let chunks = vec![Bytes::from(vec![byte])];
            let frame = Cow::Owned(Frame { lane, key: None, channel: Channel::Core, chunks });
            let outgoing =
                Outgoing { frame, last_slot: (byte > 0).then(|| Slot::new(byte.into())) };
            self.backlog.send(&mut self.transport, PEER, outgoing, &self.meters)
        }

        fn flush(&mut self, room: usize, now: Time) -> Vec<u8> {
            self.transport.room = room;
            self.backlog.flush(&mut self.transport, &self.meters, now);
            core::mem::take(&mut self.transport.taken)
        }
    }

    #[test]
    fn refused_frames_are_sent_in_order_after_drained() {
        let mut link = Link::new();
        assert_eq!(link.send(Lane::Log, 1), Sent::Queued);
        link.transport.room = 9;
        assert_eq!([2, 3].map(|byte| link.send(Lane::Log, byte)), [Sent::Queued; 2]);
        assert!(link.flush(9, Time::ZERO).is_empty(), "nothing overtakes, and no retry is due");

        for (room, taken) in [(1, vec![1]), (9, vec![2, 3])] {
            assert!(link.backlog.is_blocked(PEER));
            link.backlog.on_drained(PEER, Lane::Log);
            assert_eq!(link.flush(room, Time::ZERO), taken);
        }

        assert!(link.backlog.is_empty());
        assert_eq!((link.meters.frames_held.get(), link.meters.dropped_full.get()), (3, 0));
    }

    #[test]
    fn lane_without_drained_is_retried_with_backoff() {
        let mut link = Link::new();
        link.send(Lane::Bulk, 0);
        assert!(!link.backlog.is_blocked(PEER), "a bulk lane does not hold up commands");

        let mut now = Time::ZERO;
        for millis in [2, 4, 8, 16, 32, 64, 64] {
            now = now.after(Duration::from_millis(millis));
            assert_eq!(link.backlog.retry_at(), Some(now));
            link.flush(0, now);
        }

        assert_eq!(link.flush(1, now.after(RETRY_MAX)), [0]);
        assert_eq!(link.backlog.retry_at(), None);
    }

    #[test]
    fn control_frames_and_frames_beyond_the_limit_or_the_link_are_dropped() {
        let mut link = Link::new();
        assert_eq!(link.send(Lane::Control, 0), Sent::Full);
        let sent = [1, 2, 3, 4].map(|byte| link.send(Lane::Log, byte));
        assert_eq!(sent, [Sent::Queued, Sent::Queued, Sent::Queued, Sent::Full]);
        link.backlog.on_down(PEER, &link.meters);
        assert!(link.backlog.is_empty());
        assert_eq!((link.meters.dropped_full.get(), link.meters.dropped_down.get()), (2, 3));
    }

    #[test]
    fn bulk_lane_holds_only_the_newest_frame() {
        let mut link = Link::new();
        assert_eq!([7, 8, 9].map(|byte| link.send(Lane::Bulk, byte)), [Sent::Queued; 3]);
        assert_eq!(link.flush(9, Time::ZERO.after(RETRY_MIN)), [9]);
        assert_eq!(link.meters.dropped_full.get(), 2);
    }

    #[test]
    fn accepts_that_the_peer_has_committed_are_discarded() {
        let mut link = Link::new();
        for byte in [1, 0, 2] {
            link.send(Lane::Log, byte);
        }
        link.backlog.on_committed(PEER, Slot::FIRST);
        assert_eq!(link.send(Lane::Log, 3), Sent::Queued, "the discarded frame made room");
        assert_eq!(link.flush(9, Time::ZERO.after(RETRY_MIN)), [0, 2, 3]);
    }
}
