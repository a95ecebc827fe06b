//! Limits the number of a node's commands in flight, by the time that they take to apply. Rule F6.
//!
//! The cost of a command is known only once it is chosen, and then every replica must apply it. So two
//! limits hold. The *budget* trusts the recent cost, and keeps the backlog short. The *window* does
//! not: like TCP's slow start, it allows only a multiple of what has just been seen to complete. Each
//! variant of the command type has its own, or a busy service's cheap commands would let in an import.
//!
//! # Invariants
//!
//! - With nothing in flight, there is room for a command.
//! - The window is back at its first size after two periods in which nothing completes, or a short
//!   time with nothing in flight.
//! - Only batches with this node's commands count towards their cost. Otherwise another node's slow
//!   commands would let only a few of this node's cheap ones pass each round.
//! - The budget allows a second batch, so the state machine need not wait for a commit.

use core::time::Duration;

use paxos_core::ids::Time;

use crate::runtime::pipeline::cost::{Cost, OVERHEAD_MAX, nanos};
use crate::runtime::pipeline::variants::{self, Counts, Variant};
use crate::types::metrics::apply_time::Totals;

/// The work in one batch. Replies and reads wait for the end of a batch.
const BATCH_TIME: u64 = nanos(Duration::from_millis(50));
/// Measurements last for one to two periods. A commit's latency is added to it.
const PERIOD: u64 = nanos(Duration::from_millis(250));
/// The first window, and its growth per round, on a fast network.
const STEP_MIN: u32 = 4;
/// Where commits are slow, a burst has time for fewer rounds. The step is 1 for each such latency.
const LATENCY_PER_STEP: u64 = nanos(Duration::from_millis(10));
const GROWTH_MAX: u32 = 16;
/// One variant may have caused all the work of a round. Its window grows to at most this much of that.
const GROWN_WORK_MAX: u64 = nanos(Duration::from_secs(2));
/// The window stays this many times above a load that does not fill it.
const HEADROOM: u32 = 2;
/// After a pause of this and a commit's latency, the next commands may be another job's. Callers that
/// only wait for their replies return sooner.
const IDLE_MIN: u64 = nanos(Duration::from_millis(25));

/// What a batch shows when it completes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    /// The commands in flight with it, and the windows that they earn.
    in_flight: Counts,
    windows: Counts,
    /// The time that this node's commands had taken when it was sent.
    work_before: u64,
}

/// All times are in nanoseconds.
#[derive(Debug)]
pub(super) struct WorkLimit {
    /// The cost of this node's commands, and of everybody's.
    cost: Cost,
    pub(super) all: Cost,
    period_began: Time,
    /// The largest windows earned in the previous period and in the current one.
    earned: [Counts; 2],
    /// The time that the last measured commit took.
    last_latency: Option<u64>,
    /// The lower of the last two, because one stall says nothing about the next commit.
    latency: u64,
    batches: u64,
    /// The limits, which follow from the fields above.
    budget: u64,
    step: u32,
    batch_len: u64,
}

impl WorkLimit {
    pub(super) fn new() -> Self {
        Self {
            cost: Cost::default(),
            all: Cost::default(),
            period_began: Time::ZERO,
            earned: Default::default(),
            last_latency: None,
            latency: 0,
            batches: 0,
            budget: u64::MAX,
            step: STEP_MIN,
            batch_len: u64::MAX,
        }
    }

    /// Returns whether the budget allows another batch beside those in flight. The batch may then
    /// exceed it, or a full budget would make only tiny ones.
    pub(super) fn has_budget(&self, commands: u64, batches: u64) -> bool {
        let work = self.cost.per_command().saturating_mul(commands);
        work.saturating_add(self.cost.overhead().saturating_mul(batches)) <= self.budget
    }

    /// Returns whether another command fits in its window, and in a batch that has `in_batch`.
    #[inline]
    pub(super) fn has_room(&self, variant: Variant, in_flight: &Counts, in_batch: u64) -> bool {
        in_batch < self.batch_len && in_flight[variant.index()] < self.window(variant.index())
    }

