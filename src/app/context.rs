//! [`Context`]: the inputs of a command that are the same on every replica.

use std::time::{Duration, SystemTime};

use paxos_core::ids::{LogClock, Slot};

use crate::base::floor::floor_at;

/// The position and time of a command in the log. Every replica sees the same values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Context {
    slot: Slot,
    now: SystemTime,
    level: u32,
}

impl Context {
    /// Creates a context at level 0, for calling [`crate::App::apply`] in a unit test.
    pub fn new(slot: Slot, now: SystemTime) -> Self {
        Self { slot, now, level: 0 }
    }

    /// Creates a context at this many milliseconds of log time.
    pub(crate) fn at_millis(slot: Slot, millis: u64) -> Self {
        Self::new(slot, SystemTime::UNIX_EPOCH + Duration::from_millis(millis))
    }

    /// Returns the same context at another level.
    #[must_use]
    pub fn with_level(self, level: u32) -> Self {
        Self { level, ..self }
    }

    /// Returns the command's slot in the log. Commands of one batch share a slot, so it is not a
    /// unique id: keep a counter in the state for that. Slots keep rising through a restore or a
    /// recovery.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns a number above all that were handed out before the last restore or recovery, or 0 if
    /// there was none. It never falls, and may also rise between restores.
    ///
    /// A counter in the state goes back with a restore. Take its next value as
    /// `counter.max(cx.floor()) + 1`, and no id or fencing token is used twice. docs/backup.md has the
    /// limits, under "Numbers after a restore".
    pub fn floor(&self) -> u64 {
        floor_at(self.slot)
    }

    /// Returns the log's time, in whole milliseconds. It follows the voters' wall clocks, but never
    /// goes back, even when the leader changes. See [`crate::ClockStatus`].
    pub fn now(&self) -> SystemTime {
        self.now
    }

    /// Returns the level that the cluster has been raised to. Branch on it to change what an
    /// existing command does at the same slot on every replica.
    pub fn level(&self) -> u32 {
        self.level
    }
}

/// Returns the first log time that is not before `time`.
pub(crate) fn due_clock(time: SystemTime) -> LogClock {
    let nanos = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    LogClock::from_millis(u64::try_from(nanos.div_ceil(1_000_000)).unwrap_or(u64::MAX))
}
