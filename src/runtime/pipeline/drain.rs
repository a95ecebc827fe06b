//! Limits a node's commands to what the cluster completes in time. See rules F6 and F7 in protocol.md.
//!
//! A command in flight can only end or time out, and uses the links and disks either way. One in the
//! queue can still be refused for free. So the excess waits in the queue, or is not admitted. Bytes
//! stand for the load on the links and disks, and the number of commands for that on the state machine.
//!
//! # Invariants
//!
//! - A node with nothing in flight sends a command, whatever its size. So does one whose last batch
//!   is not committed after [`LOST_AFTER`]. On a host, it may first wait for its turn in a shared link.
//! - A command that has timed out stays in flight until its slot, or a later batch's, is applied.
//! - Bytes are refused early only at a rate that has been measured twice under a full load.

use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::{Slot, Time};

use crate::runtime::pipeline::command_window::{CommandWindow, Round};
use crate::runtime::pipeline::delay_limit::{Bounds, DelayLimit, Drained};
use crate::runtime::pipeline::variants::{self, Counts, Variant};
use crate::runtime::wire::link_load::LinkRoom;
use crate::types::metrics::apply_time::OwnWork;

const BYTES: Bounds = Bounds { first: 256 << 10, min: 1 << 10 };
/// The batches in flight may be lost if they have held the others back for this long.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// The same for batches with few bytes, beside which another costs the links little.
const SMALL_LOST_AFTER: Duration = Duration::from_secs(1);
/// A measured rate holds for this many times the limit on the delay.
const LIFETIME_DELAYS: u32 = 4;
/// A forwarded command passes two links, and their delays vary. It is given this many times the last.
const LINK_DELAYS: u32 = 3;
/// A group that has sent nothing for this long gets the next room in a shared link.
const PRECEDENCE_AFTER: Duration = Duration::from_secs(1);
const LINK_PAUSE_MIN: Duration = Duration::from_millis(5);
/// An overload is reported for this long after the last refusal.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The size of some requests.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Amount {
    pub(crate) bytes: u64,
    /// The commands for the state machine. The library's own entries have none.
    pub(crate) commands: u64,
}

impl Amount {
    fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, commands: self.commands + other.commands }
    }

    fn minus(self, other: Self) -> Self {
        Self { bytes: self.bytes - other.bytes, commands: self.commands - other.commands }
    }
}

/// A probe that ran under a full load.
#[derive(Clone, Copy, Debug)]
struct Saturation {
    bytes_per_second: u64,
    ended: Time,
    /// Whether the probe before it found about the same rate, or a higher one.
    is_confirmed: bool,
}

/// Why commands are refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Overload {
    /// The rate at which they complete.
    pub(crate) bytes_per_second: u64,
    /// Whether they wait for the state machine.
    pub(crate) is_work: bool,
}

/// A batch in flight.
#[derive(Clone, Copy, Debug)]
struct Batch {
    /// The number of its first request.
    first: u64,
    /// The total sent, before it and with it.
    before: Amount,
    through: Amount,
    /// What was in flight with it, when it was sent.
    in_flight: Amount,
    /// Its own commands.
    counts: Counts,
    round: Round,
    /// The earliest deadline of its commands.
    deadline: Time,
    /// The number of the frame that forwarded it.
    frame: Option<u64>,
    slot: Option<Slot>,
}

impl Batch {
    fn is_within(&self, last: Slot) -> bool {
        self.slot.is_some_and(|slot| slot <= last)
    }
}

