//! Exponential backoff for failed snapshot operations.

use core::time::Duration;

use paxos_core::ids::Time;
use paxos_core::pacing::Backoff;

/// Caps the delay at 64 times the initial delay.
const DOUBLINGS_MAX: u32 = 6;

/// Doubles the delay after each consecutive failure.
///
/// On a full disk every attempt costs a lot of I/O and temporarily takes space that the log needs.
#[derive(Debug)]
pub(crate) struct Retry {
    backoff: Backoff,
    at: Time,
    urgent_at: Time,
}

impl Retry {
    /// Creates a backoff whose initial delay is `first`.
    pub(crate) fn new(first: Duration) -> Self {
        let backoff = Backoff::with_doublings(first, DOUBLINGS_MAX);
        Self { backoff, at: Time::ZERO, urgent_at: Time::ZERO }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub(crate) fn failed(&mut self, now: Time) -> Duration {
        let wait = self.backoff.next_pause();
        self.at = now.after(wait);
        self.urgent_at = now.after(wait / 10);
        wait
    }

    /// Resets the backoff.
    pub(crate) fn succeeded(&mut self) {
        self.backoff.reset();
        self.at = Time::ZERO;
        self.urgent_at = Time::ZERO;
    }

    /// Returns whether a tenth of the delay has elapsed, which suffices for urgent work.
    pub(crate) fn is_due_if_urgent(&self, now: Time) -> bool {
        now >= self.urgent_at
    }

    /// Returns whether the delay has elapsed.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.at <= now
    }

    /// Returns the earliest time of the next attempt.
    pub(crate) fn at(&self) -> Time {
        self.at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_on_failure_and_resets_on_success() {
        let second = Duration::from_secs(1);
        let mut retry = Retry::new(second);
        let mut now = Time::ZERO.after(second);
        assert!(retry.is_due(now));

        for seconds in [1, 2, 4, 8, 16, 32, 64, 64, 64] {
            assert_eq!(retry.failed(now), second * seconds);
            now = now.after(second * seconds);
            assert!(!retry.is_due(now.before(Duration::from_nanos(1))));
            assert!(retry.is_due(now) && retry.at() == now);
        }

        retry.succeeded();
        assert!(retry.is_due(Time::ZERO));
        assert_eq!(retry.failed(now), second);
    }
}
