//! Lets a task with several inputs poll only those that woke it.
//!
//! Each input is polled with a waker of its own, which notes the input and then wakes the task. An
//! input that returned `Pending` need not be polled again until then.

use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Waker};
use std::sync::Arc;
use std::task::Wake;

use futures::task::AtomicWaker;

/// The wake-up state of one input.
#[derive(Debug)]
pub(crate) struct Source {
    signal: Arc<Signal>,
    waker: Waker,
}

#[derive(Debug)]
struct Signal {
    raised: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.raised.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl Source {
    /// Creates a source that is due to be polled, and that wakes the waker registered in `task`.
    pub(crate) fn new(task: &Arc<AtomicWaker>) -> Self {
        let signal = Arc::new(Signal { raised: AtomicBool::new(true), task: Arc::clone(task) });
        Self { waker: Arc::clone(&signal).into(), signal }
    }

    /// Makes the input due and wakes the task.
    pub(crate) fn wake(&self) {
        self.signal.wake_by_ref();
    }

    /// Makes the input due without a wake-up. For the task itself, when the input's last poll did
    /// not return `Pending` or no longer holds.
    pub(crate) fn mark_due(&self) {
        self.signal.raised.store(true, Ordering::Release);
    }

    /// Returns the context to poll the input with, if it is due. The task must have registered its
    /// waker first, or a wake-up may be lost.
    pub(crate) fn take_due(&self) -> Option<Context<'_>> {
        // A load is cheaper than a swap, and most inputs are not due.
        let raised = &self.signal.raised;
        let is_due = raised.load(Ordering::Acquire) && raised.swap(false, Ordering::AcqRel);
        is_due.then(|| Context::from_waker(&self.waker))
    }
}
