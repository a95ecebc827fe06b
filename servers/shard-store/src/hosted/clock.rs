//! A host's bounded clock, and its guard.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::time::Instant;

use parking_lot::Mutex;
use paxos::sharding::clocks::{
    BoundedClock as _, ClockFault, ClockGuard, Interval, PeerReading, SystemClock, Timestamp,
};

use super::Options;

#[derive(Debug)]
pub(super) struct Clock {
    system: SystemClock,
    offset_millis: i64,
    origin: Instant,
    skipped_seconds: AtomicU64,
    /// `None` if the guard is off.
    guard: Option<Mutex<ClockGuard>>,
}

impl Clock {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            system: SystemClock::new(options.clock_bound),
            offset_millis: options.clock_offset_millis,
            origin: Instant::now(),
            skipped_seconds: AtomicU64::new(0),
            guard: options.guards_clock.then(Mutex::default),
        }
    }

    /// Returns the store's time.
    pub(super) fn now(&self) -> Interval {
        self.with_skip(self.date())
    }

    pub(super) fn skipped(&self) -> Duration {
        Duration::from_secs(self.skipped_seconds.load(Ordering::Relaxed))
    }

    pub(super) fn skip_to(&self, skipped: Duration) {
        self.skipped_seconds.fetch_max(skipped.as_secs(), Ordering::Relaxed);
    }

    fn with_skip(&self, date: Interval) -> Interval {
        let skipped = self.skipped();
        Interval { earliest: date.earliest.after(skipped), latest: date.latest.after(skipped) }
    }

    /// Returns the wall clock's reading, which is what hosts compare.
    pub(super) fn date(&self) -> Interval {
        let now = self.system.now();
        let offset = self.offset_millis.saturating_mul(1000);
        let shift =
            |at: Timestamp| Timestamp::from_micros(at.micros().saturating_add_signed(offset));
        Interval { earliest: shift(now.earliest), latest: shift(now.latest) }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }

    pub(super) fn checked_now(&self) -> Result<Interval, ClockFault> {
        let date = self.date();
        self.guard.iter().try_for_each(|guard| guard.lock().check(self.elapsed(), date))?;
        Ok(self.with_skip(date))
    }

    pub(super) fn is_steady(&self, date: Interval) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.lock().is_steady(self.elapsed(), date))
    }

    /// Records a round of readings, which began at `start`. A step of the clock during the round
    /// therefore leaves it unchecked.
    pub(super) fn compare(&self, start: (Duration, Interval), readings: &[Option<PeerReading>]) {
        if let Some(guard) = &self.guard {
            guard.lock().compare_peers(start.0, start.1, readings);
        }
    }
}
