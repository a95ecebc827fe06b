//! The apply task's inputs: messages from the driver, waiting requests and their timeouts.

use core::future::poll_fn;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use paxos_core::ids::{Slot, Time};
use paxos_core::snapshot::SnapshotMeta;
use paxos_core::value::Value;

use crate::base::clock::{Alarm, Clock};
use crate::base::priority::release_woken_task;
use crate::equal_states::skips::Next;
use crate::runtime::mailbox::copies::CopyJob;
use crate::runtime::mailbox::{ApplyMsg, ApplyReceiver, Image, Source};
use crate::runtime::pipeline::read_pass::PASS_READS_MIN;
use crate::runtime::pipeline::wait_list::WaitList;
use crate::runtime::pipeline::waiters::Limit;
use crate::runtime::shared::Shared;
use crate::types::error::{StopReason, panic_message};

/// The interval between sweeps for timed-out requests, and so the precision of timeouts.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// Every this many sweeps, requests whose caller has gone are dropped too.
const SWEEPS_PER_FULL: u32 = 10;

/// The time slice after which this task yields. If the driver shares its thread, heartbeats are
/// late by at most this plus one call of the state machine.
pub(super) const TIME_SLICE: Duration = Duration::from_micros(250);

/// The message of a panic in a call of the state machine.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Panic(String);

impl Panic {
    pub(super) fn in_slot(self, slot: Slot) -> StopReason {
        StopReason::Apply { slot, what: self.0 }
    }
}

/// Work that must happen in log order.
#[derive(Debug)]
pub(super) enum Work {
    Value(Slot, Value),
    Image {
        above: Slot,
    },
    Sync,
    Floor,
    Measure,
    Timer,
    Resume(Next),
    Record {
        is_idle: bool,
    },
    /// The sync through this slot has ended. It goes before all other work.
    Synced(Slot, std::io::Result<()>),
    Restore(SnapshotMeta, Image),
    Copy(Box<CopyJob>),
}

/// Whether the sweep timer runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Sweeping {
    Always,
    /// Until a sweep finds that nobody waits.
    WhileNeeded,
    /// Not until the next message.
    Paused,
}

/// The messages, waiters and timeouts that are handled while the state machine works.
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct ApplyInbox {
    apply_rx: ApplyReceiver,
    messages: Vec<ApplyMsg>,
    pub(super) work: VecDeque<Work>,
    /// The state machine's sync in progress.
    pub(super) sync: Option<BoxFuture<'static, Work>>,
    pub(super) wake: bool,
    /// Whether the waiting list had reads when this task last looked.
    pub(super) has_reads: bool,
    /// Whether this task may have woken another since it last gave up its thread.
    pub(super) may_have_woken: bool,
    /// The number of reads that the current pass has yet to answer.
    pass_reads: usize,
    pub(super) clock: Arc<dyn Clock>,
    /// Fires when the next sweep is due.
    alarm: Box<dyn Alarm>,
    /// Due when the alarm must be polled. Wakes `task`.
    alarm_source: Source,
    task: Arc<AtomicWaker>,
    /// The start of the current time slice.
    pub(super) slice_started_at: Time,
    swept_at: Time,
    sweeps: u32,
    /// The time of the next [`Work::Measure`]. The alarm rings for it even while sweeps are paused.
    measure_at: Option<Time>,
    pub(super) sweeping: Sweeping,
    pub(super) ended: bool,
    pub(super) shared: Arc<Shared>,
}

impl ApplyInbox {
    pub(super) fn new(apply_rx: ApplyReceiver, shared: Arc<Shared>) -> Self {
        let clock = Arc::clone(&shared.clock);
        let now = clock.now();
        let mut alarm = clock.alarm();
        alarm.set(now.after(SWEEP_INTERVAL));

        let task = Arc::default();
        Self {
            apply_rx,
            messages: Vec::new(),
            work: VecDeque::new(),
            sync: None,
            wake: false,
            has_reads: false,
            may_have_woken: false,
            pass_reads: 0,
            clock,
            alarm,
            alarm_source: Source::new(&task),
            task,
            slice_started_at: now,
            swept_at: now,
            sweeps: 0,
            measure_at: None,
            sweeping: Sweeping::Always,
            ended: false,
            shared,
        }
    }

