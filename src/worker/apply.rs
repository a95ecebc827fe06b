//! The apply task: passes chosen values to the state machine and replies to clients.
//!
//! It owns the state machine, the session table and the waiting list.
//!
//! # Invariants
//!
//! - Slots are applied in order, once per incarnation. Slots that the state machine already
//!   includes are skipped, and a snapshot is restored at its place in that order.
//! - An undecodable command or a panic of the state machine, except in a query, stops the node
//!   before anything else is applied.
//! - A client gets its reply only after the state machine has returned.
//! - Requests time out even while the state machine is working, as long as it yields.

mod audit;

use core::future::poll_fn;
use core::task::{Context, Poll};
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use futures::task::AtomicWaker;
use paxos_core::ids::{ClientId, Slot, Time};
use paxos_core::session::{Bounds, SessionTable};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::{Command, Level, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use self::audit::Auditee;
use crate::audit::Marker;
use crate::clock::{Alarm, Clock};
use crate::codec::CommandCodec;
use crate::error::{ClientError, Rejection, StopReason, Uncertainty, panic_message};
use crate::machine::{Batch, SnapshotError, StateMachine};
use crate::mailbox::{
    ApplyMsg, ApplyReceiver, Image, ImageResult, SlotDigest, Source, WorkerEvent,
};
use crate::pipeline::run::{Callers, Retry};
use crate::pipeline::session::{Place, opens};
use crate::pipeline::waiters::{Waiter, Waiters, Waiting};
use crate::request::Applied;
use crate::shared::Shared;
use crate::snapshot::image::{self, Head};
use crate::wire::replay::{self, Stack};
use crate::worker::dedup::{Dedup, Disposition, SessionState, Unsupported};

/// The interval between sweeps for timed-out requests, and so the precision of timeouts.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// Every this many sweeps, requests whose caller has gone are dropped too.
const SWEEPS_PER_FULL: u32 = 10;

/// The time slice after which this task yields. If the driver shares its thread, heartbeats are
/// late by at most this plus one call of the state machine.
const TURN: Duration = Duration::from_micros(250);

type Answer<T> = oneshot::Sender<Result<T, ClientError>>;

/// The reply channel of a command or a group of commands.
pub(crate) type Replied<T> = oneshot::Sender<Result<Applied<T>, Failed>>;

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
pub(crate) enum ReplyTo<M: StateMachine> {
    Command(Replied<M::Reply>),
    Group(Replied<Vec<M::Reply>>),
    /// Opening or closing a session, or a read without a query.
    Session(Answer<Slot>),
    Query(Box<(M::Query, Answer<M::Answer>)>),
}

impl<M: StateMachine> Waiter for ReplyTo<M> {
    fn fail(self, error: ClientError, retry: Option<Retry>) {
        // The caller may have stopped waiting.
        match self {
            Self::Command(answer) => drop(answer.send(Err(Failed { error, retry }))),
            Self::Group(answer) => drop(answer.send(Err(Failed { error, retry }))),
            Self::Session(answer) => drop(answer.send(Err(error))),
            Self::Query(query) => drop(query.1.send(Err(error))),
        }
    }

    fn is_gone(&self) -> bool {
        match self {
            Self::Command(answer) => answer.is_closed(),
            Self::Group(answer) => answer.is_closed(),
            Self::Session(answer) => answer.is_closed(),
            Self::Query(query) => query.1.is_closed(),
        }
    }
}

/// Called with the session table after each slot.
pub(crate) type SessionObserver = Box<dyn FnMut(Slot, &SessionTable) + Send>;

/// Work that must happen in log order.
#[derive(Debug)]
enum Work {
    Value(Slot, Value),
    Image { above: Slot },
    Restore(SnapshotMeta, Image),
}

/// Whether the sweep timer runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Sweeping {
    Always,
    /// Until a sweep finds that nobody waits.
    WhileNeeded,
    /// Not until the next message.
    Paused,
}

