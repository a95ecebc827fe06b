//! Hands the reads of one pass to a state machine that answers them beside later batches.
//!
//! # Invariants
//!
//! - A read keeps its admission until it is answered, which limits the number of such reads.

use std::sync::Arc;

use paxos_core::ids::{Slot, Time};
use tokio::time::timeout;
use tracing::Span;

use super::super::inbox::{ApplyInbox, SWEEP_INTERVAL};
use crate::base::task::spawn_task;
use crate::equal_states::visibility::Use;
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::reply::{AnswerSender, Query, Waiter};
use crate::runtime::pipeline::waiters::{Limit, Waiting};
use crate::runtime::shared::Shared;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::{AnswerQueries, QueryCallers, QueryFailure};

/// The reads that will be answered from one state.
pub(super) struct ReadsBeside<Q, A> {
    answer_queries: AnswerQueries<Q, A>,
    queries: Vec<Q>,
    callers: Callers<A>,
}

impl<Q: Send + 'static, A: Send + 'static> ReadsBeside<Q, A> {
    pub(super) fn new(
        answer_queries: AnswerQueries<Q, A>,
        inbox: &ApplyInbox,
        capacity: usize,
    ) -> Self {
        let shared = Arc::clone(&inbox.shared);
        let callers = Callers {
            shared,
            by_position: Vec::with_capacity(capacity),
            waiting: 0,
            is_disk_stalled: false,
        };
        Self { answer_queries, queries: Vec::with_capacity(capacity), callers }
    }

    /// Adds a read that has a query. `in_span` makes that enter its caller's span.
    pub(super) fn push(&mut self, read: Waiting, in_span: impl FnOnce(Q, Span) -> Q) {
        let Waiting { waiter, deadline, patience, load, .. } = read;
        let Waiter::Query(asked) = waiter else { unreachable!("the read has a query") };
        let Query { query, reply_tx, span, .. } = Query::<Q, A>::downcast(asked);

        let query = query.expect("a query runs once");
        self.queries.push(if let Some(span) = span { in_span(query, *span) } else { query });
        let caller = Caller { reply_tx, deadline, patience, bucket: load.bucket };
        self.callers.by_position.push(Some(caller));
        self.callers.waiting += 1;
    }

    /// Answers the reads, once the state of `slot` may be shown.
    pub(super) fn start(self, usage: Use, slot: Slot) {
        let Self { answer_queries, queries, mut callers } = self;
        if callers.shared.visibility.shows(usage, slot) {
            return drop(spawn_task(answer_queries(queries, Box::new(callers))));
        }
        spawn_task(Box::pin(async move {
            if callers.until_shown(usage, slot).await {
                answer_queries(queries, Box::new(callers)).await;
            }
        }));
    }
}

struct Callers<A> {
    shared: Arc<Shared>,
    /// `None` for those that no longer wait.
    by_position: Vec<Option<Caller<A>>>,
    waiting: usize,
    /// Whether the disk of the state machine has stalled.
    is_disk_stalled: bool,
}

struct Caller<A> {
    reply_tx: AnswerSender<A>,
    deadline: Time,
    patience: Time,
    bucket: ClientBucket,
}

impl<A> Callers<A> {
    fn finish(&mut self, position: usize, answer: Result<A, Rejection>) {
        let Some(caller) = self.by_position[position].take() else { return };
        self.waiting -= 1;
        self.shared.admission.release(caller.bucket, 1);

        let is_refused = self.shared.visibility.refuses(Use::Reply);
        let answer = if is_refused { Err(Rejection::Diverged) } else { answer };
        // The caller may have stopped waiting.
        let _ = caller.reply_tx.send(answer.map_err(ClientError::Rejected));
    }
}

impl<A: Send> Callers<A> {
    /// Returns false once no caller waits any more.
    async fn until_shown(&mut self, usage: Use, slot: Slot) -> bool {
        while !self.is_empty() {
            let shown = self.shared.visibility.until_shown(usage, slot);
            let is_refused = match timeout(SWEEP_INTERVAL, shown).await {
                Ok(Ok(())) => return true,
                outcome => outcome.is_ok(),
            };
            for position in 0..self.by_position.len() {
                if self.is_waiting(position) && is_refused {
                    self.finish(position, Err(Rejection::Diverged));
                }
            }
        }
        false
    }
}

impl<A: Send> QueryCallers<A> for Callers<A> {
    fn answer(&mut self, position: usize, answer: Result<A, QueryFailure>) {
        self.finish(position, answer.map_err(Rejection::from));
    }

    fn is_waiting(&mut self, position: usize) -> bool {
        let is_waiting = self.by_position[position].as_ref().is_some_and(|caller| {
            let end = match self.shared.limit_of_running() {
                Limit::Deadline if !self.is_disk_stalled => caller.deadline,
                Limit::Deadline | Limit::Patience => caller.patience,
            };
            !caller.reply_tx.is_closed() && self.shared.clock.now() < end
        });
        if !is_waiting {
            self.finish(position, Err(Rejection::TimedOut));
        }
        is_waiting
    }

    fn set_disk_stalled(&mut self, is_stalled: bool) {
        self.is_disk_stalled = is_stalled;
    }

    fn is_empty(&self) -> bool {
        self.waiting == 0
    }
}

impl<A> Drop for Callers<A> {
    fn drop(&mut self) {
        for position in 0..self.by_position.len() {
            self.finish(position, Err(Rejection::Stopped));
        }
    }
}
