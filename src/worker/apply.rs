//! Chosen values to replies, in order, on a task of its own.
//!
//! Owns: the state machine, the table of sessions, the waiting list, and the last applied slot. Knows
//! no protocol.
//! Invariants: (1) slots are applied in order, each once in a life, and to a state machine that
//! includes some already the rest of them; a snapshot takes its place in that order; (2) a command whose bytes do not
//! decode, or a panic of the state machine but for one in a query, stops the node: nothing after it is applied;
//! (3) whoever waits is answered after the state machine returned, never before; (4) waiting
//! requests time out while the state machine works, as long as it yields.

use core::future::poll_fn;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use paxos_core::ids::{ClientId, Slot, Time};
use paxos_core::session::{Bounds, SessionTable};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::{Command, Level, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use crate::clock::{Alarm, Clock};
use crate::codec::CommandCodec;
use crate::error::{ClientError, Rejection, StopReason, Uncertainty, panic_message};
use crate::machine::{Batch, SnapshotError, StateMachine};
use crate::mailbox::{ApplyMsg, Image, ImageResult, SlotDigest, WorkerEvent};
use crate::pipeline::session::{Place, Ticket, opens};
use crate::pipeline::waiters::{Waiter, Waiters, Waiting};
use crate::request::Applied;
use crate::shared::Shared;
use crate::snapshot::image::{self, Head};
use crate::wire::replay::{self, Stack};
use crate::worker::dedup::{Dedup, Disposition, SessionState, Unsupported};

/// How often waiting requests are looked through for those that gave up: how late a timeout may be.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// Every so many sweeps those whose client is gone are forgotten too.
const SWEEPS_PER_FULL: u32 = 10;

/// For so long values are applied, and queries answered, in a row while the node's own task may wait for the same thread: its
/// heartbeats are late by this and by one call of the state machine at most.
const TURN: Duration = Duration::from_micros(250);

type Answer<T> = oneshot::Sender<Result<T, ClientError>>;

/// Who is told what the state machine replied to a command, or to a group of them.
pub(crate) type Replied<T> = oneshot::Sender<Result<Applied<T>, Failed>>;

/// Why a command has no reply, with its number if that may be of use.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) error: ClientError,
    pub(crate) ticket: Option<Ticket>,
}

impl From<ClientError> for Failed {
    fn from(error: ClientError) -> Self {
        Self { error, ticket: None }
    }
}

/// Who waits for what of a state machine.
pub(crate) enum ReplyTo<M: StateMachine> {
    Command(Replied<M::Reply>),
    Group(Replied<Vec<M::Reply>>),
    /// Waits for a session to be opened or closed.
    Session(Answer<Slot>),
    Query(Box<(M::Query, Answer<M::Answer>)>),
}

