//! What the parts of one node share: gates, gauges and cells, each written by one of them.
//!
//! Owns: [`Shared`], [`NodeStatus`], [`NodeEventState`], [`Leadership`]. Holds no protocol state.
//! Invariant: `lanes` count every request between its acceptance from a client and its answer, so
//! that the waiting list and every queue before it are bounded by one number.

use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures::task::AtomicWaker;
use paxos_core::ballot::Ballot;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::config::Config;
use paxos_core::ids::{ReplicaId, Slot};
use paxos_core::membership::{Change, Membership};
use paxos_core::value::Level;
use tokio::sync::{oneshot, watch};

use crate::clock::Clock;
use crate::error::{ClientError, MakeSnapshotError, ReconfigureError, StopReason, TransferError};
use crate::mailbox::{
    LogRequest, PageRequest, ReconfigureRequest, SnapshotRequest, TransferRequest,
};
use crate::metrics::{Meters, Metrics};
use crate::options::NodeOptions;
use crate::pipeline::admission::{Admission, ClientBucket};
use crate::pipeline::session::Numbering;
use crate::pipeline::waiters::{Waiter, Waiting};
use crate::snapshot::status::SnapshotInfo;
use crate::status::{Changed, Leadership, NodeEventState, NodeStatus, Published};

/// Whether the node goes on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Closing {
    /// It does.
    No,
    /// It finishes what was asked for.
    Graceful,
    /// It stops where it stands.
    AtOnce,
}

#[derive(Debug)]
pub(crate) struct Shared {
    /// What each client has waiting.
    pub(crate) admission: Arc<Admission>,
    /// The largest command, its envelope included.
    pub(crate) command_bytes_max: usize,
    closing: AtomicU8,
    applied: AtomicU64,
    /// The log's level, packed.
    level: AtomicU64,
    woken: AtomicBool,
    waker: AtomicWaker,
    /// What this node's release knows.
    pub(crate) known: Level,
    /// After every so many slots the state's digest is compared.
    pub(crate) digest_slots: u64,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) meters: Arc<Meters>,
    /// What of this life's session is acknowledged.
    pub(crate) numbering: Arc<Numbering>,
    /// The newest session of this life that the log opened, until it is taken; zero if none.
    opened: AtomicU64,
    /// How many clients were made.
    owners: AtomicU64,
    pub(crate) published: Mutex<Published>,
    orders: Mutex<Vec<TransferRequest>>,
    changes: Mutex<Vec<ReconfigureRequest>>,
    pages: Mutex<Vec<PageRequest>>,
    snapshot_orders: Mutex<Vec<SnapshotRequest>>,
    log_orders: Mutex<Vec<LogRequest>>,
    pub(crate) events: watch::Sender<NodeEventState>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) stopped: watch::Sender<Option<StopReason>>,
    /// Each receiver is an [`EndGuard`].
    guards: watch::Sender<()>,
}

/// Keeps [`crate::Node::stopped`] waiting. Its holder drops it a bounded time after the node stops.
pub(crate) type EndGuard = watch::Receiver<()>;

impl Shared {
    pub(crate) fn new(
        options: &NodeOptions,
        config: &Config,
        clock: Arc<dyn Clock>,
        meters: Arc<Meters>,
        published: Published,
        known: Level,
    ) -> Arc<Self> {
        let applied = published.status.applied;
        let events = NodeEventState { applied, ..NodeEventState::default() };
        Arc::new(Self {
            admission: Arc::new(Admission::new(options.requests_max)),
            command_bytes_max: config.batch_bytes_max.saturating_sub(BATCH_HEADER_LEN),
            known,
            digest_slots: options.digest_slots,
            closing: AtomicU8::new(0),
            applied: AtomicU64::new(applied.number()),
            level: AtomicU64::new(0),
            woken: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            clock,
            meters,
            numbering: Numbering::new(),
            opened: AtomicU64::new(0),
            owners: AtomicU64::new(0),
            published: Mutex::new(published),
            orders: Mutex::new(Vec::new()),
            changes: Mutex::new(Vec::new()),
            pages: Mutex::new(Vec::new()),
            snapshot_orders: Mutex::new(Vec::new()),
            log_orders: Mutex::new(Vec::new()),
            events: watch::Sender::new(events),
            leadership: watch::Sender::new(Leadership::Unknown),
            stopped: watch::Sender::new(None),
            guards: watch::Sender::new(()),
        })
    }

