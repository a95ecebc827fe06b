//! Reduces the samples of a round trip to a figure that follows only lasting changes. Rule E17.
//!
//! # Invariants
//!
//! - The figure rises if the link is slower most of the time, however its fast moments are spread, and
//!   falls if it is faster most of the time. Fewer than [`RUN_SAMPLES`] in a row do not move it.
//! - It then becomes the median of the recent samples, so it never leaves the range of the jitter.

use core::time::Duration;
use std::collections::VecDeque;

use paxos_core::ids::Time;

use crate::base::links::LinkTime;

const RUN_SAMPLES: u32 = 50;
/// A sample within this and a sixteenth of the figure confirms it. Otherwise half of the jitter would
/// count as a rise, and a short pause would do the rest.
const TOLERANCE: Duration = Duration::from_millis(1);
/// One late sample stands for at most this many heartbeats, so that it alone moves nothing.
const WEIGHT_MAX: u32 = 20;
/// A busy host may be filling its own link, as any other leader would. A rise then takes longer.
const BUSY_RUN_SAMPLES: u32 = 300;
const BUSY_BYTES_PER_SECOND: u128 = 256 << 10;
/// That run doubles with each large rise, and starts over after this many runs without one.
const CALM_RUNS: u32 = 8;
const DOUBLINGS_MAX: u32 = 12;
const LARGE_RISE: Duration = Duration::from_millis(10);

/// The time since which most samples have been on one side of the figure.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    /// The number by which those samples outnumber the others.
    lead: u32,
    began: Time,
    traffic_bytes: u64,
}

impl Run {
    fn count(&mut self, is_on_its_side: bool, traffic_bytes: u64, now: Time) {
        if self.lead == 0 {
            *self = Self { lead: 0, began: now, traffic_bytes };
        }
        self.lead = if is_on_its_side { self.lead + 1 } else { self.lead.saturating_sub(1) };
    }

    fn is_busy(&self, traffic_bytes: u64, now: Time) -> bool {
        let bytes = u128::from(traffic_bytes.saturating_sub(self.traffic_bytes));
        bytes * 1000 > BUSY_BYTES_PER_SECOND * now.since(self.began).as_millis()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Settled {
    figure: Option<Duration>,
    recent: Duration,
    /// The last [`RUN_SAMPLES`], the newest last.
    samples: VecDeque<Duration>,
    sampled_at: Time,
    /// The heartbeat intervals since then that have had no sample.
    missed: u32,
    rise: Run,
    fall: Run,
    doublings: u32,
    calm_samples: u32,
}

impl Settled {
    pub(crate) fn get(&self) -> Option<LinkTime> {
        self.figure.map(|settled| LinkTime { settled, recent: self.recent })
    }

    /// Records a heartbeat interval without a sample.
    pub(crate) fn miss(&mut self) {
        self.missed = self.missed.saturating_add(1);
    }

    /// `traffic_bytes` counts all that the host has sent and received so far.
    pub(crate) fn record(&mut self, sample: Duration, traffic_bytes: u64, now: Time) {
        // No echo arrives while a link slows down. Without this, its fast moments would have more
        // samples than their share of the time.
        let intervals = core::mem::take(&mut self.missed).saturating_add(1);
        let interval = now.since(core::mem::replace(&mut self.sampled_at, now)) / intervals;
        let awaited = sample.as_nanos() / interval.as_nanos().max(1);
        let weight = awaited.clamp(1, intervals.min(WEIGHT_MAX).into());

        self.recent = (self.recent * 7 + sample) / 8;
        for _ in 0..weight {
            self.count(sample, traffic_bytes, now);
        }
    }

    fn count(&mut self, sample: Duration, traffic_bytes: u64, now: Time) {
        self.calm_samples = self.calm_samples.saturating_add(1);
        if self.calm_samples > (BUSY_RUN_SAMPLES << self.doublings) * CALM_RUNS {
            self.doublings = 0;
        }
        if self.samples.len() == RUN_SAMPLES as usize {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);

        let Some(figure) = self.figure else {
            if self.samples.len() == RUN_SAMPLES as usize {
                self.settle();
            }
            return;
        };

        let tolerance = TOLERANCE + figure / 16;
        self.rise.count(sample > figure + tolerance, traffic_bytes, now);
        self.fall.count(sample + tolerance < figure, traffic_bytes, now);

        let is_busy = self.rise.is_busy(traffic_bytes, now);
        let needed = if is_busy { BUSY_RUN_SAMPLES << self.doublings } else { RUN_SAMPLES };
        if self.rise.lead < needed && self.fall.lead < RUN_SAMPLES {
            return;
        }

        if self.settle() > figure + LARGE_RISE && is_busy {
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
            self.calm_samples = 0;
        }
    }

    /// Makes the median of the samples the figure, and returns it.
    fn settle(&mut self) -> Duration {
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        self.rise.lead = 0;
        self.fall.lead = 0;
        *self.figure.insert(sorted[sorted.len() / 2])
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

        fn miss(&mut self) {
            self.now = self.now.after(Duration::from_millis(100));
            self.settled.miss();
        }

        fn samples_to_reach(&mut self, millis: u64) -> usize {
            (1..10_000).find(|_| self.record(millis) == Some(millis)).expect("it settles")
        }
    }

    /// **E17** A host lists its working links in its heartbeats, each with its *settled* round trip.
    /// That changes when the clearly higher samples have outnumbered the others by 50, or the clearly lower ones have.
    /// It becomes the median of the last 50. While the host is busy, a rise needs 300, and twice as many each time.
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

    /// Returns the figures of a link that is slow for `slow` samples of each `period`.
    fn figures(mut link: Sampled, slow: u64, period: u64) -> Vec<Option<u64>> {
        link.samples_to_reach(5);
        let millis = |sample| if sample % period < slow { 300 } else { 5 };
        (0..4000).map(|sample| link.record(millis(sample))).collect()
    }

    #[test]
    fn link_counts_as_slow_exactly_if_it_is_slow_most_of_the_time() {
        for period in 2..=80 {
            for slow in 0..=period {
                let figures = figures(Sampled::default(), slow, period);
                if slow * 2 <= period {
                    assert!(figures.iter().all(|it| *it == Some(5)), "{slow} of {period}");
                } else if slow * 20 >= period * 11 {
                    assert!(figures[500..].iter().all(|it| *it == Some(300)), "{slow} of {period}");
                }
            }
        }
    }

    #[test]
    fn long_fast_moments_do_not_hide_the_slow_link_of_a_busy_host() {
        let busy = Sampled { bytes_per_sample: 100_000, ..Sampled::default() };
        assert!(figures(busy, 200, 280).contains(&Some(300)));
    }

    #[test]
    fn wait_for_a_late_echo_counts_as_slow_and_a_lost_one_does_not() {
        for (millis, expected) in [(1000, 1000), (50, 5)] {
            let mut link = Sampled::default();
            link.samples_to_reach(5);
            for beat in (0..50).cycle().take(1000) {
                if beat < 10 {
                    link.miss();
                } else {
                    link.record(if beat < 30 { millis } else { 5 });
                }
            }
            assert_eq!(link.record(5), Some(expected));
        }
    }
}
