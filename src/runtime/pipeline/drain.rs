//! Limits a node's commands to what the cluster completes in time. See rules F6 and F7 in protocol.md.
//!
//! A command in flight can only end or time out, and uses the links and disks either way. One in the
//! queue can still be refused for free. So the excess waits in the queue, or is not admitted.
//!
//! # Invariants
//!
//! - A node with nothing in flight sends a command, whatever its size. So does one that has sent
//!   none for [`LOST_AFTER`]. On a host, it may first wait for its turn in a shared link.
//! - A command that has timed out stays in flight until its slot, or a later batch's, is applied.
//! - A command is refused only while the drain rate has been measured under a full load, twice in a
//!   row, without growing.

use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::{Slot, Time};

use crate::runtime::pipeline::delay_limit::{Bounds, DelayLimit, Drained};
use crate::runtime::wire::link_load::LinkRoom;

const BYTES: Bounds = Bounds { first: 256 << 10, min: 1 << 10 };
/// The batches in flight may be lost if they have held the others back for this long.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// A measured rate holds for this many times the limit on the delay.
const LIFETIME_DELAYS: u32 = 4;
/// A forwarded command passes two links, and their delays vary. It is given this many times the last.
const LINK_DELAYS: u32 = 3;
/// A group that has sent nothing for this long gets the next room in a shared link.
const PRECEDENCE_AFTER: Duration = Duration::from_secs(1);
const LINK_PAUSE_MIN: Duration = Duration::from_millis(5);
/// An overload is reported for this long after the last refusal.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// A probe that ran under a full load.
#[derive(Clone, Copy, Debug)]
struct Saturation {
    bytes_per_second: u64,
    ended: Time,
    /// Whether the probe before it found about the same rate, or a higher one.
    is_confirmed: bool,
}

/// A batch in flight.
#[derive(Clone, Copy, Debug)]
struct Batch {
    /// The number of its first request.
    first: u64,
    /// The total of the bytes sent, before it and with it.
    bytes_before: u64,
    bytes_through: u64,
    /// The earliest deadline of its commands.
    deadline: Time,
    /// The number of the frame that forwarded it.
    frame: Option<u64>,
    slot: Option<Slot>,
}

#[derive(Debug)]
pub(crate) struct Drain {
    limit: DelayLimit,
    batches: VecDeque<Batch>,
    /// The total of the bytes sent, and the earliest deadline, since before the next batch.
    next_batch: Option<(u64, Time)>,
    sent_at: Time,
    sent_bytes: u64,
    /// The total of the bytes whose callers have had their outcome, which may be a timeout.
    answered_bytes: u64,
    applied: Slot,
    completed_bytes: u64,
    /// Whether a command has been held back or refused since the last probe ended.
    was_limited: bool,
    saturation: Option<Saturation>,
    /// The time of the last refusal, and the rate that caused it.
    refusal: Option<(Time, u64)>,
    /// The room in the links that other groups share, while batches are being made. Rule F9.
    pub(crate) link: Option<LinkRoom>,
    /// When to look at those links again, if they had no room.
    link_retry_at: Time,
}

impl Drain {
    /// Nothing is limited until [`Drain::set_timeout`].
    pub(crate) fn new() -> Self {
        Self {
            limit: DelayLimit::new(Duration::MAX, BYTES),
            batches: VecDeque::new(),
            next_batch: None,
            sent_at: Time::ZERO,
            sent_bytes: 0,
            answered_bytes: 0,
            applied: Slot::ZERO,
            completed_bytes: 0,
            was_limited: false,
            saturation: None,
            refusal: None,
            link: None,
            link_retry_at: Time::ZERO,
        }
    }

    /// Lets commands be in flight for half of the request timeout, or for twice the `latency` of a
    /// small one, which no limit would shorten.
    pub(crate) fn set_timeout(&mut self, request_timeout: Duration, latency: Duration) {
        self.limit.delay_max = (request_timeout / 2).max(latency * 2);
    }

