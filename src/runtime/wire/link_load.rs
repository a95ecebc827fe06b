//! Measures the large frames of all groups that share a link to another host. Rule F9.
//!
//! A link delivers in about the order of sending, so the answer to one frame accounts for all earlier
//! ones. A group that gets no answers therefore cannot make the link seem slow. A peer that merely has a
//! frame's values may have got them elsewhere, which says nothing about the frames before it.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Time;

/// The rate until one is measured: 10 Mbit/s, shared by two peers.
pub(crate) const FIRST_BYTES_PER_SECOND: u64 = 625_000;
/// The frames in transit count as lost after this long without an answer.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(4);
/// A link may always carry this much, and no more until its first answer.
const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// The time for which a full link keeps its next room for a group with precedence, which polls.
const RESERVATION: Duration = Duration::from_millis(250);
/// Further frames count as in transit until a later one is answered.
const UNNEEDED_FRAMES_MAX: usize = 1024;

/// A frame's place in its link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    frame_bytes: u64,
    /// The totals of the link when the frame had been sent.
    sent_bytes: u64,
    arrived_bytes: u64,
    sent_at: Time,
}

/// What a link can take now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkRoom {
    /// Further bytes than these would only lengthen its queue.
    pub(crate) bytes: u64,
    /// The time that the last answer took, or zero if nothing is in transit.
    pub(crate) delay: Duration,
    pub(crate) bytes_per_second: u64,
}

#[derive(Debug, Default)]
struct Totals {
    sent_bytes: u64,
    arrived_bytes: u64,
    /// The sizes of the frames beyond `arrived_bytes` that await no answer, by their `sent_bytes`.
    unneeded: BTreeMap<u64, u64>,
    /// The time of the last answer, or of a later frame that found the link empty.
    progress_at: Time,
    /// The delay and the rate of the last answer.
    measured: Option<(Duration, u64)>,
    /// The bytes that may be in transit.
    window_bytes: u64,
    /// Until then, only a group with precedence finds room.
    reserved_until: Time,
}

impl Totals {
    /// Returns how many of the link's first `sent_bytes` await an answer.
    fn awaited_bytes(&self, sent_bytes: u64) -> u64 {
        let unneeded: u64 = self.unneeded.range(..=sent_bytes).map(|(_, bytes)| bytes).sum();
        sent_bytes.saturating_sub(self.arrived_bytes + unneeded)
    }

    fn in_transit(&self, now: Time) -> u64 {
        let is_silent = now.since(self.progress_at) >= SILENCE_MAX;
        if is_silent { 0 } else { self.awaited_bytes(self.sent_bytes) }
    }

    fn advance(&mut self, arrived_bytes: u64, now: Time) {
        self.arrived_bytes = arrived_bytes;
        self.unneeded.retain(|sent_bytes, _| *sent_bytes > arrived_bytes);
        self.progress_at = now;
    }
}

/// A handle to the measurements of one link. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LinkLoad(Arc<Mutex<Totals>>);

