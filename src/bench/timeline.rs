//! The rate and latency of a load over time, in constant memory.

use core::time::Duration;

/// The length of an interval, until a run has [`INTERVALS_MAX`] of them. Then it doubles.
const WIDTH_MIN: Duration = Duration::from_millis(100);
const INTERVALS_MAX: usize = 512;

/// The answers that arrived in one part of the measurement time.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Interval {
    /// Its end, counted from the end of the warm-up.
    pub seconds: f64,
    /// The rate of successful commands and reads.
    pub answers_per_second: f64,
    /// Their mean latency, if there were any.
    pub mean_us: Option<f64>,
    /// The longest wait, of failed calls too. The last interval also covers all that end later.
    pub max_us: Option<f64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Answers {
    count: u64,
    sum: Duration,
    max: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Timeline {
    width: Duration,
    intervals: Vec<Answers>,
}

impl Default for Timeline {
    fn default() -> Self {
        Self { width: WIDTH_MIN, intervals: Vec::new() }
    }
}

impl Timeline {
    /// Records answers that arrived `at` this time after the warm-up. A failed call has none.
    pub(super) fn record(&mut self, at: Duration, latency: Duration, times: u32) {
        self.add(at, Answers { count: times.into(), sum: latency * times, max: Some(latency) });
    }

    pub(super) fn join(&mut self, other: &Self) {
        for (index, answers) in other.intervals.iter().enumerate() {
            self.add(other.width * index as u32, *answers);
        }
    }

    /// Returns the intervals that fit in `duration`. A partial one would show too low a rate.
    pub(super) fn finish(mut self, duration: Duration) -> Vec<Interval> {
        let whole = self.extend_to(duration);
        let later = self.intervals.split_off(whole);
        if let Some(last) = self.intervals.last_mut() {
            last.max = later.iter().map(|answers| answers.max).fold(last.max, Ord::max);
        }

        let width = self.width.as_secs_f64();
        let micros = |time: Duration| time.as_nanos() as f64 / 1e3;
        let interval = |(index, answers): (usize, &Answers)| Interval {
            seconds: (index + 1) as f64 * width,
            answers_per_second: answers.count as f64 / width,
            mean_us: (answers.count > 0).then(|| micros(answers.sum) / answers.count as f64),
            max_us: answers.max.map(micros),
        };
        self.intervals.iter().enumerate().map(interval).collect()
    }

    fn add(&mut self, at: Duration, answers: Answers) {
        let index = self.extend_to(at);
        let total = &mut self.intervals[index];
        total.count += answers.count;
        total.sum += answers.sum;
        total.max = total.max.max(answers.max);
    }

    /// Makes room for the interval that contains `at`, and returns its index.
    fn extend_to(&mut self, at: Duration) -> usize {
        while at >= self.width * INTERVALS_MAX as u32 {
            let mut wider = Self { width: self.width * 2, intervals: Vec::new() };
            wider.join(self);
            *self = wider;
        }

        let index = (at.as_millis() / self.width.as_millis()) as usize;
        self.intervals.resize(self.intervals.len().max(index + 1), Answers::default());
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_shows_as_no_answers_and_then_a_long_one() {
        let millis = Duration::from_millis;
        let mut timeline = Timeline::default();
        for (at, latency, times) in [(0, 1, 3), (99, 5, 1), (200, 101, 1), (300, 2, 1), (900, 7, 9)]
        {
            timeline.record(millis(at), millis(latency), times);
        }

        let figures = |of: &Interval| (of.answers_per_second.round(), of.mean_us, of.max_us);
        let intervals: Vec<_> = timeline.finish(millis(450)).iter().map(figures).collect();
        let expected = [
            (40.0, Some(2e3), Some(5e3)),
            (0.0, None, None),
            (10.0, Some(101e3), Some(101e3)),
            (10.0, Some(2e3), Some(7e3)),
        ];
        assert_eq!(intervals, expected);
    }

    #[test]
    fn long_run_has_wider_intervals_and_loses_no_answer() {
        let mut total = Timeline::default();
        for seconds in [10, 3000, 60] {
            let mut shard = Timeline::default();
            for at in (0..seconds).map(Duration::from_secs) {
                shard.record(at, WIDTH_MIN, 1);
            }
            total.join(&shard);
        }

        let intervals = total.finish(Duration::from_hours(24));
        assert!((INTERVALS_MAX / 2..=INTERVALS_MAX).contains(&intervals.len()));
        let rates: f64 = intervals.iter().map(|interval| interval.answers_per_second).sum();
        assert!((rates * intervals[0].seconds - 3070.0).abs() < 0.01);
    }
}
