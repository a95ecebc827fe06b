//! Retries the calls of one group over a route that all groups share (protocol.md, "Routing").
//!
//! Each call waits and retries by itself, so a group without a leader does not delay the others.
//!
//! # Invariants
//!
//! - A command that may have been proposed is retried only in its session and with its number.
//! - A command is reported as rejected only if no attempt can have been proposed.

mod tracking;

use core::sync::atomic::{AtomicU32, Ordering};
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::{GroupId, SessionTtl};
use paxos_core::pacing::Backoff;
use paxos_env::time;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;

use self::tracking::Tracking;
pub(crate) use self::tracking::Versioned;
use crate::base::home::HomeRuntime;
use crate::low_level::node::retry::after_rejection;
use crate::low_level::remote::after;
use crate::low_level::remote::client::call::CallKind;
use crate::low_level::remote::client::calls::Timeouts;
use crate::low_level::remote::client::channel::{Channel, Connection};
use crate::low_level::remote::client::session::{Number, Session};
use crate::low_level::remote::wire::{Operation, Outcome};
use crate::runtime::pipeline::timeline::{Stage, Timeline};
use crate::runtime::wire::payload::Payload;
use crate::types::error::{ClientError, Rejection, Uncertainty};
use crate::types::request::SessionRequest;

/// The first and the longest pause between two attempts.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The most times that the limit of an attempt is doubled.
const DOUBLINGS_MAX: u32 = 3;
/// The number of groups without a handle whose sessions are kept for the next handle.
const IDLE_GROUPS_MAX: usize = 1 << 14;

/// Carries single attempts to any group.
#[async_trait]
pub(crate) trait Route: Send + Sync {
    /// Lets at most one replica act on `operation`, once. [`Rejection::Stopped`] means that the route
    /// itself has ended. After `patience`, the attempt ends unless the replica makes headway.
    async fn attempt(
        &self,
        group: GroupId,
        operation: Operation,
        timeout: Duration,
        patience: Option<Duration>,
        timeline: &Timeline,
    ) -> Outcome;
}

#[async_trait]
impl Route for Connection {
    async fn attempt(
        &self,
        group: GroupId,
        operation: Operation,
        timeout: Duration,
        patience: Option<Duration>,
        timeline: &Timeline,
    ) -> Outcome {
        match self.send(CallKind::Attempt(group, operation, patience), timeout, timeline).await {
            // Only that host has stopped, and the connection moves to another.
            Err(ClientError::Rejected(Rejection::Stopped)) => {
                Err(ClientError::Rejected(Rejection::Unreachable))
            }
            outcome => outcome,
        }
    }
}

/// The sessions of one host or remote client, one per group. All handles of a group share it.
pub(crate) struct Sessions {
    timeouts: Timeouts,
    /// The number of a group's calls that are in flight at once. Further ones wait.
    in_flight_max: usize,
    groups: Mutex<BTreeMap<GroupId, Arc<GroupSession>>>,
    home: HomeRuntime,
}

impl Sessions {
    pub(crate) fn new(timeouts: Timeouts, in_flight_max: usize) -> Self {
        Self { timeouts, in_flight_max, groups: Mutex::default(), home: HomeRuntime::current() }
    }

    /// Returns a channel to `group`. Its session is opened by the first command.
    pub(crate) fn channel(&self, group: GroupId, route: Arc<dyn Route>) -> Arc<RoutedChannel> {
        let mut groups = self.groups.lock();
        if groups.len().is_multiple_of(IDLE_GROUPS_MAX) && !groups.contains_key(&group) {
            groups.retain(|_, session| Arc::strong_count(session) > 1);
        }

        let session = groups.entry(group).or_insert_with(|| {
            Arc::new(GroupSession {
                state: Mutex::new(Session::new()),
                opening: tokio::sync::Mutex::new(()),
                in_flight: Semaphore::new(self.in_flight_max),
                tracking: Tracking::new(),
                doublings: AtomicU32::new(0),
            })
        });
        let session = Arc::clone(session);
        let home = self.home.clone();
        Arc::new(RoutedChannel { group, route, session, timeouts: self.timeouts, home })
    }
}

struct GroupSession {
    state: Mutex<Session>,
    /// Held by the call that opens the session.
    opening: tokio::sync::Mutex<()>,
    in_flight: Semaphore,
    tracking: Tracking,
    /// How often the limit of an attempt has been doubled, because the group is slow.
    doublings: AtomicU32,
}

