//! The apply task: passes chosen values to the state machine and replies to clients.
//!
//! It owns the state machine and the session table, and shares the waiting list with the driver.
//! This file has the loop. It routes all other work to a *part*, which alone sees its own fields:
//!
//! | Part | Job | Writes these common fields |
//! |---|---|---|
//! | the loop | applies slots | `applied`, `skipped`, `parked`, `dedup` |
//! | [`replies`] | answers commands and reads | the cached replies in `dedup` |
//! | [`images`] | snapshots, copies, syncs, damaged files, the floor | `included`; `applied`, `skipped` and `dedup` when the state jumps |
//! | [`guard`] | audits, skips, checks of a replay, repairs | `parked` when a pause ends; drops the cached replies |
//! | [`schedule`] | timers and migrations | none |
//! | [`loan`] | lends the state to readers on other tasks | none |
//! | [`memory`] | the size of the state | none |
//!
//! Only one part runs at a time. While it awaits the state machine, [`inbox`] takes in messages and
//! ends requests that have timed out, but runs no other part.
//!
//! # Invariants
//!
//! - Slots are applied in order, once per incarnation. Slots that the state machine already
//!   includes are skipped, and a snapshot is restored at its place in that order.
//! - An undecodable command or a panic of the state machine, except in a query, stops the node
//!   before anything else is applied, unless new tables get a peer's copy of a later slot. Audited
//!   tables pause before a command that panics instead.
//! - A client gets its reply only after the state machine has returned.
//! - The waiting list is unlocked during each call of the state machine, so requests time out meanwhile.

mod guard;
mod images;
mod inbox;
mod loan;
mod memory;
mod rare;
mod replies;
mod schedule;
mod typed;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures::FutureExt;
use paxos_core::ids::{ClientId, Slot};
use paxos_core::session::SessionTable;
use paxos_core::value::{Level, Value};
use tokio::sync::mpsc;

use self::guard::Guard;
use self::images::Images;
pub(crate) use self::images::{Reopen, overwrite, restore_image, sync_restored};
pub(crate) use self::inbox::SWEEP_INTERVAL;
use self::inbox::{ApplyInbox, Sweeping, Work};
use self::loan::Loan;
use self::memory::StateMemory;
use self::rare::Rare;
use self::replies::Replies;
use self::schedule::Scheduling;
use self::typed::MachineParts;
pub(crate) use self::typed::{Applier, Untyped};
use crate::equal_states::migration_step;
use crate::equal_states::visibility::Use;
use crate::runtime::mailbox::{ApplyReceiver, SlotDigest, WorkerEvent};
use crate::runtime::shared::Shared;
use crate::runtime::wire::replay::{self, Stack};
use crate::runtime::worker::dedup::{Dedup, Disposition, SessionState, Unsupported};
use crate::runtime::worker::log_codec;
use crate::types::codec::{CodecError, CommandCodec};
use crate::types::error::{StopReason, panic_message};
use crate::types::machine::any::AnyMachine;
use crate::types::machine::spans::{is_tracing, with_spans};
use crate::types::machine::{Batch, StateMachine};

/// In a backlog, the state is asked for its timer after every so many slots.
const SCHEDULE_SLOTS: u64 = 16;

/// Called with the session table after each slot.
pub(crate) type SessionObserver = Box<dyn FnMut(Slot, &SessionTable) + Send>;

/// The state machine's commands in a batch.
struct Decoded<C> {
    commands: Vec<C>,
    /// The number of commands in each group.
    groups: Vec<usize>,
    stack: Stack,
    has_other_entries: bool,
}

/// The state of the apply task.
pub(crate) struct ApplyTask<T: ?Sized> {
    /// The state machine's own applied slot at startup, or after a copy. Zero while it is incomplete.
    included: Slot,
    /// The work that waits for an incomplete or paused state. The replica's apply window limits it.
    parked: Vec<Work>,
    pub(crate) dedup: Dedup,
    /// Used only by the simulator.
    pub(crate) observer: Option<SessionObserver>,
    client: ClientId,
    applied: Slot,
    /// The last skipped slot that the state machine has not been told about.
    skipped: Option<Slot>,
    inbox: ApplyInbox,
    events_tx: mpsc::UnboundedSender<WorkerEvent>,
    replies: Replies,
    images: Images,
    guard: Guard,
    schedule: Scheduling,
    memory: StateMemory,
    loan: Loan,
    /// Last, because it may be unsized.
    pub(crate) machine: T,
}

