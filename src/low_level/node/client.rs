//! The in-process [`Client`] and its retry logic.
//!
//! # Invariants
//!
//! - A command is retried only with the same session and number, or after it was certainly not
//!   applied (rules S6 and S7 of protocol.md).
//! - A command is reported as rejected only if no attempt can have applied it.

#[cfg(feature = "service")]
pub(crate) mod closures;

use core::fmt;
use core::marker::PhantomData;
use core::num::NonZeroU32;
use core::time::Duration;
use std::sync::Arc;

#[cfg(feature = "service")]
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::{Either, ready};
use paxos_core::ids::{RequestNumber, SessionId, SessionTtl, Slot, Time};
use paxos_core::value::{CommandKind, Level};
use tokio::sync::oneshot;

use crate::low_level::node::raise::{check_migrations, target_level};
use crate::low_level::node::retry::{Attempt, Next};
use crate::runtime::mailbox::RequestSender;
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::followers::Followers;
use crate::runtime::pipeline::queue::{Request, RequestKind, SessionTag};
use crate::runtime::pipeline::reply::{self, Outcome, Query, ReplySender, Waiter};
use crate::runtime::pipeline::request_event::RequestEvent;
use crate::runtime::pipeline::run::Retry;
use crate::runtime::pipeline::timeline::{Kind, Stage, Timeline};
use crate::runtime::shared::{Closing, Shared};
use crate::runtime::wire::payload::{self, Payload};
use crate::types::codec::CommandCodec;
use crate::types::error::{ClientError, RaiseError, Rejection, Uncertainty};
use crate::types::machine::StateMachine;
use crate::types::machine::founding;
use crate::types::machine::hooks;
use crate::types::request::{Applied, Consistency, Delivery, SessionRequest};

/// Sends commands and queries to a local [`crate::Node`]. Cheap to clone and safe to share.
///
/// The node serves its clients in turn and, under contention, limits each to about one round trip's
/// worth of in-flight bytes, so a busy client cannot starve the others. Clones count as one client;
/// each call of [`crate::Node::client`] creates a new one. All clients share
/// [`crate::NodeOptions::requests_max`].
///
/// # Example
///
/// ```
/// # use paxos::low_level::node::Client;
/// # use paxos::{ClientError, Consistency, StateMachine};
/// # async fn run<M: StateMachine>(client: Client<M>, command: M::Command, query: M::Query)
/// # -> Result<(), ClientError> {
/// match client.execute_at(command).await {
///     // Read your own write, on any node.
///     Ok(applied) => drop(client.read(Consistency::AtLeast(applied.slot), query).await?),
///     Err(ClientError::Rejected(why)) => println!("not applied, safe to retry: {why}"),
///     Err(other) => println!("may have been applied: {other}"),
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Cancel safety
///
/// Dropping the future of [`Client::execute`] or a similar method stops the retries but does not
/// withdraw the command. It may still be applied, as after [`ClientError::Unknown`], also by the
/// retry of a concurrent call that shares its log entry.
pub struct Client<M: StateMachine> {
    shared: Arc<Shared>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    requests: RequestSender,
    /// `None` follows the node's request timeout.
    timeout: Option<Duration>,
    /// How long before a request's deadline its caller would rather try another node.
    time_elsewhere: Duration,
    /// Shared by clones, which therefore share one fair share.
    bucket: ClientBucket,
}

impl<M: StateMachine> Clone for Client<M> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            codec: Arc::clone(&self.codec),
            requests: self.requests.clone(),
            timeout: self.timeout,
            time_elsewhere: self.time_elsewhere,
            bucket: self.bucket,
        }
    }
}

impl<M: StateMachine> fmt::Debug for Client<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Client<M> {
    pub(crate) fn new(
        shared: Arc<Shared>,
        codec: Arc<dyn CommandCodec<M::Command>>,
        requests: RequestSender,
    ) -> Self {
        let bucket = shared.next_bucket();
        Self { shared, codec, requests, timeout: None, time_elsewhere: Duration::ZERO, bucket }
    }

    /// Prepares this client for a remote caller's request, with that caller's fair share. After
    /// `patience`, the request ends unless this node makes headway.
    pub(crate) fn set_request(
        &mut self,
        bucket: ClientBucket,
        timeout: Duration,
        patience: Option<Duration>,
    ) {
        self.bucket = bucket;
        self.timeout = Some(timeout);
        self.time_elsewhere = timeout.saturating_sub(patience.unwrap_or(timeout));
    }

