//! Measures the rate and the latency of a gateway's requests.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Four buckets for each doubling of the microseconds, up to 16 s.
const BUCKETS: usize = 96;

/// A gateway's requests over a short time. A batch of pipelined commands is one request.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Traffic {
    pub(crate) requests_per_second: u64,
    pub(crate) failures_per_second: u64,
    /// Rounded up by a quarter at most. `None` without requests.
    pub(crate) median_micros: Option<u64>,
    pub(crate) p99_micros: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Meter {
    latencies: [AtomicU64; BUCKETS],
    failures: AtomicU64,
}

impl Default for Meter {
    fn default() -> Self {
        Self { latencies: [const { AtomicU64::new(0) }; BUCKETS], failures: AtomicU64::new(0) }
    }
}

fn bucket(latency: Duration) -> usize {
    let micros = latency.as_micros().max(4);
    let doublings = micros.ilog2() as usize;
    (doublings * 4 + (micros >> (doublings - 2)) as usize % 4).min(BUCKETS - 1)
}

fn bucket_end_micros(bucket: usize) -> u64 {
    ((5 + bucket as u64 % 4) << (bucket / 4)) / 4
}

impl Meter {
    pub(crate) fn record(&self, latency: Duration, has_failed: bool) {
        self.latencies[bucket(latency)].fetch_add(1, Ordering::Relaxed);
        if has_failed {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the traffic since the last call, which was `span` ago.
    pub(crate) fn take(&self, span: Duration) -> Traffic {
        let counts = self.latencies.each_ref().map(|count| count.swap(0, Ordering::Relaxed));
        let total: u64 = counts.iter().sum();
        let rate = |count: u64| (count * 1000).div_ceil(span.as_millis().max(1) as u64);
        let percentile = |percent| {
            let mut below = 0;
            let reaches = |count: &u64| {
                below += count;
                below > 0 && below * 100 >= total * percent
            };
            counts.iter().position(reaches).map(bucket_end_micros)
        };

        Traffic {
            requests_per_second: rate(total),
            failures_per_second: rate(self.failures.swap(0, Ordering::Relaxed)),
            median_micros: percentile(50),
            p99_micros: percentile(99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_rates_and_percentiles_of_one_interval() {
        let meter = Meter::default();
        for millis in 1..=100 {
            meter.record(Duration::from_millis(millis), millis == 100);
        }

        let traffic = meter.take(Duration::from_secs(2));
        assert_eq!((traffic.requests_per_second, traffic.failures_per_second), (50, 1));
        assert_eq!((traffic.median_micros, traffic.p99_micros), (Some(57_344), Some(114_688)));
        assert_eq!(meter.take(Duration::from_secs(2)), Traffic::default());
    }
}
