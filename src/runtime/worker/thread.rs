//! Runs work on the state of an app on a new thread with a large stack, so that a large state does
//! not hold up the runtime and a deep one does not overflow its stack. A simulated process uses
//! the stack of its only thread.

use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::thread::{self, JoinHandle};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::base::blocking::spawn_blocking;
use crate::runtime::wire::replay::large_stack_bytes;
use crate::types::error::panic_message;

type Job = Box<dyn FnOnce() + Send>;

/// Without a runtime this blocks, because the node simulator cannot wait for another thread.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if Handle::try_current().is_err() {
        return on_thread_blocking(work);
    }

    let (job, result_rx) = into_job(work);
    if paxos_env::is_simulated() {
        // The job sends its result before the time that it spends has passed.
        spawn_blocking(job).await?;
    } else {
        spawn(job)?;
    }
    result_rx.await.map_err(io::Error::other)?
}

pub(super) fn on_thread_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (job, mut result_rx) = into_job(work);
    if paxos_env::is_simulated() {
        job();
    } else {
        run(job)?;
    }

    result_rx.try_recv().map_err(io::Error::other)?
}

/// Runs `other` on a new thread while this one runs `own`. They run one after the other in simulated
/// time, or if there is no thread to spare.
#[cfg(feature = "service")]
#[expect(clippy::disallowed_methods, reason = "a simulated process returns before that")]
pub(crate) fn side_by_side<A, B: Send>(
    own: impl FnOnce() -> A,
    other: impl Fn() -> B + Sync,
) -> (A, B) {
    /// The groups of a stopping host would otherwise double their stacks, each of which may take a
    /// thirty-second of the process's limit on memory.
    static THREADS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(4);

    #[cfg(feature = "sim")]
    if paxos_env::cost::is_time_simulated() {
        return (own(), other());
    }

    let Ok(_permit) = THREADS.try_acquire() else { return (own(), other()) };
    thread::scope(|scope| {
        let Ok(running) = builder().spawn_scoped(scope, &other) else { return (own(), other()) };
        (own(), running.join().unwrap_or_else(|panic| panic::resume_unwind(panic)))
    })
}

fn into_job<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> (Job, oneshot::Receiver<io::Result<T>>) {
    let (result_tx, result_rx) = oneshot::channel();
    let job: Job = Box::new(move || {
        let result = panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let what = panic_message(panic.as_ref());
            Err(io::Error::other(format!("the state's serde implementation panicked: {what}")))
        });
        // The node may have stopped.
        let _ = result_tx.send(result);
    });

    (job, result_rx)
}

/// Runs `job` on a new thread, and waits for it.
fn run(job: Job) -> io::Result<()> {
    // The new thread does not know of the node simulator, and would really take the time.
    #[cfg(feature = "sim")]
    if paxos_env::cost::is_time_simulated() {
        let debt = spawn(move || paxos_env::cost::collect(job).1)?.join();
        paxos_env::cost::spend(debt.unwrap_or_default());
        return Ok(());
    }

    // The job catches its panics.
    let _ = spawn(job)?.join();
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "not called in a simulated process")]
fn builder() -> thread::Builder {
    thread::Builder::new().name("paxos-app-image".to_owned()).stack_size(large_stack_bytes())
}

fn spawn<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
    builder().spawn(job).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot start a thread for a snapshot: {error}"))
    })
}
