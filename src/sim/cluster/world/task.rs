//! The result of a future that runs in a simulated process.

use core::pin::Pin;
use core::task::{Context, Poll};
use std::sync::Arc;

use parking_lot::Mutex;

use super::Process;

enum Progress<T> {
    Running,
    /// Holds the output until it is taken.
    Finished(Option<T>),
}

/// Resolves to the future's output, or to `None` if its process ends first. Dropping it leaves the
/// future running.
pub(crate) struct Task<T> {
    process: Process,
    progress: Arc<Mutex<Progress<T>>>,
}

impl<T: Send + 'static> Task<T> {
    /// Returns a task, and the future that `process` must run for it.
    pub(super) fn new<F: Future<Output = T> + Send + 'static>(
        process: Process,
        future: F,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let progress = Arc::new(Mutex::new(Progress::Running));
        let task = Self { process: process.clone(), progress: Arc::clone(&progress) };

        let future = Box::pin(future);
        let running = async move {
            let output = future.await;
            if process.is_running() {
                *progress.lock() = Progress::Finished(Some(output));
                process.wake_observers();
            }
        };
        (task, running)
    }
}

impl<T> Task<T> {
    pub(crate) fn process(&self) -> Process {
        self.process.clone()
    }

    /// Returns whether the future or its process has ended.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(*self.progress.lock(), Progress::Finished(_)) || !self.process.is_running()
    }

    /// Takes the output, if there is one.
    pub(crate) fn take(&self) -> Option<T> {
        match &mut *self.progress.lock() {
            Progress::Running => None,
            Progress::Finished(output) => output.take(),
        }
    }
}

impl<T> Future for Task<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if self.is_finished() {
            return Poll::Ready(self.take());
        }

        self.process.add_observer(cx.waker());
        Poll::Pending
    }
}
