//! Counts requests and their latencies, sharded so that clients rarely contend for a lock.

use std::time::Instant;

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
        let (latencies, count) = match outcome {
            Ok(Answer::Writes(count)) => (&mut counted.writes, *count),
            Ok(Answer::Reads(count)) => (&mut counted.reads, *count),
            Err(error) => {
                counted.errors += 1;
                counted.error.get_or_insert_with(|| error.to_string());
                return;
            }
        };
        latencies.record(latency, count);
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
            total.unsent += counted.unsent;
            total.error = total.error.or(counted.error);
        }
        total
    }
}
