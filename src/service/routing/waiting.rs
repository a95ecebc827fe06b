//! Waits for a [`Group`]'s state to change: reads it, waits for a later version, and reads again.
//!
//! # Invariants
//!
//! - The first read is linearizable, and no later one sees an older state of the same log.
//! - Every change is followed by a read, though one read may cover many changes.

use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use futures::future::{BoxFuture, OptionFuture, ready};
use futures::stream::{self, BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use paxos_core::pacing::Backoff;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::target::Target;
use super::{AppType, Group, Machine};
use crate::app::{Answer, Query, Read};
use crate::base::home::HomeRuntime;
use crate::low_level::remote::client::routed::Versioned;
use crate::low_level::remote::wire::Version;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;

/// The first and the longest pause after a read that failed.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The values of a part of the state: the current one, and then each that differs from the last.
/// Created by [`Group::changes`] or `query_changes`.
///
/// It reads the state only when it is polled, so a slow consumer delays nothing and skips the values
/// in between. It continues through elections, snapshots and repairs. It never goes back to an older
/// state, except after a forced recovery of its group.
#[must_use = "it reads nothing until it is polled"]
pub struct Changes<T> {
    /// Ends only after an error.
    values: BoxStream<'static, Result<T, ClientError>>,
    error: Option<ClientError>,
}

impl<T> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("error", &self.error).finish_non_exhaustive()
    }
}

impl<T: Send + 'static> Changes<T> {
    fn new(values: impl Stream<Item = Result<T, ClientError>> + Send + 'static) -> Self {
        Self { values: values.boxed(), error: None }
    }

    /// Wraps a stream that uses timers.
    fn with_timers(
        home: HomeRuntime,
        values: impl Stream<Item = Result<T, ClientError>> + Send + 'static,
    ) -> Self {
        let mut values = values.boxed();
        Self::new(stream::poll_fn(move |cx| home.create(|| values.poll_next_unpin(cx))))
    }

    /// Waits for the next value, for as long as that takes. Cancel safe: no value is lost.
    ///
    /// # Errors
    ///
    /// As [`Group::wait_until`]. Every later call returns the same error.
    pub async fn next(&mut self) -> Result<T, ClientError> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        let value = self.values.next().await.expect("the stream ends only after an error");
        value.inspect_err(|error| self.error = Some(error.clone()))
    }

    /// Converts this to a [`Stream`], which ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<T, ClientError>> + Send + Unpin {
        let next = |mut changes: Self| async { Ok(Some((changes.next().await?, changes))) };
        stream::try_unfold(self, next).boxed()
    }

    async fn find<R>(mut self, mut check: impl FnMut(T) -> Option<R>) -> Result<R, ClientError> {
        loop {
            if let Some(found) = check(self.next().await?) {
                return Ok(found);
            }
        }
    }

    fn without_repeats(self) -> Self
    where
        T: Clone + PartialEq,
    {
        let mut last = None;
        Self::new(self.values.try_filter(move |value| {
            let is_new = last.as_ref() != Some(value);
            if is_new {
                last = Some(value.clone());
            }
            ready(is_new)
        }))
    }
}

/// What a waiter has read so far.
#[derive(Clone, Copy)]
enum Cursor {
    Start,
    After { floor: Version, awaited: Version },
}

impl Cursor {
    fn after<T>(read: Versioned<T>) -> (T, Self) {
        let cursor = Self::After { floor: read.version, awaited: read.next_version() };
        (read.value, cursor)
    }

    /// Waits until the state may have changed, and returns the floor of the next read.
    async fn wait<F: Future<Output = bool>>(
        self,
        reach: impl FnOnce(Version) -> F,
    ) -> Option<Version> {
        match self {
            Self::Start => None,
            Self::After { floor, awaited } => {
                Some(if reach(awaited).await { floor.max(awaited) } else { floor })
            }
        }
    }
}

/// Repeats a read until it succeeds or can never succeed.
async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
    mut read: impl FnMut() -> F,
) -> Result<T, ClientError> {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut has_stopped = false;
    loop {
        match read().await {
            Err(error) if error.is_retryable() => has_stopped = false,
            // The host may be replacing the replica, which the next read then waits for.
            Err(ClientError::Rejected(Rejection::Stopped)) if !has_stopped => has_stopped = true,
            outcome => return outcome,
        }

        sleep(backoff.next_pause()).await;
    }
}

/// The answers to a [`Query`] of the state `S`.
struct QueryStream<S, F> {
    original: Read<S>,
    /// The form of it that is being answered.
    sent: Read<S>,
    answers: Changes<Answer>,
    begin: F,
}

impl<S, F: Fn(Read<S>) -> Changes<Answer>> QueryStream<S, F> {
    /// Decodes the next answer. It begins again while the node's release does not understand the query.
    async fn next<Q: Query<S>>(mut self) -> Result<Option<(Q::Answer, Self)>, ClientError> {
        loop {
            let answer = self.answers.next().await?;
            if let Some(revised) = self.sent.revised::<Q>(&answer) {
                self.sent = revised;
            } else {
                match answer.into_value() {
                    Err(error) if error.is_retryable() => self.sent = self.original.clone(),
                    value => return Ok(Some((value?, self))),
                }
                sleep(PAUSE_MAX).await;
            }
            self.answers = (self.begin)(self.sent.clone());
        }
    }
}

