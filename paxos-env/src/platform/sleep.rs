//! The time that the machine has slept without [`Instant`] counting it.
//!
//! Linux and macOS measure it. On Windows, `Instant` counts sleep.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// A smaller difference between the two clocks is rounding or drift.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// Returns [`Instant::now`] plus [`uncounted`], where one reading of a clock gives that sum.
#[inline]
pub fn now_with_sleep() -> Option<Instant> {
    let (first, instant) = first_reading()?;
    Some(instant + Duration::from_nanos(nanos_with_sleep()?.saturating_sub(first)))
}

/// Like [`now_with_sleep`], in nanoseconds since some origin. Arithmetic on an [`Instant`] costs more than
/// the reading itself.
#[cfg(target_os = "linux")]
#[inline]
pub fn nanos_with_sleep() -> Option<u64> {
    use rustix::time::{ClockId, clock_gettime};

    // A simulated process has only its simulated clock.
    if crate::is_simulated() {
        return None;
    }
    // This is `CLOCK_MONOTONIC` plus the time in suspension, so the two never drift apart.
    let now = clock_gettime(ClockId::Boottime);
    Some(now.tv_sec.unsigned_abs() * 1_000_000_000 + now.tv_nsec.unsigned_abs())
}

/// Like [`now_with_sleep`], in nanoseconds since some origin.
#[cfg(not(target_os = "linux"))]
#[inline]
pub fn nanos_with_sleep() -> Option<u64> {
    None
}

/// Returns the reading of [`nanos_with_sleep`] that corresponds to one of [`now_with_sleep`].
pub fn nanos_at(with_sleep: Instant) -> Option<u64> {
    let (first, instant) = first_reading()?;
    Some(first + with_sleep.saturating_duration_since(instant).as_nanos() as u64)
}

fn first_reading() -> Option<(u64, Instant)> {
    static FIRST: OnceLock<(u64, Instant)> = OnceLock::new();

    if crate::is_simulated() {
        return None;
    }
    if let Some(first) = FIRST.get() {
        return Some(*first);
    }
    let nanos = nanos_with_sleep()?;
    Some(*FIRST.get_or_init(|| (nanos, Instant::now())))
}

/// Returns the sleep since the first call, if it is measured. It may be slightly too low.
#[cfg(target_os = "linux")]
pub fn uncounted() -> Option<Duration> {
    Some(now_with_sleep()?.saturating_duration_since(Instant::now()))
}

/// Returns the sleep since the first call, if it is measured. It never decreases.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
#[inline]
pub fn uncounted() -> Option<Duration> {
    None
}

/// Returns the sleep since the first call, if it is measured. It never decreases.
#[cfg(target_os = "macos")]
pub fn uncounted() -> Option<Duration> {
    use std::sync::{Mutex, PoisonError};

    use rustix::time::{ClockId, clock_gettime};

    static METER: Mutex<Meter> = Mutex::new(Meter { last: None, total: Duration::ZERO });

    // A simulated process has only its simulated clock.
    if crate::is_simulated() {
        return None;
    }

    let mut meter = METER.lock().unwrap_or_else(PoisonError::into_inner);
    let before = Instant::now();
    // Unlike the clock of this name on Linux, it continues during sleep.
    let continuous = Duration::try_from(clock_gettime(ClockId::Monotonic));
    Some(meter.observe(before, continuous.expect("the clock starts at zero"), Instant::now()))
}

/// Compares [`Instant`] with a clock that continues during sleep. It compares only consecutive
/// readings, so that drift cannot add up and hide a sleep.
#[derive(Debug, Default)]
pub struct Meter {
    last: Option<(Instant, Duration)>,
    total: Duration,
}

impl Meter {
    /// Takes a reading of the continuous clock, and returns the total sleep. The instants around the
    /// reading keep a preemption from counting as sleep.
    pub fn observe(&mut self, before: Instant, continuous: Duration, after: Instant) -> Duration {
        if let Some((last_before, last_continuous)) = self.last.replace((before, continuous)) {
            let awake = after.saturating_duration_since(last_before);
            let slept = continuous.saturating_sub(last_continuous).saturating_sub(awake);
            if slept >= SLEEP_MIN {
                self.total += slept;
            }
        }
        self.total
    }
}