/// The state of the apply task.
pub(crate) struct Applier<M: StateMachine> {
    machine: M,
    /// The state machine's own applied slot at startup.
    included: Slot,
    pub(crate) dedup: Dedup,
    /// Used only by the simulator.
    pub(crate) observer: Option<SessionObserver>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    client: ClientId,
    applied: Slot,
    /// The last skipped slot that the state machine has not been told about.
    skipped: Option<Slot>,
    inbox: ApplyInbox<ReplyTo<M>>,
    done: mpsc::UnboundedSender<WorkerEvent>,
    /// The session requests answered in the current batch.
    finished: Vec<Place>,
    /// Present if the node takes part in audits.
    auditee: Option<Box<Auditee>>,
}

/// The messages, waiters and timeouts that are handled while the state machine works.
struct ApplyInbox<W> {
    items: ApplyReceiver<W>,
    taken: Vec<ApplyMsg<W>>,
    work: VecDeque<Work>,
    wake: bool,
    waiters: Waiters<W>,
    /// Reads waiting for their read index to be applied.
    reads: BTreeMap<Slot, VecDeque<Waiting<W>>>,
    clock: Arc<dyn Clock>,
    /// Fires when the next sweep is due.
    alarm: Box<dyn Alarm>,
    /// Due when the alarm must be polled. Wakes `task`.
    alarm_source: Source,
    task: Arc<AtomicWaker>,
    /// The start of the current time slice.
    turn: Time,
    swept: Time,
    sweeps: u32,
    sweeping: Sweeping,
    ended: bool,
    shared: Arc<Shared>,
}

/// Restores the state machine from an image, unless it already includes it, and returns the image's
/// session state. Rule U2.
pub(crate) async fn recall<M: StateMachine>(
    machine: &mut M,
    included: Slot,
    meta: &SnapshotMeta,
    image: Image,
    bounds: Bounds,
) -> Result<SessionState, SnapshotError> {
    let (head, rest) = image::open(image.0, meta).await?;
    let known = Level::known(machine.level());
    if !known.covers(head.level) {
        return Err(SnapshotError::Level { needed: head.level, known });
    }
    let table = head.table(bounds)?;
    if meta.slot > included {
        machine.restore(meta.slot, rest).await?;
    }
    if head.level != Level::default() {
        machine.raised(head.level.machine);
    }
    Ok(SessionState { table, level: head.level })
}

impl<M: StateMachine> Applier<M> {
    pub(crate) fn new(
        machine: M,
        kept: SessionState,
        codec: Arc<dyn CommandCodec<M::Command>>,
        client: ClientId,
        items: ApplyReceiver<ReplyTo<M>>,
        done: mpsc::UnboundedSender<WorkerEvent>,
        shared: Arc<Shared>,
    ) -> Self {
        let (applied, clock) = (shared.applied(), Arc::clone(&shared.clock));
        let (now, mut alarm) = (clock.now(), clock.alarm());
        alarm.set(now.after(SWEEP_INTERVAL));
        let (included, task) = (machine.applied(), Arc::default());
        shared.set_level(kept.level);
        let (known, meters) = (Level::known(machine.level()), Arc::clone(&shared.meters));
        let dedup = Dedup::new(kept, known, codec.nesting_max(), meters);
        Self {
            machine,
            included,
            dedup,
            observer: None,
            codec,
            client,
            applied,
            skipped: None,
            inbox: ApplyInbox {
                items,
                taken: Vec::new(),
                work: VecDeque::new(),
                wake: false,
                waiters: Waiters::new(applied, Arc::clone(&shared.numbering)),
                reads: BTreeMap::new(),
                clock,
                alarm,
                alarm_source: Source::new(&task),
                task,
                turn: now,
                swept: now,
                sweeps: 0,
                sweeping: Sweeping::Always,
                ended: false,
                shared,
            },
            done,
            finished: Vec::new(),
            auditee: None,
        }
    }

    /// Stops the sweep timer whenever no request waits, so that an idle group has no timer.
    pub(crate) fn sweep_only_while_needed(&mut self) {
        self.inbox.sweeping = Sweeping::WhileNeeded;
    }

