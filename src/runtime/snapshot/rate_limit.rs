//! Limits the byte rate of snapshot transfers.
//!
//! Over any interval, at most one burst passes in excess of the rate.

use core::time::Duration;
use std::sync::Arc;

use parking_lot::Mutex;
use paxos_core::ids::Time;

/// Admits a burst once the previous bursts have been paid for at the configured rate.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    /// Earliest time of the next burst.
    free_at: Time,
    /// A further limit, shared with the other groups of a host.
    shared: Option<SharedRate>,
    /// Whether the next burst has been booked in `shared`.
    is_booked: bool,
}

/// A rate that several limiters share. Each books its next burst, so they take turns.
#[derive(Clone, Debug)]
pub(crate) struct SharedRate(Arc<Mutex<RateLimiter>>);

impl SharedRate {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self(Arc::new(Mutex::new(RateLimiter::new(bytes_per_second))))
    }

    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.0.lock().bytes_per_second
    }

    /// Books a burst after all those booked so far, and returns when it may pass.
    fn book(&self, bytes: usize, now: Time) -> Time {
        let mut limiter = self.0.lock();
        let start = limiter.free_at.max(now);
        limiter.pass(bytes, now);
        start
    }
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, free_at: Time::from_nanos(0), shared: None, is_booked: false }
    }

    /// Also applies a rate that other limiters share. All must use the same clock.
    pub(crate) fn share(&mut self, shared: Option<SharedRate>) {
        self.shared = shared;
    }

    /// Books the next burst in the shared rate, if there is one, and returns whether it may pass at
    /// `now`. Otherwise it may at [`RateLimiter::free_at`].
    pub(crate) fn book(&mut self, bytes: usize, now: Time) -> bool {
        if let Some(shared) = &self.shared
            && !core::mem::replace(&mut self.is_booked, true)
        {
            self.free_at = self.free_at.max(shared.book(bytes, now));
        }
        self.is_free(now)
    }

    /// Returns whether the next burst waits for those of other limiters.
    pub(crate) fn is_booked(&self) -> bool {
        self.is_booked
    }

    /// Returns whether a burst may pass at `now`.
    pub(crate) fn is_free(&self, now: Time) -> bool {
        self.free_at <= now
    }

    /// Returns the earliest time of the next burst.
    pub(crate) fn free_at(&self) -> Time {
        self.free_at
    }

    /// Records a burst of `bytes` bytes.
    pub(crate) fn pass(&mut self, bytes: usize, now: Time) {
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_second.max(1));
        let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
        self.free_at = self.free_at.max(now).after(Duration::from_nanos(nanos));
        self.is_booked = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limiters_get_equal_parts_of_a_shared_rate() {
        let shared = SharedRate::new(1000);
        let mut limiters = [(); 4].map(|()| (RateLimiter::new(1000), 0));
        for (limiter, _) in &mut limiters {
            limiter.share(Some(shared.clone()));
        }

        for millis in 0..10_000 {
            let now = Time::ZERO.after(Duration::from_millis(millis));
            for (limiter, passed) in &mut limiters {
                while limiter.is_free(now) && limiter.book(50, now) {
                    limiter.pass(50, now);
                    *passed += 50;
                }
            }
        }
        assert_eq!(limiters.map(|(_, passed)| passed), [2500; 4]);
    }

    #[test]
    fn throughput_stays_within_rate() {
        let mut pace = RateLimiter::new(1000);
        let mut passed = 0;
        let mut now = Time::from_nanos(0);
        while now < Time::from_nanos(10_000_000_000) {
            if pace.is_free(now) {
                pace.pass(70, now);
                passed += 70;
            }
            now = now.after(Duration::from_millis(1));
        }

        assert!((9_900..=10_070).contains(&passed), "{passed}");
        let now = now.after(Duration::from_secs(60));
        pace.pass(1, now);
        assert_eq!(
            pace.free_at(),
            now.after(Duration::from_millis(1)),
            "idle time earns no credit"
        );
    }
}
