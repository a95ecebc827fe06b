//! Logs the reason for a lasting problem without flooding the log.

use core::time::Duration;

use paxos_core::pacing::Throttle;
use tokio::time::Instant;

/// The shortest time between two different warnings.
const CHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the same warning is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Reporter {
    last_reason: String,
    throttle: Throttle<Instant>,
}

impl Reporter {
    pub(super) fn warn(&mut self, reason: &str) {
        let interval = if self.last_reason == reason { REPEAT_INTERVAL } else { CHANGE_INTERVAL };
        if self.throttle.admit(Instant::now(), interval) {
            tracing::warn!("{reason}");
            reason.clone_into(&mut self.last_reason);
        }
    }
}
