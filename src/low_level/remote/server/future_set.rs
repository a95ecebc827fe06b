//! A set of futures like `FuturesUnordered`, which reuses the memory of those that have ended.
//!
//! # Invariants
//!
//! - Futures are first polled in the order in which they were added.
//! - The set has as many entries as it once had futures at the same time.
//! - Only the first wake after a poll reaches the task, which then takes all woken entries at once.

use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use futures::task::AtomicWaker;
use parking_lot::Mutex;

pub(super) struct FutureSet<F> {
    entries: Vec<Entry<F>>,
    /// The entries without a future.
    free: Vec<usize>,
    /// The entries whose future has not been polled.
    added: VecDeque<usize>,
    /// The entries that were taken from `woken`, and have not been polled since.
    due: VecDeque<usize>,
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

/// The waker of one entry. An earlier future of the entry may still use it.
struct Signal {
    index: usize,
    is_queued: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if self.is_queued.swap(true, Ordering::AcqRel) {
            return;
        }

        let mut indexes = self.woken.indexes.lock();
        let is_first = indexes.is_empty();
        indexes.push_back(self.index);
        drop(indexes);
        if is_first {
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
            due: VecDeque::new(),
            woken: Arc::default(),
        }
    }

    /// Adds a future, which runs during the calls of [`FutureSet::poll_next`].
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

    /// Returns the output of the next future to end. An empty set is pending, and wakes nobody.
    pub(super) fn poll_next(&mut self, cx: &Context<'_>) -> Poll<F::Output> {
        if self.free.len() == self.entries.len() {
            return Poll::Pending;
        }
        while let Some(index) = self.added.pop_front() {
            if let Poll::Ready(output) = self.poll_entry(index) {
                return Poll::Ready(output);
            }
        }
        if let Poll::Ready(output) = self.poll_due() {
            return Poll::Ready(output);
        }

        // Later wakes reach the task, so a future that wakes itself cannot keep the thread.
        self.woken.task.register(cx.waker());
        core::mem::swap(&mut self.due, &mut *self.woken.indexes.lock());
        self.poll_due()
    }

    fn poll_due(&mut self) -> Poll<F::Output> {
        while let Some(index) = self.due.pop_front() {
            // Unlike a store, this sees the writes before a wake that found the entry queued.
            self.entries[index].signal.is_queued.swap(false, Ordering::AcqRel);
            if let Poll::Ready(output) = self.poll_entry(index) {
                return Poll::Ready(output);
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
    use core::future::{poll_fn, ready};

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

            for poll in (0..4).map(Poll::Ready).chain([Poll::Pending]) {
                assert_eq!(set.poll_next(&Context::from_waker(Waker::noop())), poll);
            }
        }
        assert_eq!((set.entries.len(), set.woken.indexes.lock().len()), (4, 1));
    }

    #[test]
    fn futures_that_end_together_wake_the_task_once_despite_a_pending_one() {
        let (waker, count) = counting_waker();
        let cx = Context::from_waker(&waker);
        let mut set = FutureSet::new();
        let (_silent, never) = oneshot::channel();
        set.push(never);

        for number in 1..=3 {
            let senders = [(); 2].map(|()| {
                let (sender, receiver) = oneshot::channel();
                set.push(receiver);
                sender
            });
            assert!(set.poll_next(&cx).is_pending());

            assert_eq!(senders.map(|sender| sender.send(number)), [Ok(()); 2]);
            assert_eq!(count(), number);
            for _ in 0..2 {
                assert_eq!(set.poll_next(&cx), Poll::Ready(Ok(number)));
            }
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
