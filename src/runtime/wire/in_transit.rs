//! Withholds a second copy of large values while the first is probably still on its way. Rule F8.
//!
//! The replica repeats an unanswered `Accept` or `Fetch` on a timer. On a narrow link each copy would
//! delay the next answer, and so cause more copies.
//!
//! # Invariants
//!
//! - Only a frame that repeats a slot is withheld, and for at most [`SILENCE_MAX`] without progress.

use core::ops::RangeInclusive;
use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::{Slot, Time};
use paxos_core::message::{Prepare, Promise};

use crate::runtime::wire::link_load::{FIRST_BYTES_PER_SECOND, LinkLoad, Position, SILENCE_MAX};
use crate::runtime::wire::promise_pages::PromisePages;

/// A smaller frame is cheap to repeat.
pub(crate) const LARGE_BYTES: usize = 16 << 10;
pub(crate) const PATIENCE_MIN: Duration = Duration::from_millis(50);
/// Further frames are not remembered, and so may be repeated.
const FRAMES_MAX: usize = 1024;

#[derive(Debug)]
struct Sent {
    slots: RangeInclusive<Slot>,
    bytes: usize,
    position: Option<Position>,
    /// Whether it is an `Accept` that repeats no earlier frame, so that a vote proves its arrival.
    is_first_accept: bool,
}

/// The part of the protocol that a frame or its answer belongs to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Exchange {
    /// An `Accept`, or a vote.
    Voting,
    /// A `Fetched`, or a report of the committed prefix.
    Learning,
}

/// A large frame of the node's own, which the peer answers by its number.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Numbered {
    Forward(u64),
    Question(u64),
}

/// Returns the time that a frame takes over the narrowest link that the defaults allow for.
pub(crate) fn slowest_transfer(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 * 1_000_000 / FIRST_BYTES_PER_SECOND)
}

/// The large frames that one link has taken, and that the peer has not answered.
#[derive(Debug, Default)]
pub(crate) struct InTransit {
    frames: VecDeque<Sent>,
    /// When the first of them was sent or repeated, or the one before it was answered.
    since: Time,
    /// The copies since the last answer.
    repeats: u32,
    bytes_per_second: Option<u64>,
    /// The highest slot of any recorded frame.
    highest: Slot,
    /// The link's load, if other groups share it.
    pub(crate) load: Option<LinkLoad>,
    /// The numbered frames that the peer has not answered.
    numbered: VecDeque<(Numbered, Position)>,
    pub(crate) promises: PromisePages,
}

impl InTransit {
    pub(crate) fn new(load: Option<LinkLoad>) -> Self {
        Self { load, ..Self::default() }
    }

    /// Returns whether to send a large frame with the values of `slots`, and records it if so.
    pub(crate) fn admit(
        &mut self,
        exchange: Exchange,
        slots: RangeInclusive<Slot>,
        bytes: usize,
        now: Time,
    ) -> bool {
        if self.frames.is_empty() {
            self.since = now;
        }
        let Some(first) = self.frames.iter().find(|sent| sent.slots.contains(slots.start())) else {
            let position = self.load.as_ref().map(|load| load.on_sent(bytes, now));
            let is_first_accept = exchange == Exchange::Voting && *slots.start() > self.highest;
            self.highest = self.highest.max(*slots.end());
            self.frames.truncate(FRAMES_MAX - 1);
            self.frames.push_back(Sent { slots, bytes, position, is_first_accept });
            return true;
        };

        let place = self.load.as_ref().zip(first.position);
        let is_overdue = now.since(self.since) >= self.patience()
            && !place.is_some_and(|(load, position)| load.is_queued(position, now));
        if is_overdue {
            self.since = now;
            self.repeats += 1;
        }
        is_overdue
    }

    /// Returns twice the time that the first frame should take, doubled again for each copy.
    fn patience(&self) -> Duration {
        let bytes = self.frames.front().map_or(0, |sent| sent.bytes as u64);
        let rate = self.bytes_per_second.unwrap_or(FIRST_BYTES_PER_SECOND);
        let expected = Duration::from_micros(bytes * 1_000_000 / rate.max(1));
        (expected.max(PATIENCE_MIN) * (2 << self.repeats.min(8))).min(SILENCE_MAX)
    }

    /// Counts a numbered frame toward the load of a shared link.
    pub(crate) fn on_sent(&mut self, frame: Numbered, bytes: usize, now: Time) {
        let Some(load) = &self.load else { return };
        if self.numbered.len() == FRAMES_MAX {
            self.numbered.pop_front();
        }
        self.numbered.push_back((frame, load.on_sent(bytes, now)));
    }

    pub(crate) fn on_answered(&mut self, frame: Numbered, delay_max: Duration, now: Time) {
        let Some(index) = self.numbered.iter().position(|(sent, _)| *sent == frame) else { return };
        if let Some(load) = &self.load {
            load.on_answered(self.numbered[index].1, delay_max, now);
        }
        self.numbered.drain(..=index);
    }

    /// Returns whether to send a large promise page, and records it if so.
    pub(crate) fn admit_page(&mut self, promise: &Promise, bytes: usize, now: Time) -> bool {
        self.promises.admit_page(promise, bytes, self.load.as_ref(), now)
    }

    /// Records a request for a promise page, which may answer the one before it.
    pub(crate) fn on_request(&mut self, prepare: Prepare, delay_max: Duration, now: Time) {
        let positions = self.promises.on_request(prepare, now);
        if let Some((load, first)) = self.load.as_ref().zip(positions.first()) {
            load.on_answered(*first, delay_max, now);
        }
        self.on_unneeded(positions, delay_max, now);
    }

