//! A lock-free histogram of fixed size.
//!
//! A bucket is at most a sixteenth of its value wide, which bounds the error of quantiles. Those
//! buckets do not end at round numbers, so the few that Prometheus gets are counted separately.

use core::sync::atomic::{AtomicU64, Ordering};

/// Number of buckets per power of two.
const PARTS: usize = 1 << PART_BITS;
const PART_BITS: u32 = 4;
/// Covers values up to 2^48, which is three days in nanoseconds.
const VALUE_BITS: u32 = 48;
const BUCKETS: usize = (VALUE_BITS - PART_BITS + 1) as usize * PARTS;

const MICROS: u64 = 1000;
const MILLIS: u64 = 1000 * MICROS;

/// The upper bounds of the exported buckets for durations: 100 µs to 10 s.
#[rustfmt::skip]
pub(super) const NANOSECOND_BOUNDS: &[u64] = &[
    100 * MICROS, 250 * MICROS, 500 * MICROS,
    MILLIS, 2500 * MICROS, 5 * MILLIS,
    10 * MILLIS, 25 * MILLIS, 50 * MILLIS,
    100 * MILLIS, 250 * MILLIS, 500 * MILLIS,
    1000 * MILLIS, 2500 * MILLIS, 5000 * MILLIS,
    10_000 * MILLIS,
];
/// The upper bounds of the exported buckets for numbers of commands.
pub(super) const COUNT_BOUNDS: &[u64] = &[1, 4, 16, 64, 256, 1024, 4096, 16_384];
/// The upper bounds of the exported buckets for sizes: 64 bytes to 4 MiB.
pub(super) const BYTE_BOUNDS: &[u64] =
    &[64, 256, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20];

/// Takes 6 KiB. Recording a value costs four atomic operations.
#[derive(Debug)]
pub(crate) struct Histogram {
    buckets: Box<[AtomicU64]>,
    /// The inclusive upper bounds of the exported buckets, in ascending order.
    bounds: &'static [u64],
    /// One count per bound, and one for larger values.
    exported: Box<[AtomicU64]>,
    sum: AtomicU64,
    max: AtomicU64,
}

impl Histogram {
    pub(crate) fn new(bounds: &'static [u64]) -> Self {
        Self {
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            bounds,
            exported: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
            max: AtomicU64::new(0),
        }
    }

    pub(crate) fn record(&self, value: u64) {
        self.buckets[bucket(value, PART_BITS)].fetch_add(1, Ordering::Relaxed);
        let exported = self.bounds.partition_point(|bound| *bound < value);
        self.exported[exported].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
        self.max.fetch_max(value, Ordering::Relaxed);
    }

    /// Returns each exported bound with the number of values up to and including it. The last
    /// entry has no bound and counts all values.
    #[cfg(any(test, feature = "ctl"))]
    pub(crate) fn cumulative(&self) -> Vec<(Option<u64>, u64)> {
        let mut total = 0;
        let counts = self.exported.iter().enumerate().map(|(index, count)| {
            total += count.load(Ordering::Relaxed);
            (self.bounds.get(index).copied(), total)
        });
        counts.collect()
    }

    /// Returns the number of values in each bucket.
    pub(crate) fn counts(&self) -> Vec<u64> {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect()
    }

    pub(crate) fn snapshot(&self) -> Distribution {
        let counts = self.counts();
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

/// Returns a value's bucket, where each power of two has `1 << part_bits` buckets.
pub(crate) fn bucket(value: u64, part_bits: u32) -> usize {
    let parts = 1 << part_bits;
    let value = value.min((1 << VALUE_BITS) - 1);
    if value < parts as u64 {
        return value as usize;
    }

    let low = value.ilog2() - part_bits;
    // The bits after the leading one.
    let part = (value >> low) as usize & (parts - 1);
    (low as usize + 1) * parts + part
}

/// Returns the largest value in a bucket.
pub(crate) fn bucket_end(bucket: usize, part_bits: u32) -> u64 {
    let parts = 1 << part_bits;
    if bucket < parts {
        return bucket as u64;
    }

    let low = bucket / parts - 1;
    (((parts + bucket % parts + 1) as u64) << low) - 1
}

pub(crate) fn quantile(counts: &[u64], count: u64, percent: u64) -> u64 {
    let rank = (count * percent).div_ceil(100);
    let mut seen = 0;
    for (bucket, count) in counts.iter().enumerate() {
        seen += count;
        if seen >= rank && rank > 0 {
            return bucket_end(bucket, PART_BITS);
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
            let bucket = bucket(value, PART_BITS);
            let end = bucket_end(bucket, PART_BITS);
            assert!(end >= value, "{value} beyond {end}");
            assert!(end - value <= value / 16, "{value} far from {end}");
            assert!(bucket == 0 || bucket_end(bucket - 1, PART_BITS) < value);
        }
        assert_eq!(bucket(u64::MAX, PART_BITS), BUCKETS - 1);
    }

    #[test]
    fn exported_buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::new(&[10, 1000]);
        for value in [0, 10, 11, 1000, 1001, 1 << 50] {
            histogram.record(value);
        }

        assert_eq!(histogram.cumulative(), [(Some(10), 2), (Some(1000), 4), (None, 6)]);
        for bounds in [NANOSECOND_BOUNDS, COUNT_BOUNDS, BYTE_BOUNDS] {
            assert!(bounds.is_sorted_by(|a, b| a < b), "{bounds:?}");
        }
    }

    #[test]
    fn quantiles_are_close_and_never_underestimate() {
        let histogram = Histogram::new(COUNT_BOUNDS);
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
