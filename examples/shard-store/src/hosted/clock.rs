//! A host's bounded clock, and its guard.

use core::time::Duration;
use std::sync::Mutex;
use std::time::Instant;

use paxos::time::{BoundedClock as _, ClockFault, ClockGuard, Interval, SystemClock, Timestamp};

use super::Options;
use crate::store::lock;

#[derive(Debug)]
pub(super) struct Clock {
    system: SystemClock,
    offset_millis: i64,
    origin: Instant,
    /// `None` if the guard is off.
    guard: Option<Mutex<ClockGuard>>,
}

impl Clock {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            system: SystemClock::new(options.clock_bound),
            offset_millis: options.clock_offset_millis,
            origin: Instant::now(),
            guard: options.guards_clock.then(Mutex::default),
        }
    }

    pub(super) fn now(&self) -> Interval {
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
        let now = self.now();
        self.guard.iter().try_for_each(|guard| lock(guard).check(self.elapsed(), now))?;
        Ok(now)
    }

    /// Records a round of readings, which began at `start`. A step of the clock during the round
    /// therefore leaves it unchecked.
    pub(super) fn compare(&self, start: (Duration, Interval), readings: &[[Interval; 3]]) {
        if let Some(guard) = &self.guard {
            lock(guard).compare(start.0, start.1, readings);
        }
    }
}
