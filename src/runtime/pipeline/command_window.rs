//! Limits a node's commands in flight by the delay that it observes. Rules F6 and F7.
//!
//! A chosen command cannot be dropped, and nothing tells how long it will take. So the window works as
//! TCP's does: it starts small, grows with what completes, and shrinks when the delay is too long.
//!
//! # Invariants
//!
//! - With nothing in flight, there is room for a command.
//! - A node whose own batches are quick is not limited by the time that it waits behind other nodes'.
//! - No command is refused before another has missed its deadline while the window was full.

use core::time::Duration;

use paxos_core::ids::Time;

use crate::runtime::pipeline::batch_cost::BatchCost;
use crate::runtime::pipeline::variants::{self, Counts, Variant};
use crate::types::metrics::apply_time::{OwnWork, Work};

/// The first window. Where commits are slow, a burst has time for fewer rounds, and it is larger.
const FIRST_MIN: u32 = 4;
const LATENCY_PER_FIRST: u64 = nanos(Duration::from_millis(10));
/// The window stays this many times above the load.
const HEADROOM: u32 = 2;
/// The growth of a full window in a quick round, and in one that was long for other reasons than its size.
const GROWTH: u32 = 4;
const LONG_ROUND_GROWTH: u32 = 16;
/// A round, or a node's work in it, is quick if it takes less.
const QUICK: u64 = nanos(Duration::from_millis(100));
/// The work that a node keeps in the log. Every call at every node waits for it, so the rest of a slow
/// job waits in the queue.
const WORK_IN_LOG: u64 = nanos(Duration::from_millis(200));
/// That work grows by so many times the cost of a batch, which then takes at most an eighth of the time.
const WORK_PER_BATCH_COST: u64 = 8;
/// A window that is not used ends after one to two periods, each of at least this and a round.
const PERIOD: Duration = Duration::from_millis(250);
/// After a pause of this and a commit, the next commands may be another job's. Callers that only wait
/// for their replies return sooner.
const PAUSE: Duration = Duration::from_millis(25);

/// The way of a batch from its node's queue to the end of `apply` there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) began: Time,
    /// The commands in flight with the batch.
    pub(super) in_flight: Counts,
    pub(super) work_before: Work,
}

/// Lasts from when a command's deadline passes in the queue while the window is full, until none waits.
#[derive(Debug)]
struct Overload {
    began: Time,
    /// The longest delay of a round that began since. A slow command before it says nothing.
    delay: u64,
}

/// Times in a `u64` are nanoseconds: each command is checked, and a [`Duration`] would cost more.
#[derive(Debug, Default)]
pub(super) struct CommandWindow {
    delay_max: u64,
    /// The time that a commit takes.
    latency: u64,
    first: u32,
    /// Whether two batches share the window, so that the state machine does not idle during a commit.
    is_split: bool,
    pub(super) work: OwnWork,
    /// The last round's work in `apply`, its delay, and its delay for each command.
    own: Work,
    pub(super) delay: u64,
    pace: u64,
    /// The state machine's time for each batch of that round, and for each command.
    batch_time: Option<u64>,
    command_time: u64,
    pub(super) batch_cost: BatchCost,
    /// The most time that the commands in flight may take the state machine, if that is below `delay_max`.
    work_max: Option<u64>,
    /// The largest windows that were earned in the previous period and in the current one.
    earned: [Counts; 2],
    period_began: Time,
    /// When a command last waited for the window, unless the queue has been empty since.
    pub(super) held_at: Option<Time>,
    /// The longest timeout of the commands that have arrived since the queue was empty.
    timeout: u64,
    overload: Option<Overload>,
}

impl CommandWindow {
    pub(super) fn set_timeout(&mut self, request_timeout: Duration, commit_latency: Duration) {
        let delay_max = (request_timeout / 3).max(commit_latency * 4);
        self.delay_max = u64::try_from(delay_max.as_nanos()).unwrap_or(u64::MAX);
        self.latency = nanos(commit_latency);
        self.first = FIRST_MIN.max((self.latency / LATENCY_PER_FIRST) as u32);
    }

    /// Returns whether to begin a batch beside so many others. It would only wait behind slow ones, and
    /// a state machine that pays for each batch is better served by a fuller one later.
    pub(super) fn has_room_for_batch(&self, batches: u64) -> bool {
        let are_quick = |time: u64| time.saturating_mul(batches) < QUICK + self.latency;
        batches <= u64::from(self.is_split) || self.batch_time.is_some_and(are_quick)
    }

    /// Returns whether another command of a variant fits beside those in flight.
    #[inline]
    pub(super) fn has_room_for(&self, variant: Variant, in_flight: &Counts) -> bool {
        let index = variant.index();
        in_flight[index] < self.first.max(self.earned[0][index]).max(self.earned[1][index])
    }

    /// Returns whether the commands in flight, and those of the batch that is being made, end in time.
    #[inline]
    pub(super) fn has_time(&self, in_flight: u64, in_batch: u64, time_left: u64) -> bool {
        let commands = in_flight.max(in_batch << u32::from(self.is_split));
        let is_little = |max| commands.saturating_mul(self.command_time) <= max;
        // However slow one command is, the next must be committed before it ends.
        let is_needed = self.is_split && in_flight == 1;

        // Delays vary, so a third of the time is kept in reserve.
        commands.saturating_mul(self.pace) <= self.delay_max.min(time_left / 3 * 2)
            && (self.work_max.is_none_or(is_little) || is_needed)
    }

