//! Spaces out retries and repeated warnings.
//!
//! Nothing here reads a clock, sleeps or draws random numbers, so it also runs in a simulator.

use core::ops::Sub;
use core::time::Duration;

/// A pause that doubles with each consecutive failure, up to a limit. The caller adds any jitter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    doublings: u32,
}

impl Backoff {
    /// Starts at `first`, and never exceeds `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, doublings: 0 }
    }

    /// Starts at `first`, and doubles at most `doublings_max` times.
    pub fn with_doublings(first: Duration, doublings_max: u32) -> Self {
        Self::new(first, Self::new(first, Duration::MAX).pause_after(doublings_max))
    }

    /// Returns the first pause doubled this many times, within the limit. It is for callers that
    /// count failures themselves.
    pub fn pause_after(&self, doublings: u32) -> Duration {
        // Even one nanosecond saturates within this many doublings.
        let steps = 0..doublings.min(u128::BITS);
        steps.fold(self.first, |pause, _| pause.saturating_mul(2)).min(self.longest)
    }

    /// Returns the current pause.
    pub fn pause(&self) -> Duration {
        self.pause_after(self.doublings)
    }

    /// Doubles the current pause, within the limit.
    pub fn double(&mut self) {
        self.doublings = self.doublings.saturating_add(1);
    }

    /// Returns the current pause, and doubles it for the next call.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause();
        self.double();
        pause
    }

    /// Returns to the first pause.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }
}

/// Limits how often an event, such as a warning, happens.
///
/// `T` is a reading of the caller's clock: an `Instant`, or the [`Duration`] since any origin.
#[derive(Clone, Debug)]
pub struct Throttle<T> {
    last: Option<T>,
}

impl<T> Default for Throttle<T> {
    /// Returns a throttle that admits the first event at once.
    fn default() -> Self {
        Self { last: None }
    }
}

impl<T: Copy + Ord + Sub<Output = Duration>> Throttle<T> {
    /// Returns a throttle that behaves as if it had admitted an event at `now`.
    pub fn started_at(now: T) -> Self {
        Self { last: Some(now) }
    }

    /// Returns whether `interval` has passed since the last admitted event. If so, records this one.
    #[must_use]
    pub fn admit(&mut self, now: T, interval: Duration) -> bool {
        let is_due = self.last.is_none_or(|last| now.max(last) - last >= interval);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pause_doubles_up_to_its_limit_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, SECOND * 5);
        assert_eq!([(); 5].map(|()| backoff.next_pause().as_secs()), [1, 2, 4, 5, 5]);

        backoff.reset();
        assert_eq!(backoff.pause(), SECOND);
    }

    #[test]
    fn limit_can_be_a_number_of_doublings() {
        let backoff = Backoff::with_doublings(SECOND * 3, 2);
        assert_eq!([0, 1, 2, 3].map(|count| backoff.pause_after(count).as_secs()), [3, 6, 12, 12]);
    }

    #[test]
    fn pause_saturates() {
        let backoff = Backoff::with_doublings(Duration::from_nanos(1), u32::MAX);
        assert_eq!(backoff.pause_after(u32::MAX), Duration::MAX);
    }

    #[test]
    fn interval_counts_from_the_last_admitted_event() {
        let mut throttle = Throttle::<Duration>::default();
        let admitted = [0, 9, 10, 25, 34].map(|at| throttle.admit(SECOND * at, SECOND * 10));
        assert_eq!(admitted, [true, false, true, true, false]);
    }

    #[test]
    fn started_throttle_waits_even_if_the_clock_goes_back() {
        let mut throttle = Throttle::started_at(Duration::from_secs(5));
        assert_eq!([0, 5, 6].map(|at| throttle.admit(SECOND * at, SECOND)), [false, false, true]);
    }
}