    #[inline]
    fn window(&self, index: usize) -> u32 {
        self.step.max(self.earned[0][index]).max(self.earned[1][index])
    }

    /// Ends a batch, with which `in_flight` are in flight.
    pub(super) fn on_batch(&mut self, in_flight: Counts) -> Trial {
        let mut windows = Counts::default();
        for index in variants::used(&in_flight) {
            let is_full = in_flight[index] >= self.window(index);
            let growth = if is_full { self.step.min(GROWTH_MAX) } else { HEADROOM };
            windows[index] = in_flight[index].saturating_mul(growth);
        }

        self.batches += 1;
        self.update();
        Trial { in_flight, windows, work_before: self.cost.total() }
    }

    /// Records that a batch, with which this many `commands` were in flight, took `delay`.
    pub(super) fn on_completed(
        &mut self,
        trial: &Trial,
        commands: u64,
        delay: Duration,
        is_overloaded: bool,
    ) {
        // Behind other nodes' slow commands, as behind slow commits, a burst has time for few rounds.
        let waited = nanos(delay).saturating_sub(self.cost.per_command().saturating_mul(commands));
        let has_waited_long = waited >= PERIOD + self.latency;
        let work = self.cost.total().saturating_sub(trial.work_before);
        // In an overload, a round of cheap commands is probably chance.
        let growth_max = if is_overloaded { HEADROOM } else { GROWTH_MAX };
        let growth_max = count_in(GROWN_WORK_MAX, work).clamp(1, growth_max.into()) as u32;

        for index in variants::used(&trial.in_flight) {
            let largest = trial.in_flight[index].saturating_mul(growth_max);
            let window = if has_waited_long { largest } else { largest.min(trial.windows[index]) };
            self.earned[1][index] = window.max(self.earned[1][index]);
        }
    }

    /// Sets the latency of a commit, unless one has been measured.
    pub(super) fn assume_latency(&mut self, latency: Duration) {
        if self.last_latency.is_none() {
            self.latency = nanos(latency);
            self.update();
        }
    }

    /// Records the time that a commit took. It counts from the next [`WorkLimit::on_work`].
    pub(super) fn on_committed(&mut self, latency: Duration) {
        let latency = nanos(latency);
        let previous = self.last_latency.replace(latency).unwrap_or(self.latency);
        self.latency = previous.min(latency);
    }

    /// Records the apply task's totals, and forgets what is no longer recent.
    #[inline]
    pub(super) fn on_work(&mut self, totals: Totals, now: Time) {
        let period = PERIOD + self.latency;
        let elapsed = now.nanos().saturating_sub(self.period_began.nanos());
        let ended = usize::from(elapsed >= period) + usize::from(elapsed >= period * 2);
        for _ in 0..ended {
            self.period_began = now;
            self.earned = [self.earned[1], Counts::default()];
            self.cost.begin_period();
            self.all.begin_period();
        }

        self.all.on_total(totals.all, now);
        if self.cost.on_total(totals.own, now) || ended > 0 {
            self.update();
        }
    }

    /// Records that nothing has been in flight since this time.
    pub(super) fn on_idle(&mut self, since: Time, now: Time) {
        if now.nanos().saturating_sub(since.nanos()) >= IDLE_MIN + self.latency {
            self.earned = Default::default();
        }
    }

    fn update(&mut self) {
        let cost = self.cost.per_command();
        let batch_time = BATCH_TIME.max(self.cost.overhead());
        // Only batches of different lengths tell the overhead from the cost of commands.
        let is_long = self.batches.is_multiple_of(2) && cost <= OVERHEAD_MAX;

        self.step = (count_in(self.latency, LATENCY_PER_STEP) as u32).max(STEP_MIN);
        self.budget = batch_time + self.cost.overhead() + BATCH_TIME + self.latency;
        self.batch_len = count_in(batch_time, cost).max(1) << u32::from(is_long);
    }
}

fn count_in(time: u64, each: u64) -> u64 {
    time / each.max(1)
}
