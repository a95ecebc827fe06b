//! Keeps a node's slow commands in its queue, because all nodes wait for those in the log. Rules F6
//! and F7.
//!
//! A chosen command cannot be dropped, and nothing tells how long it will take. So the window works as
//! TCP's does: it starts small, and grows with what completes. Within it, the time that the last
//! batches took in `apply` limits the length and the number of the next ones.
//!
//! # Invariants
//!
//! - With nothing in flight, there is room for a command.
//! - A node whose own batches are quick is not limited by the time that it waits behind other nodes'.
//! - No command is refused before another has missed its deadline while the window was full.

use core::time::Duration;

use paxos_core::ids::Time;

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
/// The work that a node keeps in the log, beyond the time of a commit. Calls at other nodes wait for it.
/// A batch gets half, so that the state machine has the next one when it ends.
const QUICK: u64 = nanos(Duration::from_millis(100));
/// A quicker batch is far from its limit, and is no reason to shorten the next.
const SLOW_BATCH: u64 = QUICK / 8;
/// Only a lone request and a longer batch together show what a batch itself costs. So each kind is
/// tried again after this many batches of the other. More often would slow a machine that pays for each.
const PROBE_AFTER: u32 = 12;
/// An overload refuses a command while it has time for this many further rounds. Its client may try
/// another node, where it would otherwise enter the log too late for a reply.
const RETRY_ROUNDS: u64 = 8;
/// A window that is not used ends after one to two periods, each of at least this and a round.
const PERIOD: Duration = Duration::from_millis(250);
/// After a pause of this and a commit, the next commands may be another job's. Callers that only wait
/// for their replies return sooner.
const PAUSE: Duration = Duration::from_millis(25);

/// The way of a batch from its node's queue to the end of `apply` there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) began: Time,
    /// Whether the batch has only one request.
    pub(super) is_single: bool,
    /// The commands in flight with the batch.
    pub(super) in_flight: Counts,
    pub(super) work_before: Work,
}

/// Lasts from when a command's deadline passes in the queue while the window is full, until none waits.
#[derive(Debug)]
struct Overload {
    began: Time,
    /// The longest delay of a round that began since, with [`RETRY_ROUNDS`] times its work. A slow
    /// command before it says nothing.
    delay: u64,
}

/// The mean of some batches.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    len: u64,
    nanos: u64,
}

impl Sample {
    fn of(work: Work) -> Self {
        let batches = work.batches.max(1);
        Self { len: (work.commands / batches).max(1), nanos: work.nanos / batches }
    }

    /// Returns the length of a batch that takes half of [`QUICK`] at this pace.
    fn quick_len(self) -> u64 {
        (QUICK / 2 * self.len).div_ceil(self.nanos.max(1))
    }
}