    /// Ends a round of batches. Nothing tells a group when the others have made room, so it polls.
    #[inline]
    pub(crate) fn leave_link(&mut self, now: Time) {
        if let Some(link) = self.link.take().filter(|link| link.bytes == 0) {
            self.link_retry_at = now.after((link.delay / 8).max(LINK_PAUSE_MIN));
        }
    }

    pub(crate) fn has_precedence(&self, now: Time) -> bool {
        now.since(self.sent_at) >= PRECEDENCE_AFTER
    }

    pub(crate) fn link_retry_at(&self) -> Time {
        self.link_retry_at
    }

    fn in_flight(&self) -> usize {
        (self.sent_bytes - self.completed_bytes) as usize
    }

    /// Returns whether another command may be sent.
    #[inline]
    pub(crate) fn has_room(&mut self, now: Time) -> bool {
        let has_room = self.in_flight() < self.limit.permits()
            || self.limit.delay_max == Duration::MAX
            || self.next_batch.is_none() && now.since(self.sent_at) >= LOST_AFTER;
        self.was_limited |= !has_room;
        has_room && self.link.is_none_or(|link| link.bytes > 0)
    }

    /// Adds a command to the next batch.
    #[inline]
    pub(crate) fn on_sent(&mut self, bytes: usize, deadline: Time) {
        let (_, earliest) = self.next_batch.get_or_insert((self.sent_bytes, deadline));
        *earliest = deadline.min(*earliest);
        self.sent_bytes += bytes as u64;
        if let Some(link) = &mut self.link {
            link.bytes = link.bytes.saturating_sub(bytes as u64);
        }
    }

    /// Ends the batch whose first request has the number `first`, and starts a probe with it unless
    /// one is running.
    pub(crate) fn on_batch(&mut self, first: u64, now: Time) {
        let Some((bytes_before, deadline)) = self.next_batch.take() else { return };
        let bytes_through = self.sent_bytes;
        self.batches.push_back(Batch {
            first,
            bytes_before,
            bytes_through,
            deadline,
            frame: None,
            slot: None,
        });
        self.sent_at = now;
        self.limit.on_admitted(self.in_flight(), now);
    }

    /// Records the slot in which a batch was proposed.
    pub(crate) fn on_proposed(&mut self, first: u64, slot: Slot) {
        if let Some(batch) = self.batches.iter_mut().rfind(|batch| batch.first == first) {
            batch.slot = Some(slot);
        }
    }

    pub(crate) fn on_forwarded(&mut self, first: u64, frame: u64) {
        if let Some(batch) = self.batches.iter_mut().rfind(|batch| batch.first == first) {
            batch.frame = Some(frame);
        }
    }

    /// Records the slot in which the leader proposed a forwarded frame, even if that has timed out.
    pub(crate) fn on_taken(&mut self, frame: u64, slot: Slot) {
        if let Some(batch) = self.batches.iter_mut().rfind(|batch| batch.frame == Some(frame)) {
            batch.slot = Some(slot);
        }
    }

    /// Forgets a batch that was certainly not proposed.
    pub(crate) fn on_rejected(&mut self, first: u64) {
        self.batches.retain(|batch| batch.first != first);
    }

    /// Stops waiting for the slots of an earlier leader, which may stay empty.
    pub(crate) fn on_leader_change(&mut self) {
        self.batches.clear();
    }

    pub(crate) fn on_applied(&mut self, applied: Slot) {
        self.applied = applied;
    }

    /// Records the total of the bytes whose callers have had their outcome.
    pub(crate) fn on_answered(&mut self, total_bytes: u64, now: Time) {
        self.answered_bytes = total_bytes;
        let completed_bytes = self.take_completed(now).max(self.completed_bytes);
        let bytes =
            completed_bytes - core::mem::replace(&mut self.completed_bytes, completed_bytes);
        if bytes == 0 {
            return;
        }

        // Requests that failed before they were numbered were never counted as sent.
        self.sent_bytes = self.sent_bytes.max(completed_bytes);
        self.limit.shorten_late_probe(now);
        if let Some(drained) = self.limit.on_answered(bytes as usize, self.in_flight(), || now) {
            self.on_probe(drained, now);
        }
    }