impl<M: StateMachine> Applier<M> {
    pub(crate) fn new(
        machine: M,
        session_state: SessionState,
        codec: &Arc<dyn CommandCodec<M::Command>>,
        client: ClientId,
        apply_rx: ApplyReceiver,
        events_tx: mpsc::UnboundedSender<WorkerEvent>,
        shared: Arc<Shared>,
    ) -> Self {
        let applied = shared.applied();
        let inbox = ApplyInbox::new(apply_rx, shared);
        let included = inbox.shared.init_included(machine.applied());

        inbox.shared.set_level(session_state.level);
        if let Some(tables) = (&machine as &AnyMachine).tables() {
            inbox.shared.set_tables(tables);
            inbox.shared.init_founding(tables.founding());
            // An incomplete state counts for no slot, whatever its files hold.
            if included > Slot::ZERO {
                inbox.shared.unapplied.recall_outcomes(included, &tables.outcomes());
            }
        }
        let known = Level { machine: machine.level(), ..inbox.shared.known };
        let dedup =
            Dedup::new(session_state, known, codec.nesting_max(), Arc::clone(&inbox.shared.meters));

        Self {
            memory: StateMemory::new(&machine, &inbox.shared.meters.memory),
            loan: Loan::new(&machine, &inbox.shared),
            machine: MachineParts {
                state: machine,
                reopen: None,
                codec: log_codec::checked(codec, &inbox.shared),
                rerun_codec: Arc::clone(codec),
                held: replies::Held::default(),
            },
            included,
            parked: Vec::new(),
            dedup,
            observer: None,
            client,
            applied,
            skipped: None,
            inbox,
            events_tx,
            replies: Replies::default(),
            images: Images::default(),
            guard: Guard::default(),
            schedule: Scheduling::default(),
        }
    }

    /// Runs until the node stops or the state machine fails. Catches the panics that no individual
    /// call catches, such as those of the codec and of [`StateMachine::skipped`].
    pub(crate) async fn run(self) {
        let events_tx = self.events_tx.clone();
        #[cfg(feature = "sim")]
        let work = crate::base::cost::blocked_by_debts(Arc::clone(&self.inbox.clock), self.work());
        #[cfg(not(feature = "sim"))]
        let work = self.work();

        if let Err(panic) = AssertUnwindSafe(work).catch_unwind().await {
            let what = format!("the state machine: {}", panic_message(panic.as_ref()));
            // The driver may have stopped already.
            let _ = events_tx.send(WorkerEvent::Failed(StopReason::Panicked(what)));
        }
    }

    async fn work(mut self) {
        if self.applied > Slot::ZERO {
            let _cannot_fail = self.do_rare(Rare::Work(Work::Measure)).await;
        }
        self.report_schedule();
        self.lend_state();

        while !self.inbox.ended {
            // A sync may have ended during a query.
            if self.inbox.work.is_empty() {
                self.inbox.listen().await;
            }
            let applied = match self.apply_all().await {
                Ok(()) if self.inbox.shared.is_damaged() => Box::pin(self.replace_machine()).await,
                Ok(()) if self.inbox.has_reads => self.answer_reads().await,
                outcome => outcome,
            };
            if let Err(reason) = applied {
                self.guard.abandon_record();
                self.inbox.stop();
                // The driver may have stopped already.
                let _ = self.events_tx.send(WorkerEvent::Failed(reason));
                break;
            }

            // Last, because any wait above may have consumed the notice of the confirmation.
            if self.machine.held.is_active() {
                self.release_held();
            }
        }

        self.try_withhold_state();
        let _cannot_fail = self.do_rare(Rare::End).await;
    }

