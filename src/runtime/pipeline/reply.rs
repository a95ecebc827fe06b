//! The reply channels of requests, without the state machine's types, so that the driver and its
//! queues are compiled once.
//!
//! A command's channel is a one-shot channel whose sender does not name the type of the reply.
//! Boxing one of tokio's senders would cost a second allocation for each command.
//!
//! # Invariants
//!
//! - A command's receiver gets one outcome. If the sender is dropped, it is `Stopped`.
//! - The apply task names the same types as the client did, because a node has one state machine.

use core::any::Any;
use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Slot;
use tokio::sync::oneshot;
use tokio::task::coop;
use tracing::Span;

use crate::runtime::pipeline::followers::Followers;
use crate::runtime::pipeline::run::Retry;
use crate::runtime::pipeline::timeline::{self, Stage, Timeline};
use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::machine::spans::caller_span;
use crate::types::request::Applied;

/// The reply channel of a request that is never retried.
pub(crate) type AnswerSender<T> = oneshot::Sender<Result<T, ClientError>>;

/// The outcome of one attempt of a command, or of a group of commands.
pub(crate) type Outcome<T> = Result<Applied<T>, Failed>;

/// A command's error, and whether it can be retried.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: ClientError,
    pub(crate) retry: Option<Retry>,
}

impl From<ClientError> for Failed {
    fn from(error: ClientError) -> Self {
        Self { error, retry: None }
    }
}

/// The reply channel of a request, by kind.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// Takes one reply of the state machine.
    Command(ReplySender),
    /// Takes a `Vec` of replies.
    Group(ReplySender),
    /// Opening or closing a session, or a read without a query.
    Session(AnswerSender<Slot>, Timeline),
    Query(Box<dyn AnyQuery>),
}

impl Waiter {
    /// Returns the span in which a command was sent.
    pub(crate) fn command_span(&self) -> Option<&Span> {
        match self {
            Self::Command(reply_tx) | Self::Group(reply_tx) => reply_tx.0.as_ref()?.span(),
            Self::Session(..) | Self::Query(_) => None,
        }
    }

    /// Returns the request's timeline, if that is on.
    pub(crate) fn timeline(&self) -> Option<&Timeline> {
        let timeline = match self {
            Self::Command(reply_tx) | Self::Group(reply_tx) => reply_tx.0.as_ref()?.timeline(),
            Self::Session(_, timeline) => timeline,
            Self::Query(query) => query.timeline()?,
        };
        timeline.is_on().then_some(timeline)
    }

    /// Notes a stage in the request's timeline.
    #[inline]
    pub(crate) fn enter(&self, stage: Stage) {
        if timeline::may_be_on()
            && let Some(timeline) = self.timeline()
        {
            timeline.enter(stage);
        }
    }

    /// Reports an error, and whether the request can be retried.
    pub(crate) fn fail(self, error: ClientError, retry: Option<Retry>) {
        match self {
            Self::Command(reply_tx) | Self::Group(reply_tx) => {
                reply_tx.fail(Failed { error, retry });
            }
            // The caller may have stopped waiting.
            Self::Session(reply_tx, _) => drop(reply_tx.send(Err(error))),
            Self::Query(query) => query.fail(Failed { error, retry }),
        }
    }

    /// Returns whether this is a query that needs no leader.
    pub(crate) fn is_stale(&self) -> bool {
        matches!(self, Self::Query(query) if query.is_stale())
    }

    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_gone(&self) -> bool {
        match self {
            Self::Command(reply_tx) | Self::Group(reply_tx) => reply_tx.is_closed(),
            Self::Session(reply_tx, _) => reply_tx.is_closed(),
            Self::Query(query) => query.is_gone(),
        }
    }
}

/// A query with the channel for its answer.
#[expect(clippy::struct_field_names, reason = "the field is the state machine's query")]
pub(crate) struct Query<Q, A> {
    /// Taken when it begins to run.
    pub(crate) query: Option<Q>,
    pub(crate) reply_tx: AnswerSender<A>,
    pub(crate) span: Option<Box<Span>>,
    pub(crate) timeline: Timeline,
    pub(crate) followers: Option<Arc<Followers<Q, A>>>,
    is_stale: bool,
}

impl<Q: 'static, A: 'static> Query<Q, A> {
    #[inline]
    pub(crate) fn new(query: Q, reply_tx: AnswerSender<A>, timeline: Timeline) -> Self {
        let span = caller_span();
        Self { query: Some(query), reply_tx, span, timeline, followers: None, is_stale: false }
    }

    pub(crate) fn downcast(query: Box<dyn AnyQuery>) -> Self {
        let query: Box<dyn Any> = query;
        *query.downcast().expect("a node's clients use its state machine's types")
    }

    pub(crate) fn downcast_mut(query: &mut dyn AnyQuery) -> &mut Self {
        let query: &mut dyn Any = query;
        query.downcast_mut().expect("a node's clients use its state machine's types")
    }
}

/// A [`Query`] of any type.
pub(crate) trait AnyQuery: Any + Send {
    fn fail(self: Box<Self>, failed: Failed);
    fn is_gone(&self) -> bool;
    fn timeline(&self) -> Option<&Timeline>;
    fn mark_stale(&mut self);
    fn is_stale(&self) -> bool;
}

impl<Q: Send + 'static, A: Send + 'static> AnyQuery for Query<Q, A> {
    fn fail(self: Box<Self>, failed: Failed) {
        // The caller may have stopped waiting.
        let _ = self.reply_tx.send(Err(failed.error));
    }

