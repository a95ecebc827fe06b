//! Decides when a timer is stuck, by the rule with which a node's health warns of `timer_stuck`.
//!
//! A seed lasts a few seconds, and most timers are longer. So the simulators also fire those that
//! remain at its end, one after another, and let time jump to each.

use core::time::Duration;

use paxos_core::ids::LogClock;

/// The most timers that are fired after a seed. A periodic one never ends.
pub(super) const REMAINING_MAX: usize = 128;
/// A later timer may stand for "never", and the app need not be able to compute with its time.
const HORIZON: Duration = Duration::from_hours(2 * 365 * 24);
/// A leader's first pause before it repeats a command, and the repeats after which that has grown to
/// a second.
const PAUSE_MILLIS_MIN: u64 = 10;
const REPEATS_MAX: u32 = 8;
/// A command may clear its timer only once its time is past, and the log's clock can stand still.
const STUCK_MILLIS_MIN: u64 = 1000;

/// A timer's time and command.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Timer {
    due: LogClock,
    /// Sorted, because two equal hash maps iterate differently.
    bytes: Vec<u8>,
}

impl Timer {
    pub(super) fn new(due: LogClock, command: &[u8]) -> Self {
        let mut bytes = command.to_vec();
        bytes.sort_unstable();
        Self { due, bytes }
    }
}

/// Counts the timer's commands in a row that have not cleared their timer.
#[derive(Debug, Default)]
pub(super) struct TimerWatch {
    /// The timer that the state named after the last of them.
    left: Option<Timer>,
    repeats: u32,
    since: LogClock,
}

impl TimerWatch {
    /// Returns the time at which a leader would fire a timer, unless it is too far after `now`.
    pub(super) fn firing_time(&self, due: LogClock, now: LogClock) -> Option<LogClock> {
        let pause =
            if self.repeats == 0 { 0 } else { PAUSE_MILLIS_MIN << self.repeats.min(16) >> 1 };
        let wait = Duration::from_millis(due.millis().saturating_sub(now.millis()));
        (wait <= HORIZON).then(|| due.max(LogClock::from_millis(now.millis() + pause)))
    }

    /// Records that the command of `fired` was applied at `now`, and that the state then named `left`.
    /// Returns whether the timer is stuck.
    pub(super) fn is_stuck_after(
        &mut self,
        fired: &Timer,
        left: Option<Timer>,
        is_error: bool,
        now: LogClock,
    ) -> bool {
        if self.repeats == 0 || self.left.as_ref() != Some(fired) {
            self.repeats = 0;
            self.since = now;
        }

        // An error undoes the command. Its timer may still move, if it is computed from the clock.
        let is_repeated = left.as_ref().is_some_and(|left| is_error || left == fired);
        self.repeats = if is_repeated { self.repeats + 1 } else { 0 };
        self.left = left;
        self.repeats >= REPEATS_MAX
            && now.millis().saturating_sub(self.since.millis()) >= STUCK_MILLIS_MIN
    }
}

/// Describes the failure, from the timer's command and its last reply.
pub(super) fn stuck(command: &str, reply: &str) -> String {
    format!(
        "a timer is stuck, so no later one fires: its command {command} -> {reply} has not cleared \
         it {REPEATS_MAX} times in a row; make the command clear or postpone its timer"
    )
}