    async fn apply_all(&mut self) -> Result<(), StopReason> {
        if self.inbox.work.is_empty() {
            return Ok(());
        }

        while !self.inbox.shared.is_damaged()
            && let Some(work) = self.inbox.work.pop_front()
        {
            if !self.try_withhold_state() {
                self.do_rare(Rare::Readers).await?;
            }
            match work {
                // A snapshot restored in the meantime includes this slot.
                Work::Value(slot, _) if slot <= self.applied => continue,
                work @ (Work::Value(..) | Work::Sync) if self.inbox.shared.is_incomplete() => {
                    self.parked.push(work);
                }
                work @ Work::Value(..) if self.guard.is_paused() => self.parked.push(work),
                Work::Value(slot, value) => {
                    if self.images.has_kept() {
                        self.do_rare(Rare::Kept).await?;
                    }
                    let outcome = self.apply_value(slot, &value).await;
                    if let Err(reason) = self.unless_damaged(outcome) {
                        self.do_rare(Rare::FailedReplay(reason)).await?;
                    }
                }
                Work::Timer => self.send_timer_command(),
                work @ (Work::Resume(_)
                | Work::Image { .. }
                | Work::Record { .. }
                | Work::Measure
                | Work::Sync
                | Work::Floor
                | Work::Synced(..)
                | Work::Restore(..)
                | Work::Copy(_)) => self.do_rare(Rare::Work(work)).await?,
            }

            self.inbox.shared.set_applied(self.applied);
            // Not earlier: a session token takes its slot after the read, and must cover what that saw.
            self.lend_state();
            if self.inbox.has_reads {
                self.answer_reads().await?;
            }
            if self.are_digests_due() {
                self.do_rare(Rare::Digests).await?;
            }

            if !self.inbox.work.is_empty() {
                if self.applied.number().is_multiple_of(SCHEDULE_SLOTS) {
                    self.report_schedule();
                }
                // Under load, the backlog of an asynchronous state machine may never end.
                if self.inbox.shared.is_watched() {
                    self.inbox.shared.announce_applied(self.applied);
                }
                // A message would wait behind the backlog.
                if self.inbox.shared.catch_up_above() > self.applied {
                    self.do_rare(Rare::Readers).await?;
                    self.do_rare(Rare::CatchUp).await?;
                }
                self.inbox.check_sync().await;
                self.inbox.yield_now().await;
            }
        }

        self.lend_state();
        self.report_skipped();
        self.report_schedule();
        let shared = &self.inbox.shared;
        shared.announce_applied(self.applied);

        if core::mem::take(&mut self.inbox.wake) {
            shared.wake();
        }
        Ok(())
    }

    async fn apply_value(&mut self, slot: Slot, value: &Value) -> Result<(), StopReason> {
        assert_eq!(slot, self.applied.next(), "slots are applied in order");
        self.note_builds(slot);
        match value {
            Value::Noop | Value::Membership(_) => self.skip(slot),
            Value::Batch(batch) => {
                self.apply_batch(slot, batch).await?;
                if self.guard.is_paused() {
                    self.parked.push(Work::Value(slot, value.clone()));
                    return Ok(());
                }
                self.dedup.finish(batch);
            }
        }

        self.applied = slot;
        if let Some(observer) = &mut self.observer {
            observer(slot, self.dedup.table());
        }

        self.note_digest();
        self.settle(slot);
        if self.guard.is_recorded(slot) {
            self.do_rare(Rare::CheckReplay).await?;
        }
        if slot.number().is_multiple_of(self.inbox.shared.digest_slots) {
            self.send_digest()?;
        }

        if let Value::Batch(batch) = value
            && Guard::has_markers(batch)
        {
            self.do_rare(Rare::Markers(batch)).await?;
        }
        Ok(())
    }

    #[inline]
    fn decode(&self, batch: &paxos_core::value::Batch) -> Result<Decoded<M::Command>, CodecError> {
        let mut commands = Vec::with_capacity(batch.commands().len());
        let mut groups = Vec::new();
        let mut stack = Stack::Normal;
        let mut has_other_entries = false;
        for (command, disposition) in batch.commands().iter().zip(self.dedup.dispositions()) {
            if *disposition == Disposition::Apply {
                let before = commands.len();
                let decoded = replay::decode(&*self.machine.codec, command, &mut commands);
                stack = stack.max(decoded?);
                groups.extend(command.is_group.then_some(commands.len() - before));
            } else {
                has_other_entries = true;
            }
        }
        Ok(Decoded { commands, groups, stack, has_other_entries })
    }

