//! What a caller shares with the link task: the phase and the outcome of its call.
//!
//! # Invariants
//!
//! - A call is not sent after it was withdrawn, or after its caller has gone.

use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop;

use crate::low_level::remote::wire::Outcome;
use crate::types::error::Rejection;

/// How far a call has progressed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Phase {
    /// It has certainly had no effect so far. Holds the rejection to report on a timeout.
    Waiting(Rejection),
    /// It may have reached a node.
    Sent,
    /// The caller gave up before it was sent.
    Withdrawn,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    outcome: Option<Outcome>,
    waker: Option<Waker>,
    /// Whether either end is done with the call.
    is_closed: bool,
}

/// The shared state of one call.
#[derive(Clone, Debug)]
pub(crate) struct CallState(Arc<Mutex<State>>);

impl CallState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Withdraws the call unless it has been sent, and returns its previous phase.
    pub(crate) fn withdraw(&self) -> Phase {
        let mut state = self.lock();
        match state.phase {
            Phase::Waiting(_) => core::mem::replace(&mut state.phase, Phase::Withdrawn),
            Phase::Sent | Phase::Withdrawn => state.phase.clone(),
        }
    }
}

/// The link task's end of a call. It wakes the caller when it is finished or dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    state: CallState,
    has_ended: bool,
}

impl Progress {
    /// Returns both ends of a new call.
    pub(crate) fn begin() -> (Self, OutcomeReceiver) {
        let phase = Phase::Waiting(Rejection::Unreachable);
        let state = State { phase, outcome: None, waker: None, is_closed: false };
        let state = CallState(Arc::new(Mutex::new(state)));
        (
            Self { state: state.clone(), has_ended: false },
            OutcomeReceiver { state, has_ended: false },
        )
    }

    /// Marks the call as sent. Returns false if it must not be sent.
    pub(crate) fn send(&self) -> bool {
        let mut state = self.state.lock();
        let goes = !state.is_closed && state.phase != Phase::Withdrawn;
        if goes {
            state.phase = Phase::Sent;
        }
        goes
    }

    /// Records that the call has certainly had no effect.
    pub(crate) fn refused(&self, why: Rejection) {
        self.state.lock().phase = Phase::Waiting(why);
    }

    /// Returns whether the caller is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.end(Some(outcome));
    }

    fn end(&mut self, outcome: Option<Outcome>) {
        self.has_ended = true;
        let mut state = self.state.lock();
        state.outcome = outcome;
        state.is_closed = true;
        let waker = state.waker.take();
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(None);
        }
    }
}

/// The caller's end. Resolves to `None` if the call is dropped without an outcome.
#[derive(Debug)]
pub(crate) struct OutcomeReceiver {
    pub(crate) state: CallState,
    has_ended: bool,
}

impl Future for OutcomeReceiver {
    type Output = Option<Outcome>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Outcome>> {
        // As with tokio's channels, a task whose outcomes are always ready still yields.
        let budget = ready!(coop::poll_proceed(cx));

        let receiver = self.get_mut();
        let mut state = receiver.state.lock();
        if state.is_closed {
            budget.made_progress();
            receiver.has_ended = true;
            return Poll::Ready(state.outcome.take());
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for OutcomeReceiver {
    fn drop(&mut self) {
        if !self.has_ended {
            let mut state = self.state.lock();
            state.is_closed = true;
            state.waker = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::runtime::pipeline::reply::tests::counting_waker;
    use crate::types::error::ClientError;

    const BUSY: Outcome = Err(ClientError::Rejected(Rejection::Busy));

    #[test]
    fn caller_is_woken_with_or_without_an_outcome() {
        for outcome in [Some(BUSY), None] {
            let (sender, mut receiver) = Progress::begin();
            let (waker, count) = counting_waker();
            assert!(receiver.poll_unpin(&mut Context::from_waker(&waker)).is_pending());

            match outcome.clone() {
                Some(outcome) => sender.finish(outcome),
                None => drop(sender),
            }
            assert_eq!((count(), receiver.now_or_never()), (1, Some(outcome)));
        }
    }
}
