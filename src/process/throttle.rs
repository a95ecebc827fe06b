//! Warnings that clients can cause at any rate.

use std::time::{Duration, Instant};

use paxos_core::pacing;

/// The least time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Counts and rate-limits one kind of warning.
#[derive(Debug, Default)]
pub struct Throttle {
    pub(super) total: u64,
    warnings: pacing::Throttle<Instant>,
}

impl Throttle {
    /// Counts an occurrence. Returns the total so far if a warning is due.
    pub fn count(&mut self) -> Option<u64> {
        self.total += 1;
        self.warnings.admit(Instant::now(), WARNING_INTERVAL).then_some(self.total)
    }
}
