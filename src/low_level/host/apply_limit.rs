//! Keeps one of the runtime's workers free of state machines, for the transport and the drivers.
//!
//! An apply task that would take the last worker waits for another one's poll to end. If those polls
//! block, it hands its worker to a new thread instead, so the other groups keep applying.

use core::future::{Future, poll_fn};
use core::task::{Context, Poll, Waker};
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;

use crate::low_level::host::isolate::SLOW_THREADS_MAX;

/// Limits the number of a host's apply tasks that are polled on the runtime's workers at once.
#[derive(Debug)]
pub(super) struct ApplyLimit {
    running_max: usize,
    /// The threads for polls beyond that.
    extra_threads: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: usize,
    /// The number of checks since a poll last began or ended.
    checks: u32,
    waiting: VecDeque<Waker>,
}

/// A poll in progress.
struct Running<'a>(&'a ApplyLimit);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.running -= 1;
        state.checks = 0;
        let next = state.waiting.pop_front();
        drop(state);

        if let Some(waker) = next {
            waker.wake();
        }
    }
}

impl ApplyLimit {
    /// Creates the limit for a runtime with at least two workers.
    pub(super) fn new(workers: usize) -> Arc<Self> {
        Arc::new(Self {
            running_max: workers - 1,
            extra_threads: Semaphore::new(SLOW_THREADS_MAX),
            state: Mutex::default(),
        })
    }

    /// Runs an apply task within the limit, if there is one.
    pub(super) fn run(
        limit: Option<Arc<Self>>,
        task: impl Future<Output = ()>,
    ) -> impl Future<Output = ()> {
        // A group may be started from another runtime than its host.
        let limit =
            limit.filter(|_| Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread);
        let mut task = Box::pin(task);
        poll_fn(move |cx| match &limit {
            Some(limit) => limit.poll(cx, &mut |cx| task.as_mut().poll(cx)),
            None => task.as_mut().poll(cx),
        })
    }

    #[expect(clippy::disallowed_methods, reason = "a simulated process has one worker")]
    fn poll(
        &self,
        cx: &mut Context<'_>,
        poll_task: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>,
    ) -> Poll<()> {
        let mut state = self.state.lock();
        if state.running < self.running_max {
            state.running += 1;
            state.checks = 0;
            drop(state);

            let _running = Running(self);
            poll_task(cx)
        } else if state.checks > 1
            && let Ok(_permit) = self.extra_threads.try_acquire()
        {
            drop(state);
            block_in_place(|| poll_task(cx))
        } else {
            state.waiting.push_back(cx.waker().clone());
            Poll::Pending
        }
    }

    /// Releases the waiting tasks if no poll has begun or ended since the last call. Returns whether
    /// a poll is in progress.
    pub(super) fn check(&self) -> bool {
        let mut state = self.state.lock();
        state.checks = state.checks.saturating_add(1);
        let is_running = state.running > 0;

        if state.checks > 1 {
            let waiting = core::mem::take(&mut state.waiting);
            drop(state);
            waiting.into_iter().for_each(Waker::wake);
        }
        is_running
    }
}