    /// Runs until the node stops or the state machine fails. Catches the panics that no individual
    /// call catches, such as those of the codec and of [`StateMachine::skipped`].
    pub(crate) async fn run(self) {
        let done = self.done.clone();
        if let Err(panic) = AssertUnwindSafe(self.work()).catch_unwind().await {
            let what = format!("the state machine: {}", panic_message(panic.as_ref()));
            // The driver may have stopped already.
            let _ = done.send(WorkerEvent::Failed(StopReason::Panicked(what)));
        }
    }

    async fn work(mut self) {
        while !self.inbox.ended {
            self.inbox.listen().await;
            let applied = match self.apply_all().await {
                Ok(()) if !self.inbox.reads.is_empty() => self.answer_reads().await,
                outcome => outcome,
            };
            if let Err(reason) = applied {
                self.inbox.stop();
                // The driver may have stopped already.
                let _ = self.done.send(WorkerEvent::Failed(reason));
                return;
            }
        }
    }

    async fn apply_all(&mut self) -> Result<(), StopReason> {
        if self.inbox.work.is_empty() {
            return Ok(());
        }
        while let Some(work) = self.inbox.work.pop_front() {
            match work {
                // A snapshot restored in the meantime includes this slot.
                Work::Value(slot, _) if slot <= self.applied => continue,
                Work::Value(slot, value) => self.apply_value(slot, &value).await?,
                Work::Image { above } => self.send_image(above).await?,
                Work::Restore(meta, image) => self.restore(meta, image).await?,
            }
            self.inbox.release();
            self.inbox.shared.set_applied(self.applied);
            if !self.inbox.reads.is_empty() {
                self.answer_reads().await?;
            }
            if !self.inbox.work.is_empty() {
                self.inbox.yield_now().await;
            }
        }
        self.report_skipped();
        let shared = &self.inbox.shared;
        shared.announce_applied(self.applied);
        if core::mem::take(&mut self.inbox.wake) {
            shared.wake();
        }
        Ok(())
    }

    async fn apply_value(&mut self, slot: Slot, value: &Value) -> Result<(), StopReason> {
        assert_eq!(slot, self.applied.next(), "slots are applied in order");
        match value {
            Value::Noop | Value::Membership(_) => self.skip(slot),
            Value::Batch(batch) => self.apply_batch(slot, batch).await?,
        }
        self.applied = slot;
        if let Some(observer) = &mut self.observer {
            observer(slot, self.dedup.table());
        }
        self.inbox.waiters.settle(slot);
        if slot.number().is_multiple_of(self.inbox.shared.digest_slots) {
            self.mark()?;
        }
        if let Value::Batch(batch) = value
            && Marker::fills(batch)
        {
            Box::pin(self.obey_markers(batch)).await?;
        }
        Ok(())
    }

    /// Sends the state's digest to the driver, unless the state machine is ahead of the applied
    /// slot. Rule H1.
    fn mark(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        if slot < self.included {
            return Ok(());
        }
        self.report_skipped();
        let machine = AssertUnwindSafe(&self.machine);
        let digest = catch_unwind(|| machine.digest()).map_err(|panic| {
            let what = format!("in a digest: {}", panic_message(panic.as_ref()));
            StopReason::Apply { slot, what }
        })?;
        if let Some(digest) = digest {
            // The driver may have stopped already.
            let _ = self.done.send(WorkerEvent::Digest(SlotDigest { slot, digest }));
        }
        Ok(())
    }

    /// Sends an image of the current state to the driver.
    async fn send_image(&mut self, above: Slot) -> Result<(), StopReason> {
        let given = self.image(above).await?;
        // The driver may have stopped already.
        let _ = self.done.send(WorkerEvent::Given(given));
        Ok(())
    }

