//! Hybrid timestamps, and the clock that issues them.

use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// The low bits of a timestamp, which count events within one microsecond.
const LOGICAL_BITS: u32 = 12;

/// Microseconds since 1970, and a logical counter that orders events within one of them.
///
/// A counter that overflows carries into the microseconds. Arithmetic saturates, in the year 2112.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The timestamp before all others.
    pub const ZERO: Self = Self(0);

    /// Returns the first timestamp of this microsecond since 1970.
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros.saturating_mul(1 << LOGICAL_BITS))
    }

    /// Returns the physical part, in microseconds since 1970.
    pub const fn micros(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Returns the logical counter.
    pub const fn logical(self) -> u16 {
        (self.0 % (1 << LOGICAL_BITS)) as u16
    }

    /// Returns the timestamp that is later by `span`.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(Self::of(span).0))
    }

    /// Returns the timestamp that is earlier by `span`.
    #[must_use]
    pub fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(Self::of(span).0))
    }

    /// Returns the physical time since `earlier`, or zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.micros().saturating_sub(earlier.micros()))
    }

    fn of(span: Duration) -> Self {
        Self::from_micros(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.micros() / 1_000_000;
        let micros = self.micros() % 1_000_000;
        write!(f, "{seconds}.{micros:06}+{}", self.logical())
    }
}

/// A hybrid logical clock: it follows physical time, and never falls behind a timestamp it has seen.
///
/// It reads no clock itself, so it is deterministic and can be part of a replicated state.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HybridClock(Timestamp);

impl HybridClock {
    /// Returns the highest timestamp that it has issued or observed.
    pub fn last(self) -> Timestamp {
        self.0
    }

    /// Makes every later [`HybridClock::tick`] higher than `seen`.
    pub fn observe(&mut self, seen: Timestamp) {
        self.0 = self.0.max(seen);
    }

    /// Issues a timestamp above all earlier ones and above `now`, which is a physical clock's
    /// reading or a message's timestamp.
    pub fn tick(&mut self, now: Timestamp) -> Timestamp {
        self.0 = Timestamp(self.0.max(now).0.saturating_add(1));
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_orders_events_while_physical_time_lags() {
        let mut clock = HybridClock::default();
        clock.observe(Timestamp::from_micros(50));
        let ticks = [10, 50, 51].map(|micros| clock.tick(Timestamp::from_micros(micros)));
        assert_eq!(ticks.map(|at| (at.micros(), at.logical())), [(50, 1), (50, 2), (51, 1)]);
    }

    #[test]
    fn counter_carries_into_the_microseconds() {
        let mut clock = HybridClock::default();
        let last = (0..1 << LOGICAL_BITS).map(|_| clock.tick(Timestamp::ZERO)).max();
        assert_eq!(last, Some(Timestamp::from_micros(1)));
    }
}
