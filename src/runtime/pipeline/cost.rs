//! Estimates what commands cost this node's state machine, from the totals of the apply task.
//!
//! # Invariants
//!
//! - Only the last two periods with work count, so an estimate follows a change within them.
//! - The overhead of a batch never exceeds the time of the last batch, or [`OVERHEAD_MAX`].

use core::time::Duration;

use paxos_core::ids::Time;

use crate::types::metrics::apply_time::Work;

/// A longer overhead is taken for the cost of commands.
pub(super) const OVERHEAD_MAX: u64 = nanos(Duration::from_millis(500));
/// The state machine is the bottleneck if it works for this part of a span of this length or more.
const BUSY_PERCENT: u32 = 80;
const BUSY_SPAN: Duration = Duration::from_secs(2);
/// A bottleneck is reported for this long, unless a later span shows that it has ended.
const BUSY_LIFETIME: Duration = Duration::from_secs(10);

impl Work {
    fn since(self, earlier: Self) -> Self {
        Self {
            nanos: self.nanos.saturating_sub(earlier.nanos),
            batches: self.batches.saturating_sub(earlier.batches),
            commands: self.commands.saturating_sub(earlier.commands),
        }
    }

    fn mean_batch(self) -> MeanBatch {
        let batches = self.batches.max(1);
        MeanBatch { nanos: self.nanos / batches, len: self.commands / batches }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct MeanBatch {
    nanos: u64,
    len: u64,
}

pub(super) fn divide(time: Duration, count: u64) -> Duration {
    Duration::from_nanos(nanos(time) / count.max(1))
}

pub(super) fn multiply(time: Duration, count: u64) -> Duration {
    Duration::from_nanos(nanos(time).saturating_mul(count))
}

/// Returns the nanoseconds of a constant or a measured time. Each slot updates the estimates, and
/// arithmetic on a [`Duration`] would cost several times as much.
pub(super) const fn nanos(time: Duration) -> u64 {
    time.as_nanos() as u64
}

/// All times are in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct Cost {
    total: Work,
    /// The totals at the starts of the previous period and of the current one.
    periods: [Work; 2],
    /// The work of those periods, as of the last sample.
    recent: Work,
    last_sample: MeanBatch,
    /// The last estimates of the time that a batch takes whatever its length.
    overheads: [u64; 3],
    /// The start of the current span, and the total then.
    span: (Time, Work),
    /// The cost per command in the last span, if the state machine was busy in it.
    when_busy: Option<u64>,
}

impl Cost {
    pub(super) fn begin_period(&mut self) {
        self.periods = [self.periods[1], self.total];
    }

    /// Records the apply task's totals. Returns whether it has applied more commands.
    #[inline]
    pub(crate) fn on_total(&mut self, total: Work, now: Time) -> bool {
        let has_grown = total.commands > self.total.commands;
        if has_grown {
            self.on_growth(total, now);
        }
        has_grown
    }

    fn on_growth(&mut self, total: Work, now: Time) {
        self.estimate_overhead(total.since(self.total).mean_batch());
        self.total = total;
        self.recent = total.since(self.periods[0]);

        let (began, earlier) = self.span;
        if now >= began.after(BUSY_SPAN) {
            let work = total.since(earlier);
            let is_busy = Duration::from_nanos(work.nanos) * 100 >= now.since(began) * BUSY_PERCENT;
            self.when_busy = is_busy.then(|| work.nanos / work.commands.max(1));
            self.span = (now, total);
        }
    }

    /// Extrapolates two batches of different lengths to an empty one. A state machine that syncs a
    /// file for each batch would otherwise get ever shorter ones, at an ever higher cost per command.
    fn estimate_overhead(&mut self, sample: MeanBatch) {
        let last = core::mem::replace(&mut self.last_sample, sample);
        let is_shorter = sample.len < last.len;
        let (short, long) = if is_shorter { (sample, last) } else { (last, sample) };

        if short.len > 0 && long.len >= 2 * short.len {
            let extra = long.nanos.saturating_sub(short.nanos);
            let marginal = extra / (long.len - short.len);
            let overhead = short.nanos.saturating_sub(marginal.saturating_mul(short.len));
            self.overheads = [self.overheads[1], self.overheads[2], overhead.min(OVERHEAD_MAX)];
        }
        self.overheads = self.overheads.map(|overhead| overhead.min(sample.nanos));
    }

    /// Leaves out the overhead, but at most half of the time, in case that estimate is wrong. Returns
    /// zero before the first command.
    pub(super) fn per_command(&self) -> u64 {
        let overhead =
            self.overhead().saturating_mul(self.recent.batches).min(self.recent.nanos / 2);
        (self.recent.nanos - overhead) / self.recent.commands.max(1)
    }

    pub(super) fn total(&self) -> u64 {
        self.total.nanos
    }

    pub(super) fn per_batch(&self) -> u64 {
        self.recent.mean_batch().nanos
    }

    /// Returns the lowest estimate, because one slow command among cheap ones looks like an overhead.
    pub(super) fn overhead(&self) -> u64 {
        self.overheads.into_iter().fold(OVERHEAD_MAX, u64::min)
    }

    /// Returns the cost per command, if the state machine is hardly ever idle.
    pub(crate) fn bottleneck(&self, now: Time) -> Option<u64> {
        self.when_busy.filter(|_| now.since(self.span.0) <= BUSY_LIFETIME)
    }
}
