//! Threads and blocking work. A simulated process has one thread, and does such work inline.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

/// Work that a real process does on another thread.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Work {
    /// One write and fsync of the log.
    Journal,
    /// One request to a snapshot store.
    Snapshot,
    /// One job of the blocking pool.
    Blocking,
}

/// Returns how long a simulated process waits before it does `work`, or `None` in a real process.
#[inline]
pub fn simulated_delay(work: Work) -> Option<Duration> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return Some(process.duration_of(work));
    }

    let _ = work;
    None
}

/// Like [`std::thread::sleep`]. A simulated process continues at once, and no time passes.
pub fn sleep(duration: Duration) {
    if !crate::is_simulated() {
        std::thread::sleep(duration);
    }
}

/// Like [`std::thread::yield_now`]. A simulated process has no other thread to yield to.
#[inline]
pub fn yield_now() {
    if !crate::is_simulated() {
        std::thread::yield_now();
    }
}

/// Like [`yield_now`], but spends at most half of the thread's time on that.
///
/// On a busy machine, a yield waits for a turn of every other thread. A thread that yielded after
/// each short step would get a small part of its share.
pub fn yield_sparingly() {
    thread_local! {
        static NOT_BEFORE: Cell<Option<Instant>> = const { Cell::new(None) };
    }

    let began = Instant::now();
    if NOT_BEFORE.get().is_none_or(|time| time <= began) {
        yield_now();
        NOT_BEFORE.set(Some(began + began.elapsed() * 2));
    }
}

/// Runs `job` on a new thread. A simulated process runs it at once, so it must not wait for the caller.
pub fn spawn<T: Send + 'static>(
    name: impl Into<String>,
    job: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    if crate::is_simulated() {
        return Ok(JoinHandle(Job::Finished(job())));
    }

    let thread = std::thread::Builder::new().name(name.into()).spawn(job)?;
    Ok(JoinHandle(Job::Thread(thread)))
}

/// A job that [`spawn`] started.
#[derive(Debug)]
pub struct JoinHandle<T>(Job<T>);

#[derive(Debug)]
enum Job<T> {
    Thread(std::thread::JoinHandle<T>),
    Finished(T),
}

impl<T> JoinHandle<T> {
    /// Waits for the job's result, or its panic.
    pub fn join(self) -> std::thread::Result<T> {
        match self.0 {
            Job::Thread(thread) => thread.join(),
            Job::Finished(result) => Ok(result),
        }
    }

    /// Returns whether [`join`](Self::join) would return at once.
    pub fn is_finished(&self) -> bool {
        match &self.0 {
            Job::Thread(thread) => thread.is_finished(),
            Job::Finished(_) => true,
        }
    }
}
