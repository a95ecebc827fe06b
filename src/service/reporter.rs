//! Logs the reason for a lasting problem without flooding the log.

use core::time::Duration;

use tokio::time::Instant;

/// The shortest time between two different warnings.
const CHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the same warning is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Reporter {
    last: Option<(String, Instant)>,
}

impl Reporter {
    pub(super) fn warn(&mut self, reason: &str) {
        let is_due = self.last.as_ref().is_none_or(|(last, at)| {
            at.elapsed() >= if last == reason { REPEAT_INTERVAL } else { CHANGE_INTERVAL }
        });
        if is_due {
            tracing::warn!("{reason}");
            self.last = Some((reason.to_owned(), Instant::now()));
        }
    }
}
