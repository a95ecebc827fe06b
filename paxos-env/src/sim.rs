//! The simulated process that the current thread is running, if any.

use std::cell::RefCell;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crate::thread::Work;

/// What a simulator provides to one process. Files are mounted separately, in [`crate::fs`].
pub trait Process: Send + Sync {
    /// Reads the monotonic clock, which must agree with the timers of the process's runtime.
    fn now(&self) -> Instant;

    /// Reads the machine's wall clock.
    fn system_now(&self) -> SystemTime;

    /// Draws from the process's seeded generator.
    fn random(&self) -> u64;

    /// Returns how long one piece of `work` takes.
    fn duration_of(&self, work: Work) -> Duration;

    /// Looks up `host:port`.
    fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>>;

    /// Returns how long a lookup takes.
    fn lookup_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns how long a lookup of this `host:port` takes.
    fn lookup_delay_of(&self, _name: &str) -> Duration {
        self.lookup_delay()
    }

    /// Identifies the machine and its current boot.
    fn boot_id(&self) -> String;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Process>>> = const { RefCell::new(None) };
}

/// Returns the process that this thread is running.
#[inline]
pub fn current() -> Option<Arc<dyn Process>> {
    // A destructor of another thread-local value may call this.
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Runs this thread as `process` until the guard is dropped.
pub fn enter(process: Arc<dyn Process>) -> ProcessGuard {
    ProcessGuard { previous: CURRENT.replace(Some(process)), same_thread: PhantomData }
}

/// Restores the thread's previous process when dropped.
#[must_use]
pub struct ProcessGuard {
    previous: Option<Arc<dyn Process>>,
    same_thread: PhantomData<*const ()>,
}

impl Drop for ProcessGuard {
    fn drop(&mut self) {
        drop(CURRENT.replace(self.previous.take()));
    }
}

impl std::fmt::Debug for ProcessGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProcessGuard").finish_non_exhaustive()
    }
}