impl GroupSession {
    fn state(&self) -> MutexGuard<'_, Session> {
        self.state.lock()
    }

    /// Allocates a request number, if the session is open.
    fn allocate(&self) -> Option<Ticket<'_>> {
        let mut state = self.state();
        let number = state.is_open().then(|| state.allocate())?;
        let name = state.header(number).expect("the session is open");
        Some(Ticket { session: self, number, name })
    }
}

/// Keeps a request number unacknowledged until it is dropped.
struct Ticket<'a> {
    session: &'a GroupSession,
    number: Number,
    name: SessionRequest,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.session.state().release(self.number);
    }
}

/// The [`Channel`] to one group over a [`Route`].
pub(crate) struct RoutedChannel {
    pub(crate) home: HomeRuntime,
    pub(crate) group: GroupId,
    route: Arc<dyn Route>,
    session: Arc<GroupSession>,
    timeouts: Timeouts,
}

#[async_trait]
impl Channel for RoutedChannel {
    async fn call(&self, kind: CallKind, timeout: Duration, timeline: &Timeline) -> Outcome {
        timeline.set_group(self.group);
        let deadline = after(time::now(), timeout);
        let in_flight = &self.session.in_flight;
        let _permit = if let Ok(permit) = in_flight.try_acquire() {
            permit
        } else {
            // Boxed, so that the future of the usual call stays small.
            let waited =
                Box::pin(self.home.create(|| timeout_at(deadline.into(), in_flight.acquire())))
                    .await;
            waited.ok().and_then(Result::ok).ok_or(ClientError::Rejected(Rejection::Busy))?
        };

        let operation = match kind {
            CallKind::ExactlyOnce(payload) => {
                return self.execute(payload, deadline, timeline).await;
            }
            CallKind::AtMostOnce(payload) => Operation::Command(None, payload),
            CallKind::InSession(name, payload) => Operation::Command(Some(name), payload),
            CallKind::Open(session, ttl) => Operation::Open(session, ttl),
            CallKind::Close(session) => Operation::Close(session),
            CallKind::Read(consistency, query) => Operation::Read(consistency, query),
            CallKind::Attempt(..) => unreachable!("single attempts go to the route"),
        };
        self.send(operation, deadline, timeline).await
    }
}

impl RoutedChannel {
    /// Sends a command in the group's session, or in a new one if that has expired.
    async fn execute(&self, payload: Payload, deadline: Instant, timeline: &Timeline) -> Outcome {
        loop {
            let Some(ticket) = self.session.allocate() else {
                self.home.call(self.open_session(deadline)).await.map_err(ClientError::Rejected)?;
                continue;
            };

            let operation = Operation::Command(Some(ticket.name), payload.clone());
            let outcome = self.send(operation, deadline, timeline).await;
            if outcome != Err(ClientError::Rejected(Rejection::SessionUnknown)) {
                return outcome;
            }

            self.session.state().lost(ticket.number);
            if time::now() >= deadline {
                return outcome;
            }
            timeline.enter(Stage::Queued);
        }
    }

    /// Opens the session, unless another call does. Each id is proposed at most once (rule S6).
    async fn open_session(&self, deadline: Instant) -> Result<(), Rejection> {
        let turn = timeout_at(deadline.into(), self.session.opening.lock()).await;
        let _turn = turn.map_err(|_| Rejection::NoLeader)?;
        // The previous holder of the lock may have been cancelled.
        self.session.state().answered(false);

        let ttl = SessionTtl::from_duration(self.timeouts.session_ttl);
        loop {
            let Some(session) = self.session.state().start_open() else { return Ok(()) };
            let outcome = self
                .retry(Operation::Open(session, ttl), deadline, true, &Timeline::default())
                .await;
            self.session.state().answered(outcome.is_ok());

            let rejection = match outcome {
                Ok(_) => return Ok(()),
                Err(ClientError::Rejected(rejection)) => rejection,
                Err(_) => Rejection::NoLeader,
            };
            if !is_transient(&rejection) || time::now() + PAUSE_MAX >= deadline {
                return Err(rejection);
            }
            self.home.sleep(PAUSE_MAX).await;
        }
    }

    fn attempt_limit(&self) -> Duration {
        self.timeouts.attempt.saturating_mul(1 << self.session.doublings.load(Ordering::Relaxed))
    }