    /// Makes an image of the current state, if the applied slot is above this one.
    async fn image(&mut self, above: Slot) -> Result<ImageResult, StopReason> {
        self.report_skipped();
        let slot = self.applied;
        let given = if slot <= above {
            ImageResult::Unchanged
        } else if slot < self.included {
            ImageResult::Nothing(format!("the state machine is ahead, at {}", self.included))
        } else if let Err(error) = self.store_standing().await {
            ImageResult::Nothing(error)
        } else {
            let image = self.inbox.drive(self.machine.snapshot()).await;
            let what = |what| StopReason::Apply { slot, what: format!("in a snapshot: {what}") };
            match image.map_err(what)? {
                Ok(image) => ImageResult::Image(
                    Head::of(slot, self.dedup.table(), self.dedup.level()),
                    Image(image),
                ),
                Err(error) => ImageResult::Nothing(error.to_string()),
            }
        };
        Ok(given)
    }

    /// Restores a snapshot, unless its slots are already applied.
    async fn restore(&mut self, meta: SnapshotMeta, image: Image) -> Result<(), StopReason> {
        let slot = meta.slot;
        if slot > self.applied {
            let failed = |what: String| StopReason::Restore { slot, what };
            let bounds = self.dedup.table().bounds();
            let restored = recall(&mut self.machine, self.included, &meta, image, bounds);
            let kept = self.inbox.drive(restored).await.map_err(failed)?;
            self.dedup.jump(kept.map_err(|error| failed(error.to_string()))?);
            self.inbox.shared.set_level(self.dedup.level());
            self.applied = slot;
            // The restored state includes the skipped slots.
            self.skipped = None;
            self.inbox.waiters.skip(slot);
            self.inbox.shared.unapplied.forget_through(slot);
            self.note_restored().await;
            if let Some(observer) = &mut self.observer {
                observer(slot, self.dedup.table());
            }
        }
        // The driver may have stopped already.
        let _ = self.done.send(WorkerEvent::Restored(meta));
        Ok(())
    }

    /// Deduplicates a batch's commands, and reports a raised level to the state machine. Rule U2.
    fn decide(&mut self, slot: Slot, batch: &paxos_core::value::Batch) -> Result<(), StopReason> {
        let before = self.dedup.level();
        let known = Level::known(self.machine.level());
        self.dedup.decide(batch).map_err(|unfit| match unfit {
            Unsupported::Kind(kind) => {
                StopReason::Undecodable { slot, what: format!("command kind {kind:?}") }
            }
            Unsupported::Level(needed) => StopReason::Level { slot, needed, known },
        })?;
        self.inbox.shared.unapplied.record(slot, self.dedup.unapplied());
        let level = self.dedup.level();
        if level != before {
            let mut machine = AssertUnwindSafe(&mut self.machine);
            catch_unwind(move || machine.raised(level.machine)).map_err(|panic| {
                let what = format!("as the log was raised: {}", panic_message(panic.as_ref()));
                StopReason::Apply { slot, what }
            })?;
            self.inbox.shared.set_level(level);
            tracing::info!(%slot, %level, "the log was raised");
        }
        Ok(())
    }

    async fn apply_batch(
        &mut self,
        slot: Slot,
        batch: &paxos_core::value::Batch,
    ) -> Result<(), StopReason> {
        let undecodable = |what| StopReason::Undecodable { slot, what };
        self.decide(slot, batch)?;
        if slot <= self.included {
            return Ok(());
        }
        let mut commands = Vec::with_capacity(batch.commands().len());
        // The number of commands in each group.
        let mut groups = Vec::new();
        let mut stack = Stack::Normal;
        for (command, disposition) in batch.commands().iter().zip(self.dedup.dispositions()) {
            if *disposition == Disposition::Apply {
                let before = commands.len();
                let decoded = replay::decode(&*self.codec, command, &mut commands);
                stack = stack.max(decoded.map_err(|error| undecodable(error.to_string()))?);
                groups.extend(command.is_group.then_some(commands.len() - before));
            }
        }
        let count = commands.len();
        let mut replies = Vec::new();
        if count == 0 {
            self.skip(slot);
        } else {
            self.report_skipped();
            let meters = &self.inbox.shared.meters;
            meters.commands_applied.add(count as u64);
            let clock = batch.clock();
            let batch = Batch { slot, clock, commands };
            replies = self
                .inbox
                .drive(stack.run(self.machine.apply(batch)))
                .await
                .map_err(|what| StopReason::Apply { slot, what })?;
        }
        if replies.len() != count {
            let what = format!("{} replies to {count} commands", replies.len());
            return Err(StopReason::Apply { slot, what });
        }
        // Publish the slot first, so that a client that gets a reply sees it as applied.
        self.inbox.shared.set_applied(slot);
        self.answer(slot, batch, replies, groups);
        Ok(())
    }

