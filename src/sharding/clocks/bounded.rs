//! Clocks with a known error, and commit wait.

use core::time::Duration;
use std::time::UNIX_EPOCH;

use paxos_env::time;

use crate::base::home::HomeRuntime;
use crate::sharding::clocks::Timestamp;

/// A span of time that contains the true time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Interval {
    /// The true time is not before this.
    pub earliest: Timestamp,
    /// The true time is not after this.
    pub latest: Timestamp,
}

impl Interval {
    /// Returns the interval of a clock that reads `reading` and errs by at most `bound`.
    pub fn around(reading: Timestamp, bound: Duration) -> Self {
        Self { earliest: reading.before(bound), latest: reading.after(bound) }
    }

    /// Returns how much longer to wait until `at` is certainly past, or `None` if it is.
    pub fn wait_for(self, at: Timestamp) -> Option<Duration> {
        (self.earliest <= at).then(|| at.since(self.earliest) + Duration::from_micros(1))
    }
}

/// A clock that knows how wrong it can be. Implement it to use a source such as AWS `ClockBound`.
pub trait BoundedClock: Send + Sync {
    /// Returns an interval that contains the true time.
    fn now(&self) -> Interval;
}

/// The system's wall clock, with an error bound that the operator states.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct SystemClock {
    bound: Duration,
}

impl SystemClock {
    /// Creates a clock that is assumed to be within `bound` of the true time.
    pub fn new(bound: Duration) -> Self {
        Self { bound }
    }
}

impl BoundedClock for SystemClock {
    fn now(&self) -> Interval {
        let since = time::system_now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Interval::around(Timestamp::ZERO.after(since), self.bound)
    }
}

/// Waits until `at` is certainly past, so that every clock within its bound has a higher
/// [`Interval::latest`]. For a fresh timestamp that takes twice the bound. Cancel safe.
pub async fn commit_wait(clock: &(impl BoundedClock + ?Sized), at: Timestamp) {
    while let Some(left) = clock.now().wait_for(at) {
        HomeRuntime::default().sleep(left).await;
    }
}
