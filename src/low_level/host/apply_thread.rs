//! Runs a host's apply tasks on a thread of their own, if the runtime has no worker to spare.

use core::future::Future;
use std::{io, thread};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// The thread ends once this is dropped and its tasks have ended.
#[derive(Debug)]
pub(super) struct ApplyThread {
    tasks_tx: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
}

impl ApplyThread {
    /// Starts the thread. Its tasks use the timers and sockets of `runtime`.
    #[expect(clippy::disallowed_methods, reason = "not started in a simulated process")]
    pub(super) fn start(runtime: Handle) -> io::Result<Self> {
        let (tasks_tx, mut tasks_rx) = mpsc::unbounded_channel();
        let tasks = stream::poll_fn(move |cx| tasks_rx.poll_recv(cx));

        thread::Builder::new()
            .name("paxos-apply".to_owned())
            .spawn(move || runtime.block_on(tasks.for_each_concurrent(None, |task| task)))?;
        Ok(Self { tasks_tx })
    }

    /// Starts a task, and returns a future that waits for it. Dropping that cancels the task.
    pub(super) fn run(&self, task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        let (remote, handle) = task.remote_handle();
        // The thread outlives this sender.
        let _ = self.tasks_tx.send(remote.boxed());
        handle
    }
}