    /// Sets this client's request timeout. A timeout is reported at most 100 ms late, also while
    /// the state machine works.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Replicates `command`, applies it exactly once and returns the reply.
    ///
    /// # Errors
    ///
    /// [`ClientError::Rejected`] if the command was not applied and is safe to retry.
    /// [`ClientError::Unknown`] if it may have been applied. [`ClientError::ReplyNotKept`] if it
    /// was applied but its reply was lost.
    pub async fn execute(&self, command: M::Command) -> Result<M::Reply, ClientError> {
        let event = self.begin(Kind::Write);
        event.check(self.wait_for_level().await)?;
        event.check(self.check_admission())?;
        let payload = event.check(self.encode(&command))?;
        let deadline = self.deadline();
        drop(command);
        let outcome = self.execute_once(payload, deadline, ReplyTo::COMMAND, &event).await;
        event.finish_write(&outcome, hooks::is_error_reply::<M>);
        Ok(outcome?.reply)
    }

    /// Applies several commands exactly once, in order and with no other command between them.
    /// Returns one reply each.
    ///
    /// Either all reach the state machine or none does; there is no rollback if the state machine
    /// refuses one. The group costs about as much as a single call, so it raises throughput
    /// severalfold. An empty group sends nothing.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`]. [`Rejection::TooLarge`] unless the commands, each counted with its
    /// own header, fit in one batch ([`crate::Config::batch_bytes_max`]).
    pub async fn execute_all(
        &self,
        commands: Vec<M::Command>,
    ) -> Result<Vec<M::Reply>, ClientError> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }

        let event = self.begin(Kind::Write);
        event.check(self.wait_for_level().await)?;
        event.check(self.check_admission())?;

        let payload = event.check(self.encode_all(&commands))?;
        drop(commands);
        let outcome = self.execute_once(payload, self.deadline(), ReplyTo::GROUP, &event).await;
        event.finish_group::<M>(&outcome);
        Ok(outcome?.reply)
    }

    /// Like [`Client::execute`], but also returns the command's slot.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`].
    pub async fn execute_at(&self, command: M::Command) -> Result<Applied<M::Reply>, ClientError> {
        self.execute_with(Delivery::ExactlyOnce, command).await
    }

    /// Replicates `command` with the given delivery guarantee, and returns its slot and this node's
    /// reply.
    ///
    /// The command is encoded and decoded once on the calling task, so one that the codec cannot
    /// read back never reaches the log.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`]. After [`ClientError::Unknown`] the command was applied at most once.
    pub async fn execute_with(
        &self,
        delivery: Delivery,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        let event = self.begin(Kind::Write);
        event.check(self.wait_for_level().await)?;
        event.check(self.check_admission())?;
        let payload = event.check(self.encode(&command))?;
        drop(command);

        let deadline = self.deadline();
        let outcome = match delivery {
            Delivery::ExactlyOnce => {
                self.execute_once(payload, deadline, ReplyTo::COMMAND, &event).await
            }
            Delivery::AtMostOnce => {
                self.send_once(SessionTag::Single, payload, deadline, ReplyTo::COMMAND, &event)
                    .await
            }
        };
        event.finish_write(&outcome, hooks::is_error_reply::<M>);
        outcome
    }

    /// Opens a caller-managed session for [`Client::execute_in_session`], which lets a command be
    /// retried through any node. Returns the slot that opened it.
    ///
    /// The session lasts until it is closed, is idle for `ttl` by the log's clock, or is evicted by
    /// newer sessions ([`paxos_core::session::Bounds`]).
    ///
    /// # Errors
    ///
    /// As [`Client::execute`]. Never reuse a session id: after an error, open another.
    pub async fn open_session(
        &self,
        session: SessionId,
        ttl: Duration,
    ) -> Result<Slot, ClientError> {
        let ttl = SessionTtl::from_duration(ttl);
        self.change_session(Kind::OpenSession, CommandKind::OpenSession { session, ttl }).await
    }

    /// Closes a session. Its records are dropped, and no further request in it is applied.
    ///
    /// # Errors
    ///
    /// As [`Client::execute`].
    pub async fn close_session(&self, session: SessionId) -> Result<Slot, ClientError> {
        self.change_session(Kind::CloseSession, CommandKind::CloseSession { session }).await
    }

    async fn change_session(&self, kind: Kind, command: CommandKind) -> Result<Slot, ClientError> {
        let event = self.begin(kind);
        event.set_session(command);
        event.begin_attempt(Stage::Queued);
        let outcome = self.send_control(command, event.clone()).await;
        event.finish(&outcome);
        outcome
    }

    /// Sends one attempt of a command in a caller-managed session. However many attempts are sent
    /// with the same `name`, through whichever nodes, the command is applied at most once.
    ///
    /// # Errors
    ///
    /// [`ClientError::Rejected`] describes only this attempt, not earlier ones. After
    /// [`ClientError::Unknown`], retry the same command with the same `name`.
    pub async fn execute_in_session(
        &self,
        name: SessionRequest,
        command: M::Command,
    ) -> Result<Applied<M::Reply>, ClientError> {
        let event = self.begin(Kind::Write);
        event.check(self.wait_for_level().await)?;
        event.check(self.check_admission())?;
        let payload = event.check(self.encode(&command))?;
        drop(command);
        let outcome = self.attempt_encoded(Some(name), payload, ReplyTo::COMMAND, &event).await;
        event.finish_write(&outcome, hooks::is_error_reply::<M>);
        outcome
    }

    /// Like [`Client::execute_in_session`], for a group of commands as in
    /// [`Client::execute_all`]. An empty group is still written to the log.
    ///
    /// # Errors
    ///
    /// As [`Client::execute_in_session`].
    pub async fn execute_all_in_session(
        &self,
        name: SessionRequest,
        commands: Vec<M::Command>,
    ) -> Result<Applied<Vec<M::Reply>>, ClientError> {
        let event = self.begin(Kind::Write);
        event.check(self.wait_for_level().await)?;
        event.check(self.check_admission())?;
        let payload = event.check(self.encode_all(&commands))?;
        drop(commands);
        let outcome = self.attempt_encoded(Some(name), payload, ReplyTo::GROUP, &event).await;
        event.finish_group::<M>(&outcome);
        outcome
    }

    /// Like [`Client::execute_with`], for a caller that has encoded its commands.
    #[cfg(feature = "service")]
    pub(crate) async fn execute_encoded<T: Send + 'static>(
        &self,
        delivery: Delivery,
        payload: Payload,
        reply_to: ReplyTo<M, T>,
        timeline: &Timeline,
    ) -> Result<Applied<T>, ClientError> {
        match delivery {
            Delivery::ExactlyOnce => {
                self.execute_once(payload, self.deadline(), reply_to, timeline).await
            }
            Delivery::AtMostOnce => self.attempt_encoded(None, payload, reply_to, timeline).await,
        }
    }

    /// Sends one attempt of an encoded command at once, outside any session if `name` is `None`.
    pub(crate) fn attempt_encoded<T: Send + 'static>(
        &self,
        name: Option<SessionRequest>,
        payload: Payload,
        reply_to: ReplyTo<M, T>,
        timeline: &Timeline,
    ) -> impl Future<Output = Result<Applied<T>, ClientError>> + use<M, T> {
        let tag = match name {
            None => SessionTag::Single,
            Some(SessionRequest { session, request, acknowledged_below }) => {
                let kind = CommandKind::InSession { session, request };
                timeline.set_session(kind);
                if !founding::is_for_machine(kind) {
                    let unknown = ClientError::Rejected(Rejection::SessionUnknown);
                    return Either::Left(ready(Err(unknown)));
                }
                SessionTag::Explicit(kind, acknowledged_below)
            }
        };
        Either::Right(self.send_once(tag, payload, self.deadline(), reply_to, timeline))
    }

    /// Replicates a control command, which the state machine does not see.
    pub(crate) async fn execute_control(&self, kind: CommandKind) -> Result<Slot, ClientError> {
        self.send_control(kind, Timeline::default()).await
    }

    async fn send_control(
        &self,
        kind: CommandKind,
        timeline: Timeline,
    ) -> Result<Slot, ClientError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let tag = SessionTag::Explicit(kind, RequestNumber::default());
        let request_kind = RequestKind::Command(tag, Payload::default());
        let waiter = Waiter::Session(reply_tx, timeline);
        self.enqueue(request_kind, self.deadline(), waiter, Attempt::First)?;
        // The node stopped while it held the request.
        reply_rx.await.unwrap_or(Err(ClientError::Unknown(Uncertainty::Stopped)))
    }

    /// Sends one attempt of an entry of the library's own, and waits until it is applied here.
    #[cfg(feature = "service")]
    pub(crate) async fn execute_entry(
        &self,
        kind: CommandKind,
        entry: Bytes,
    ) -> Result<Slot, ClientError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let tag = SessionTag::Explicit(kind, RequestNumber::default());
        let waiter = Waiter::Session(reply_tx, Timeline::default());
        self.submit(tag, Payload::one(entry), self.deadline(), Attempt::First, waiter)?;
        // The node stopped while it held the request.
        reply_rx.await.unwrap_or(Err(ClientError::Unknown(Uncertainty::Stopped)))
    }

    pub(crate) fn encode(&self, command: &M::Command) -> Result<Payload, ClientError> {
        self.admit(command)?;
        let payload = Payload::encode_short_lived(&*self.codec, command);
        let payload = payload.map_err(|error| ClientError::Rejected(Rejection::Codec(error.0)))?;
        Ok(Payload { approval: self.approval(core::slice::from_ref(command)), ..payload })
    }

    pub(crate) fn encode_all(&self, commands: &[M::Command]) -> Result<Payload, ClientError> {
        commands.iter().try_for_each(|command| self.admit(command))?;
        let payload = Payload::group(&*self.codec, commands);
        let payload = payload.map_err(|error| ClientError::Rejected(Rejection::Codec(error.0)))?;
        Ok(Payload { approval: self.approval(commands), ..payload })
    }

    /// Returns the generation of the members' approvals, if they cover these commands. The commands
    /// must be within the nesting limit.
    pub(crate) fn approval(&self, commands: &[M::Command]) -> Option<NonZeroU32> {
        let checker = self.shared.checker()?;
        let has_shapes_in = self.codec.inspector()?.has_shapes_in;
        checker.approval(|shapes| commands.iter().all(|command| has_shapes_in(command, shapes)))
    }

    /// Waits while a new cluster is being raised to its first level.
    pub(crate) async fn wait_for_level(&self) -> Result<(), ClientError> {
        if !self.shared.level_hold.is_set() {
            return Ok(());
        }
        let deadline = self.deadline().before(self.time_elsewhere);
        let is_late = move || self.shared.clock.now() >= deadline;
        let is_raised = Box::pin(self.shared.level_hold.wait(is_late)).await;
        if is_raised { Ok(()) } else { Err(ClientError::Rejected(Rejection::NoLeader)) }
    }

    /// Checks that the log's level allows this command (rule U3), and that there is room for it.
    pub(crate) fn admit(&self, command: &M::Command) -> Result<(), ClientError> {
        self.shared.admit::<M>(command).map_err(ClientError::Rejected)
    }

    /// Implements [`crate::Node::raise_level`]. Rule U1.
    pub(crate) async fn raise(&self, level: u32) -> Result<Level, RaiseError> {
        let peers = self.shared.published(|published| published.levels.clone());
        let level = target_level(level, self.shared.raisable_level(), peers)?;
        if let Some(migrations) = self.shared.migrations() {
            self.barrier().await.map_err(RaiseError::Client)?;
            self.shared.home.call(check_migrations(migrations)).await?;
        }
        let result = self.execute_control(CommandKind::Raise { level }).await;
        result.map_err(RaiseError::Client)?;
        Ok(self.shared.level())
    }

    /// Returns the log's level as of this node's last applied slot.
    pub fn level(&self) -> Level {
        self.shared.level()
    }

    /// Begins the event of a request to this node.
    #[inline]
    pub(crate) fn begin(&self, kind: Kind) -> RequestEvent {
        let event = RequestEvent::begin(kind);
        self.identify_in(&event);
        event
    }

    #[inline]
    pub(crate) fn identify_in(&self, timeline: &Timeline) {
        if timeline.is_on() {
            self.shared.identify_in(timeline);
        }
    }

    pub(crate) fn deadline(&self) -> Time {
        self.deadline_after(self.shared.clock.now())
    }

    fn deadline_after(&self, now: Time) -> Time {
        now.after(self.timeout.unwrap_or_else(|| self.shared.request_timeout()))
    }

    /// Sends a command in the node's session, retrying until its outcome is known or it times out.
    async fn execute_once<T: Send + 'static>(
        &self,
        payload: Payload,
        deadline: Time,
        reply_to: ReplyTo<M, T>,
        timeline: &Timeline,
    ) -> Result<Applied<T>, ClientError> {
        let mut retry = None::<Retry>;
        let mut lost_session = None;
        let mut attempt = Attempt::First;

        loop {
            let tag = match &retry {
                Some(Retry::Alone(ticket)) => {
                    SessionTag::Own(ticket.position, ticket.acknowledged_below())
                }
                Some(Retry::InRun(member)) => SessionTag::Run(member.clone()),
                None => SessionTag::Next { lost: lost_session },
            };

            let payload = payload.clone();
            let failed = match self.send(tag, payload, deadline, attempt, reply_to, timeline).await
            {
                Ok(applied) => return Ok(applied),
                Err(failed) => failed,
            };
            retry = failed.retry.or(retry);

            let is_late = || self.shared.clock.now() >= deadline;
            match attempt.next_step(Err(failed.error)) {
                Next::Done(outcome) => return outcome,
                // Without its number a retry would be a different request.
                Next::Retry(reason) if is_late() || retry.is_none() => {
                    return Err(ClientError::Unknown(reason));
                }
                Next::Retry(reason) => attempt = Attempt::After(reason),
                Next::RetryInNewSession if is_late() => {
                    return Err(ClientError::Rejected(Rejection::SessionUnknown));
                }
                Next::RetryInNewSession => {
                    lost_session = retry.take().map(|retry| retry.ticket().position.session);
                }
            }
            self.shared.meters.requests_again.add(1);
        }
    }

    /// Sends a command once, outside the node's session.
    fn send_once<T: Send + 'static>(
        &self,
        tag: SessionTag,
        payload: Payload,
        deadline: Time,
        reply_to: ReplyTo<M, T>,
        timeline: &Timeline,
    ) -> impl Future<Output = Result<Applied<T>, ClientError>> + use<M, T> {
        let outcome = self.send(tag, payload, deadline, Attempt::First, reply_to, timeline);
        outcome.map_err(|failed| failed.error)
    }

    /// Sends one attempt at once, and returns its outcome. The future holds only the reply channel,
    /// which keeps those of all callers small.
    fn send<T: Send + 'static>(
        &self,
        tag: SessionTag,
        payload: Payload,
        deadline: Time,
        attempt: Attempt,
        kind: ReplyTo<M, T>,
        timeline: &Timeline,
    ) -> impl Future<Output = Outcome<T>> + use<M, T> {
        timeline.begin_attempt(Stage::Queued);
        let (reply_tx, reply_rx) = reply::channel(timeline.clone());
        match self.submit(tag, payload, deadline, attempt, (kind.0)(reply_tx)) {
            Ok(()) => Either::Left(reply_rx),
            Err(error) => Either::Right(ready(Err(error.into()))),
        }
    }

    fn submit(
        &self,
        tag: SessionTag,
        payload: Payload,
        deadline: Time,
        attempt: Attempt,
        waiter: Waiter,
    ) -> Result<(), ClientError> {
        let bytes = payload::weight(&payload) + tag.encoded_len();
        let bytes_max = self.shared.command_bytes_max;
        if bytes > bytes_max {
            return Err(ClientError::Rejected(Rejection::TooLarge { bytes, bytes_max }));
        }
        self.enqueue(RequestKind::Command(tag, payload), deadline, waiter, attempt)
    }

    /// Runs a linearizable query, which sees every command acknowledged before this call.
    ///
    /// # Errors
    ///
    /// As [`Client::read`].
    pub async fn query(&self, query: M::Query) -> Result<M::Answer, ClientError> {
        self.read(Consistency::Linearizable, query).await
    }

    /// Runs a query on this node's state machine with the given consistency. Writes nothing to the
    /// log; concurrent reads share one read index request.
    ///
    /// # Errors
    ///
    /// Always [`ClientError::Rejected`], for example when there is no leader or the read times out.
    /// A read is always safe to retry.
    pub async fn read(
        &self,
        consistency: Consistency,
        query: M::Query,
    ) -> Result<M::Answer, ClientError> {
        let event = self.begin(Kind::Read(consistency));
        self.queue_read(consistency, query, None, self.deadline(), event).await
    }

    /// Queues a read at once, whose `followers` run after it.
    pub(crate) fn read_with_followers(
        &self,
        consistency: Consistency,
        query: M::Query,
        followers: &Arc<Followers<M::Query, M::Answer>>,
    ) -> impl Future<Output = Result<M::Answer, ClientError>> + use<M> {
        let event = self.begin(Kind::Read(consistency));
        self.queue_read(consistency, query, Some(Arc::clone(followers)), self.deadline(), event)
    }

    /// Queues a read at once, and returns its outcome.
    #[inline]
    pub(crate) fn queue_read(
        &self,
        consistency: Consistency,
        query: M::Query,
        followers: Option<Arc<Followers<M::Query, M::Answer>>>,
        deadline: Time,
        event: RequestEvent,
    ) -> impl Future<Output = Result<M::Answer, ClientError>> + use<M> {
        event.begin_attempt(Stage::Queued);
        let (reply_tx, reply_rx) = oneshot::channel();
        let mut query = Box::new(Query::new(query, reply_tx, event.clone()));
        query.followers = followers;
        let waiter = Waiter::Query(query);
        let queued = self.enqueue(RequestKind::Read(consistency), deadline, waiter, Attempt::First);

        async move {
            event.check(queued)?;
            // The node stopped while it held the request.
            let outcome = reply_rx.await.unwrap_or(Err(ClientError::Rejected(Rejection::Stopped)));
            event.finish(&outcome);
            outcome
        }
    }

    /// Waits until this node has applied every command acknowledged before this call.
    pub(crate) async fn barrier(&self) -> Result<Slot, ClientError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let request_kind = RequestKind::Read(Consistency::Linearizable);
        let waiter = Waiter::Session(reply_tx, Timeline::default());
        self.enqueue(request_kind, self.deadline(), waiter, Attempt::First)?;
        reply_rx.await.unwrap_or(Err(ClientError::Rejected(Rejection::Stopped)))
    }

    /// Refuses a command before it is encoded, so that an overloaded node spends little on it.
    pub(crate) fn check_admission(&self) -> Result<(), ClientError> {
        if self.shared.admission.is_full(self.bucket) && self.shared.closing() == Closing::No {
            self.shared.meters.requests_busy.add(1);
            return Err(ClientError::Rejected(Rejection::Busy));
        }
        Ok(())
    }

    fn enqueue(
        &self,
        kind: RequestKind,
        deadline: Time,
        waiter: Waiter,
        attempt: Attempt,
    ) -> Result<(), ClientError> {
        let stopped = ClientError::Rejected(Rejection::Stopped);
        if self.shared.closing() != Closing::No {
            return Err(stopped);
        }

        match attempt {
            Attempt::After(_) => self.shared.admission.admit_retry(self.bucket),
            Attempt::First => {
                if !self.shared.admission.admit(self.bucket) {
                    self.shared.meters.requests_busy.add(1);
                    return Err(ClientError::Rejected(Rejection::Busy));
                }
            }
        }

        let patience = deadline.before(self.time_elsewhere);
        let request = Request { kind, deadline, patience, waiter, bucket: self.bucket };
        if self.requests.send(request) { Ok(()) } else { Err(stopped) }
    }
}

/// Pairs a kind of waiter with the type `T` that the apply task of an `M` sends to it.
pub(crate) struct ReplyTo<M, T>(fn(ReplySender) -> Waiter, PhantomData<fn(M) -> T>);

impl<M: StateMachine> ReplyTo<M, M::Reply> {
    pub(crate) const COMMAND: Self = Self(Waiter::Command, PhantomData);
}

impl<M: StateMachine> ReplyTo<M, Vec<M::Reply>> {
    pub(crate) const GROUP: Self = Self(Waiter::Group, PhantomData);
}

impl<M, T> Clone for ReplyTo<M, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M, T> Copy for ReplyTo<M, T> {}
