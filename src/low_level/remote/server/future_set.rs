//! A set of futures like `FuturesUnordered`, which reuses the memory of those that have ended.
//!
//! # Invariants
//!
//! - Futures are first polled in the order in which they were added.
//! - The set has as many entries as it once had futures at the same time.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};

pub(super) struct FutureSet<F> {
    entries: Vec<Entry<F>>,
    /// The entries without a future.
    free: Vec<usize>,
    /// The entries whose future has not been polled.
    added: VecDeque<usize>,
    woken: Arc<Woken>,
}

struct Entry<F> {
    future: Pin<Box<Option<F>>>,
    signal: Arc<Signal>,
    /// Wakes `signal`.
    waker: Waker,
}

/// The entries to poll again, and the task that does it.
#[derive(Default)]
struct Woken {
    indexes: Mutex<VecDeque<usize>>,
    task: AtomicWaker,
}

impl Woken {
    fn indexes(&self) -> MutexGuard<'_, VecDeque<usize>> {
        self.indexes.lock()
    }
}

/// The waker of one entry. An earlier future of the entry may still use it.
struct Signal {
    index: usize,
    is_queued: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.woken.indexes().push_back(self.index);
            self.woken.task.wake();
        }
    }
}

impl<F: Future> FutureSet<F> {
    pub(super) fn new() -> Self {
        Self {
            entries: Vec::new(),
            free: Vec::new(),
            added: VecDeque::new(),
            woken: Arc::default(),
        }
    }

    /// Adds a future, which runs during the calls of [`FutureSet::next`].
    pub(super) fn push(&mut self, future: F) {
        let index = self.free.pop().unwrap_or_else(|| self.grow());
        self.entries[index].future.set(Some(future));
        self.added.push_back(index);
    }

    /// Adds an empty entry, and returns its index.
    fn grow(&mut self) -> usize {
        let index = self.entries.len();
        let woken = Arc::clone(&self.woken);
        let signal = Arc::new(Signal { index, is_queued: AtomicBool::new(false), woken });
        let waker = Waker::from(Arc::clone(&signal));
        self.entries.push(Entry { future: Box::pin(None), signal, waker });
        index
    }

    /// Returns the output of the next future to end, or `None` if there is none. Cancel safe.
    pub(super) fn next(&mut self) -> impl Future<Output = Option<F::Output>> {
        poll_fn(|cx| self.poll_next(cx))
    }

    fn poll_next(&mut self, cx: &Context<'_>) -> Poll<Option<F::Output>> {
        if self.free.len() == self.entries.len() {
            return Poll::Ready(None);
        }
        self.woken.task.register(cx.waker());

        // Later wakes reach the task, so a future that wakes itself cannot keep the thread.
        let count = self.woken.indexes().len();
        while let Some(index) = self.added.pop_front() {
            if let Poll::Ready(output) = self.poll_entry(index) {
                return Poll::Ready(Some(output));
            }
        }

        for _ in 0..count {
            let index = self.woken.indexes().pop_front().expect("only the set removes indexes");
            // Unlike a store, this sees the writes before a wake that found the entry queued.
            self.entries[index].signal.is_queued.swap(false, Ordering::AcqRel);
            if let Poll::Ready(output) = self.poll_entry(index) {
                return Poll::Ready(Some(output));
            }
        }
        Poll::Pending
    }

    fn poll_entry(&mut self, index: usize) -> Poll<F::Output> {
        let entry = &mut self.entries[index];
        let Some(future) = entry.future.as_mut().as_pin_mut() else { return Poll::Pending };

        let poll = future.poll(&mut Context::from_waker(&entry.waker));
        if poll.is_ready() {
            entry.future.set(None);
            self.free.push(index);
        }
        poll
    }
}

#[cfg(test)]
mod tests {
    use core::future::ready;

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;
    use crate::runtime::pipeline::reply::tests::counting_waker;

    #[test]
    fn reused_entries_start_in_order_despite_late_wakes() {
        let mut set = FutureSet::new();
        for _ in 0..3 {
            for number in 0..4 {
                set.push(ready(number));
            }
            set.entries[2].waker.wake_by_ref();

            for output in [Some(0), Some(1), Some(2), Some(3), None] {
                assert_eq!(set.next().now_or_never(), Some(output));
            }
        }
        assert_eq!((set.entries.len(), set.woken.indexes().len()), (4, 1));
    }

    #[test]
    fn pending_future_delays_no_other() {
        let (waker, count) = counting_waker();
        let cx = Context::from_waker(&waker);
        let mut set = FutureSet::new();
        let (_silent, never) = oneshot::channel();
        set.push(never);

        for number in 1..=3 {
            let (sender, receiver) = oneshot::channel();
            set.push(receiver);
            assert!(set.poll_next(&cx).is_pending());

            assert_eq!(sender.send(number), Ok(()));
            assert_eq!(count(), number);
            assert_eq!(set.poll_next(&cx), Poll::Ready(Some(Ok(number))));
        }
    }

    #[test]
    fn future_that_wakes_itself_yields_to_the_runtime() {
        let (waker, count) = counting_waker();
        let mut set = FutureSet::new();
        set.push(poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }));

        for round in 1..=3 {
            assert!(set.poll_next(&Context::from_waker(&waker)).is_pending());
            assert_eq!(count(), round);
        }
    }
}
