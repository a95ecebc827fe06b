//! A token bucket that limits checks and repairs.

use core::time::Duration;
use std::sync::{Arc, Mutex, PoisonError};

use paxos_core::ids::Time;

/// A budget that is spent in units of time, and refills as time passes. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<Mutex<Time>>);

impl Budget {
    /// Returns the earliest time at which no more than `burst` is spent in advance.
    pub(crate) fn available_at(&self, burst: Duration, now: Time) -> Time {
        let full_at = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        now.after(full_at.since(now).saturating_sub(burst))
    }

    pub(crate) fn spend(&self, amount: Duration, now: Time) {
        let mut full_at = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *full_at = now.max(*full_at).after(amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_burst_however_long_it_was_idle() {
        let second = Duration::from_secs(1);
        let budget = Budget::default();
        let now = Time::ZERO.after(second * 1000);

        let waits = [(); 5].map(|()| {
            let wait = budget.available_at(second * 2, now).since(now);
            budget.spend(second, now);
            wait.as_secs()
        });
        assert_eq!(waits, [0, 0, 0, 1, 2]);
    }
}
