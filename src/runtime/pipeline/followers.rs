//! Queries that run directly after another, within its request.
//!
//! The request's own outcome is that of the last query that has begun. Its deadline and a panic
//! therefore affect only that one.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::types::error::ClientError;

/// The caller and the apply task share it.
pub(crate) struct Followers<Q, A>(Mutex<State<Q, A>>);

struct State<Q, A> {
    waiting: VecDeque<Q>,
    /// The outcomes of all queries before the last that has begun. `None` until the first does.
    answers: Option<Vec<Result<A, ClientError>>>,
}

impl<Q, A> Followers<Q, A> {
    pub(crate) fn new(waiting: VecDeque<Q>) -> Self {
        Self(Mutex::new(State { waiting, answers: None }))
    }

    pub(crate) fn begin(&self) {
        let mut state = self.0.lock();
        state.answers = Some(Vec::with_capacity(state.waiting.len()));
    }

    pub(crate) fn have_begun(&self) -> bool {
        self.0.lock().answers.is_some()
    }

    /// Keeps the outcome of the running query and returns the next, or else returns that outcome.
    pub(crate) fn advance(
        &self,
        outcome: Result<A, ClientError>,
    ) -> Result<Q, Result<A, ClientError>> {
        let mut state = self.0.lock();
        let Some(next) = state.waiting.pop_front() else { return Err(outcome) };
        state.answers.get_or_insert_default().push(outcome);
        Ok(next)
    }

    /// Lets no further query begin. Returns the outcomes that were kept, unless none has begun.
    pub(crate) fn end(&self) -> Option<Vec<Result<A, ClientError>>> {
        let mut state = self.0.lock();
        state.waiting.clear();
        state.answers.take()
    }
}
