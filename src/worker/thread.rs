//! Runs work on the state of an app on a new thread with a large stack, so that a large state does
//! not hold up the runtime and a deep one does not overflow its stack.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, JoinHandle};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::error::panic_message;
use crate::wire::replay::LARGE_STACK_BYTES;

/// Without a runtime this blocks, because the simulator cannot wait for another thread.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if Handle::try_current().is_err() {
        return on_thread_blocking(work);
    }

    let (result_tx, result_rx) = oneshot::channel();
    spawn(work, result_tx)?;
    result_rx.await.map_err(io::Error::other)?
}

pub(super) fn on_thread_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (result_tx, mut result_rx) = oneshot::channel();
    // The thread catches its panics.
    let _ = spawn(work, result_tx)?.join();
    result_rx.try_recv().map_err(io::Error::other)?
}

fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
    result_tx: oneshot::Sender<io::Result<T>>,
) -> io::Result<JoinHandle<()>> {
    let run: Box<dyn FnOnce() + Send> = Box::new(move || {
        let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            let what = panic_message(panic.as_ref());
            Err(io::Error::other(format!("the state's serde implementation panicked: {what}")))
        });
        // The node may have stopped.
        let _ = result_tx.send(result);
    });

    let builder = thread::Builder::new().name("paxos-app-image".to_owned());
    builder.stack_size(LARGE_STACK_BYTES).spawn(run).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot start a thread for a snapshot: {error}"))
    })
}