    /// Adapts to a round that has ended. It had this many `commands` in flight.
    pub(super) fn end_round(&mut self, round: &Round, commands: u64) {
        // An idle driver may learn only much later that the batch was applied.
        let delay = nanos(self.work.ended.since(round.began));
        let own = self.work.total.since(round.work_before);
        // If more commands took the same time, most of it was not their doing.
        // A slot may also hold other nodes' commands, which count here as its time does.
        let is_flat = own.commands * 2 >= self.own.commands * 3
            && own.nanos.abs_diff(self.own.nanos) <= own.nanos / 8;
        self.own = own;
        self.delay = delay;
        let batch_time = own.nanos / own.batches.max(1);
        self.batch_time = Some(batch_time);
        self.command_time = own.nanos / own.commands.max(1);
        let round_max = self.round_max(own);
        let is_current = self.batch_cost.is_current(self.work.ended);
        self.work_max = (is_current && round_max < self.delay_max).then_some(round_max);
        // Splitting small batches would only slow their growth.
        self.is_split = self.latency > round_max / 64 && batch_time > round_max / 4;

        // Fewer commands would shorten neither a commit, nor the wait behind other nodes' slow ones.
        let own_max = own.nanos.saturating_mul((self.delay_max / QUICK).max(1));
        let pace = delay.saturating_sub(self.latency).clamp(own.nanos, own_max) / commands.max(1);

        let mut growth = HEADROOM;
        if let Some(overload) = &mut self.overload {
            // A round of quick commands is then probably chance.
            self.pace = pace.max(self.pace / 4 * 3);
            if round.began >= overload.began {
                overload.delay = delay.max(overload.delay).min(self.delay_max);
            }
        } else {
            self.pace = if is_flat { pace / u64::from(GROWTH) } else { pace };
            let was_full = self.held_at >= Some(round.began);
            if was_full && delay < QUICK {
                growth = GROWTH;
            } else if was_full && (is_flat || own.nanos < delay / 4) {
                growth = LONG_ROUND_GROWTH;
            }
        }
        self.earn(round, commands, growth);
    }

    /// Returns the work that keeps the state machine at nearly its full rate, at most `delay_max`.
    fn round_max(&mut self, own: Work) -> u64 {
        let Some(batch_cost) = self.batch_cost.observe(own, self.work.ended) else {
            return self.delay_max;
        };
        let work = WORK_IN_LOG.saturating_add(batch_cost.saturating_mul(WORK_PER_BATCH_COST));
        // The state machine must not run out of work during a commit.
        work.max(self.latency * 4).min(self.delay_max)
    }

    fn earn(&mut self, round: &Round, total: u64, growth: u32) {
        if round.began >= self.period_began && self.work.ended.since(self.period_began) >= PERIOD {
            self.period_began = self.work.ended;
            self.earned = [self.earned[1], Counts::default()];
        }

        let time = self.pace.saturating_mul(total).max(1);
        for index in variants::used(&round.in_flight) {
            let commands = u64::from(round.in_flight[index]);
            let in_time = commands.saturating_mul(self.delay_max) / time;
            let window = (commands * u64::from(growth)).min(in_time.saturating_add(1));
            let window = u32::try_from(window).unwrap_or(u32::MAX);
            self.earned[1][index] = window.max(self.earned[1][index]);
        }
    }

    /// Records that no command waits. `is_idle` says that none is in flight either.
    #[inline]
    pub(super) fn on_queue_empty(&mut self, is_idle: bool, now: Time) {
        self.held_at = None;
        self.timeout = 0;
        self.overload = None;
        if is_idle && nanos(now.since(self.work.ended)) >= nanos(PAUSE) + self.latency {
            self.earned = Default::default();
        }
    }

    #[inline]
    pub(super) fn on_arrival(&mut self, deadline: Time, now: Time) {
        self.timeout = self.timeout.max(deadline.nanos().saturating_sub(now.nanos()));
    }

    /// Records that a command's deadline has passed in the queue. Returns whether it is an overload.
    pub(super) fn on_expired(&mut self, waited: Duration, now: Time) -> bool {
        // A caller with a short timeout says nothing about the others' deadlines.
        if self.held_at.is_some()
            && nanos(waited) >= self.delay_max.saturating_mul(2).min(self.timeout / 2)
        {
            self.overload.get_or_insert(Overload { began: now, delay: 0 });
        }
        self.overload.is_some()
    }

    /// Returns whether a command whose turn has come should be refused. In an overload, the oldest
    /// commands would otherwise enter the log just before their deadlines, and all end as unknown.
    #[inline]
    pub(super) fn is_too_late(&self, deadline: Time, now: Time) -> bool {
        let is_late =
            |overload: &Overload| deadline.since(now) / 2 < Duration::from_nanos(overload.delay);
        self.overload.as_ref().is_some_and(is_late)
    }
}

const fn nanos(time: Duration) -> u64 {
    time.as_nanos() as u64
}
