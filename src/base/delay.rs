//! Smooths a delay that is measured repeatedly, such as a round trip or an fsync.
//!
//! # Invariants
//!
//! - One slow sample has no effect, and two out of three take effect at once.
//! - The delay falls only [`HOLD`] after it was last that high.
//! - It is zero once nothing has been measured for [`LIFETIME`].

use core::time::Duration;
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::ids::Time;
use paxos_env::time;

const HOLD: Duration = Duration::from_secs(5);
const LIFETIME: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delay {
    /// Newest first.
    samples: [Duration; 3],
    sampled_at: Time,
    peak: Duration,
    peak_at: Time,
}

impl Delay {
    pub(crate) fn record(&mut self, sample: Duration, now: Time) {
        if now.since(self.sampled_at) > LIFETIME {
            *self = Self::default();
        }

        let [newest, earlier, _] = self.samples;
        self.samples = [sample, newest, earlier];
        self.sampled_at = now;

        let median = self.median();
        if median >= self.peak || now.since(self.peak_at) > HOLD {
            self.peak = median;
            self.peak_at = now;
        }
    }

    pub(crate) fn get(&self, now: Time) -> Duration {
        if now.since(self.sampled_at) > LIFETIME {
            Duration::ZERO
        } else if now.since(self.peak_at) > HOLD {
            self.median()
        } else {
            self.peak
        }
    }

    fn median(&self) -> Duration {
        let [first, second, third] = self.samples;
        third.clamp(first.min(second), first.max(second))
    }
}

/// A [`Delay`] that one thread measures and others read.
#[derive(Debug, Default)]
pub(crate) struct SharedDelay(Mutex<Option<(Instant, Delay)>>);

impl SharedDelay {
    /// Records work that took from `began` until `ended`.
    pub(crate) fn record(&self, began: Instant, ended: Instant) {
        let mut guard = self.0.lock();
        let (origin, delay) = guard.get_or_insert_with(|| (began, Delay::default()));
        let now = Time::ZERO.after(ended.saturating_duration_since(*origin));
        delay.record(ended.saturating_duration_since(began), now);
    }

    pub(crate) fn get(&self) -> Duration {
        let Some((origin, delay)) = *self.0.lock() else { return Duration::ZERO };
        delay.get(Time::ZERO.after(time::since(origin)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO.after(Duration::from_secs(seconds))
    }

    /// Records one sample of so many milliseconds per second, and returns the delay after each.
    fn delays_after(delay: &mut Delay, samples: &[u64]) -> Vec<u128> {
        let record = |(second, millis): (u64, &u64)| {
            delay.record(Duration::from_millis(*millis), at(second));
            delay.get(at(second)).as_millis()
        };
        (0..).zip(samples).map(record).collect()
    }

    #[test]
    fn one_slow_sample_has_no_effect() {
        assert_eq!(delays_after(&mut Delay::default(), &[1, 1, 900, 1, 1]), [0, 1, 1, 1, 1]);
    }

    #[test]
    fn delay_rises_at_once_and_falls_after_a_while() {
        let delays = delays_after(&mut Delay::default(), &[900, 900, 1, 1, 1, 1, 1, 1, 1]);
        assert_eq!(delays, [0, 900, 900, 900, 900, 900, 900, 900, 1]);
    }

    #[test]
    fn old_samples_are_forgotten() {
        let mut delay = Delay::default();
        delays_after(&mut delay, &[900, 900]);
        assert_eq!(delay.get(at(31)), Duration::from_millis(900));
        assert_eq!(delay.get(at(32)), Duration::ZERO);

        delay.record(Duration::from_millis(900), at(32));
        assert_eq!(delay.get(at(32)), Duration::ZERO);
    }
}