    async fn apply_batch(
        &mut self,
        slot: Slot,
        batch: &paxos_core::value::Batch,
    ) -> Result<(), StopReason> {
        if self.dedup.begin(self.applied, batch).map_err(|what| StopReason::Apply { slot, what })? {
            self.decide(slot, batch)?;
        }
        if slot <= self.included {
            return Ok(());
        }

        if let Some(step) = migration_step::decode(batch) {
            return Box::pin(self.apply_step(slot, batch.clock(), step)).await;
        }

        let Decoded { commands, groups, stack, has_other_entries } = self
            .decode(batch)
            .map_err(|error| StopReason::Undecodable { slot, what: error.to_string() })?;
        let count = commands.len();
        let mut replies = Vec::new();
        let is_founding = has_other_entries && self.take_other_entries(slot, batch);
        if count == 0 && !is_founding {
            self.skip(slot);
        } else {
            self.report_skipped();
            let clock = batch.clock();
            let spans =
                if is_tracing() { self.begin_commands(batch, &groups, count) } else { None };
            let has_own = batch.commands().iter().any(|command| command.client == self.client);
            let applying = self.machine.apply(Batch { slot, clock, commands });
            let applying = match spans {
                Some(spans) => with_spans(spans, applying),
                None => applying,
            };
            let began = self.inbox.clock.now();
            self.inbox.shared.meters.apply_time.begin_batch(began);
            let applied = self.inbox.drive_from(began, stack.run(applying)).await;
            let ended = self.inbox.clock.now();
            self.inbox.shared.meters.apply_time.end_batch(count as u64, has_own, ended);
            replies = applied.map_err(|panic| panic.in_slot(slot))?;
            if self.pause_if_waiting() {
                return Ok(());
            }
            self.inbox.shared.meters.commands_applied.add(count as u64);
            self.note_state_change(slot);
        }

        // The replies may come from damaged files. Rule X6.
        if self.inbox.shared.is_damaged() {
            return Err(StopReason::Apply { slot, what: "its files are damaged".to_owned() });
        }
        if replies.len() != count {
            let what = format!("{} replies to {count} commands", replies.len());
            return Err(StopReason::Apply { slot, what });
        }

        self.note_errors(slot, batch, &replies);

        // Publish the slot first, so that a client that gets a reply sees it as applied.
        self.inbox.shared.set_applied(slot);
        self.answer(slot, batch, replies, groups);
        Ok(())
    }
}

impl Untyped {
    /// Stops the sweep timer whenever no request waits, so that an idle group has no timer.
    pub(crate) fn sweep_only_while_needed(&mut self) {
        self.inbox.sweeping = Sweeping::WhileNeeded;
    }

    /// Sends the state's digest to the driver, unless the state machine is ahead of the applied
    /// slot or its replay is in doubt. Rule H1.
    fn send_digest(&mut self) -> Result<(), StopReason> {
        let slot = self.applied;
        if slot < self.included || self.inbox.shared.visibility.refuses(Use::Snapshot) {
            return Ok(());
        }

        self.report_skipped();
        let machine = AssertUnwindSafe(&*self.machine);
        let digest = catch_unwind(|| machine.digest()).map_err(|panic| {
            let what = format!("in a digest: {}", panic_message(panic.as_ref()));
            StopReason::Apply { slot, what }
        })?;
        if let Some(digest) = digest {
            // The driver may have stopped already.
            let _ = self.events_tx.send(WorkerEvent::Digest(SlotDigest { slot, digest }));
        }
        Ok(())
    }

    /// Deduplicates a batch's commands, and reports a raised level to the state machine. Rule U2.
    fn decide(&mut self, slot: Slot, batch: &paxos_core::value::Batch) -> Result<(), StopReason> {
        let before = self.dedup.level();
        let known = Level { machine: self.machine.level(), ..self.inbox.shared.known };
        self.dedup.decide(batch).map_err(|unsupported| match unsupported {
            Unsupported::Kind(kind) => {
                StopReason::Undecodable { slot, what: format!("command kind {kind:?}") }
            }
            Unsupported::CatalogEntry(what) => StopReason::Undecodable { slot, what },
            Unsupported::Level(needed) => StopReason::Level { slot, needed, known },
        })?;
        self.inbox.shared.unapplied.record(slot, self.dedup.unapplied());

        let level = self.dedup.level();
        if level != before {
            let mut machine = AssertUnwindSafe(&mut *self.machine);
            catch_unwind(move || machine.raised(level.machine)).map_err(|panic| {
                let what = format!("as the log was raised: {}", panic_message(panic.as_ref()));
                StopReason::Apply { slot, what }
            })?;

            // Neither a replay nor a new cluster's first level is an event.
            let shared = &self.inbox.shared;
            if slot > shared.committed_at_start && !shared.level_hold.is_set() {
                tracing::info!(slot = slot.number(), %level, "the log was raised");
            }
            shared.set_level(level);
            shared.unapplied.record_level(slot, level.machine);
        }
        Ok(())
    }

    fn skip(&mut self, slot: Slot) {
        // Slots that the state machine already includes need no notice.
        self.skipped = Some(slot).filter(|slot| *slot > self.included);
    }

    fn report_skipped(&mut self) {
        if let Some(slot) = self.skipped.take()
            && !self.inbox.shared.is_damaged()
        {
            self.machine.skipped(slot);
        }
    }
}

#[cfg(test)]
mod tests;