    /// Polls the sync in progress, and returns whether it has just ended.
    fn poll_sync(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(sync) = &mut self.sync else { return false };
        let Poll::Ready(synced) = sync.poll_unpin(cx) else { return false };
        self.sync = None;
        self.work.push_front(synced);
        true
    }

    /// Lets the sync advance between the slots of a backlog.
    pub(super) async fn check_sync(&mut self) {
        poll_fn(|cx| Poll::Ready(self.poll_sync(cx))).await;
    }

    /// Collects the queued messages, or else polls the alarm. Ready with whether it rang.
    fn poll_inputs(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.poll_sync(cx) {
            return Poll::Ready(false);
        }

        if let Poll::Ready(is_open) = self.apply_rx.poll_take(cx, &mut self.messages) {
            self.ended |= !is_open;
            // Restart a paused timer with a sweep.
            return Poll::Ready(self.sweeping == Sweeping::Paused);
        }

        if self.sweeping == Sweeping::Paused && self.measure_at.is_none() {
            return Poll::Pending;
        }

        self.task.register(cx.waker());
        match self.alarm_source.take_due() {
            Some(mut cx) => self.alarm.poll_ring(&mut cx).map(|()| true),
            None => Poll::Pending,
        }
    }

    /// Waits for messages or the sweep timer, and handles them. Cancel safe.
    pub(super) async fn listen(&mut self) {
        // Messages may never stop coming, and other tasks need this thread too.
        tokio::task::coop::consume_budget().await;

        let mut has_waited = false;
        let (due, stopped) = poll_fn(|cx| {
            let polled = self.poll_messages(cx);
            has_waited |= polled.is_pending();
            polled
        })
        .await;

        if stopped {
            self.stop();
            self.ended = true;
        }

        let now = self.clock.now();
        if has_waited {
            self.slice_started_at = now;
            self.may_have_woken = false;
        }

        if due || now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.sweep(now);
        }
    }

    /// Handles the queued messages. Ready with whether the alarm rang, and whether the node stopped.
    fn poll_messages(&mut self, cx: &mut Context<'_>) -> Poll<(bool, bool)> {
        // The driver may enter later messages as soon as the list is free.
        let shared = Arc::clone(&self.shared);
        let mut list = shared.wait_list();
        let due = ready!(self.poll_inputs(cx));

        let mut stopped = false;
        for mut message in self.messages.drain(..) {
            message.enter_into(&mut list);
            match message {
                ApplyMsg::Register(..)
                | ApplyMsg::SentTo(..)
                | ApplyMsg::Deposed(_)
                | ApplyMsg::Proposed(..)
                | ApplyMsg::Fail(..) => {}
                ApplyMsg::Read(..) => self.has_reads = true,
                ApplyMsg::Values { values, wake, .. } => {
                    for (slot, value) in values {
                        self.work.push_back(Work::Value(slot, value));
                    }
                    self.wake |= wake;
                }
                ApplyMsg::Image { above } => self.work.push_back(Work::Image { above }),
                ApplyMsg::Timer => self.work.push_back(Work::Timer),
                ApplyMsg::Resume(next) => self.work.push_back(Work::Resume(next)),
                ApplyMsg::Floor => self.work.push_back(Work::Floor),
                ApplyMsg::Sync => self.work.push_back(Work::Sync),
                ApplyMsg::Restore(meta, image) => self.work.push_back(Work::Restore(meta, image)),
                ApplyMsg::Record { is_idle } => self.work.push_back(Work::Record { is_idle }),
                ApplyMsg::Copy(job) => self.work.push_back(Work::Copy(job)),
                ApplyMsg::Stop => stopped = true,
            }
        }

        self.release(&mut list);
        Poll::Ready((due, stopped))
    }

    /// Fails the requests that have timed out, and schedules the next sweep.
    fn sweep(&mut self, now: Time) {
        self.swept_at = now;
        self.sweeps = self.sweeps.wrapping_add(1);

        let is_full = self.sweeps.is_multiple_of(SWEEPS_PER_FULL);
        let (has_reads, has_commands) = self.with_list(|list| {
            if is_full {
                list.waiters.sweep(now, true);
            }
            list.sweep(now, Limit::Deadline);
            (list.has_reads(), list.waiters.first_end().is_some())
        });
        self.has_reads = has_reads;
        if self.measure_at.take_if(|at| *at <= now).is_some() {
            self.work.push_back(Work::Measure);
        }

        if self.sweeping == Sweeping::WhileNeeded && !has_reads && !has_commands {
            self.sweeping = Sweeping::Paused;
            self.apply_rx.wake_for_next();
            self.set_alarm_while_paused();
            return;
        }

        if self.sweeping == Sweeping::Paused {
            self.sweeping = Sweeping::WhileNeeded;
        }

        self.alarm.set(now.after(SWEEP_INTERVAL + self.shared.sweep_delay()));
        self.alarm_source.mark_due();
    }

    pub(super) fn measure_after(&mut self, delay: Duration) {
        self.measure_at = Some(self.clock.now().after(delay));
        self.set_alarm_while_paused();
    }

    fn set_alarm_while_paused(&mut self) {
        if let (Sweeping::Paused, Some(at)) = (self.sweeping, self.measure_at) {
            self.alarm.set(at);
            self.alarm_source.mark_due();
        }
    }

    /// Runs a call of the state machine to completion, handling messages and timeouts meanwhile.
    pub(super) fn drive<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, Panic>> {
        self.drive_from(self.clock.now(), work)
    }

    /// Like [`ApplyInbox::drive`], for a caller that has just read the clock.
    pub(super) async fn drive_from<T>(
        &mut self,
        now: Time,
        work: impl Future<Output = T>,
    ) -> Result<T, Panic> {
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        if core::mem::replace(&mut self.may_have_woken, true) {
            release_woken_task();
        }

        self.shared.set_call_started(Some(now));
        loop {
            tokio::select! {
                biased;
                result = &mut work => {
                    #[cfg(feature = "sim")]
                    crate::base::cost::pay_debt().await;
                    self.shared.set_call_started(None);
                    return result.map_err(|panic| Panic(panic_message(panic.as_ref())));
                }
                () = self.assist() => {}
            }
        }
    }

    /// Like [`ApplyInbox::listen`], but after the end it polls only the sync, for which the state
    /// machine may be waiting.
    async fn assist(&mut self) {
        if self.ended {
            poll_fn(|cx| if self.poll_sync(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
        } else {
            self.listen().await;
        }
    }

    /// Begins a pass if none runs, and many reads are due once the queued slots are applied.
    pub(super) fn begin_read_pass(&mut self, applied: Slot) {
        if self.pass_reads > 0 {
            return;
        }

        let queued =
            if let Some(Work::Value(slot, _)) = self.work.back() { *slot } else { applied };
        let count = self.shared.wait_list().reads_due(queued.max(applied));
        if count >= PASS_READS_MIN {
            self.pass_reads = count;
            self.shared.read_pass.begin(self.clock.now());
        }
    }

    /// Counts handled reads, and ends the pass with its last one.
    pub(super) fn advance_read_pass(&mut self, count: usize) {
        if (1..=count).contains(&self.pass_reads) {
            self.shared.read_pass.end();
            self.shared.wake();
        }
        self.pass_reads = self.pass_reads.saturating_sub(count);
    }

    /// Fails all pending requests.
    pub(super) fn stop(&mut self) {
        self.with_list(WaitList::stop);
    }

    pub(super) fn is_slice_over(&self, now: Time) -> bool {
        now.since(self.slice_started_at) >= TIME_SLICE
    }

    /// Yields once the time slice is used up: to tokio, which keeps a task woken from here on this
    /// thread even if others are idle, and to the operating system, whose time slices last
    /// milliseconds.
    pub(super) async fn yield_now(&mut self) {
        if self.is_slice_over(self.clock.now()) {
            tokio::task::yield_now().await;
            paxos_env::thread::yield_sparingly();
            self.slice_started_at = self.clock.now();
            self.may_have_woken = false;
        }
    }

    /// Changes the waiting list, and releases the admission of the commands that this has answered.
    pub(super) fn with_list<T>(&self, change: impl FnOnce(&mut WaitList) -> T) -> T {
        let mut list = self.shared.wait_list();
        let result = change(&mut list);
        self.release(&mut list);
        result
    }

    pub(super) fn release(&self, list: &mut WaitList) {
        if list.waiters.settle_answered(&self.shared.admission) {
            self.shared.wake();
        }
    }
}

impl Drop for ApplyInbox {
    fn drop(&mut self) {
        self.shared.wait_list().close();
    }
}