    fn is_gone(&self) -> bool {
        self.reply_tx.is_closed()
    }

    fn timeline(&self) -> Option<&Timeline> {
        Some(&self.timeline)
    }

    fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    fn is_stale(&self) -> bool {
        self.is_stale
    }
}

impl fmt::Debug for dyn AnyQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Query").finish_non_exhaustive()
    }
}

/// Logs a panic in a query, and returns its caller's error.
///
/// A query changes no state, so the node keeps running. Otherwise a client that retried on each node
/// would stop them all.
#[cold]
pub(crate) fn panic_in_query(slot: Slot, what: &dyn fmt::Display) -> ClientError {
    tracing::error!(slot = slot.number(), %what, "the state machine panicked in a query");
    ClientError::Rejected(Rejection::Answer(format!("the state machine panicked: {what}")))
}

/// Answers that have not been sent yet, each with its caller.
pub(crate) type Answers<A> = Vec<(AnswerSender<A>, Result<A, ClientError>)>;

/// [`Answers`] of any type.
pub(crate) trait AnyAnswers: Any + Send {
    fn send_all(&mut self);
}

impl<A: Send + 'static> AnyAnswers for Answers<A> {
    fn send_all(&mut self) {
        for (reply_tx, answer) in self.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply_tx.send(answer);
        }
    }
}

impl fmt::Debug for dyn AnyAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers").finish_non_exhaustive()
    }
}

/// Creates the channel for one attempt of a command whose reply is a `T`.
pub(crate) fn channel<T: Send + 'static>(timeline: Timeline) -> (ReplySender, ReplyReceiver<T>) {
    let state = Mutex::new(State { outcome: None, waker: None });
    let channel = Arc::new(Channel { state, span: caller_span(), timeline });
    let receiver = ReplyReceiver(Arc::clone(&channel));
    (ReplySender(Some(channel)), receiver)
}

struct Channel<T> {
    state: Mutex<State<T>>,
    span: Option<Box<Span>>,
    timeline: Timeline,
}

struct State<T> {
    outcome: Option<Outcome<T>>,
    waker: Option<Waker>,
}

impl<T> Channel<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }

    /// Stores the outcome, and returns the receiver's waker.
    fn complete(&self, outcome: Outcome<T>) -> Option<Waker> {
        let mut state = self.lock();
        state.outcome = Some(outcome);
        state.waker.take()
    }
}

/// A [`Channel`] of any type.
trait AnyChannel: Any + Send + Sync {
    fn fail(&self, failed: Failed) -> Option<Waker>;

    fn span(&self) -> Option<&Span>;

    fn timeline(&self) -> &Timeline;
}

impl<T: Send + 'static> AnyChannel for Channel<T> {
    fn fail(&self, failed: Failed) -> Option<Waker> {
        self.complete(Err(failed))
    }

    fn span(&self) -> Option<&Span> {
        self.span.as_deref()
    }

    fn timeline(&self) -> &Timeline {
        &self.timeline
    }
}

/// The sending half of a command's channel. It is empty once it has sent.
pub(crate) struct ReplySender(Option<Arc<dyn AnyChannel>>);

impl ReplySender {
    /// Sends the outcome, or drops it if the caller has stopped waiting.
    pub(crate) fn send<T: 'static>(mut self, outcome: Outcome<T>) {
        self.finish(|channel| {
            let channel: &dyn Any = channel;
            let channel = channel.downcast_ref::<Channel<T>>();
            channel.expect("a node's clients use its state machine's types").complete(outcome)
        });
    }

    fn fail(mut self, failed: Failed) {
        self.finish(|channel| channel.fail(failed));
    }

    fn is_closed(&self) -> bool {
        // The receiver holds the only other reference.
        self.0.as_ref().is_none_or(|channel| Arc::strong_count(channel) == 1)
    }

    /// Takes the channel, and completes it if the caller still waits.
    #[inline]
    fn finish(&mut self, complete: impl FnOnce(&dyn AnyChannel) -> Option<Waker>) {
        let open = self.0.take().filter(|channel| Arc::strong_count(channel) > 1);
        // The reference ends before the wake-up, so the caller frees the channel and can reuse its memory.
        if let Some(waker) = open.and_then(|channel| complete(&*channel)) {
            waker.wake();
        }
    }

    #[cold]
    fn abandon(&mut self) {
        // The node stopped while it held the request.
        self.finish(|channel| channel.fail(ClientError::Unknown(Uncertainty::Stopped).into()));
    }
}

impl Drop for ReplySender {
    #[inline]
    fn drop(&mut self) {
        if self.0.is_some() {
            self.abandon();
        }
    }
}

impl fmt::Debug for ReplySender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplySender").finish_non_exhaustive()
    }
}

/// The receiving half of a command's channel.
pub(crate) struct ReplyReceiver<T>(Arc<Channel<T>>);

impl<T> Future for ReplyReceiver<T> {
    type Output = Outcome<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome<T>> {
        // As with tokio's channels, a task whose replies are always ready still yields.
        let budget = ready!(coop::poll_proceed(cx));

        let mut state = self.0.lock();
        if let Some(outcome) = state.outcome.take() {
            budget.made_progress();
            return Poll::Ready(outcome);
        }

        match &mut state.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            None => state.waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

#[cfg(test)]
pub(crate) mod tests;