impl LinkLoad {
    fn lock(&self) -> MutexGuard<'_, Totals> {
        self.0.lock()
    }

    pub(crate) fn on_sent(&self, bytes: usize, now: Time) -> Position {
        let mut totals = self.lock();
        if totals.in_transit(now) == 0 {
            let sent_bytes = totals.sent_bytes;
            totals.advance(sent_bytes, now);
        }

        totals.sent_bytes += bytes as u64;
        Position {
            frame_bytes: bytes as u64,
            sent_bytes: totals.sent_bytes,
            arrived_bytes: totals.arrived_bytes,
            sent_at: now,
        }
    }

    /// Records the answer to a frame. The link's queue should not take longer than `delay_max`.
    pub(crate) fn on_answered(&self, position: Position, delay_max: Duration, now: Time) {
        let mut totals = self.lock();
        if position.sent_bytes <= totals.arrived_bytes {
            return;
        }

        let delay = now.since(position.sent_at);
        let bytes = u128::from(position.sent_bytes - position.arrived_bytes);
        let rate = u64::try_from(bytes * 1_000_000 / delay.as_micros().max(1)).unwrap_or(u64::MAX);
        totals.measured = Some((delay, rate.max(1)));
        totals.advance(position.sent_bytes, now);

        // An early answer to a light load does not show how much more the link would carry.
        let in_time = u128::from(rate).saturating_mul(delay_max.as_micros()) / 1_000_000;
        let kept = if delay < delay_max / 2 { totals.window_bytes } else { 0 };
        // A peer may have got a value from another replica, so one answer proves little.
        let grown = totals.window_bytes.max(WINDOW_BYTES_MIN).saturating_mul(2);
        totals.window_bytes = u64::try_from(in_time).unwrap_or(u64::MAX).min(grown).max(kept);
    }

    /// Records that the peer has a frame's values, from any source. That counts as an answer only if
    /// no earlier frame awaits one.
    pub(crate) fn on_unneeded(&self, position: Position, delay_max: Duration, now: Time) {
        let mut totals = self.lock();
        if totals.awaited_bytes(position.sent_bytes) <= position.frame_bytes {
            drop(totals);
            self.on_answered(position, delay_max, now);
        } else if totals.unneeded.len() < UNNEEDED_FRAMES_MAX {
            totals.unneeded.insert(position.sent_bytes, position.frame_bytes);
        }
    }

    /// Returns whether a frame is probably still waiting behind those of other groups.
    pub(crate) fn is_queued(&self, position: Position, now: Time) -> bool {
        let totals = self.lock();
        let ahead = position.sent_bytes.saturating_sub(totals.arrived_bytes);
        let rate = totals.measured.map_or(FIRST_BYTES_PER_SECOND, |(_, rate)| rate);
        let patience = Duration::from_micros(ahead.saturating_mul(2_000_000) / rate);
        now.since(totals.progress_at) < patience.min(SILENCE_MAX)
    }

    /// A busy group learns first that its own frame has arrived, and would take all the room. So a
    /// caller with precedence that finds none reserves the next.
    pub(crate) fn room(&self, has_precedence: bool, now: Time) -> LinkRoom {
        let mut totals = self.lock();
        let in_transit = totals.in_transit(now);
        let (delay, bytes_per_second) =
            totals.measured.unwrap_or((Duration::ZERO, FIRST_BYTES_PER_SECOND));

        let bytes = totals.window_bytes.max(WINDOW_BYTES_MIN).saturating_sub(in_transit);
        if has_precedence {
            totals.reserved_until =
                if bytes == 0 { now.after(RESERVATION + delay / 8) } else { now };
        }

        LinkRoom {
            bytes: if now < totals.reserved_until { 0 } else { bytes },
            delay: if in_transit == 0 { Duration::ZERO } else { delay },
            bytes_per_second,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 100_000;
    const DELAY_MAX: Duration = Duration::from_millis(600);

    fn at(millis: u64) -> Time {
        Time::ZERO.after(Duration::from_millis(millis))
    }

    fn is_full(link: &LinkLoad, millis: u64) -> bool {
        link.room(false, at(millis)).bytes == 0
    }

    /// **F9** The groups of a host measure their frames of 16 KiB or more together, for each other
    /// host. F8 withholds a copy while the first may be waiting behind other groups' frames. A group
    /// holds its own large commands back while the links that they need carry more than they have been
    /// seen to deliver in an eighth of the request timeout, beyond the time for a round trip and two
    /// writes. The limit starts at 64 KiB. A group that has sent nothing for a second gets the next room.
    /// A peer may get a value elsewhere, so only its vote on a first Accept, or its reply to a command,
    /// shows that earlier frames have arrived.
    #[test]
    fn slow_link_is_full_until_its_queue_is_short() {
        let link = LinkLoad::default();
        let positions: Vec<_> = (0..10).map(|_| link.on_sent(BYTES, at(0))).collect();
        assert!(is_full(&link, 0), "nothing is known of the link yet");

        link.on_answered(positions[2], DELAY_MAX, at(600));
        assert!(is_full(&link, 600));
        assert!(link.is_queued(positions[9], at(2000)));
        assert!(!link.is_queued(positions[1], at(600)), "a later frame has arrived");

        link.on_answered(positions[7], DELAY_MAX, at(1600));
        assert!(!is_full(&link, 1600));
    }

    #[test]
    fn frames_without_an_answer_do_not_fill_a_fast_link() {
        let link = LinkLoad::default();
        for millis in 0..10 {
            let answered = link.on_sent(BYTES, at(millis));
            link.on_answered(answered, DELAY_MAX, at(millis + 1));
        }
        let unanswered = link.on_sent(50 * BYTES, at(10));

        assert!(!is_full(&link, 3000));
        assert!(!link.is_queued(unanswered, at(500)));
    }

    #[test]
    fn unneeded_frames_leave_the_link_in_any_order() {
        for order in [[0, 1, 2], [1, 0, 2], [2, 1, 0]] {
            let link = LinkLoad::default();
            let positions = [0; 3].map(|millis| link.on_sent(BYTES, at(millis)));
            for index in order {
                link.on_unneeded(positions[index], DELAY_MAX, at(1));
            }

            let room = link.room(false, at(1));
            assert_eq!(room.delay, Duration::ZERO, "{order:?}");
            assert!(room.bytes > WINDOW_BYTES_MIN, "{order:?}");
        }
    }

    #[test]
    fn unneeded_frames_are_limited() {
        let link = LinkLoad::default();
        link.on_sent(BYTES, at(0));
        for _ in 0..=UNNEEDED_FRAMES_MAX {
            link.on_unneeded(link.on_sent(BYTES, at(0)), DELAY_MAX, at(0));
        }
        assert_eq!(link.lock().in_transit(at(0)), 2 * BYTES as u64);
    }

    #[test]
    fn group_with_precedence_gets_the_next_room() {
        let link = LinkLoad::default();
        let busy = link.on_sent(BYTES, at(0));
        assert_eq!(link.room(true, at(100)).bytes, 0);

        link.on_answered(busy, DELAY_MAX, at(200));
        assert!(is_full(&link, 200), "the busy group waits");
        assert!(link.room(true, at(210)).bytes > 0);
        assert!(!is_full(&link, 210));
    }

    #[test]
    fn silent_link_stops_holding_frames_back() {
        let link = LinkLoad::default();
        let positions: Vec<_> = (0..100).map(|_| link.on_sent(BYTES, at(0))).collect();
        link.on_answered(positions[0], DELAY_MAX, at(1000));

        assert!(is_full(&link, 4999) && link.is_queued(positions[99], at(4999)));
        assert!(!is_full(&link, 5000) && !link.is_queued(positions[99], at(5000)));
    }
}
