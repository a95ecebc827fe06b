//! A histogram of latencies, with the buckets of the node's metrics at a finer resolution.

use core::time::Duration;

use crate::types::metrics::histogram::{bucket, bucket_end};

/// Each power of two has 512 buckets, for an error of at most 0.2 %.
const PART_BITS: u32 = 9;

/// Latency statistics in microseconds. Percentiles are at most 0.2 % too high.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Latency {
    /// The number of answers.
    pub count: u64,
    /// The mean.
    pub mean: f64,
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The maximum.
    pub max: f64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Latencies {
    /// Counts by nanoseconds, up to the highest bucket in use.
    buckets: Vec<u64>,
    count: u64,
    sum: Duration,
    max: Duration,
}

impl Latencies {
    pub(super) fn record(&mut self, latency: Duration, times: u32) {
        let index = bucket(latency.as_nanos() as u64, PART_BITS);
        self.buckets.resize(self.buckets.len().max(index + 1), 0);
        self.buckets[index] += u64::from(times);

        self.count += u64::from(times);
        self.sum += latency * times;
        self.max = self.max.max(latency);
    }

    pub(super) fn join(&mut self, other: &Self) {
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        for (count, more) in self.buckets.iter_mut().zip(&other.buckets) {
            *count += more;
        }

        self.count += other.count;
        self.sum += other.sum;
        self.max = self.max.max(other.max);
    }

    /// Returns the microseconds within which this share of the answers came.
    pub(super) fn quantile(&self, share: f64) -> f64 {
        let rank = ((self.count as f64 * share).ceil() as u64).max(1);
        let mut seen = 0;
        let index = self.buckets.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        bucket_end(index.unwrap_or(0), PART_BITS).min(self.max.as_nanos() as u64) as f64 / 1e3
    }

    /// Returns `None` if nothing was recorded.
    pub(super) fn summary(&self) -> Option<Latency> {
        (self.count > 0).then(|| Latency {
            count: self.count,
            mean: self.sum.as_secs_f64() * 1e6 / self.count as f64,
            p50: self.quantile(0.5),
            p90: self.quantile(0.9),
            p99: self.quantile(0.99),
            p999: self.quantile(0.999),
            max: self.quantile(1.0),
        })
    }

    /// Samples ten quantiles per nine, as far as the number of answers allows.
    pub(super) fn curve(&self) -> Vec<(f64, f64)> {
        let nines = (self.count as f64).log10().clamp(0.0, 5.0);
        let point = |step: u32| {
            let share = 1.0 - 10_f64.powf(-f64::from(step) / 10.0);
            (share, self.quantile(share))
        };
        (0..=(nines * 10.0) as u32).map(point).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    #[test]
    fn latency_percentiles_are_in_microseconds_up_to_the_maximum() {
        let mut latencies = Latencies::default();
        let mut slower = Latencies::default();
        assert_eq!(latencies.summary(), None);
        for millis in 1..=500 {
            latencies.record(Duration::from_millis(millis), 1);
            slower.record(Duration::from_millis(500 + millis), 1);
        }
        latencies.join(&slower);

        let latency = latencies.summary().unwrap();
        let near = |micros: f64, millis: f64| (micros / 1e3 / millis - 1.0).abs() < 0.002;
        assert!(near(latency.p50, 500.0) && near(latency.p99, 990.0), "{latency:?}");
        assert!(near(latency.p999, 999.0) && near(latency.max, 1000.0), "{latency:?}");
        assert!(near(latency.mean, 500.5), "{latency:?}");

        let curve = latencies.curve();
        assert_eq!(curve.len(), 31);
        assert!(curve.is_sorted_by(|one, next| one.0 < next.0 && one.1 <= next.1), "{curve:?}");
    }
}