    /// Removes the batches that have ended, and returns the total of the bytes no longer in flight.
    fn take_completed(&mut self, now: Time) -> u64 {
        while let Some(batch) = self.batches.front() {
            let is_applied = |batch: &Batch| batch.slot.is_some_and(|slot| slot <= self.applied);
            if batch.deadline <= now && !self.batches.iter().any(is_applied) {
                return batch.bytes_before.min(self.answered_bytes);
            }
            if batch.deadline > now && batch.bytes_through > self.answered_bytes {
                break;
            }
            self.batches.pop_front();
        }
        self.answered_bytes
    }

    fn on_probe(&mut self, Drained { permits, delay }: Drained, now: Time) {
        let was_limited = core::mem::take(&mut self.was_limited);
        let is_saturated = was_limited && delay >= self.limit.delay_max / 4;
        let earlier = self.saturation.take().filter(|earlier| self.is_recent(earlier, now));
        if !is_saturated {
            return;
        }

        let bytes_per_second = (permits as u128 * 1_000_000_000 / delay.as_nanos().max(1)) as u64;
        let is_confirmed =
            earlier.is_some_and(|earlier| bytes_per_second / 3 <= earlier.bytes_per_second / 2);
        self.saturation = Some(Saturation { bytes_per_second, ended: now, is_confirmed });
    }

    fn is_recent(&self, saturation: &Saturation, now: Time) -> bool {
        now.since(saturation.ended) <= self.limit.delay_max.saturating_mul(LIFETIME_DELAYS)
    }

    /// Returns whether the last probe ran under a full load.
    #[inline]
    pub(crate) fn is_saturated(&self) -> bool {
        self.saturation.is_some()
    }

    /// Returns whether a command cannot be expected to finish by its `deadline`, if it and those
    /// that are queued before it have `bytes`. The caller then refuses it.
    #[inline]
    pub(crate) fn is_too_late(&mut self, bytes: usize, deadline: Time, now: Time) -> bool {
        if let Some(link) = self.link
            && link.delay > self.limit.delay_max / 8
            && deadline.since(now) < (link.delay * LINK_DELAYS).min(self.limit.delay_max)
        {
            self.refusal = Some((now, link.bytes_per_second));
            return true;
        }

        let Some(saturation) = self.saturation else { return false };
        if !saturation.is_confirmed || !self.is_recent(&saturation, now) || self.in_flight() == 0 {
            return false;
        }

        // The rate varies, so a fifth of the time is kept in reserve.
        let nanos = deadline.since(now).as_nanos() / 5 * 4;
        let in_time = nanos * u128::from(saturation.bytes_per_second) / 1_000_000_000;
        let is_too_late = (self.in_flight() + bytes) as u128 > in_time;
        if is_too_late {
            self.was_limited = true;
            self.refusal = Some((now, saturation.bytes_per_second));
        }
        is_too_late
    }

