//! A lock-free histogram of fixed size.
//!
//! A bucket is at most a sixteenth of its value wide, which bounds the error of quantiles.

use core::sync::atomic::{AtomicU64, Ordering};

/// Number of buckets per power of two.
const PARTS: usize = 1 << PART_BITS;
const PART_BITS: u32 = 4;
/// Covers values up to 2^48, which is three days in nanoseconds.
const BUCKETS: usize = (48 - PART_BITS as usize + 1) * PARTS;

/// Takes 6 KiB. Recording a value costs three atomic operations.
#[derive(Debug)]
pub(crate) struct Histogram {
    buckets: Box<[AtomicU64]>,
    sum: AtomicU64,
    max: AtomicU64,
}

impl Histogram {
    pub(crate) fn new() -> Self {
        Self {
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
            max: AtomicU64::new(0),
        }
    }

    pub(crate) fn record(&self, value: u64) {
        self.buckets[bucket(value)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
        self.max.fetch_max(value, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> Distribution {
        let counts: Vec<u64> =
            self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect();
        let max = self.max.load(Ordering::Relaxed);
        let count: u64 = counts.iter().sum();
        Distribution {
            count,
            sum: self.sum.load(Ordering::Relaxed),
            p50: quantile(&counts, count, 50).min(max),
            p99: quantile(&counts, count, 99).min(max),
            max,
        }
    }
}

fn bucket(value: u64) -> usize {
    if value < PARTS as u64 {
        return value as usize;
    }
    let low = value.ilog2() - PART_BITS;
    // The bits after the leading one.
    let part = (value >> low) as usize & (PARTS - 1);
    ((low as usize + 1) * PARTS + part).min(BUCKETS - 1)
}

/// Returns the largest value in a bucket.
fn bucket_end(bucket: usize) -> u64 {
    if bucket < PARTS {
        return bucket as u64;
    }
    let low = bucket / PARTS - 1;
    let part = (bucket % PARTS) as u64;
    ((PARTS as u64 + part + 1) << low) - 1
}

fn quantile(counts: &[u64], count: u64, percent: u64) -> u64 {
    let rank = (count * percent).div_ceil(100);
    let mut seen = 0;
    for (bucket, count) in counts.iter().enumerate() {
        seen += count;
        if seen >= rank && rank > 0 {
            return bucket_end(bucket);
        }
    }
    0
}

/// A summary of a histogram. Quantiles are upper bounds, at most a sixteenth too high.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Distribution {
    /// The number of values.
    pub count: u64,
    /// The sum of the values.
    pub sum: u64,
    /// The median.
    pub p50: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The exact maximum.
    pub max: u64,
}

impl Distribution {
    /// Returns the mean, rounded down, or zero if there are no values.
    pub fn mean(&self) -> u64 {
        self.sum.checked_div(self.count).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_lies_in_its_bucket_and_buckets_are_narrow() {
        let mut values: Vec<u64> = (0..5000).collect();
        values.extend((12..47).flat_map(|log| [(1 << log) - 1, 1 << log, (1 << log) + 1]));
        for value in values {
            let bucket = bucket(value);
            let end = bucket_end(bucket);
            assert!(end >= value, "{value} beyond {end}");
            assert!(end - value <= value / 16, "{value} far from {end}");
            assert!(bucket == 0 || bucket_end(bucket - 1) < value);
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_are_close_and_never_underestimate() {
        let histogram = Histogram::new();
        assert_eq!(histogram.snapshot(), Distribution::default());
        for value in 1..=1000 {
            histogram.record(value);
        }
        let counted = histogram.snapshot();
        assert_eq!((counted.count, counted.max), (1000, 1000));
        assert_eq!(counted.mean(), 500);
        assert!((500..=531).contains(&counted.p50), "{}", counted.p50);
        assert!((990..=1000).contains(&counted.p99), "{}", counted.p99);
    }
}