impl<M: StateMachine<Query: Clone + Serialize, Answer: DeserializeOwned>> Target<M> {
    /// Returns the answers to `query`, now and after each change.
    fn answers(self: Arc<Self>, query: M::Query) -> Changes<M::Answer> {
        let home = self.home().clone();
        let answers = stream::try_unfold(Cursor::Start, move |cursor| {
            let target = Arc::clone(&self);
            let query = query.clone();
            async move {
                let target = &*target;
                let floor = cursor.wait(|version| target.reach(version)).await;
                let read = retry(move || target.query_versioned(floor, query.clone())).await?;
                Ok(Some(Cursor::after(read)))
            }
        });
        Changes::with_timers(home, answers)
    }
}

impl<A: AppType> Group<A> {
    /// Waits until `check` returns a value for the local replica's state.
    ///
    /// The first check is linearizable. Further ones follow commands, and one may cover many, so a
    /// condition that holds only briefly can be missed. An `App` waits while `check` runs. With
    /// tables, it runs again only after a command has written to one that it read.
    ///
    /// It has no timeout, and continues through elections, snapshots and repairs. It uses no CPU
    /// while no command arrives. Cancel safe.
    ///
    /// # Errors
    ///
    /// Only errors that are not [retryable](ClientError::is_retryable): the node has stopped, the
    /// group is retired, `check` panicked, or there is no local replica ([`Rejection::NotLocal`]).
    pub async fn wait_until<T: Send + 'static>(
        &self,
        check: impl FnMut(&A::State) -> Option<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        self.reads(check).find(|found| found).await
    }

    /// Streams the values of `project` for the local replica's state, which it reads as
    /// [`Group::wait_until`] does.
    pub fn changes<T: Clone + PartialEq + Send + 'static>(
        &self,
        project: impl FnMut(&A::State) -> T + Send + 'static,
    ) -> Changes<T> {
        self.reads(project).without_repeats()
    }

    /// Like [`Group::wait_until`], on any host or remote client: repeats a [query](Self::query) after
    /// commands until `check` accepts its answer.
    pub async fn query_until<Q: Query<A::State, Answer: Send>, T>(
        &self,
        query: Q,
        check: impl FnMut(Q::Answer) -> Option<T>,
    ) -> Result<T, ClientError> {
        self.answers(query).find(check).await
    }

    /// Like [`Group::changes`], on any host or remote client: streams the answers to a
    /// [query](Self::query).
    pub fn query_changes<Q: Query<A::State, Answer: Clone + PartialEq + Send>>(
        &self,
        query: Q,
    ) -> Changes<Q::Answer> {
        self.answers(query).without_repeats()
    }

    /// Returns the results of `read`, now and after each change.
    fn reads<T: Send + 'static>(
        &self,
        read: impl FnMut(&A::State) -> T + Send + 'static,
    ) -> Changes<T> {
        let target = Arc::clone(&self.target);
        let read = Arc::new(Mutex::new(read));
        let read = move |state: &A::State| {
            let value = read.lock()(state);
            (value, A::changed(state))
        };

        let values = stream::try_unfold((Cursor::Start, None), move |(cursor, changed)| {
            let target = Arc::clone(&target);
            let read = read.clone();
            async move {
                OptionFuture::<BoxFuture<'static, ()>>::from(changed).await;
                let floor = cursor.wait(|version| target.reach_locally(version)).await;

                let read = retry(|| target.read_versioned(floor, read.clone())).await?;
                let ((value, changed), cursor) = Cursor::after(read);
                Ok(Some((value, (cursor, changed))))
            }
        });
        Changes::with_timers(self.target.home().clone(), values)
    }

    fn answers<Q: Query<A::State, Answer: Send>>(&self, query: Q) -> Changes<Q::Answer> {
        match Read::of_query(query).map(Read::long_lived) {
            Ok(read) => {
                let target = Arc::clone(&self.target);
                let begin = move |read| Arc::clone(&target).answers(read);
                let answers = begin(read.clone());
                let first = QueryStream { original: read.clone(), sent: read, answers, begin };
                let values = stream::try_unfold(first, QueryStream::next::<Q>);
                Changes::with_timers(self.target.home().clone(), values)
            }
            Err(error) => Changes::new(stream::iter([Err(error)])),
        }
    }
}

impl<M: StateMachine<Query: Clone + Serialize, Answer: DeserializeOwned>> Group<Machine<M>> {
    /// Repeats a [query](Self::query) after commands until `check` accepts its answer. It behaves like
    /// [`Group::wait_until`], but works on any host or remote client.
    pub async fn query_until<T>(
        &self,
        query: M::Query,
        check: impl FnMut(M::Answer) -> Option<T>,
    ) -> Result<T, ClientError> {
        Arc::clone(&self.target).answers(query).find(check).await
    }

    /// Streams the answers to a [query](Self::query), on any host or remote client.
    pub fn query_changes(&self, query: M::Query) -> Changes<M::Answer>
    where
        M::Answer: Clone + PartialEq,
    {
        Arc::clone(&self.target).answers(query).without_repeats()
    }
}