impl<M: StateMachine> Waiter for ReplyTo<M> {
    fn fail(self, error: ClientError, ticket: Option<Ticket>) {
        // A client that is gone does not mind.
        match self {
            Self::Command(answer) => drop(answer.send(Err(Failed { error, ticket }))),
            Self::Group(answer) => drop(answer.send(Err(Failed { error, ticket }))),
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

/// Is shown the table of sessions after each slot.
pub(crate) type SessionObserver = Box<dyn FnMut(Slot, &SessionTable) + Send>;

/// What is done in order.
#[derive(Debug)]
enum Work {
    Value(Slot, Value),
    Image { above: Slot },
    Restore(SnapshotMeta, Image),
}

/// The task.
pub(crate) struct Applier<M: StateMachine> {
    machine: M,
    /// The last slot that the machine included when it was made.
    included: Slot,
    pub(crate) once: Dedup,
    /// Whoever looks on; nobody but a simulator does.
    pub(crate) observer: Option<SessionObserver>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    client: ClientId,
    applied: Slot,
    /// The last slot that the machine was not told of.
    skipped: Option<Slot>,
    side: ApplyInbox<ReplyTo<M>>,
    done: mpsc::UnboundedSender<WorkerEvent>,
    /// Of the batch that is being answered.
    finished: Vec<Place>,
}

/// What goes on beside the state machine's work.
struct ApplyInbox<W> {
    items: mpsc::UnboundedReceiver<ApplyMsg<W>>,
    taken: Vec<ApplyMsg<W>>,
    work: VecDeque<Work>,
    wake: bool,
    waiters: Waiters<W>,
    /// Reads that wait for their read point to be applied.
    reads: BTreeMap<Slot, VecDeque<Waiting<W>>>,
    clock: Arc<dyn Clock>,
    /// Rings when waiting requests are to be looked through.
    alarm: Box<dyn Alarm>,
    /// Since when no other task had this thread.
    turn: Time,
    swept: Time,
    sweeps: u32,
    ended: bool,
    shared: Arc<Shared>,
}

/// Restores the state machine, unless it includes as much already, and gives what is kept beside it. Rule U2.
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
        items: mpsc::UnboundedReceiver<ApplyMsg<ReplyTo<M>>>,
        done: mpsc::UnboundedSender<WorkerEvent>,
        shared: Arc<Shared>,
    ) -> Self {
        let (applied, clock) = (shared.applied(), Arc::clone(&shared.clock));
        let (now, mut alarm) = (clock.now(), clock.alarm());
        alarm.set(now.after(SWEEP_INTERVAL));
        let included = machine.applied();
        shared.set_level(kept.level);
        let (known, meters) = (Level::known(machine.level()), Arc::clone(&shared.meters));
        let once = Dedup::new(kept, known, codec.nesting_max(), meters);
        Self {
            machine,
            included,
            once,
            observer: None,
            codec,
            client,
            applied,
            skipped: None,
            side: ApplyInbox {
                items,
                taken: Vec::new(),
                work: VecDeque::new(),
                wake: false,
                waiters: Waiters::new(applied, Arc::clone(&shared.numbering)),
                reads: BTreeMap::new(),
                clock,
                alarm,
                turn: now,
                swept: now,
                sweeps: 0,
                ended: false,
                shared,
            },
            done,
            finished: Vec::new(),
        }
    }

    /// Applies until the node stops, or the state machine cannot go on. Where its calls are not said to be guarded
    /// one by one, as those of the codec and [`StateMachine::skipped`], a panic of theirs ends the node here.
    pub(crate) async fn run(self) {
        let done = self.done.clone();
        if let Err(panic) = AssertUnwindSafe(self.work()).catch_unwind().await {
            let what = format!("the state machine: {}", panic_message(panic.as_ref()));
            // The node's task may have ended for another reason.
            let _ = done.send(WorkerEvent::Failed(StopReason::Panicked(what)));
        }
    }

    async fn work(mut self) {
        while !self.side.ended {
            self.side.listen().await;
            let applied = match self.apply_all().await {
                Ok(()) => self.answer_reads().await,
                Err(reason) => Err(reason),
            };
            if let Err(reason) = applied {
                self.side.stop();
                // The node's task may have ended for another reason.
                let _ = self.done.send(WorkerEvent::Failed(reason));
                return;
            }
        }
    }

    async fn apply_all(&mut self) -> Result<(), StopReason> {
        if self.side.work.is_empty() {
            return Ok(());
        }
        while let Some(work) = self.side.work.pop_front() {
            match work {
                // It was on its way when a snapshot that includes it was restored.
                Work::Value(slot, _) if slot <= self.applied => continue,
                Work::Value(slot, value) => self.apply_value(slot, &value).await?,
                Work::Image { above } => self.give_image(above).await?,
                Work::Restore(meta, image) => self.restore(meta, image).await?,
            }
            self.side.release();
            self.side.shared.set_applied(self.applied);
            self.answer_reads().await?;
            if !self.side.work.is_empty() {
                self.side.yield_now().await;
            }
        }
        self.tell_skipped();
        let applied = self.applied;
        let shared = &self.side.shared;
        shared.events.send_modify(|state| state.applied = applied);
        if core::mem::take(&mut self.side.wake) {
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
            observer(slot, self.once.table());
        }
        self.side.waiters.settle(slot);
        if slot.number().is_multiple_of(self.side.shared.digest_slots) {
            self.mark()?;
        }
        Ok(())
    }

    /// Tells the node's task the digest of the present state, if it is that of the last applied slot.
    /// Rule H1.
    fn mark(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        if slot < self.included {
            return Ok(());
        }
        self.tell_skipped();
        let machine = AssertUnwindSafe(&self.machine);
        let digest = catch_unwind(|| machine.digest()).map_err(|panic| {
            let what = format!("in a digest: {}", panic_message(panic.as_ref()));
            StopReason::Apply { slot, what }
        })?;
        if let Some(digest) = digest {
            // The node's task may have ended.
            let _ = self.done.send(WorkerEvent::Marked(SlotDigest { slot, digest }));
        }
        Ok(())
    }

    /// Gives the node's task an image of the present state.
    async fn give_image(&mut self, above: Slot) -> Result<(), StopReason> {
        self.tell_skipped();
        let slot = self.applied;
        let given = if slot <= above {
            ImageResult::Unchanged
        } else if slot < self.included {
            // Its own state is that of a later slot.
            ImageResult::Nothing(format!("the state machine is ahead, at {}", self.included))
        } else {
            let image = self.side.drive(self.machine.snapshot()).await;
            let what = |what| StopReason::Apply { slot, what: format!("in a snapshot: {what}") };
            match image.map_err(what)? {
                Ok(image) => ImageResult::Image(
                    Head::of(slot, self.once.table(), self.once.level()),
                    Image(image),
                ),
                Err(error) => ImageResult::Nothing(error.to_string()),
            }
        };
        // The node's task may have ended.
        let _ = self.done.send(WorkerEvent::Given(given));
        Ok(())
    }

    /// Takes the place of the slots up to the snapshot's, unless they are applied.
    async fn restore(&mut self, meta: SnapshotMeta, image: Image) -> Result<(), StopReason> {
        let slot = meta.slot;
        if slot > self.applied {
            let failed = |what: String| StopReason::Restore { slot, what };
            let bounds = self.once.table().bounds();
            let restored = recall(&mut self.machine, self.included, &meta, image, bounds);
            let kept = self.side.drive(restored).await.map_err(failed)?;
            self.once.jump(kept.map_err(|error| failed(error.to_string()))?);
            self.side.shared.set_level(self.once.level());
            self.applied = slot;
            // It knows that it includes them.
            self.skipped = None;
            self.side.waiters.skip(slot);
            if let Some(observer) = &mut self.observer {
                observer(slot, self.once.table());
            }
        }
        // The node's task may have ended.
        let _ = self.done.send(WorkerEvent::Restored(meta));
        Ok(())
    }

    /// Decides which commands of the batch are for the state machine, and tells it of a level. Rule U2.
    fn decide(&mut self, slot: Slot, batch: &paxos_core::value::Batch) -> Result<(), StopReason> {
        let before = self.once.level();
        let known = Level::known(self.machine.level());
        self.once.decide(batch).map_err(|unfit| match unfit {
            Unsupported::Kind(kind) => {
                StopReason::Undecodable { slot, what: format!("command kind {kind:?}") }
            }
            Unsupported::Level(needed) => StopReason::Level { slot, needed, known },
        })?;
        let level = self.once.level();
        if level != before {
            let mut machine = AssertUnwindSafe(&mut self.machine);
            catch_unwind(move || machine.raised(level.machine)).map_err(|panic| {
                let what = format!("as the log was raised: {}", panic_message(panic.as_ref()));
                StopReason::Apply { slot, what }
            })?;
            self.side.shared.set_level(level);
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
        // How many commands each group holds.
        let mut groups = Vec::new();
        let mut stack = Stack::Normal;
        for (command, disposition) in batch.commands().iter().zip(self.once.dispositions()) {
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
            self.tell_skipped();
            let meters = &self.side.shared.meters;
            meters.commands_applied.add(count as u64);
            let clock = batch.clock();
            let batch = Batch { slot, clock, commands };
            replies = self
                .side
                .drive(stack.run(self.machine.apply(batch)))
                .await
                .map_err(|what| StopReason::Apply { slot, what })?;
        }
        if replies.len() != count {
            let what = format!("{} replies to {count} commands", replies.len());
            return Err(StopReason::Apply { slot, what });
        }
        // Whoever is answered finds it so.
        self.side.shared.set_applied(slot);
        self.answer(slot, batch, replies, groups);
        Ok(())
    }

    /// Keeps replies that may be asked for again, and answers those of this node's clients whose
    /// commands were in the batch.
    fn answer(
        &mut self,
        slot: Slot,
        batch: &paxos_core::value::Batch,
        replies: Vec<M::Reply>,
        groups: Vec<usize>,
    ) {
        let mut replies = replies.into_iter();
        let mut groups = groups.into_iter();
        for (place, command) in batch.commands().iter().enumerate() {
            let disposition = self.once.dispositions()[place];
            let (mut reply, mut group) = (None, None);
            if disposition == Disposition::Apply && command.is_group {
                let count = groups.next().unwrap_or_default();
                let replies = replies.by_ref().take(count).collect::<Vec<_>>();
                self.once.keep(command, &replies);
                group = Some(replies);
            } else if disposition == Disposition::Apply {
                reply = replies.next();
                reply.as_ref().inspect(|reply| self.once.keep(command, *reply));
            }
            if command.client != self.client {
                continue;
            }
            if let Some(number) = opens(command, self.client) {
                self.side.shared.session_opened(number);
            }
            // A client that is gone does not mind.
            let Some(waiting) = self.side.waiters.take(command.request.number()) else { continue };
            let at = (slot, waiting.place);
            match waiting.waiter {
                ReplyTo::Command(answer) => self.tell(answer, reply, (command, disposition), at),
                ReplyTo::Group(answer) => self.tell(answer, group, (command, disposition), at),
                ReplyTo::Session(answer) => drop(answer.send(Ok(slot))),
                ReplyTo::Query(_) => unreachable!("what has a number is a command"),
            }
        }
        if !self.finished.is_empty() {
            self.side.shared.numbering.finish(self.finished.drain(..));
        }
        self.side.release();
    }

    /// Tells a client what became of its command: this reply, or what is known of an earlier one.
    fn tell<T: Serialize + DeserializeOwned>(
        &mut self,
        answer: Replied<T>,
        reply: Option<T>,
        (command, disposition): (&Command, Disposition),
        (slot, place): (Slot, Option<Place>),
    ) {
        let told = match reply {
            Some(reply) => Ok(reply),
            None => self.once.recall(command, disposition, slot),
        };
        // A client that is gone does not mind.
        let _ = answer.send(match told {
            Ok(reply) => {
                self.finished.extend(place);
                Ok(Applied { slot, reply })
            }
            Err(error) => {
                let numbering = &self.side.shared.numbering;
                let ticket = place.and_then(|at| numbering.fail(at, &error));
                Err(Failed { error, ticket })
            }
        });
    }

    /// Answers the reads whose read point is applied. Rule R4.
    ///
    /// At most so many as are due now: those that come meanwhile wait until a slot was applied, or
    /// reads alone could keep the state machine busy for ever.
    async fn answer_reads(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        for _ in 0..self.side.reads_due(slot) {
            // Those that wait stay where deadlines and the end of the node find them.
            let Some(read) = self.side.next_read(slot) else { break };
            let ReplyTo::Query(query) = read.waiter else {
                unreachable!("a read waits for the answer to a query")
            };
            self.side.shared.admission.release(read.load.lane, 1);
            let (query, answer) = *query;
            if answer.is_closed() {
                continue;
            }
            let answered = self.side.drive(self.machine.query(query)).await;
            let answered = answered.map_err(|what| {
                // It saw the state and changed none. The node goes on, or whoever asks the next one would stop that too.
                tracing::error!(%slot, %what, "the state machine panicked in a query");
                ClientError::Rejected(Rejection::Answer(format!(
                    "the state machine panicked: {what}"
                )))
            });
            // A client that is gone does not mind.
            let _ = answer.send(answered);
            // Queries need not wait for anything themselves, and others want this thread.
            self.side.yield_now().await;
        }
        Ok(())
    }

    fn skip(&mut self, slot: Slot) {
        // It knows of those that it includes.
        self.skipped = Some(slot).filter(|slot| *slot > self.included);
    }

    fn tell_skipped(&mut self) {
        if let Some(slot) = self.skipped.take() {
            self.machine.skipped(slot);
        }
    }
}

impl<W: Waiter> ApplyInbox<W> {
    /// Waits for something to do, and takes it in. Cancel safe.
    async fn listen(&mut self) {
        let (mut due, waits) = (false, self.items.is_empty());
        tokio::select! {
            biased;
            count = self.items.recv_many(&mut self.taken, 256) => {
                self.ended |= count == 0;
            }
            () = poll_fn(|cx| self.alarm.poll_ring(cx)) => due = true,
        }
        let mut stopped = false;
        for item in self.taken.drain(..) {
            match item {
                ApplyMsg::Register(first, waiting) => self.waiters.register(first, waiting),
                ApplyMsg::Given(numbers, ballot) => self.waiters.given(numbers, ballot),
                ApplyMsg::Deposed(ballot) => self.waiters.depose(ballot),
                ApplyMsg::Proposed(numbers, slot) => self.waiters.proposed(numbers, slot),
                ApplyMsg::Fail(numbers, error) => self.waiters.fail(numbers, &error),
                ApplyMsg::Read(point, waiting) => {
                    self.reads.entry(point).or_default().extend(waiting)
                }
                ApplyMsg::Values { values, wake } => {
                    self.work
                        .extend(values.into_iter().map(|(slot, value)| Work::Value(slot, value)));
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
            self.swept = now;
            self.alarm.set(now.after(SWEEP_INTERVAL));
            self.sweeps += 1;
            let full = self.sweeps.is_multiple_of(SWEEPS_PER_FULL);
            self.waiters.sweep(now, full);
            self.sweep_reads(now);
        }
        self.release();
    }

    /// Runs the state machine's work to its end, and sees to everything else meanwhile.
    async fn drive<T>(&mut self, work: impl Future<Output = T>) -> Result<T, String> {
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        loop {
            tokio::select! {
                biased;
                result = &mut work => {
                    return result.map_err(|panic| panic_message(panic.as_ref()));
                }
                () = self.listen(), if !self.ended => {}
            }
        }
    }

    /// How many reads have their point applied.
    fn reads_due(&self, applied: Slot) -> usize {
        self.reads.range(..=applied).map(|(_, reads)| reads.len()).sum()
    }

    /// The next read whose point is applied, and whose time is not over.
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

    /// Reads whose time is over are told so; those whose client is gone are forgotten.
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

    /// Nothing more will be applied: tells everybody.
    fn stop(&mut self) {
        let stopped = ClientError::Unknown(Uncertainty::Stopped);
        self.waiters.fail_all(&stopped);
        for read in core::mem::take(&mut self.reads).into_values().flatten() {
            self.shared.reject(read, ClientError::Rejected(Rejection::Stopped));
        }
        self.release();
    }

    /// Lets other tasks run once this one has had its turn. One that it woke may wait for this very
    /// thread, whatever others are free: tokio keeps it there. And other threads may wait for its processor, which
    /// the system leaves to this one for milliseconds.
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
