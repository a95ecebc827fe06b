//! Counts requests and their latencies, sharded so that clients rarely contend for a lock.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::caller::{Answer, Outcome};
use super::latencies::Latencies;
use super::timeline::Timeline;

const SHARDS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Counted {
    pub(super) writes: Latencies,
    pub(super) reads: Latencies,
    pub(super) timeline: Timeline,
    pub(super) errors: u64,
    /// One of the first errors.
    pub(super) error: Option<String>,
    /// The longest wait of a failed call. It stays out of the percentiles, which quick refusals
    /// would improve.
    pub(super) longest_failure: Option<Duration>,
    /// Open-loop requests skipped because too many were in flight.
    pub(super) unsent: u64,
}

#[derive(Debug, Default)]
struct Shard {
    counted: Counted,
    /// The total number of answers, which is never reset.
    answered: u64,
    warm_up_end: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Tally([Mutex<Shard>; SHARDS]);

impl Tally {
    /// Records one call of `client`, which ends now.
    pub(super) fn count(&self, client: usize, begin: Instant, outcome: &Outcome) {
        let now = Instant::now();
        let latency = now.duration_since(begin);

        let Shard { counted, answered, warm_up_end } = &mut *self.0[client % SHARDS].lock();
        let count = match outcome {
            Ok(Answer::Writes(count)) => {
                counted.writes.record(latency, *count);
                *count
            }
            Ok(Answer::Reads(count)) => {
                counted.reads.record(latency, *count);
                *count
            }
            Err(error) => {
                counted.errors += 1;
                counted.error.get_or_insert_with(|| error.to_string());
                counted.longest_failure = counted.longest_failure.max(Some(latency));
                0
            }
        };
        if let Some(start) = *warm_up_end {
            counted.timeline.record(now.duration_since(start), latency, count);
        }
        *answered += u64::from(count);
    }

    pub(super) fn count_unsent(&self) {
        self.0[0].lock().counted.unsent += 1;
    }

    pub(super) fn answered(&self) -> u64 {
        self.0.iter().map(|shard| shard.lock().answered).sum()
    }

    /// Forgets the latencies so far, and starts the timeline. Failures stay counted.
    pub(super) fn end_warm_up(&self) {
        let now = Instant::now();
        for mut shard in self.0.iter().map(Mutex::lock) {
            shard.warm_up_end = Some(now);
            shard.counted.writes = Latencies::default();
            shard.counted.reads = Latencies::default();
            shard.counted.longest_failure = None;
        }
    }

    pub(super) fn take(&self) -> Counted {
        let mut total = Counted::default();
        for mut shard in self.0.iter().map(Mutex::lock) {
            let counted = core::mem::take(&mut shard.counted);
            total.writes.join(&counted.writes);
            total.reads.join(&counted.reads);
            total.timeline.join(&counted.timeline);
            total.errors += counted.errors;
            total.longest_failure = total.longest_failure.max(counted.longest_failure);
            total.unsent += counted.unsent;
            total.error = total.error.or(counted.error);
        }
        total
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    const WAIT: Duration = Duration::from_secs(5);

    fn fail_after_waiting(tally: &Tally) {
        tally.count(1, Instant::now().checked_sub(WAIT).unwrap(), &Err("timed out".into()));
    }

    #[test]
    fn failed_call_is_a_wait_but_no_answer() {
        let tally = Tally::default();
        tally.end_warm_up();
        fail_after_waiting(&tally);
        tally.count(2, Instant::now(), &Err("busy".into()));

        let counted = tally.take();
        assert_eq!((tally.answered(), counted.errors, counted.writes.summary()), (0, 2, None));
        assert!(counted.longest_failure >= Some(WAIT));

        let timeline = counted.timeline.finish(Duration::from_millis(100));
        assert!(timeline[0].max_us >= Some(5e6) && timeline[0].mean_us.is_none(), "{timeline:?}");
    }

    #[test]
    fn failure_in_the_warm_up_stays_counted_without_its_wait() {
        let tally = Tally::default();
        fail_after_waiting(&tally);
        tally.end_warm_up();

        let counted = tally.take();
        assert_eq!((counted.errors, counted.longest_failure), (1, None));
    }
}
