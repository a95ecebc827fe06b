//! Limits the byte rate of snapshot transfers.
//!
//! Over any interval, at most one burst passes in excess of the rate.

use core::time::Duration;

use paxos_core::ids::Time;

/// Admits a burst once the previous bursts have been paid for at the configured rate.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    /// Earliest time of the next burst.
    free_at: Time,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, free_at: Time::from_nanos(0) }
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_stays_within_rate() {
        let mut pace = RateLimiter::new(1000);
        let (mut passed, mut now) = (0, Time::from_nanos(0));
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
