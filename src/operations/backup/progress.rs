//! The progress of a long operation.

use core::fmt;
use core::time::Duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The progress of a backup, a restore or a recovery. Clones share it, so one can be displayed
/// while the operation updates another.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    step: Arc<Mutex<String>>,
    /// The error of a request that is being retried.
    error: Arc<Mutex<Option<String>>>,
    pub(crate) bytes: Arc<AtomicU64>,
}

impl Progress {
    /// The time between two reports of a node to an admin client.
    pub const INTERVAL: Duration = Duration::from_secs(1);

    /// Describes the current step.
    pub fn set_step(&self, step: impl Into<String>) {
        *self.step.lock() = step.into();
    }

    #[cfg(feature = "service")]
    pub(crate) fn set_error(&self, error: Option<String>) {
        *self.error.lock() = error;
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = self.step.lock();
        f.write_str(if step.is_empty() { "starting" } else { &step })?;

        let mebibytes = self.bytes.load(Ordering::Relaxed) >> 20;
        if mebibytes > 0 {
            write!(f, " ({mebibytes} MiB copied)")?;
        }
        self.error().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}