    /// Caches the replies for retries, and answers the local clients whose commands were in the
    /// batch.
    fn answer(
        &mut self,
        slot: Slot,
        batch: &paxos_core::value::Batch,
        replies: Vec<M::Reply>,
        groups: Vec<usize>,
    ) {
        let mut replies = replies.into_iter();
        let mut groups = groups.into_iter();
        let is_diverged = self.inbox.shared.is_diverged();
        for (place, command) in batch.commands().iter().enumerate() {
            let disposition = self.dedup.dispositions()[place];
            let (mut reply, mut group) = (None, None);
            if is_diverged {
                // The reply may be wrong, so the client gets `ReplyNotKept`. Rule H12.
            } else if disposition == Disposition::Apply && command.is_group {
                let count = groups.next().unwrap_or_default();
                let replies = replies.by_ref().take(count).collect::<Vec<_>>();
                self.dedup.keep(command, &replies);
                group = Some(replies);
            } else if disposition == Disposition::Apply {
                reply = replies.next();
                reply.as_ref().inspect(|reply| self.dedup.keep(command, *reply));
            }
            if command.client != self.client {
                continue;
            }
            if let Some(number) = opens(command, self.client) {
                self.inbox.shared.session_opened(number);
            }
            // The request may have timed out.
            let waiting = match self.inbox.waiters.take(command.request.number()) {
                None => continue,
                Some(Callers::One(waiting)) => waiting,
                Some(run) => {
                    let recall = || self.dedup.recall(command, disposition, slot);
                    self.tell_run(run, group.map_or_else(recall, Ok), slot);
                    continue;
                }
            };
            let at = (slot, waiting.place);
            match waiting.waiter {
                ReplyTo::Command(answer) => self.tell(answer, reply, (command, disposition), at),
                ReplyTo::Group(answer) => self.tell(answer, group, (command, disposition), at),
                ReplyTo::Session(answer) => drop(answer.send(Ok(slot))),
                ReplyTo::Query(_) => unreachable!("only commands are numbered"),
            }
        }
        if !self.finished.is_empty() {
            self.inbox.shared.numbering.finish(self.finished.drain(..));
        }
        self.inbox.release();
    }

    /// Sends a client the new reply, or else the cached outcome of an earlier attempt.
    fn tell<T: Serialize + DeserializeOwned>(
        &mut self,
        answer: Replied<T>,
        reply: Option<T>,
        (command, disposition): (&Command, Disposition),
        (slot, place): (Slot, Option<Place>),
    ) {
        let told = match reply {
            Some(reply) => Ok(reply),
            None => self.dedup.recall(command, disposition, slot),
        };
        // The caller may have stopped waiting.
        let _ = answer.send(match told {
            Ok(reply) => {
                self.finished.extend(place);
                Ok(Applied { slot, reply })
            }
            Err(error) => {
                let numbering = &self.inbox.shared.numbering;
                let ticket = place.and_then(|at| numbering.fail(at, &error));
                Err(Failed { error, retry: ticket.map(Retry::Alone) })
            }
        });
    }

    /// Sends each caller in a run its own reply, or all of them the error.
    fn tell_run(
        &self,
        callers: Callers<ReplyTo<M>>,
        replies: Result<Vec<M::Reply>, ClientError>,
        slot: Slot,
    ) {
        match (callers, replies) {
            (callers, Err(error)) => callers.fail(&error, &self.inbox.shared.numbering),
            (Callers::Run(_, members), Ok(replies)) => {
                for (member, reply) in members.into_iter().zip(replies) {
                    if let Some(Waiting { waiter: ReplyTo::Command(answer), .. }) = member {
                        // The caller may have stopped waiting.
                        let _ = answer.send(Ok(Applied { slot, reply }));
                    }
                }
            }
            (Callers::One(_), Ok(_)) => unreachable!("a lone caller is not a run"),
        }
    }

