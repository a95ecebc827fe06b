//! A flag that callers can wait for, and that costs one load to check.

use core::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Makes callers wait while it is set.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    is_set: AtomicBool,
    changed: Notify,
}

impl Hold {
    #[inline]
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    #[cfg(feature = "service")]
    pub(crate) fn set(&self, is_set: bool) {
        self.is_set.store(is_set, Ordering::Release);
        self.wake();
    }

    /// Makes the waiting callers check whether they are late.
    #[cfg(feature = "service")]
    pub(crate) fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until the hold ends, and returns `true`, or until `is_late`. Cancel safe.
    pub(crate) async fn wait(&self, is_late: impl Fn() -> bool) -> bool {
        loop {
            let changed = self.changed.notified();
            if !self.is_set() || is_late() {
                return !self.is_set();
            }
            changed.await;
        }
    }
}
