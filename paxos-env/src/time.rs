//! The monotonic clock and the wall clock.

use std::time::{Duration, Instant, SystemTime};

/// Like [`Instant::now`].
#[inline]
pub fn now() -> Instant {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return process.now();
    }

    Instant::now()
}

/// Like [`Instant::elapsed`].
#[inline]
pub fn since(earlier: Instant) -> Duration {
    now().saturating_duration_since(earlier)
}

/// Like [`SystemTime::now`].
#[inline]
pub fn system_now() -> SystemTime {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return process.system_now();
    }

    SystemTime::now()
}