    /// Answers the reads whose read index is applied. Rule R4.
    ///
    /// Handles only as many as are due now, so that a stream of reads cannot starve commands.
    async fn answer_reads(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        for _ in 0..self.inbox.reads_due(slot) {
            // Take one at a time, so that timeouts and shutdown still reach the others.
            let Some(read) = self.inbox.next_read(slot) else { break };
            self.inbox.shared.admission.release(read.load.lane, 1);
            let (query, answer) = match read.waiter {
                ReplyTo::Query(query) => *query,
                ReplyTo::Session(barrier) => {
                    // The caller may have stopped waiting.
                    let _ = barrier.send(Ok(slot));
                    continue;
                }
                ReplyTo::Command(_) | ReplyTo::Group(_) => unreachable!("a command is not a read"),
            };
            if answer.is_closed() {
                continue;
            }
            if self.inbox.shared.is_diverged() {
                // The caller may have stopped waiting.
                let _ = answer.send(Err(ClientError::Rejected(Rejection::Diverged)));
                continue;
            }
            let answered = self.inbox.drive(self.machine.query(query)).await;
            let answered = answered.map_err(|what| {
                // A query changes no state, so the node keeps running. Otherwise a client that
                // retried on each node would stop them all.
                tracing::error!(%slot, %what, "the state machine panicked in a query");
                ClientError::Rejected(Rejection::Answer(format!(
                    "the state machine panicked: {what}"
                )))
            });
            // The caller may have stopped waiting.
            let _ = answer.send(answered);
            // A query may never yield by itself.
            self.inbox.yield_now().await;
        }
        Ok(())
    }

    fn skip(&mut self, slot: Slot) {
        // Slots that the state machine already includes need no notice.
        self.skipped = Some(slot).filter(|slot| *slot > self.included);
    }

    fn report_skipped(&mut self) {
        if let Some(slot) = self.skipped.take() {
            self.machine.skipped(slot);
        }
    }
}

impl<W: Waiter> ApplyInbox<W> {
    /// Collects the queued messages, or else polls the alarm. Ready with whether it rang.
    fn poll_inputs(&mut self, cx: &Context<'_>) -> Poll<bool> {
        if let Poll::Ready(is_open) = self.items.poll_take(cx, &mut self.taken) {
            self.ended |= !is_open;
            // Restart a paused timer with a sweep.
            return Poll::Ready(self.sweeping == Sweeping::Paused);
        }
        if self.sweeping == Sweeping::Paused {
            return Poll::Pending;
        }
        self.task.register(cx.waker());
        match self.alarm_source.take_due() {
            Some(mut cx) => self.alarm.poll_ring(&mut cx).map(|()| true),
            None => Poll::Pending,
        }
    }

    /// Waits for messages or the sweep timer, and handles them. Cancel safe.
    async fn listen(&mut self) {
        // Messages may never stop coming, and other tasks need this thread too.
        tokio::task::coop::consume_budget().await;
        let mut waits = false;
        let due = poll_fn(|cx| {
            let polled = self.poll_inputs(cx);
            waits |= polled.is_pending();
            polled
        })
        .await;
        let mut stopped = false;
        for item in self.taken.drain(..) {
            match item {
                ApplyMsg::Register(first, waiting) => self.waiters.register(first, waiting),
                ApplyMsg::Given(numbers, ballot) => self.waiters.given(numbers, ballot),
                ApplyMsg::Deposed(ballot) => self.waiters.depose(ballot),
                ApplyMsg::Proposed(numbers, slot) => self.waiters.proposed(numbers, slot),
                ApplyMsg::Fail(numbers, error) => self.waiters.fail(numbers, &error),
                ApplyMsg::Read(point, waiting) => {
                    self.reads.entry(point).or_default().extend(waiting);
                }
                ApplyMsg::Values { values, wake } => {
                    for (slot, value) in values {
                        self.work.push_back(Work::Value(slot, value));
                    }
                    self.wake |= wake;
                }
                ApplyMsg::Image { above } => self.work.push_back(Work::Image { above }),
                ApplyMsg::Restore(meta, image) => self.work.push_back(Work::Restore(meta, image)),
                ApplyMsg::Stop => stopped = true,
            }
        }
        if stopped {
            self.stop();
            self.ended = true;
        }
        let now = self.clock.now();
        if waits {
            self.turn = now;
        }
        if due || now.since(self.swept) >= SWEEP_INTERVAL {
            self.sweep(now);
        }
        self.release();
    }