#[derive(Debug)]
pub(crate) struct Drain {
    limit: DelayLimit,
    window: CommandWindow,
    batches: VecDeque<Batch>,
    /// The total sent, and the earliest deadline, since before the next batch.
    next_batch: Option<(Amount, Time)>,
    /// The commands of the next batch, and all that are in flight with them.
    next_counts: Counts,
    counts: Counts,
    sent_at: Time,
    sent: Amount,
    /// The total of the bytes whose callers have had their outcome, which may be a timeout.
    answered_bytes: u64,
    committed: Slot,
    applied: Slot,
    completed: Amount,
    /// Since when the next batch has waited for the other replicas' state machines.
    paused_at: Option<Time>,
    /// The bytes that were in flight with the last batch that was applied.
    round_bytes: u64,
    /// Whether a command has been held back or refused for its bytes since the last probe ended.
    was_limited: bool,
    saturation: Option<Saturation>,
    /// The time of the last refusal, and its cause.
    refusal: Option<(Time, Overload)>,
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
            window: CommandWindow::default(),
            batches: VecDeque::new(),
            next_batch: None,
            next_counts: Counts::default(),
            counts: Counts::default(),
            sent_at: Time::ZERO,
            sent: Amount::default(),
            answered_bytes: 0,
            committed: Slot::ZERO,
            applied: Slot::ZERO,
            completed: Amount::default(),
            paused_at: None,
            round_bytes: 0,
            was_limited: false,
            saturation: None,
            refusal: None,
            link: None,
            link_retry_at: Time::ZERO,
        }
    }

    /// Lets bytes be in flight for half of the request timeout, or for twice the `latency` of a
    /// small command, which no limit would shorten.
    pub(crate) fn set_timeout(&mut self, request_timeout: Duration, latency: Duration) {
        self.limit.delay_max = (request_timeout / 2).max(latency * 2);
        self.window.set_timeout(request_timeout, latency / 2);
    }

    /// Says whether the library applies the commands one by one, as those of an `App` or of tables.
    pub(crate) fn set_applies_singly(&mut self, applies_singly: bool) {
        self.window.batch_cost.is_free = applies_singly;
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

    fn in_flight(&self) -> Amount {
        self.sent.minus(self.completed)
    }

    /// Returns whether a request with this many `commands`, the first of this `variant`, may be sent.
    #[inline]
    pub(super) fn has_room(
        &mut self,
        commands: u64,
        variant: Variant,
        deadline: Time,
        now: Time,
    ) -> bool {
        let bytes_fit = self.in_flight().bytes < self.limit.permits() as u64;
        let commands_fit = commands == 0 || self.command_fits(variant, deadline, now);

        let has_room = bytes_fit && commands_fit
            || self.limit.delay_max == Duration::MAX
            || self.may_be_lost(if bytes_fit { SMALL_LOST_AFTER } else { LOST_AFTER }, now);
        if !has_room && bytes_fit {
            self.window.held_at = Some(now);
        }
        self.was_limited |= !has_room && !bytes_fit;
        has_room && self.link.is_none_or(|link| link.bytes > 0)
    }

    #[inline]
    fn command_fits(&self, variant: Variant, deadline: Time, now: Time) -> bool {
        let (before, earliest) = match self.next_batch {
            Some(batch) => batch,
            None if self.window.has_room_for_batch(self.open_batches().count() as u64) => {
                (self.sent, deadline)
            }
            None => return false,
        };
        let in_batch = self.sent.minus(before).commands;
        let time_left = deadline.min(earliest).nanos().saturating_sub(now.nanos());
        self.window.has_room_for(variant, &self.counts)
            && self.window.has_time(self.in_flight().commands, in_batch, time_left)
    }

    /// Returns the batches whose commands are in flight, the newest first.
    fn open_batches(&self) -> impl Iterator<Item = &Batch> {
        let is_open = |batch: &&Batch| batch.through.commands > self.completed.commands;
        self.batches.iter().rev().take_while(is_open)
    }

    /// A committed batch is only waiting for the state machine, and another would wait behind it.
    fn may_be_lost(&self, after: Duration, now: Time) -> bool {
        self.next_batch.is_none()
            && now.since(self.sent_at) >= after
            && !self.batches.back().is_some_and(|batch| batch.is_within(self.committed))
    }

    /// Adds a request to the next batch.
    #[inline]
    pub(super) fn on_sent(&mut self, amount: Amount, variant: Variant, deadline: Time) {
        for counts in [&mut self.next_counts, &mut self.counts] {
            let count = &mut counts[variant.index()];
            *count = count.saturating_add(amount.commands as u32);
        }

        let (_, earliest) = self.next_batch.get_or_insert((self.sent, deadline));
        *earliest = deadline.min(*earliest);
        self.sent = self.sent.plus(amount);
        if let Some(link) = &mut self.link {
            link.bytes = link.bytes.saturating_sub(amount.bytes);
        }
    }

    /// Ends the batch whose first request has the number `first`, and starts a probe with it unless
    /// one is running.
    pub(crate) fn on_batch(&mut self, first: u64, now: Time) {
        let Some((before, deadline)) = self.next_batch.take() else { return };
        let in_flight = self.in_flight();
        let round = Round {
            began: self.paused_at.take().unwrap_or(now),
            in_flight: self.counts,
            work_before: self.window.work.total,
        };
        self.batches.push_back(Batch {
            first,
            before,
            through: self.sent,
            in_flight,
            counts: core::mem::take(&mut self.next_counts),
            round,
            deadline,
            frame: None,
            slot: None,
        });
        self.sent_at = now;
        self.limit.on_admitted(in_flight.bytes as usize, now);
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
        self.complete_forgotten();
        self.recount();
    }

    /// Stops waiting for the open slots of an earlier leader, which may stay empty.
    pub(crate) fn on_leader_change(&mut self) {
        self.batches.retain(|batch| batch.is_within(self.committed));
        self.complete_forgotten();
        self.recount();
    }

    /// Stops counting the commands before the oldest batch.
    fn complete_forgotten(&mut self) {
        let next = self.next_batch.map_or(self.sent, |(before, _)| before);
        let before = self.batches.front().map_or(next, |batch| batch.before);
        if before.commands > self.completed.commands {
            self.completed.commands = before.commands;
            self.recount();
        }
    }

    fn recount(&mut self) {
        let mut counts = self.next_counts;
        self.open_batches().for_each(|batch| variants::add(&mut counts, &batch.counts));
        self.counts = counts;
    }

    #[inline]
    pub(crate) fn on_committed(&mut self, committed: Slot) {
        self.committed = committed;
    }

    /// Records that commands wait for other replicas (rule F10). The wait counts towards their delay,
    /// or a fast leader's batches would be far too long for those replicas.
    pub(crate) fn on_paused(&mut self, now: Time) {
        self.paused_at.get_or_insert(now);
    }

    pub(crate) fn applied(&self) -> Slot {
        self.applied
    }

    /// Records the applied slot, and the apply task's work, which must include that slot.
    #[inline]
    pub(crate) fn on_applied(&mut self, applied: Slot, work: OwnWork) {
        self.window.work = work;
        if core::mem::replace(&mut self.applied, applied) == applied {
            return;
        }

        // The batches before an applied one have been applied too, or are lost.
        let Some(&batch) = self.open_batches().find(|batch| batch.is_within(applied)) else {
            return;
        };
        self.completed.commands = batch.through.commands;
        self.round_bytes = batch.in_flight.bytes;
        self.window.end_round(&batch.round, batch.in_flight.commands);
        self.recount();
    }

    /// Records the total of the bytes whose callers have had their outcome.
    #[inline]
    pub(crate) fn on_answered(&mut self, total_bytes: u64, now: Time) {
        self.answered_bytes = total_bytes;
        if self.completed != self.sent
            || self.completed.bytes < total_bytes
            || !self.batches.is_empty()
        {
            self.complete_answered(now);
        }
    }

    fn complete_answered(&mut self, now: Time) {
        let completed_bytes = self.take_completed(now).max(self.completed.bytes);
        self.complete_forgotten();
        let bytes =
            completed_bytes - core::mem::replace(&mut self.completed.bytes, completed_bytes);
        if bytes == 0 {
            return;
        }

        // Requests that failed before they were numbered were never counted as sent.
        self.sent.bytes = self.sent.bytes.max(completed_bytes);
        self.limit.shorten_late_probe(now);
        let pending = self.in_flight().bytes as usize;
        if let Some(drained) = self.limit.on_answered(bytes as usize, pending, || now) {
            self.on_probe(drained, now);
        }
    }

    /// Removes the batches that have ended, and returns the total of the bytes no longer in flight.
    fn take_completed(&mut self, now: Time) -> u64 {
        while let Some(batch) = self.batches.front() {
            let is_applied = |batch: &Batch| batch.is_within(self.applied);
            if batch.deadline <= now && !self.batches.iter().any(is_applied) {
                return batch.before.bytes.min(self.answered_bytes);
            }

            // A caller may stop waiting, but the state machine still has to do the work.
            let is_unapplied = batch.slot.is_some() && !is_applied(batch);
            if batch.deadline > now && (is_unapplied || batch.through.bytes > self.answered_bytes) {
                break;
            }
            self.batches.pop_front();
        }
        self.answered_bytes
    }

    /// Records that no command waits.
    #[inline]
    pub(crate) fn on_queue_empty(&mut self, now: Time) {
        self.paused_at = None;
        self.window.on_queue_empty(self.in_flight().commands == 0, now);
    }

    /// Records that a command's deadline has passed in the queue, after it has `waited` there.
    pub(crate) fn on_expired(&mut self, waited: Duration, now: Time) {
        if self.window.on_expired(waited, now) {
            self.on_work_refused(now);
        }
    }

    fn on_work_refused(&mut self, now: Time) {
        let delay = Duration::from_nanos(self.window.delay);
        let bytes_per_second = per_second(self.round_bytes, delay);
        self.refusal = Some((now, Overload { bytes_per_second, is_work: true }));
    }

    fn on_bytes_refused(&mut self, bytes_per_second: u64, now: Time) {
        self.refusal = Some((now, Overload { bytes_per_second, is_work: false }));
    }

    fn on_probe(&mut self, Drained { permits, delay }: Drained, now: Time) {
        let was_limited = core::mem::take(&mut self.was_limited);
        let is_saturated = was_limited && delay >= self.limit.delay_max / 4;
        let earlier = self.saturation.take().filter(|earlier| self.is_recent(earlier, now));
        if !is_saturated {
            return;
        }

        let bytes_per_second = per_second(permits as u64, delay);
        let is_confirmed =
            earlier.is_some_and(|earlier| bytes_per_second / 3 <= earlier.bytes_per_second / 2);
        self.saturation = Some(Saturation { bytes_per_second, ended: now, is_confirmed });
    }

    fn is_recent(&self, saturation: &Saturation, now: Time) -> bool {
        now.since(saturation.ended) <= self.limit.delay_max.saturating_mul(LIFETIME_DELAYS)
    }

    /// Returns whether commands may be refused for the bytes that are queued before them.
    #[inline]
    pub(crate) fn is_saturated(&self) -> bool {
        self.saturation.is_some()
    }

    #[inline]
    pub(crate) fn on_arrival(&mut self, deadline: Time, now: Time) {
        self.window.on_arrival(deadline, now);
    }

    /// Returns whether a request whose turn has come cannot finish by its `deadline`.
    #[inline]
    pub(crate) fn misses_deadline(&mut self, own: Amount, deadline: Time, now: Time) -> bool {
        let is_late = own.commands > 0 && self.window.is_too_late(deadline, now);
        if is_late {
            self.on_work_refused(now);
        }
        is_late || self.is_too_late(own.bytes, deadline, now)
    }

    /// Returns whether a request cannot finish by its `deadline`, if it and those that are queued
    /// before it have `bytes`. The caller then refuses it.
    #[inline]
    pub(crate) fn is_too_late(&mut self, bytes: u64, deadline: Time, now: Time) -> bool {
        (self.is_saturated() || self.link.is_some()) && self.are_bytes_late(bytes, deadline, now)
    }

    /// Not inlined, so that the check above is small enough to be.
    #[inline(never)]
    fn are_bytes_late(&mut self, bytes: u64, deadline: Time, now: Time) -> bool {
        if let Some(link) = self.link
            && link.delay > self.limit.delay_max / 8
            && deadline.since(now) < (link.delay * LINK_DELAYS).min(self.limit.delay_max)
        {
            self.on_bytes_refused(link.bytes_per_second, now);
            return true;
        }

        let Some(saturation) = self.saturation else { return false };
        let in_flight = self.in_flight().bytes;
        if !saturation.is_confirmed || !self.is_recent(&saturation, now) || in_flight == 0 {
            return false;
        }

        // Rates vary, so a fifth of the time is kept in reserve.
        let nanos = deadline.since(now).as_nanos() / 5 * 4;
        let in_time = nanos * u128::from(saturation.bytes_per_second) / 1_000_000_000;
        let is_too_late = u128::from(in_flight + bytes) > in_time;
        if is_too_late {
            self.was_limited = true;
            self.on_bytes_refused(saturation.bytes_per_second, now);
        }
        is_too_late
    }

    /// Returns the cause of the last refusal, if that was recent.
    pub(crate) fn overload(&self, now: Time) -> Option<Overload> {
        self.refusal.filter(|(at, _)| now.since(*at) <= REPORTED_FOR).map(|(_, cause)| cause)
    }
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    bytes.saturating_mul(1_000_000) / (time.as_micros() as u64).max(1)
}

#[cfg(test)]
mod tests;
