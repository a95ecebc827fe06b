//! Counts requests and their latencies, sharded so that clients rarely contend for a lock.

use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;

/// The number of shards.
const PARTS: usize = 16;
/// Longer latencies are clamped to this.
const LATENCY_MAX: Duration = Duration::from_secs(300);
/// Significant digits, for an error of at most 0.1 %.
const DIGITS: u8 = 3;

/// The kind of a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    Write,
    Read,
}

/// Latencies in nanoseconds.
pub(crate) type Latencies = Histogram<u64>;

pub(crate) fn no_latencies() -> Latencies {
    let max = LATENCY_MAX.as_nanos() as u64;
    Histogram::new_with_bounds(100, max, DIGITS).expect("the bounds are in order")
}

/// The results since the last [`Tally::take`].
#[derive(Clone, Debug)]
pub(crate) struct Counted {
    pub(crate) writes: Latencies,
    pub(crate) reads: Latencies,
    /// The number of failed requests.
    pub(crate) errors: u64,
    /// The first error.
    pub(crate) error: Option<String>,
    /// Open-loop requests skipped because too many were in flight.
    pub(crate) unsent: u64,
}

impl Default for Counted {
    fn default() -> Self {
        let (writes, reads) = (no_latencies(), no_latencies());
        Self { writes, reads, errors: 0, error: None, unsent: 0 }
    }
}

impl Counted {
    pub(crate) fn answered(&self) -> u64 {
        self.writes.len() + self.reads.len()
    }

    /// Returns the latencies of reads and writes together.
    pub(crate) fn all(&self) -> Latencies {
        let mut all = self.writes.clone();
        all += &self.reads;
        all
    }

    pub(crate) fn join(&mut self, other: Self) {
        self.writes += &other.writes;
        self.reads += &other.reads;
        self.errors += other.errors;
        self.unsent += other.unsent;
        self.error = self.error.take().or(other.error);
    }
}

#[derive(Default)]
struct Part {
    counted: Counted,
    /// The total number of answers, which is never reset.
    answered: u64,
}

pub(crate) struct Tally {
    parts: [Mutex<Part>; PARTS],
}

impl Tally {
    pub(crate) fn new() -> Self {
        Self { parts: std::array::from_fn(|_| Mutex::default()) }
    }

    /// Records one call of `client`. `outcome` holds the number of commands in the call.
    pub(crate) fn count(
        &self,
        client: usize,
        kind: Kind,
        took: Duration,
        outcome: Result<u64, String>,
    ) {
        let mut part = lock(&self.parts[client % PARTS]);
        match outcome {
            Ok(count) => {
                let nanos = took.as_nanos() as u64;
                match kind {
                    Kind::Write => part.counted.writes.saturating_record_n(nanos, count),
                    Kind::Read => part.counted.reads.saturating_record_n(nanos, count),
                }
                part.answered += count;
            }
            Err(error) => {
                part.counted.errors += 1;
                part.counted.error.get_or_insert(error);
            }
        }
    }

    pub(crate) fn count_unsent(&self) {
        lock(&self.parts[0]).counted.unsent += 1;
    }

    /// Returns the total number of answers.
    pub(crate) fn answered(&self) -> u64 {
        self.parts.iter().map(|part| lock(part).answered).sum()
    }

    /// Returns the results since the last call, and resets them.
    pub(crate) fn take(&self) -> Counted {
        let mut taken = Counted::default();
        for part in &self.parts {
            let fresh = Counted::default();
            let counted = mem::replace(&mut lock(part).counted, fresh);
            taken.join(counted);
        }
        taken
    }
}

fn lock(part: &Mutex<Part>) -> MutexGuard<'_, Part> {
    part.lock().unwrap_or_else(PoisonError::into_inner)
}