    /// Fails the requests that have timed out, and schedules the next sweep.
    fn sweep(&mut self, now: Time) {
        self.swept = now;
        self.sweeps = self.sweeps.wrapping_add(1);
        let full = self.sweeps.is_multiple_of(SWEEPS_PER_FULL);
        self.waiters.sweep(now, full);
        self.sweep_reads(now);
        let is_needed = || self.waiters.waiting() > 0 || !self.reads.is_empty();
        if self.sweeping == Sweeping::WhileNeeded && !is_needed() {
            self.sweeping = Sweeping::Paused;
            self.items.wake_for_next();
            return;
        }
        if self.sweeping == Sweeping::Paused {
            self.sweeping = Sweeping::WhileNeeded;
        }
        self.alarm.set(now.after(SWEEP_INTERVAL));
        self.alarm_source.mark_due();
    }

    /// Runs a call of the state machine to completion, handling messages and timeouts meanwhile.
    async fn drive<T>(&mut self, work: impl Future<Output = T>) -> Result<T, String> {
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        self.shared.set_call_started(Some(self.clock.now()));
        loop {
            tokio::select! {
                biased;
                result = &mut work => {
                    self.shared.set_call_started(None);
                    return result.map_err(|panic| panic_message(panic.as_ref()));
                }
                () = self.listen(), if !self.ended => {}
            }
        }
    }

    /// Counts the reads whose read index is applied.
    fn reads_due(&self, applied: Slot) -> usize {
        self.reads.range(..=applied).map(|(_, reads)| reads.len()).sum()
    }

    /// Returns the next read that is due and has not timed out.
    fn next_read(&mut self, applied: Slot) -> Option<Waiting<W>> {
        let now = self.clock.now();
        while let Some(mut entry) = self.reads.first_entry()
            && *entry.key() <= applied
        {
            let Some(read) = entry.get_mut().pop_front() else {
                entry.remove();
                continue;
            };
            if read.deadline > now {
                return Some(read);
            }
            self.shared.reject(read, ClientError::Rejected(Rejection::TimedOut));
        }
        None
    }

    /// Rejects reads that have timed out or whose caller has gone.
    fn sweep_reads(&mut self, now: Time) {
        let shared = &self.shared;
        self.reads.retain(|_, reads| {
            for read in core::mem::take(reads) {
                if read.deadline > now && !read.waiter.is_gone() {
                    reads.push_back(read);
                } else {
                    shared.reject(read, ClientError::Rejected(Rejection::TimedOut));
                }
            }
            !reads.is_empty()
        });
    }

    /// Fails all pending requests.
    fn stop(&mut self) {
        let stopped = ClientError::Unknown(Uncertainty::Stopped);
        self.waiters.fail_all(&stopped);
        for read in core::mem::take(&mut self.reads).into_values().flatten() {
            self.shared.reject(read, ClientError::Rejected(Rejection::Stopped));
        }
        self.release();
    }

    /// Yields once the time slice is used up: to tokio, which keeps a task woken from here on this
    /// thread even if others are idle, and to the operating system, whose time slices last
    /// milliseconds.
    async fn yield_now(&mut self) {
        if self.clock.now().since(self.turn) >= TURN {
            tokio::task::yield_now().await;
            std::thread::yield_now();
            self.turn = self.clock.now();
        }
    }

    fn release(&mut self) {
        if self.waiters.settle_answered(&self.shared.admission) {
            self.shared.wake();
        }
    }
}

#[cfg(test)]
mod tests;
