//! What a caller shares with the link task: the phase and the outcome of its call.
//!
//! # Invariants
//!
//! - A withdrawn call is never sent.
//! - A call's memory is reused only if nothing else refers to it, so no outcome reaches another call.

use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop;

use crate::low_level::remote::wire::Outcome;
use crate::types::error::Rejection;

/// The most ended calls whose memory a connection keeps.
const SPARES_MAX: usize = 256;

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
    /// Whether the sender or the receiver has been dropped.
    is_closed: bool,
}

impl State {
    fn new() -> Self {
        let phase = Phase::Waiting(Rejection::Unreachable);
        Self { phase, outcome: None, waker: None, is_closed: false }
    }
}

/// The shared state of one call.
#[derive(Clone, Debug)]
pub(crate) struct Progress(Arc<Mutex<State>>);

impl Progress {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(State::new())))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns the call's one channel for its outcome.
    pub(crate) fn channel(&self) -> (OutcomeSender, OutcomeReceiver) {
        (OutcomeSender(self.clone()), OutcomeReceiver(self.clone()))
    }

    /// Withdraws the call unless it has been sent, and returns its previous phase.
    pub(crate) fn withdraw(&self) -> Phase {
        let mut state = self.lock();
        match state.phase {
            Phase::Waiting(_) => core::mem::replace(&mut state.phase, Phase::Withdrawn),
            Phase::Sent | Phase::Withdrawn => state.phase.clone(),
        }
    }

    /// Marks the call as sent. Returns false if it was withdrawn and must not be sent.
    pub(crate) fn send(&self) -> bool {
        let mut state = self.lock();
        let goes = state.phase != Phase::Withdrawn;
        if goes {
            state.phase = Phase::Sent;
        }
        goes
    }

    /// Records that the call has certainly had no effect.
    pub(crate) fn refused(&self, why: Rejection) {
        self.lock().phase = Phase::Waiting(why);
    }
}

/// Wakes the caller when it is dropped.
#[derive(Debug)]
pub(crate) struct OutcomeSender(Progress);

impl OutcomeSender {
    /// Sends the outcome, or drops it if the caller is gone.
    pub(crate) fn send(self, outcome: Outcome) {
        let mut state = self.0.lock();
        if !state.is_closed {
            state.outcome = Some(outcome);
        }
    }

    /// Returns whether the caller is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }
}

impl Drop for OutcomeSender {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let waker = state.waker.take();
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Resolves to `None` if the call is dropped without an outcome.
#[derive(Debug)]
pub(crate) struct OutcomeReceiver(Progress);

impl Future for OutcomeReceiver {
    type Output = Option<Outcome>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Outcome>> {
        // As with tokio's channels, a task whose outcomes are always ready still yields.
        let budget = ready!(coop::poll_proceed(cx));

        let mut state = self.0.lock();
        if state.is_closed {
            budget.made_progress();
            return Poll::Ready(state.outcome.take());
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for OutcomeReceiver {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.outcome = None;
        state.waker = None;
    }
}

/// The memory of ended calls.
#[derive(Default)]
pub(super) struct Spares(Mutex<Vec<Progress>>);

impl Spares {
    fn lock(&self) -> MutexGuard<'_, Vec<Progress>> {
        self.0.lock()
    }

    /// Returns the state of a new call.
    pub(super) fn begin(&self) -> CallGuard<'_> {
        let spare = self.lock().pop();
        let reused = spare.and_then(|mut progress| {
            *Arc::get_mut(&mut progress.0)? = Mutex::new(State::new());
            Some(progress)
        });
        CallGuard { progress: reused.unwrap_or_else(Progress::new), spares: self }
    }
}

/// On drop, withdraws a call and keeps its memory.
pub(super) struct CallGuard<'a> {
    pub(super) progress: Progress,
    spares: &'a Spares,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.progress.withdraw();

        let mut spares = self.spares.lock();
        if spares.len() < SPARES_MAX {
            spares.push(self.progress.clone());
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
            let (sender, mut receiver) = Progress::new().channel();
            let (waker, count) = counting_waker();
            assert!(receiver.poll_unpin(&mut Context::from_waker(&waker)).is_pending());

            match outcome.clone() {
                Some(outcome) => sender.send(outcome),
                None => drop(sender),
            }
            assert_eq!((count(), receiver.now_or_never()), (1, Some(outcome)));
        }
    }

    #[test]
    fn late_outcome_does_not_reach_the_next_call() {
        let spares = Spares::default();
        let (late, _) = spares.begin().progress.channel();
        let next = spares.begin();
        let (_sender, receiver) = next.progress.channel();

        assert!(late.is_closed() && !late.0.send());
        late.send(BUSY);
        assert_eq!(receiver.now_or_never(), None);
    }

    #[test]
    fn spares_are_limited_and_start_as_new_calls() {
        let spares = Spares::default();
        let guards: Vec<_> = (0..=SPARES_MAX).map(|_| spares.begin()).collect();
        for guard in &guards {
            guard.progress.channel().0.send(BUSY);
        }
        drop(guards);
        assert_eq!(spares.lock().len(), SPARES_MAX);

        let next = spares.begin();
        let (_sender, receiver) = next.progress.channel();
        assert_eq!(receiver.now_or_never(), None);
        assert_eq!(next.progress.withdraw(), Phase::Waiting(Rejection::Unreachable));
    }
}
