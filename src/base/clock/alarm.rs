//! Alarms backed by system timers. An alarm never fires early.
//!
//! Linux uses a timerfd, because tokio's timers fire up to 2 ms late, which is a heartbeat's whole
//! jitter budget (docs/adr/consensus.md). Tokio's timer is the fallback on other systems and when
//! the process is out of file descriptors.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};

use paxos_core::ids::Time;
use tokio::time::Sleep;

use crate::base::clock::{Alarm, SystemClock};

/// Returns the most precise alarm available, already expired.
pub(crate) fn of(clock: SystemClock) -> Box<dyn Alarm> {
    #[cfg(target_os = "linux")]
    if !paxos_env::is_simulated() {
        match precise::Precise::new(clock) {
            Ok(alarm) => return Box::new(alarm),
            Err(error) => {
                tracing::warn!(%error, "cannot create a timerfd: heartbeats may be up to 2 ms late");
            }
        }
    }
    Box::new(Coarse::new(clock))
}

/// Tokio's timer.
#[derive(Debug)]
pub(super) struct Coarse {
    clock: SystemClock,
    sleep: Pin<Box<Sleep>>,
}

impl Coarse {
    pub(super) fn new(clock: SystemClock) -> Self {
        let sleep = Box::pin(tokio::time::sleep_until(clock.instant(Time::ZERO)));
        Self { clock, sleep }
    }
}

impl Alarm for Coarse {
    fn set(&mut self, at: Time) {
        self.sleep.as_mut().reset(self.clock.instant(at));
    }

    fn poll_ring(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.sleep.as_mut().poll(cx)
    }
}

#[cfg(target_os = "linux")]
mod precise {
    use core::task::{Context, Poll, ready};
    use std::io;
    use std::os::fd::OwnedFd;

    use paxos_core::ids::Time;
    use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
    use rustix::time::{timerfd_create, timerfd_settime};
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    use crate::base::clock::Alarm;
    use crate::base::clock::Clock;
    use crate::base::clock::SystemClock;

    /// A timerfd, which becomes readable when it expires.
    #[derive(Debug)]
    pub(super) struct Precise {
        clock: SystemClock,
        timer: AsyncFd<OwnedFd>,
        /// The deadline.
        at: Time,
        /// Whether the timerfd is armed for `at`.
        armed: bool,
    }

    impl Precise {
        #[allow(
            deprecated,
            reason = "the replacement needs unsafe, and an OwnedFd meets its contract anyway"
        )]
        pub(super) fn new(clock: SystemClock) -> io::Result<Self> {
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
            let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
            Ok(Self { clock, timer, at: Time::ZERO, armed: false })
        }

        /// Arms the timerfd for the time remaining until the deadline.
        fn arm(&mut self, now: Time) -> io::Result<()> {
            let left = self.at.since(now);
            let it_value = Timespec {
                tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: left.subsec_nanos().into(),
            };
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &once)?;
            self.armed = true;
            Ok(())
        }
    }

    impl Alarm for Precise {
        fn set(&mut self, at: Time) {
            self.at = at;
            self.armed = false;
        }

        fn poll_ring(&mut self, cx: &mut Context<'_>) -> Poll<()> {
            loop {
                let now = self.clock.now();
                if self.at <= now {
                    return Poll::Ready(());
                }

                if !self.armed {
                    self.arm(now).expect("the remaining time is a valid timer value");
                }

                // This fails only when the runtime shuts down, and then no task is waiting.
                let Ok(mut guard) = ready!(self.timer.poll_read_ready(cx)) else {
                    return Poll::Pending;
                };

                let mut rings = [0; 8];
                let read = guard.try_io(|timer| Ok(rustix::io::read(timer, &mut rings)?));
                // Arming clears earlier expirations, so a successful read means that this one
                // fired.
                self.armed = read.is_err();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use core::future::poll_fn;
    use core::time::Duration;

    use super::*;
    use crate::base::clock::Clock;

    async fn ring(alarm: &mut dyn Alarm) {
        poll_fn(|cx| alarm.poll_ring(cx)).await;
    }

    async fn moves(clock: SystemClock, mut alarm: Box<dyn Alarm>) {
        ring(&mut *alarm).await;
        for moved in [(20, 60), (3_600_000, 20), (20, 20)] {
            let now = clock.now();
            let [first, then] =
                <[u64; 2]>::from(moved).map(|millis| now.after(Duration::from_millis(millis)));
            alarm.set(first);

            let early = poll_fn(|cx| Poll::Ready(alarm.poll_ring(cx))).await;
            assert!(early.is_pending() || clock.now() >= first);
            alarm.set(then);

            let rings = tokio::time::timeout(Duration::from_secs(30), ring(&mut *alarm)).await;
            assert!(rings.is_ok(), "the alarm kept its first deadline");
            assert!(clock.now() >= then, "the alarm fired early");
            ring(&mut *alarm).await;
        }
    }

    #[tokio::test]
    async fn alarm_fires_at_latest_deadline_and_not_before() {
        let clock = SystemClock::start();
        moves(clock, Box::new(Coarse::new(clock))).await;
        moves(clock, of(clock)).await;
    }

    /// Tokio's timers would take more than a millisecond per expiry.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn alarm_has_submillisecond_precision() {
        let clock = SystemClock::start();
        let mut alarm = of(clock);
        let mut quickest = Duration::MAX;

        // Take the best of many runs, since other processes may be using the CPU.
        for _ in 0..50 {
            let since = clock.now();
            for _ in 0..20 {
                alarm.set(clock.now().after(Duration::from_micros(100)));
                ring(&mut *alarm).await;
            }
            quickest = quickest.min(clock.now().since(since));
        }
        assert!(quickest < Duration::from_millis(15), "20 rings took {quickest:?}");
    }
}
