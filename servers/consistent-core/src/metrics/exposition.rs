//! A histogram of durations, and its Prometheus samples.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use paxos::types::metrics::Metric;

/// The upper bounds of a histogram's buckets, in milliseconds.
const BOUNDS: [u64; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

#[derive(Debug, Default)]
pub(super) struct Histogram {
    /// One count per bound, and one for longer durations.
    buckets: [AtomicU64; BOUNDS.len() + 1],
    sum_micros: AtomicU64,
}

impl Histogram {
    pub(super) fn record(&self, duration: Duration) {
        let micros = duration.as_micros() as u64;
        self.buckets[BOUNDS.partition_point(|bound| bound * 1000 < micros)].fetch_add(1, Relaxed);
        self.sum_micros.fetch_add(micros, Relaxed);
    }

    pub(super) fn render(&self, metric: &mut Metric, labels: &[(&str, &str)]) {
        let seconds = |bound: &u64| Duration::from_millis(*bound).as_secs_f64();
        let mut total = 0;
        let buckets = self.buckets.iter().enumerate().map(|(index, count)| {
            total += count.load(Relaxed);
            (BOUNDS.get(index).map(seconds), total)
        });

        let sum = Duration::from_micros(self.sum_micros.load(Relaxed));
        metric.histogram(labels, buckets, sum.as_secs_f64());
    }
}
