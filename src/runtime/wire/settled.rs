//! Reduces the samples of a round trip to a figure that follows only lasting changes. Rule E17.
//!
//! # Invariants
//!
//! - The figure changes only if the lower quartile of the recent samples stays above it, or the upper
//!   one below. A few samples therefore neither move it nor keep it from moving.
//! - It then becomes the nearest of those quartiles, so it never leaves the range of the jitter.

use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::Time;

use crate::base::links::LinkTime;

const RECENT_SAMPLES: usize = 16;
/// The samples that pass before a quartile shows a change. They count towards a run.
const LAG_SAMPLES: u32 = 12;
const RUN_SAMPLES: u32 = 50;
/// A busy host may be filling its own link, as any other leader would. A rise then takes longer.
const BUSY_RUN_SAMPLES: u32 = 300;
const BUSY_BYTES_PER_SECOND: u128 = 256 << 10;
/// That run doubles with each large rise, and starts over after this many runs without one.
const CALM_RUNS: u32 = 8;
const DOUBLINGS_MAX: u32 = 12;
const LARGE_RISE: Duration = Duration::from_millis(10);

/// Consecutive quartiles on one side of the figure.
#[derive(Clone, Copy, Debug)]
struct Run {
    is_rise: bool,
    nearest: Duration,
    samples: u32,
    began: Time,
    traffic_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Settled {
    figure: Option<Duration>,
    recent: Duration,
    /// The newest last.
    samples: VecDeque<Duration>,
    run: Option<Run>,
    doublings: u32,
    calm_samples: u32,
}

impl Settled {
    pub(crate) fn get(&self) -> Option<LinkTime> {
        self.figure.map(|settled| LinkTime { settled, recent: self.recent })
    }

    fn quartiles_with(&mut self, sample: Duration) -> (Duration, Duration) {
        if self.samples.len() == RECENT_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);

        let mut sorted = [Duration::ZERO; RECENT_SAMPLES];
        let sorted = &mut sorted[..self.samples.len()];
        sorted.iter_mut().zip(&self.samples).for_each(|(place, sample)| *place = *sample);
        sorted.sort_unstable();
        let outliers = (sorted.len() - 1) / 4;
        (sorted[outliers], sorted[sorted.len() - 1 - outliers])
    }

    /// `traffic_bytes` counts all that the host has sent and received so far.
    pub(crate) fn record(&mut self, sample: Duration, traffic_bytes: u64, now: Time) {
        self.recent = (self.recent * 7 + sample) / 8;
        self.calm_samples = self.calm_samples.saturating_add(1);
        if self.calm_samples > (BUSY_RUN_SAMPLES << self.doublings) * CALM_RUNS {
            self.doublings = 0;
        }

        let (lower, upper) = self.quartiles_with(sample);
        let is_rise = Some(lower) > self.figure;
        if !is_rise && Some(upper) >= self.figure {
            self.run = None;
            return;
        }

        let nearest = if is_rise { lower } else { upper };
        let samples = self.figure.map_or(0, |_| LAG_SAMPLES);
        let new = Run { is_rise, nearest, samples, began: now, traffic_bytes };
        let mut run = self.run.take().filter(|run| run.is_rise == is_rise).unwrap_or(new);
        run.nearest = if is_rise { run.nearest.min(nearest) } else { run.nearest.max(nearest) };
        run.samples += 1;

        let bytes = u128::from(traffic_bytes.saturating_sub(run.traffic_bytes));
        let is_busy = bytes * 1000 > BUSY_BYTES_PER_SECOND * now.since(run.began).as_millis();
        let busy_rise_from = self.figure.filter(|_| is_rise && is_busy);
        let needed = busy_rise_from.map_or(RUN_SAMPLES, |_| BUSY_RUN_SAMPLES << self.doublings);
        if run.samples < needed {
            self.run = Some(run);
            return;
        }

        if busy_rise_from.is_some_and(|figure| run.nearest > figure + LARGE_RISE) {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
            self.calm_samples = 0;
        }
        self.figure = Some(run.nearest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A link that is sampled ten times a second.
    #[derive(Default)]
    struct Sampled {
        settled: Settled,
        bytes_per_sample: u64,
        traffic_bytes: u64,
        now: Time,
    }

    impl Sampled {
        fn record(&mut self, millis: u64) -> Option<u64> {
            self.now = self.now.after(Duration::from_millis(100));
            self.traffic_bytes += self.bytes_per_sample;
            self.settled.record(Duration::from_millis(millis), self.traffic_bytes, self.now);
            self.settled.get().map(|time| time.settled.as_millis() as u64)
        }

        fn samples_to_reach(&mut self, millis: u64) -> usize {
            (1..10_000).find(|_| self.record(millis) == Some(millis)).expect("it settles")
        }
    }

    /// **E17** A host lists its working links in its heartbeats, each with its *settled* round trip.
    /// That changes only after 50 samples, of which over three quarters are higher throughout, or lower. It becomes
    /// the nearest such quartile. While the host is busy, a rise needs 300, and twice as many each time.
    #[test]
    fn e17_delay_that_comes_with_load_is_believed_ever_later() {
        let changes = [1, 900, 1, 900, 1, 900, 1];
        let mut quiet = Sampled::default();
        assert_eq!(changes.map(|millis| quiet.samples_to_reach(millis)), [50; 7]);

        let mut busy = Sampled { bytes_per_sample: 100_000, ..Sampled::default() };
        let waits = changes.map(|millis| busy.samples_to_reach(millis));
        assert_eq!(waits, [50, 300, 50, 600, 50, 1200, 50]);

        for _ in 0..20_000 {
            busy.record(1);
        }
        assert_eq!(busy.samples_to_reach(900), 300);
    }

    #[test]
    fn pause_of_four_seconds_changes_nothing() {
        let mut link = Sampled::default();
        link.samples_to_reach(5);
        for sample in 0..1000 {
            assert_eq!(link.record(if sample % 60 < 40 { 3000 } else { 5 }), Some(5));
        }
    }

    #[test]
    fn occasional_fast_samples_do_not_hide_a_slow_link() {
        let mut link = Sampled::default();
        link.samples_to_reach(5);
        let figures = (0..60).map(|sample| link.record(if sample % 8 == 0 { 5 } else { 300 }));
        assert_eq!(figures.last(), Some(Some(300)));
    }
}
