//! The queue from the clients to the driver.
//!
//! The driver takes all requests by exchanging two buffers. A client therefore writes only the lock and
//! its request, where a channel has four more shared words and allocates a block for every 32 requests.
//! Admission control limits the queue's length.
//!
//! # Invariants
//!
//! - Requests arrive in the order sent.
//! - A request is either refused, or taken by the driver, or dropped with the receiver.
//! - No caller's code runs under the lock.

use core::task::{Context, Poll, Waker, ready};
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::coop;

use crate::runtime::pipeline::queue::Request;

struct State<T> {
    requests: VecDeque<T>,
    /// Present from a poll that found nothing until the next request.
    waker: Option<Waker>,
    is_closed: bool,
}

/// The clients' end.
pub(crate) struct RequestSender<T = Request>(Arc<Mutex<State<T>>>);

/// The driver's end.
pub(crate) struct RequestReceiver<T = Request> {
    state: Arc<Mutex<State<T>>>,
    /// The requests that have left `state`, and precede those in it.
    taken: VecDeque<T>,
}

pub(crate) fn request_queue<T>() -> (RequestSender<T>, RequestReceiver<T>) {
    let state = State { requests: VecDeque::new(), waker: None, is_closed: false };
    let state = Arc::new(Mutex::new(state));
    (RequestSender(Arc::clone(&state)), RequestReceiver { state, taken: VecDeque::new() })
}

impl<T> Clone for RequestSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> RequestSender<T> {
    /// Queues a request. Returns `false`, and drops it, if the queue is closed.
    pub(crate) fn send(&self, request: T) -> bool {
        let mut state = self.0.lock();
        if state.is_closed {
            return false;
        }

        state.requests.push_back(request);
        let waker = state.waker.take();
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }
}

impl<T> RequestReceiver<T> {
    /// Appends at least one and at most `max` requests to `into`. Only `Pending` registers the waker.
    pub(crate) fn poll_take(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut Vec<T>,
        max: usize,
    ) -> Poll<()> {
        // As with tokio's channels, a driver whose requests never stop coming still yields.
        let budget = ready!(coop::poll_proceed(cx));

        if self.taken.is_empty() {
            self.taken.shrink_to(max);
            let mut state = self.state.lock();
            if state.requests.is_empty() {
                state.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
                return Poll::Pending;
            }
            core::mem::swap(&mut state.requests, &mut self.taken);
        }

        into.extend(self.taken.drain(..max.min(self.taken.len())));
        budget.made_progress();
        Poll::Ready(())
    }

    /// Refuses later requests, and returns those that were sent.
    pub(crate) fn close(&mut self) -> VecDeque<T> {
        let mut requests = core::mem::take(&mut self.taken);
        let mut state = self.state.lock();
        state.is_closed = true;
        requests.extend(core::mem::take(&mut state.requests));
        requests
    }
}

impl<T> Drop for RequestReceiver<T> {
    fn drop(&mut self) {
        // Dropping a request tells its caller that the node stopped.
        drop(self.close());
    }
}