/// Times in a `u64` are nanoseconds: each command is checked, and a [`Duration`] would cost more.
#[derive(Debug, Default)]
pub(super) struct CommandWindow {
    delay_max: u64,
    /// The time that a commit should take, by the links and the disk, and the mean that it has taken.
    latency: u64,
    commit_time: u64,
    first: u32,
    pub(super) work: OwnWork,
    /// The total of that work when the last round ended, and that round's delay.
    seen: Work,
    pub(super) delay: u64,
    /// The part of that delay that fewer commands in flight would shorten, with a reserve.
    pub(super) own_delay: u64,
    /// The state machine's time for a batch.
    batch_time: Option<u64>,
    /// The last batches of several requests and of one, and how many more may pass without another.
    samples: [Sample; 2],
    probe_in: [u32; 2],
    /// The commands of each variant that a batch may have, or 0 before the first.
    lens: Counts,
    /// The largest windows that were earned in the previous period and in the current one.
    earned: [Counts; 2],
    period_began: Time,
    /// The totals of the work at the starts of those periods.
    periods: [Work; 2],
    /// The times of the last batches. What a batch itself costs is at most the least of them.
    times: [Option<u64>; 8],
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
        // The state machine must not idle during a commit.
        let work_max = QUICK + self.latency.max(self.commit_time);
        let fits = |time: u64| time.saturating_mul(batches) < work_max;
        batches == 0 || self.batch_time.is_some_and(fits)
    }

    /// Returns whether another command of a variant fits beside those in flight.
    #[inline]
    pub(super) fn has_room_for(&self, variant: Variant, in_flight: &Counts) -> bool {
        let index = variant.index();
        in_flight[index] < self.first.max(self.earned[0][index]).max(self.earned[1][index])
    }

    /// Returns whether another command of a variant may join a batch that has some.
    #[inline]
    pub(super) fn has_room_in(&self, variant: Variant, batch: &Counts, is_single: bool) -> bool {
        let time = self.batch_time.unwrap_or(0);
        if time > SLOW_BATCH && self.probe_in[1] == 0 {
            return false;
        }

        let len = self.lens[variant.index()];
        let is_probe = is_single && self.probe_in[0] == 0 && time < self.delay_max;
        len == 0 || batch[variant.index()] < len || is_probe
    }

    pub(super) fn on_batch(&mut self, is_single: bool) {
        self.probe_in = self.probe_in.map(|batches| batches.saturating_sub(1));
        self.probe_in[usize::from(is_single)] = PROBE_AFTER;
    }

    pub(super) fn on_committed(&mut self, took: Duration) {
        // A stall, or a leader that waits for backlogs (F10), is no reason to send much more.
        self.commit_time = (self.commit_time * 3 + nanos(took).min(QUICK * 4 + self.latency)) / 4;
    }

    /// Adapts to a round that has ended. `done` has the commands that were applied since the last.
    pub(super) fn end_round(&mut self, round: &Round, done: &Counts) {
        // An idle driver may learn only much later that the batch was applied.
        self.delay = nanos(self.work.ended.since(round.began));
        let own = self.work.total.since(round.work_before);
        let own_delay = self.delay.saturating_sub(self.latency).min(own.nanos.saturating_mul(4));
        self.own_delay = own_delay.min(self.delay_max) / 4 * 5;

        let last = self.work.total.since(core::mem::replace(&mut self.seen, self.work.total));
        // Among commands of mixed costs, one quick batch is chance. A slow one counts at once.
        let recent = self.work.total.since(self.periods[0]);
        let [last, recent] = [last, recent].map(Sample::of);
        self.batch_time = Some(recent.nanos.max(Sample::of(own).nanos));
        self.samples[usize::from(round.is_single)] = last;
        self.times.rotate_left(1);
        self.times[0] = Some(last.nanos);
        let shared_len = self.shared_len();
        let len = last.quick_len().min(recent.quick_len()).max(shared_len);
        self.fit_lens(done, len, last.nanos > SLOW_BATCH);

        let mut growth = HEADROOM;
        if let Some(overload) = &mut self.overload {
            // A round of quick commands is then probably chance.
            if round.began >= overload.began {
                let delay = self.delay.saturating_add(own.nanos.saturating_mul(RETRY_ROUNDS));
                overload.delay = delay.max(overload.delay).min(self.delay_max);
            }
        } else if self.held_at >= Some(round.began) {
            if self.delay < QUICK {
                growth = GROWTH;
            } else if own.nanos < self.delay / 4 || shared_len > 0 {
                growth = LONG_ROUND_GROWTH;
            }
        }
        self.earn(round, growth);
    }

    /// Returns the length at which the commands take twice as long as the batch itself, for a state
    /// machine that pays for each batch. Shorter batches would lower its rate, and hardly its delay.
    fn shared_len(&self) -> u64 {
        let [long, short] = self.samples;
        if long.len <= short.len || long.nanos == 0 {
            return 0;
        }

        let each = long.nanos.saturating_sub(short.nanos) / (long.len - short.len);
        let fixed = short.nanos.saturating_sub(each.saturating_mul(short.len));
        let fixed = self.times.into_iter().flatten().fold(fixed, u64::min);
        // Two commands may take the time of one by chance. So a batch grows only by the factor by which
        // it has been seen to beat lone requests.
        let alone = short.nanos.min(long.nanos).saturating_mul(long.len) / short.len.max(1);
        let proven = long.len.saturating_mul(alone).div_ceil(long.nanos);
        if fixed < each { 0 } else { proven.min(fixed * 2 / each.max(1)) }
    }

    /// Divides the next batch's length among the variants of the last.
    fn fit_lens(&mut self, counts: &Counts, len: u64, was_slow: bool) {
        // The time is blamed on the variant that is nearest to its limit, so that a slow job does not
        // shorten the batches of cheap commands beside it.
        let share = |index: &usize| {
            (u64::from(counts[*index]) << 32)
                .checked_div(self.lens[*index].into())
                .unwrap_or(u64::MAX)
        };
        let slowest = variants::used(counts).max_by_key(share).filter(|_| was_slow);

        let total = counts.iter().copied().map(u64::from).sum();
        for index in variants::used(counts) {
            let own = len.saturating_mul(counts[index].into()).div_ceil(total);
            let kept = if Some(index) == slowest { 0 } else { self.lens[index] };
            self.lens[index] = u32::try_from(own).unwrap_or(u32::MAX).max(kept);
        }
    }

    fn earn(&mut self, round: &Round, growth: u32) {
        if round.began >= self.period_began && self.work.ended.since(self.period_began) >= PERIOD {
            self.period_began = self.work.ended;
            self.earned = [self.earned[1], Counts::default()];
            self.periods = [self.periods[1], self.work.total];
        }

        for index in variants::used(&round.in_flight) {
            let window = round.in_flight[index].saturating_mul(growth);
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
            self.periods = [self.work.total; 2];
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