    /// Returns the drain rate in bytes per second, if commands have recently been refused for it.
    pub(crate) fn overload(&self, now: Time) -> Option<u64> {
        self.refusal.filter(|(at, _)| now.since(*at) <= REPORTED_FOR).map(|(_, rate)| rate)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const TICK: Duration = Duration::from_millis(10);

    #[derive(Debug, Default)]
    struct Counts {
        acknowledged: usize,
        refused: usize,
        timed_out: usize,
    }

    /// Offers one command of `bytes` per tick for a minute, to a cluster that completes
    /// `bytes_per_tick`. Counts the second half.
    fn offer(bytes: usize, bytes_per_tick: usize) -> Counts {
        let mut drain = Drain::new();
        drain.set_timeout(TIMEOUT, Duration::ZERO);
        let mut queued = VecDeque::new();
        // The deadline of the command in each slot.
        let mut log: Vec<Time> = Vec::new();
        let mut applied = 0;
        let mut progress = 0;
        let mut counts = Counts::default();

        for tick in 0..6000 {
            let now = Time::ZERO.after(TICK * tick);
            if tick == 3000 {
                counts = Counts::default();
            }

            progress = if applied == log.len() { 0 } else { progress + bytes_per_tick };
            while progress >= bytes && applied < log.len() {
                counts.acknowledged += usize::from(now <= log[applied]);
                counts.timed_out += usize::from(now > log[applied]);
                progress -= bytes;
                applied += 1;
            }
            let answered = applied.max(log.partition_point(|deadline| *deadline <= now));
            drain.on_applied(Slot::new(applied as u64));
            drain.on_answered((answered * bytes) as u64, now);

            if drain.is_too_late((queued.len() + 1) * bytes, now.after(TIMEOUT), now) {
                counts.refused += 1;
            } else {
                queued.push_back(now.after(TIMEOUT));
            }

            while !queued.is_empty() && drain.has_room(now) {
                let deadline = queued.pop_front().expect("the queue is not empty");
                if deadline > now && !drain.is_too_late(bytes, deadline, now) {
                    log.push(deadline);
                    drain.on_sent(bytes, deadline);
                    drain.on_batch(log.len() as u64, now);
                    drain.on_proposed(log.len() as u64, Slot::new(log.len() as u64));
                }
            }
        }
        counts
    }

    /// **F6** A node proposes or forwards a command only while its bytes in flight are fewer than
    /// it has seen complete within half of the request timeout. The limit starts at 256 KiB. A
    /// command that has timed out stays in flight until its slot, or a later one of this node, is
    /// applied. A node with nothing in flight, or that has sent nothing for 5 s, may send one
    /// batch.
    #[test]
    fn batch_that_has_timed_out_holds_others_back_until_it_ends_or_may_be_lost() {
        let deadline = Time::ZERO.after(TICK);
        let has_room_after = |event: fn(&mut Drain), now: Time| {
            let mut drain = Drain::new();
            drain.set_timeout(Duration::MAX, Duration::ZERO);
            drain.on_sent(BYTES.first, deadline);
            drain.on_batch(1, Time::ZERO);
            drain.on_forwarded(1, 7);
            drain.on_applied(Slot::new(3));

            event(&mut drain);
            drain.on_answered(BYTES.first as u64, deadline);
            drain.has_room(now)
        };

        assert!(!has_room_after(|_| (), deadline));
        assert!(!has_room_after(|drain| drain.on_taken(7, Slot::new(4)), deadline));
        assert!(has_room_after(|drain| drain.on_taken(7, Slot::new(3)), deadline));
        assert!(has_room_after(|drain| drain.on_rejected(1), deadline));
        assert!(has_room_after(|_| (), Time::ZERO.after(LOST_AFTER)));
    }

    /// **F7** A node refuses a command as `Busy`, on arrival or when its turn comes, if at the
    /// measured rate it could not finish in four fifths of its remaining time. The rate counts only
    /// after two measurements under a full load, of which the second is at most half as high again.
    /// A command whose deadline has passed is never proposed from the queue.
    #[test]
    fn overload_is_refused_and_the_rest_is_acknowledged() {
        for (bytes, bytes_per_tick) in
            [(500_000, 60_000), (500_000, 6000), (100, 30), (20_000, 200)]
        {
            let counts = offer(bytes, bytes_per_tick);
            let capacity = 3000 * bytes_per_tick / bytes;
            assert!(counts.acknowledged >= capacity * 9 / 10, "{bytes} bytes: {counts:?}");
            assert!(counts.refused >= (3000 - capacity) * 9 / 10, "{bytes} bytes: {counts:?}");
            assert!(counts.timed_out <= capacity / 10, "{bytes} bytes: {counts:?}");
        }
    }

    #[test]
    fn load_within_the_capacity_is_not_refused() {
        let counts = offer(500_000, 600_000);
        assert_eq!((counts.acknowledged, counts.refused), (3000, 0));
    }
}
