//! [`Timestamp`]: a point in time as a key.

use core::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// A point in time, to the nanosecond, whose rows are stored in the order of time.
///
/// Most libraries serialize a time as text, which does not sort as the time does. Convert such a
/// time for a key: [`Timestamp::new`] takes a `SystemTime`, chrono's `DateTime`, time's
/// `OffsetDateTime` and jiff's `Timestamp`.
///
/// ```
/// use std::time::{Duration, SystemTime, UNIX_EPOCH};
///
/// use paxos::tables::Timestamp;
///
/// let earlier = UNIX_EPOCH - Duration::from_millis(250);
/// assert!(Timestamp::new(earlier) < Timestamp::new(UNIX_EPOCH));
/// assert_eq!(SystemTime::from(Timestamp::new(earlier)), earlier);
/// ```
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct Timestamp(i64, u32);

impl Timestamp {
    /// The earliest time, for the bound of a range.
    pub const MIN: Self = Self(i64::MIN, 0);
    /// The latest time, for the bound of a range.
    pub const MAX: Self = Self(i64::MAX, NANOS_PER_SECOND as u32 - 1);

    /// Converts a time.
    pub fn new(time: impl Into<SystemTime>) -> Self {
        let nanos = match time.into().duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos().cast_signed(),
            Err(before) => -before.duration().as_nanos().cast_signed(),
        };

        let second = NANOS_PER_SECOND.cast_signed();
        Self(nanos.div_euclid(second) as i64, nanos.rem_euclid(second).cast_unsigned() as u32)
    }

    /// Returns the whole seconds since 1970, rounded down.
    pub const fn unix_seconds(self) -> i64 {
        self.0
    }

    /// Returns the nanoseconds after [`Timestamp::unix_seconds`].
    pub const fn subsec_nanos(self) -> u32 {
        self.1
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        Self::new(time)
    }
}

impl From<Timestamp> for SystemTime {
    fn from(Timestamp(seconds, nanos): Timestamp) -> Self {
        let whole = Duration::from_secs(seconds.unsigned_abs());
        let time = if seconds < 0 { UNIX_EPOCH - whole } else { UNIX_EPOCH + whole };

        // Only a forged timestamp has more, which could overflow.
        time + Duration::from_nanos(nanos.min(Timestamp::MAX.1).into())
    }
}
