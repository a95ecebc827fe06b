//! Holds a small batch back while the apply task answers many reads.
//!
//! The apply task answers reads a time slice at a time, and the callers' next commands arrive at that
//! pace. Each few would take a slot and an fsync, and then wait behind the remaining reads.
//!
//! # Invariants
//!
//! - The driver may send a batch after every pass, and during one that is older than [`HOLD_MAX`].

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;

use paxos_core::ids::Time;

/// The fewest waiting reads that make a pass.
pub(crate) const PASS_READS_MIN: usize = 32;

/// Bounds the wait behind slow queries. An idle driver notices it at its next sweep.
const HOLD_MAX: Duration = Duration::from_millis(20);

/// The apply task's pass over the reads that were waiting when it began.
#[derive(Debug, Default)]
pub(crate) struct ReadPass {
    /// The time until which the current pass holds batches, in nanoseconds, or zero.
    deadline: AtomicU64,
    /// The deadline of the pass that holds the next batch, or zero. Only the driver uses it.
    awaited: AtomicU64,
}

impl ReadPass {
    pub(crate) fn begin(&self, now: Time) {
        let deadline = now.after(HOLD_MAX).since(Time::ZERO);
        self.deadline.store(deadline.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The caller must then wake the driver.
    pub(crate) fn end(&self) {
        self.deadline.store(0, Ordering::Relaxed);
    }

    /// Returns whether the next batch should wait, provided that `may_wait` agrees.
    pub(crate) fn holds(&self, now: Time, may_wait: impl FnOnce() -> bool) -> bool {
        let deadline = self.deadline.load(Ordering::Relaxed);
        let is_first = [0, deadline].contains(&self.awaited.load(Ordering::Relaxed));
        let holds = now < Time::from_nanos(deadline) && is_first && may_wait();

        self.awaited.store(if holds { deadline } else { 0 }, Ordering::Relaxed);
        holds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_waits_for_one_pass_and_not_for_a_slow_one() {
        let pass = ReadPass::default();
        let later = Time::from_nanos(1000);
        assert!(!pass.holds(Time::ZERO, || true));

        pass.begin(Time::ZERO);
        assert!(pass.holds(Time::ZERO, || true) && pass.holds(later, || true));

        pass.end();
        pass.begin(later);
        assert!(!pass.holds(later, || true));
        assert!(pass.holds(later, || true), "the next batch waits");
        assert!(!pass.holds(later.after(HOLD_MAX), || true));
    }
}