    /// The lane of a client that is made.
    pub(crate) fn next_bucket(&self) -> ClientBucket {
        ClientBucket::of(self.owners.fetch_add(1, Ordering::Relaxed))
    }

    /// The log opened this session of this life. Wakes the node's task, where requests wait for it.
    pub(crate) fn session_opened(&self, number: u64) {
        self.opened.fetch_max(number, Ordering::AcqRel);
        self.wake();
    }

    /// The newest session of this life that the log opened since the last call.
    pub(crate) fn take_opened(&self) -> Option<u64> {
        // Reading is free, and there is one in an hour.
        if self.opened.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(self.opened.swap(0, Ordering::AcqRel)).filter(|number| *number > 0)
    }

    /// Frees the place of a request and answers it, which was not on its way into the log.
    pub(crate) fn reject<W: Waiter>(&self, waiting: Waiting<W>, error: ClientError) {
        self.admission.release(waiting.load.lane, 1);
        waiting.fail(error, &self.numbering);
    }

    /// The same for one that was on its way, and will not be answered from there.
    pub(crate) fn reject_in_flight<W: Waiter>(&self, waiting: Waiting<W>, error: ClientError) {
        self.admission.land(waiting.load.lane, u64::from(waiting.load.bytes));
        self.reject(waiting, error);
    }

    pub(crate) fn waiting(&self) -> usize {
        self.admission.held()
    }

    pub(crate) fn applied(&self) -> Slot {
        Slot::new(self.applied.load(Ordering::Acquire))
    }

    pub(crate) fn set_applied(&self, slot: Slot) {
        self.applied.store(slot.number(), Ordering::Release);
    }

    /// What the log was raised to, as far as it is applied here.
    pub(crate) fn level(&self) -> Level {
        let packed = self.level.load(Ordering::Acquire);
        Level { library: (packed >> 32) as u16, machine: packed as u32 }
    }

    pub(crate) fn set_level(&self, level: Level) {
        let packed = u64::from(level.library) << 32 | u64::from(level.machine);
        self.level.store(packed, Ordering::Release);
    }

    pub(crate) fn closing(&self) -> Closing {
        match self.closing.load(Ordering::Acquire) {
            0 => Closing::No,
            1 => Closing::Graceful,
            _ => Closing::AtOnce,
        }
    }

    pub(crate) fn close(&self, closing: Closing) {
        self.closing.fetch_max(closing as u8, Ordering::AcqRel);
        self.wake();
    }

    /// Asks the node's task to make way for this replica, or for one that it chooses; the answer comes when it is known what came
    /// of it, or never if the task ends first.
    pub(crate) fn request_transfer(
        &self,
        to: Option<ReplicaId>,
    ) -> oneshot::Receiver<Result<Ballot, TransferError>> {
        let (answer, outcome) = oneshot::channel();
        let orders = &mut *self.orders.lock().unwrap_or_else(PoisonError::into_inner);
        orders.push(TransferRequest { to, answer });
        self.wake();
        outcome
    }