    /// Makes one attempt, and adjusts the limit. With a fixed one, a group whose disks are slower than
    /// that could never be reached.
    async fn attempt(
        &self,
        operation: Operation,
        timeout: Duration,
        patience: Option<Duration>,
        timeline: &Timeline,
    ) -> Outcome {
        let doublings = self.session.doublings.load(Ordering::Relaxed);
        let began = (doublings > 0).then(time::now);
        let outcome = self
            .home
            .call_pinned(self.route.attempt(self.group, operation, timeout, patience, timeline))
            .await;

        let is_quick =
            |began| time::now().saturating_duration_since(began) < self.timeouts.attempt / 2;
        match outcome {
            Err(
                ClientError::Unknown(Uncertainty::Timeout)
                | ClientError::Rejected(Rejection::TimedOut),
            ) => {
                self.session
                    .doublings
                    .fetch_max(DOUBLINGS_MAX.min(doublings + 1), Ordering::Relaxed);
            }
            Ok(_) if began.is_some_and(is_quick) => {
                self.session.doublings.store(0, Ordering::Relaxed);
            }
            _ => {}
        }
        outcome
    }

    /// Sends the same operation until its outcome is final or the deadline is near.
    pub(crate) fn send(
        &self,
        operation: Operation,
        deadline: Instant,
        timeline: &Timeline,
    ) -> impl Future<Output = Outcome> {
        let can_move = is_repeatable(&operation);
        self.retry(operation, deadline, can_move, timeline)
    }

    /// `can_move` says whether the caller can go on if an attempt ends early, with an unknown outcome.
    async fn retry(
        &self,
        operation: Operation,
        deadline: Instant,
        can_move: bool,
        timeline: &Timeline,
    ) -> Outcome {
        let is_repeatable = is_repeatable(&operation);
        let mut uncertainty = None;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let left = deadline.saturating_duration_since(time::now());
            let patience = can_move.then(|| self.attempt_limit().min(left));
            let outcome = self.attempt(operation.clone(), left, patience, timeline).await;

            let (error, may_retry) = match outcome {
                Err(ClientError::Unknown(_)) if operation.is_read() => {
                    (ClientError::Rejected(Rejection::TimedOut), true)
                }
                Err(ClientError::Unknown(why)) => {
                    uncertainty = Some(why);
                    (ClientError::Unknown(why), is_repeatable && why != Uncertainty::SessionLost)
                }
                Err(ClientError::Rejected(rejection)) => {
                    // Only an answer can settle an earlier attempt, so try harder to get one.
                    let may_retry = match uncertainty {
                        Some(_) => rejection.is_retryable(),
                        None => is_transient(&rejection),
                    };
                    (after_rejection(rejection, uncertainty), may_retry)
                }
                outcome => return outcome,
            };
            if !may_retry || time::now() + backoff.pause() >= deadline {
                return Err(error);
            }

            timeline.enter(Stage::Queued);
            self.home.sleep(backoff.next_pause()).await;
        }
    }
}

fn is_repeatable(operation: &Operation) -> bool {
    !matches!(operation, Operation::Command(None, _) | Operation::Open(..))
}

/// Returns whether to retry after a rejection, instead of passing it to the caller.
fn is_transient(rejection: &Rejection) -> bool {
    rejection.is_unavailable() || *rejection == Rejection::Superseded
}

#[cfg(test)]
mod tests {
    use paxos_core::ids::Slot;

    use super::*;
    use crate::low_level::remote::wire::Done;

    /// A group that needs this long for each request. It answers at once what would happen.
    struct SlowGroup(Duration);

    #[async_trait]
    impl Route for SlowGroup {
        async fn attempt(
            &self,
            _: GroupId,
            _: Operation,
            timeout: Duration,
            patience: Option<Duration>,
            _: &Timeline,
        ) -> Outcome {
            if patience.unwrap_or(timeout) < self.0 {
                return Err(ClientError::Unknown(Uncertainty::Timeout));
            }
            Ok(Done { slot: Slot::FIRST, payload: bytes::Bytes::new() })
        }
    }

    #[tokio::test]
    async fn group_that_is_slower_than_an_attempt_is_reached() {
        let attempt = Duration::from_secs(2);
        let sessions =
            Sessions::new(Timeouts { attempt_min: None, attempt, session_ttl: attempt }, 1);
        let channel = sessions.channel(GroupId::new(1), Arc::new(SlowGroup(attempt * 3)));

        let outcome = channel
            .call(CallKind::ExactlyOnce(Payload::default()), attempt * 10, &Timeline::default())
            .await;
        assert!(outcome.is_ok(), "{outcome:?}");
        assert_eq!(channel.attempt_limit(), attempt, "a quick answer restores the limit");
    }
}
