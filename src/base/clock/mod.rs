//! A node's only source of time, timers and randomness.
//!
//! The rest of the node uses the [`Clock`] trait, so the simulator can replace [`SystemClock`]. A
//! clock's monotonic time never decreases.

use core::fmt::Debug;
use core::task::{Context, Poll};
use std::time::{Duration, Instant, UNIX_EPOCH};

use paxos_core::ids::{LogClock, Time};
use paxos_env::platform::sleep;
use paxos_env::{random, time};

mod alarm;

/// The clocks, timers and random seeds of one node.
pub(crate) trait Clock: Debug + Send + Sync + 'static {
    /// Returns the monotonic time since an origin at or before the node's start.
    fn now(&self) -> Time;

    /// Returns the wall-clock time. It may go backwards; the core keeps the log's clock monotonic.
    fn wall(&self) -> LogClock;

    /// Returns a new alarm that has already expired.
    fn alarm(&self) -> Box<dyn Alarm>;

    /// Like [`Clock::alarm`], for the end of work that takes simulated time. It may ring early.
    #[cfg(feature = "sim")]
    fn work_alarm(&self) -> Box<dyn Alarm> {
        self.alarm()
    }

    /// Returns a fresh random seed.
    fn seed(&self) -> u64;
}

/// A resettable timer owned by one task.
pub(crate) trait Alarm: Debug + Send {
    /// Sets the deadline, replacing the previous one.
    fn set(&mut self, at: Time);

    /// Returns `Ready` from the deadline until the alarm is set again.
    fn poll_ring(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

/// Returns the earliest of some deadlines. Each turn of a driver needs it, and an iterator over options
/// costs several times as much.
#[inline]
pub(crate) fn earliest<const N: usize>(deadlines: [Option<Time>; N]) -> Option<Time> {
    let mut first = u64::MAX;
    for deadline in &deadlines {
        first = first.min(deadline.map_or(u64::MAX, Time::nanos));
    }
    (first < u64::MAX).then_some(Time::from_nanos(first))
}

/// The system's clocks. The monotonic time includes [`sleep::uncounted`], so that leases and cached
/// read indexes expire while the machine sleeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SystemClock {
    origin: Instant,
    /// The same, as a reading of [`sleep::nanos_with_sleep`].
    origin_nanos: Option<u64>,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts at zero.
    pub(crate) fn start() -> Self {
        Self::start_after(sleep::uncounted())
    }

    #[inline]
    fn start_after(slept: Option<Duration>) -> Self {
        let origin = now_with(slept);
        Self { origin, origin_nanos: sleep::nanos_at(origin) }
    }

    #[inline]
    fn now_after(self, slept: Option<Duration>) -> Time {
        Time::ZERO.after(now_with(slept).saturating_duration_since(self.origin))
    }

    /// Converts `time` to a tokio instant.
    pub(crate) fn instant(self, time: Time) -> tokio::time::Instant {
        self.instant_after(time, sleep::uncounted())
    }

    #[inline]
    fn instant_after(self, time: Time, slept: Option<Duration>) -> tokio::time::Instant {
        // Treat a time that `Instant` cannot represent as the far future.
        let far = Duration::from_secs(3600);
        let since = time.since(Time::ZERO);
        let mut instant = self.origin.checked_add(since);
        if let Some(slept) = slept {
            instant = instant.map(|at| at.checked_sub(slept).unwrap_or_else(time::now));
        }
        instant.unwrap_or_else(|| time::now() + far).into()
    }
}

#[inline]
fn now_with(slept: Option<Duration>) -> Instant {
    let now = time::now();
    slept.map_or(now, |slept| now + slept)
}

/// The system's clocks with tokio's timer, which all groups of a host share. Its alarms need no
/// file descriptor, and may be 2 ms late.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoarseClock(SystemClock);

impl CoarseClock {
    pub(crate) fn start() -> Self {
        Self(SystemClock::start())
    }

    /// Returns a clock with the same time and precise alarms.
    pub(crate) fn precise(self) -> SystemClock {
        self.0
    }
}

impl Clock for CoarseClock {
    fn now(&self) -> Time {
        self.0.now()
    }

    fn wall(&self) -> LogClock {
        self.0.wall()
    }

    fn alarm(&self) -> Box<dyn Alarm> {
        Box::new(alarm::Coarse::new(self.0))
    }

    fn seed(&self) -> u64 {
        self.0.seed()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Time {
        match sleep::nanos_with_sleep().zip(self.origin_nanos) {
            Some((now, origin)) => Time::from_nanos(now.saturating_sub(origin)),
            None => self.now_after(sleep::uncounted()),
        }
    }

    /// Returns zero if the system time is before 1970.
    fn wall(&self) -> LogClock {
        let since = time::system_now().duration_since(UNIX_EPOCH).unwrap_or_default();
        LogClock::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn alarm(&self) -> Box<dyn Alarm> {
        alarm::of(*self)
    }

    fn seed(&self) -> u64 {
        random::next_u64()
    }
}

#[cfg(test)]
mod tests;