    /// What was asked for and not taken yet.
    pub(crate) fn take_transfer_requests(&self) -> Vec<TransferRequest> {
        core::mem::take(&mut *self.orders.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Asks the node's task for a change of the membership; the answer comes when it is known what came
    /// of it, or never if the task ends first.
    pub(crate) fn request_reconfigure(
        &self,
        change: Change,
    ) -> oneshot::Receiver<Result<Changed, ReconfigureError>> {
        let (answer, outcome) = oneshot::channel();
        let orders = &mut *self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        orders.push(ReconfigureRequest { change, answer });
        self.wake();
        outcome
    }

    /// What was ordered and not taken yet.
    pub(crate) fn take_changes(&self) -> Vec<ReconfigureRequest> {
        core::mem::take(&mut *self.changes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Asks the node's task for a page of the log.
    pub(crate) fn request_page(&self, order: PageRequest) {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner).push(order);
        self.wake();
    }

    /// What streams asked for and did not get yet.
    pub(crate) fn take_pages(&self) -> Vec<PageRequest> {
        core::mem::take(&mut *self.pages.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Asks the node's task for a snapshot; the answer never comes if the task ends first.
    pub(crate) fn request_snapshot(
        &self,
    ) -> oneshot::Receiver<Result<SnapshotInfo, MakeSnapshotError>> {
        let (order, made) = oneshot::channel();
        self.snapshot_orders.lock().unwrap_or_else(PoisonError::into_inner).push(order);
        self.wake();
        made
    }

    /// What was ordered and not taken yet.
    pub(crate) fn take_snapshot_requests(&self) -> Vec<SnapshotRequest> {
        core::mem::take(&mut *self.snapshot_orders.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Asks the node's task for something of the log and its snapshots.
    pub(crate) fn request_log(&self, order: LogRequest) {
        self.log_orders.lock().unwrap_or_else(PoisonError::into_inner).push(order);
        self.wake();
    }

    /// What was ordered and not taken yet.
    pub(crate) fn take_log_requests(&self) -> Vec<LogRequest> {
        core::mem::take(&mut *self.log_orders.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// What the node's task answers; none if it ends first. Cancel safe.
    pub(crate) async fn unless_stopped<T>(&self, answer: oneshot::Receiver<T>) -> Option<T> {
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            biased;
            answer = answer => answer.ok(),
            _ = stopped.wait_for(Option::is_some) => None,
        }
    }

    /// A guard for background work that has something to release after the node stops.
    pub(crate) fn delay_end(&self) -> EndGuard {
        self.guards.subscribe()
    }

    /// Waits until no [`EndGuard`] is left. Cancel safe.
    pub(crate) async fn ended(&self) {
        self.guards.closed().await;
    }

    /// Wakes the node's task.
    pub(crate) fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether the node's task was nudged; else it will be woken by the next nudge.
    pub(crate) fn poll_woken(&self, cx: &core::task::Context<'_>) -> bool {
        self.waker.register(cx.waker());
        self.woken.swap(false, Ordering::AcqRel)
    }

    /// What can be seen of the node.
    pub(crate) fn status(&self) -> NodeStatus {
        let mut status = self.published(|published| NodeStatus {
            replica: published.status.clone(),
            room: published.room,
            snapshots: published.snapshots.clone(),
            comparison: published.comparison,
            mismatches: published.mismatches.clone(),
            clock: published.clock,
            level: self.level(),
            known: self.known,
            stopped: None,
        });
        let replica = &mut status.replica;
        replica.applied = self.applied();
        replica.committed = replica.committed.max(replica.applied);
        status.stopped.clone_from(&self.stopped.borrow());
        status
    }

    /// What the node counted.
    pub(crate) fn metrics(&self) -> Metrics {
        let (core, transport) = self.published(|published| (published.core, published.transport));
        self.meters.snapshot(core, transport)
    }

    /// The membership in force.
    pub(crate) fn membership(&self) -> Membership {
        self.published(|published| published.membership.clone())
    }

    /// The memberships that are needed.
    pub(crate) fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.published(|published| published.memberships.clone())
    }

    /// What was written down last; readable even if a writer panicked.
    pub(crate) fn published<T>(&self, read: impl FnOnce(&mut Published) -> T) -> T {
        read(&mut self.published.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