    pub(crate) fn forget_promises(&mut self, delay_max: Duration, now: Time) {
        let positions = self.promises.forget();
        self.on_unneeded(positions, delay_max, now);
    }

    fn on_unneeded(&self, positions: Vec<Position>, delay_max: Duration, now: Time) {
        let Some(load) = &self.load else { return };
        for position in positions {
            load.on_unneeded(position, delay_max, now);
        }
    }

    /// Forgets frames that may have been discarded before they reached the link.
    pub(crate) fn forget_through(&mut self, slot: Slot) {
        self.frames.retain(|sent| *sent.slots.end() > slot);
    }

    pub(crate) fn has_frames(&self) -> bool {
        !self.frames.is_empty()
    }

    /// Records that the peer has voted in `slot` or has committed it. It then needs no earlier
    /// frame, although one may still be on its way.
    pub(crate) fn on_reached(
        &mut self,
        exchange: Exchange,
        slot: Slot,
        delay_max: Duration,
        now: Time,
    ) {
        let mut bytes = 0;
        let mut newest = None;
        let mut unneeded = Vec::new();
        self.frames.retain(|sent| {
            let is_answered = *sent.slots.start() <= slot;
            if is_answered {
                bytes += sent.bytes;
                // A peer that has only the first of its slots got that from an earlier frame.
                let position = sent.position.filter(|_| *sent.slots.end() <= slot);
                if sent.is_first_accept && exchange == Exchange::Voting {
                    newest = position.or(newest);
                } else {
                    unneeded.extend(position);
                }
            }
            !is_answered
        });
        if bytes == 0 {
            return;
        }

        if let Some((load, position)) = self.load.as_ref().zip(newest) {
            load.on_answered(position, delay_max, now);
        }
        self.on_unneeded(unneeded, delay_max, now);

        // Answers often arrive together, so the rate at most doubles with each.
        let micros = now.since(self.since).as_micros().max(1);
        let rate = u64::try_from(bytes as u128 * 1_000_000 / micros).unwrap_or(u64::MAX);
        let rate_max = self.bytes_per_second.map_or(u64::MAX, |earlier| earlier.saturating_mul(2));
        self.bytes_per_second = Some(rate.min(rate_max));
        self.since = now;
        self.repeats = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::Exchange::{Learning, Voting};
    use super::*;

    const BYTES: usize = 500_000;

    fn at(millis: u64) -> Time {
        Time::ZERO.after(Duration::from_millis(millis))
    }

    fn admits(link: &mut InTransit, slot: u64, millis: u64) -> bool {
        link.admit(Voting, Slot::new(slot)..=Slot::new(slot), BYTES, at(millis))
    }

    /// Returns the times at which a copy passes, if one is offered every 100 ms.
    fn copies(link: &mut InTransit, slot: u64, millis: core::ops::Range<u64>) -> Vec<u64> {
        millis.step_by(100).filter(|millis| admits(link, slot, *millis)).collect()
    }

    /// **F8** A node withholds an Accept or Fetched of 16 KiB or more if the link has already taken
    /// its first slot, and the peer has neither voted in nor committed that slot or a later one. It
    /// lets a copy pass after twice the time that the oldest such frame should take. That wait
    /// doubles with each copy, up to 4 s.
    #[test]
    fn copies_back_off_but_never_end() {
        let mut link = InTransit::default();
        assert_eq!(copies(&mut link, 1, 0..13_000), [0, 1600, 4800, 8800, 12_800]);
    }

    #[test]
    fn only_a_vote_for_a_first_accept_accounts_for_other_groups_frames() {
        for (frame, slot, answer, has_arrived) in [
            (Voting, 2, Voting, true),
            (Voting, 1, Voting, false),
            (Voting, 2, Learning, false),
            (Learning, 2, Voting, false),
            (Learning, 2, Learning, false),
        ] {
            let load = LinkLoad::default();
            let mut link = InTransit::new(Some(load.clone()));
            assert!(admits(&mut link, 1, 0));
            link.on_reached(Voting, Slot::new(1), SILENCE_MAX, at(800));

            let other_group = load.on_sent(BYTES, at(800));
            let slot = Slot::new(slot);
            assert!(link.admit(frame, slot..=slot, BYTES, at(800)));
            link.on_reached(answer, slot, SILENCE_MAX, at(810));

            let case = (frame, slot, answer);
            assert_eq!(load.is_queued(other_group, at(810)), !has_arrived, "{case:?}");
            assert_eq!(load.room(false, at(810)).bytes > 0, has_arrived, "{case:?}");
        }
    }

    #[test]
    fn fast_link_repeats_soon() {
        let mut link = InTransit::default();
        assert!(admits(&mut link, 1, 0));
        link.on_reached(Voting, Slot::new(1), Duration::MAX, at(5));
        assert_eq!(copies(&mut link, 2, 100..500), [100, 200, 400]);
    }

    #[test]
    fn new_slots_pass_and_so_does_one_that_the_peer_has_skipped() {
        let mut link = InTransit::default();
        assert!(admits(&mut link, 1, 0) && admits(&mut link, 2, 0));
        assert!(!admits(&mut link, 1, 10));

        link.on_reached(Voting, Slot::new(2), Duration::MAX, at(900));
        assert!(admits(&mut link, 1, 900));
    }
}
