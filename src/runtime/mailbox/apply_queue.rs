//! The queue from the driver to the apply task.
//!
//! Unlike a channel, it wakes the task only for messages that give it something to do. The others
//! wait for the next such message or the task's next sweep.
//!
//! # Invariants
//!
//! - Messages arrive in the order sent, whether or not they wake the task.
//! - Once the receiver is dropped, so is every message, which tells its callers that the node
//!   stopped.

use core::task::{Context, Poll, Waker};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::runtime::mailbox::ApplyMsg;
use crate::runtime::mailbox::timelines::Timelines;
use crate::runtime::pipeline::timeline;
use crate::runtime::pipeline::wait_list::WaitList;

struct State {
    messages: Vec<ApplyMsg>,
    waker: Option<Waker>,
    /// The task has no sweep scheduled, so any message must wake it.
    wakes_for_all: bool,
    /// Whether either end was dropped.
    closed: bool,
    timelines: Timelines,
}

/// The driver's end.
pub(crate) struct ApplySender(Arc<Mutex<State>>);

/// The apply task's end.
pub(crate) struct ApplyReceiver(Arc<Mutex<State>>);

pub(crate) fn apply_queue() -> (ApplySender, ApplyReceiver) {
    let state = Arc::new(Mutex::new(State {
        messages: Vec::new(),
        waker: None,
        wakes_for_all: false,
        closed: false,
        timelines: Timelines::default(),
    }));
    (ApplySender(Arc::clone(&state)), ApplyReceiver(state))
}

impl ApplySender {
    /// Queues a message, or drops it if the apply task has ended. The task reports why itself.
    pub(crate) fn send(&self, message: ApplyMsg) {
        let mut state = self.0.lock();
        if state.closed {
            return;
        }

        if timeline::may_be_on() {
            state.timelines.observe(&message);
        }

        let is_urgent = core::mem::take(&mut state.wakes_for_all) || !message.is_bookkeeping();
        let waker = state.waker.take_if(|_| is_urgent);
        state.messages.push(message);
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Enters the requests of the queued messages into `list`, in place of the apply task.
    ///
    /// That task takes its messages only while it holds the list, so they are entered in order.
    pub(crate) fn move_requests_to(&self, list: &mut WaitList) {
        let mut messages = core::mem::take(&mut self.0.lock().messages);
        let mut has_notice = false;
        messages.retain_mut(|message| {
            let is_entered = message.enter_into(list);
            // One is enough, however long the task is blocked.
            let is_repeated =
                matches!(message, ApplyMsg::Read(..)) && core::mem::replace(&mut has_notice, true);
            !is_entered && !is_repeated
        });

        let mut state = self.0.lock();
        if !state.closed {
            state.messages = messages;
        }
    }
}

impl Drop for ApplySender {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.closed = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl ApplyReceiver {
    /// Makes the next message wake the task, whatever its kind.
    pub(crate) fn wake_for_next(&self) {
        self.0.lock().wakes_for_all = true;
    }

    /// Appends all queued messages to `into`. Ready with `false` once none is left and the sender
    /// is gone.
    pub(crate) fn poll_take(&self, cx: &Context<'_>, into: &mut Vec<ApplyMsg>) -> Poll<bool> {
        let mut state = self.0.lock();
        if !state.messages.is_empty() {
            into.append(&mut state.messages);
            return Poll::Ready(true);
        }
        if state.closed {
            return Poll::Ready(false);
        }

        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for ApplyReceiver {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.closed = true;
        let messages = core::mem::take(&mut state.messages);
        // Dropping a message wakes its callers, which should not happen under the lock.
        drop(state);
        drop(messages);
    }
}
