//! Runs work on tokio's blocking pool, which a simulated process does not have.

use paxos_env::thread::{Work, simulated_delay};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Like [`tokio::task::spawn_blocking`]: `work` runs even if the handle is dropped.
///
/// A simulated process runs it on its only thread after a delay, so it must not wait for a task.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_blocking_on(&Handle::current(), work)
}

/// Like [`spawn_blocking`], on the given runtime.
pub(crate) fn spawn_blocking_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    // Boxed, so that tokio's task code is compiled once for each type of result.
    spawn_boxed(runtime, Box::new(work))
}

#[expect(clippy::disallowed_methods, reason = "the one use of the blocking pool")]
fn spawn_boxed<T: Send + 'static>(
    runtime: &Handle,
    work: Box<dyn FnOnce() -> T + Send>,
) -> JoinHandle<T> {
    if cfg!(feature = "sim")
        && let Some(delay) = simulated_delay(Work::Blocking)
    {
        return runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            work()
        });
    }

    runtime.spawn_blocking(work)
}
