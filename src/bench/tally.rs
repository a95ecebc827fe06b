//! Counts requests and their latencies, sharded so that clients rarely contend for a lock.

use core::time::Duration;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::caller::{Answer, Outcome};
use super::latencies::Latencies;

const SHARDS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Counted {
    pub(super) writes: Latencies,
    pub(super) reads: Latencies,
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
}

#[derive(Debug, Default)]
pub(super) struct Tally([Mutex<Shard>; SHARDS]);

impl Tally {
    /// Records one call of `client`.
    pub(super) fn count(&self, client: usize, latency: Duration, outcome: &Outcome) {
        let Shard { counted, answered } = &mut *lock(&self.0[client % SHARDS]);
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
        *answered += u64::from(count);
    }

    pub(super) fn count_unsent(&self) {
        lock(&self.0[0]).counted.unsent += 1;
    }

    pub(super) fn answered(&self) -> u64 {
        self.0.iter().map(|shard| lock(shard).answered).sum()
    }

    /// Forgets the latencies so far. Failures stay counted.
    pub(super) fn end_warm_up(&self) {
        for mut shard in self.0.iter().map(lock) {
            shard.counted.writes = Latencies::default();
            shard.counted.reads = Latencies::default();
        }
    }

    pub(super) fn take(&self) -> Counted {
        let mut total = Counted::default();
        for mut shard in self.0.iter().map(lock) {
            let counted = core::mem::take(&mut shard.counted);
            total.writes.join(&counted.writes);
            total.reads.join(&counted.reads);
            total.errors += counted.errors;
            total.unsent += counted.unsent;
            total.error = total.error.or(counted.error);
        }
        total
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}
