//! Decides whether a segment or a producer is old enough to delete.

use serde::{Deserialize, Serialize};

/// A record timestamp further in the future than this does not delay expiry.
const FUTURE_MS_MAX: u64 = 3_600_000;

/// The limits that a leader asks a partition to enforce.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Expiry {
    /// The age at which a segment is deleted.
    pub retention_ms: Option<u64>,
    /// The oldest segment is deleted if the others have this many bytes.
    pub retention_bytes: Option<u64>,
    /// The idle time after which a producer is forgotten.
    pub producer_ms: Option<u64>,
    /// The median of the voters' wall clocks, in milliseconds since 1970.
    pub wall_clock: u64,
}

/// The time of the newest batch, by two independent clocks.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct LastWrite {
    /// The log time at which it was appended.
    pub(super) clock: u64,
    /// Its greatest timestamp, which comes from the producer.
    pub(super) timestamp: i64,
}

impl LastWrite {
    /// Returns whether both clocks show the age. Log time alone would not do: it jumps forward when
    /// a leader whose clock is behind is replaced.
    pub(super) fn has_age(self, age_ms: Option<u64>, clock: u64, wall_clock: u64) -> bool {
        let Some(age_ms) = age_ms else { return false };
        let recent = wall_clock.saturating_sub(age_ms)..wall_clock.saturating_add(FUTURE_MS_MAX);
        let is_recent = u64::try_from(self.timestamp).is_ok_and(|time| recent.contains(&time));
        clock.saturating_sub(self.clock) >= age_ms && !is_recent
    }
}
