//! State shared by a node's driver, apply task and handles. It holds no protocol state.
//!
//! `admission` counts every request from its acceptance to its reply, so one limit bounds the
//! waiting list and all queues before it.

use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ballot::Ballot;
use paxos_core::codec::BATCH_HEADER_LEN;
use paxos_core::config::Config;
use paxos_core::ids::{Epoch, Incarnation, ReplicaId, Slot, Time};
use paxos_core::membership::{Change, Membership};
use paxos_core::value::Level;
use tokio::sync::{Notify, oneshot, watch};

use crate::base::clock::Clock;
use crate::base::home::HomeRuntime;
use crate::base::problem::{Problem, Problems};
use crate::equal_states::agreed::Agreed;
use crate::equal_states::audit::{SharedAudit, Standing};
use crate::equal_states::migration_step::Build;
use crate::equal_states::skips::SharedSkips;
use crate::runtime::compat::Checker;
use crate::runtime::mailbox::{Control, ReconfigureRequest, Source, TransferRequest};
use crate::runtime::pipeline::admission::{Admission, ClientBucket};
use crate::runtime::pipeline::hold::Hold;
use crate::runtime::pipeline::read_pass::ReadPass;
use crate::runtime::pipeline::run::Callers;
use crate::runtime::pipeline::session::Numbering;
use crate::runtime::pipeline::timeline::Timeline;
use crate::runtime::pipeline::unapplied::Unapplied;
use crate::runtime::pipeline::wait_list::WaitList;
use crate::runtime::pipeline::waiters::{Limit, Waiting};
use crate::runtime::snapshot::shrinking::StateSize;
use crate::runtime::status::{Changed, Leadership, NodeEventState, NodeStatus, Published};
use crate::types::capacity::Shortage;
use crate::types::error::{ClientError, ReconfigureError, Rejection, StopReason, TransferError};
use crate::types::machine::StateMachine;
use crate::types::machine::founding::Founding;
use crate::types::machine::migrations::Migrations;
#[cfg(feature = "ctl")]
use crate::types::metrics::sources::Sources;
use crate::types::metrics::{Meters, Metrics};
use crate::types::options::NodeOptions;

const STATE_INCOMPLETE: &str = "state_incomplete";
/// The problem of a replica whose peer may not discard its state for a copy. Rule N15.
pub(crate) const COPY_NEEDS_QUORUM: &str = "copy_needs_quorum";
pub(crate) const LINKS_KEPT: usize = 32;
/// The longest time between two of the driver's checks of the deadlines, while a request waits.
pub(crate) const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The node's shutdown mode.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Closing {
    /// Running.
    No,
    /// Finishing pending requests.
    Graceful,
    /// Stopping immediately.
    AtOnce,
}

/// A hosted replica's part in a move of its group.
#[cfg(feature = "service")]
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Transition {
    None,
    /// It is catching up, and does not vote yet.
    Joining,
    /// It will be removed.
    Leaving,
}

/// What the apply task writes for each query. It has cache lines of its own, because every request
/// reads the fields around it.
#[derive(Debug)]
#[repr(align(128))]
struct Calls {
    wait_list: Mutex<WaitList>,
    /// The start of the state machine's running call in nanoseconds, or `u64::MAX`.
    started: AtomicU64,
}

/// The waiting requests, and what decides when they time out.
#[derive(Debug)]
struct Timeouts {
    calls: Calls,
    /// When the driver last checked the deadlines, in nanoseconds, and whether the disk had stalled.
    checked_at: AtomicU64,
    is_disk_stalled: AtomicBool,
    /// The nanoseconds that a loaded host adds between two sweeps for timed-out requests.
    sweep_delay: AtomicU64,
    /// The request timeout in effect, in nanoseconds.
    request_timeout: AtomicU64,
}

impl Timeouts {
    fn new(wait_list: WaitList, request_timeout: Duration) -> Self {
        Self {
            calls: Calls { wait_list: Mutex::new(wait_list), started: AtomicU64::new(u64::MAX) },
            checked_at: AtomicU64::new(0),
            is_disk_stalled: AtomicBool::new(false),
            sweep_delay: AtomicU64::new(0),
            request_timeout: AtomicU64::new(nanos(request_timeout)),
        }
    }
}

/// Why the state machine needs a copy from a peer.
#[derive(Debug, Default)]
struct StateFaults {
    is_incomplete: AtomicBool,
    is_damaged: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Shared {
    /// Each client's pending requests.
    pub(crate) admission: Arc<Admission>,
    timeouts: Timeouts,
    pub(crate) read_pass: ReadPass,
    pub(crate) state_size: StateSize,
    /// The largest command, including its header.
    pub(crate) command_bytes_max: usize,
    closing: AtomicU8,
    #[cfg(feature = "service")]
    transition: AtomicU8,
    applied: AtomicU64,
    /// The slots up to this one are a replay.
    pub(crate) committed_at_start: Slot,
    /// The log's clock at the start, in milliseconds.
    pub(crate) clock_at_start: AtomicU64,
    /// The state machine's own applied slot at startup.
    pub(crate) included: OnceLock<Slot>,
    /// The log's level, packed.
    level: AtomicU64,
    /// The driver's waker, which all of its sources share.
    pub(crate) driver: Arc<AtomicWaker>,
    /// Due when a handle or the apply task has changed something here that the driver must see.
    pub(crate) changed: Source,
    /// The highest level that this release supports.
    pub(crate) known: Level,
    /// The interval between state digests, in slots.
    pub(crate) digest_slots: u64,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) home: HomeRuntime,
    pub(crate) meters: Arc<Meters>,
    /// The acknowledged request numbers of this incarnation's session.
    pub(crate) numbering: Arc<Numbering>,
    /// The commands in the log that the state machine did not get.
    pub(crate) unapplied: Unapplied,
    /// The newest own session that the log opened and the driver has not yet seen, or zero.
    opened: AtomicU64,
    /// Set before the node starts, if its codec can inspect commands.
    pub(crate) checker: OnceLock<Arc<Checker>>,
    /// The number of commands applied without a value that other replicas may have used.
    pub(crate) fields_ignored: AtomicU64,
    /// Holds the commands of a new cluster until it has its first level.
    pub(crate) level_hold: Hold,
    /// Present if the state machine records that level.
    pub(crate) founding: OnceLock<Founding>,
    /// Whether a client has ever given this node a command for the state machine.
    pub(crate) has_taken_commands: AtomicBool,
    /// In group 0, the first [`LINKS_KEPT`] incarnations of peers that have ever had a link.
    pub(crate) links_so_far: Mutex<BTreeSet<u64>>,
    /// Whether the state machine is a host's catalog, whose library level rises with its own.
    pub(crate) is_catalog: AtomicBool,
    /// Present if the node takes part in audits.
    pub(crate) audit: OnceLock<Arc<SharedAudit>>,
    /// Present if it does so with tables.
    pub(crate) skips: OnceLock<Arc<SharedSkips>>,
    pub(crate) agreed: Agreed,
    /// Present if the state machine lists migrations.
    migrations: Mutex<Option<Arc<dyn Migrations>>>,
    /// The name of the application, for backups.
    pub(crate) application: OnceLock<String>,
    /// Whether the apply task is waiting for the snapshot that repairs its state.
    pub(crate) is_repairing: AtomicBool,
    /// The apply task waits for a snapshot above this slot, unless it has reached it. Rule N18.
    catch_up_above: AtomicU64,
    /// The last deadline, in nanoseconds, of a command that may wait for longer than the request timeout.
    pub(crate) patient_until: AtomicU64,
    /// Each open command stream holds a clone.
    pub(crate) stream_token: Arc<()>,
    /// The executable of a state machine in memory that is not audited.
    pub(crate) build: OnceLock<Build>,
    faults: StateFaults,
    /// Whether parts of the state machine's files await their repair.
    pub(crate) has_damaged_parts: AtomicBool,
    /// Whether no peer had one of those parts when it was last asked for.
    #[cfg(feature = "service")]
    pub(crate) lacks_source: AtomicBool,
    /// Whether the state machine keeps its files in a directory that the library manages.
    pub(crate) has_state_dir: AtomicBool,
    /// Whether all requests are refused, because a second cluster claims to be this one.
    pub(crate) is_suspended: AtomicBool,
    /// The number of clients created.
    owners: AtomicU64,
    pub(crate) published: Mutex<Published>,
    pub(crate) problems: Problems,
    #[cfg(feature = "ctl")]
    pub(crate) metric_sources: Sources,
    controls: Mutex<Vec<Control>>,
    pub(crate) events: watch::Sender<NodeEventState>,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// Notifies one task when the leader or the published memberships have changed.
    pub(crate) roles_changed: Notify,
    /// Notified when the host of a main group is drained.
    pub(crate) drained: Notify,
    pub(crate) stopped: watch::Sender<Option<StopReason>>,
    /// The failure that the state machine reported, which becomes the reason of the stop.
    pub(crate) failure: OnceLock<StopReason>,
    /// Each receiver is an [`EndGuard`].
    guards: watch::Sender<()>,
}

/// Keeps [`crate::Node::stopped`] waiting. Its holder drops it a bounded time after the node stops.
pub(crate) type EndGuard = watch::Receiver<()>;

/// Saturates at about 584 years.
fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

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
        let driver = Arc::default();
        let admission = Arc::new(Admission::new(options.requests_max));
        let numbering = Numbering::new();
        let wait_list = WaitList::new(applied, Arc::clone(&numbering), Arc::clone(&admission));
        Arc::new(Self {
            admission,
            timeouts: Timeouts::new(wait_list, options.request_timeout),
            read_pass: ReadPass::default(),
            command_bytes_max: config.batch_bytes_max.saturating_sub(BATCH_HEADER_LEN),
            known,
            digest_slots: options.digest_slots,
            closing: AtomicU8::new(0),
            #[cfg(feature = "service")]
            transition: AtomicU8::new(0),
            applied: AtomicU64::new(applied.number()),
            committed_at_start: published.status.committed,
            clock_at_start: AtomicU64::new(0),
            included: OnceLock::new(),
            state_size: StateSize::default(),
            level: AtomicU64::new(0),
            changed: Source::new(&driver),
            driver,
            clock,
            home: HomeRuntime::current(),
            meters,
            numbering,
            unapplied: Unapplied::new(applied),
            opened: AtomicU64::new(0),
            checker: OnceLock::new(),
            fields_ignored: AtomicU64::new(0),
            level_hold: Hold::default(),
            founding: OnceLock::new(),
            has_taken_commands: AtomicBool::new(false),
            links_so_far: Mutex::default(),
            is_catalog: AtomicBool::new(false),
            audit: OnceLock::new(),
            agreed: Agreed::default(),
            skips: OnceLock::new(),
            migrations: Mutex::new(None),
            application: OnceLock::new(),
            is_repairing: AtomicBool::new(false),
            catch_up_above: AtomicU64::new(0),
            patient_until: AtomicU64::new(0),
            stream_token: Arc::default(),
            build: OnceLock::new(),
            faults: StateFaults::default(),
            has_damaged_parts: AtomicBool::new(false),
            #[cfg(feature = "service")]
            lacks_source: AtomicBool::new(false),
            has_state_dir: AtomicBool::new(false),
            is_suspended: AtomicBool::new(false),
            owners: AtomicU64::new(0),
            published: Mutex::new(published),
            problems: Problems::default(),
            #[cfg(feature = "ctl")]
            metric_sources: Sources::default(),
            controls: Mutex::new(Vec::new()),
            events: watch::Sender::new(NodeEventState { applied, ..NodeEventState::default() }),
            leadership: watch::Sender::new(Leadership::Unknown),
            roles_changed: Notify::new(),
            drained: Notify::new(),
            stopped: watch::Sender::new(None),
            failure: OnceLock::new(),
            guards: watch::Sender::new(()),
        })
    }

    /// Assigns a bucket to a new client.
    pub(crate) fn next_bucket(&self) -> ClientBucket {
        ClientBucket::of(self.owners.fetch_add(1, Ordering::Relaxed))
    }

    /// Reports that the log opened an own session, and wakes the driver.
    pub(crate) fn session_opened(&self, number: u64) {
        self.opened.fetch_max(number, Ordering::AcqRel);
        self.wake();
    }

    /// Returns the newest own session opened since the last call.
    pub(crate) fn take_opened(&self) -> Option<u64> {
        // A load is cheaper than a swap, and sessions open rarely.
        if self.opened.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(self.opened.swap(0, Ordering::AcqRel)).filter(|number| *number > 0)
    }

    pub(crate) fn wait_list(&self) -> MutexGuard<'_, WaitList> {
        self.timeouts.calls.wait_list.lock()
    }

    pub(crate) fn try_wait_list(&self) -> Option<MutexGuard<'_, WaitList>> {
        self.timeouts.calls.wait_list.try_lock()
    }

    pub(crate) fn set_checked(&self, now: Time, is_disk_stalled: bool) {
        self.timeouts.checked_at.store(now.nanos(), Ordering::Relaxed);
        self.timeouts.is_disk_stalled.store(is_disk_stalled, Ordering::Relaxed);
    }

    /// Returns whether the driver runs, and so will end each request by its limit.
    pub(crate) fn keeps_deadlines(&self) -> bool {
        let checked_at = Time::from_nanos(self.timeouts.checked_at.load(Ordering::Relaxed));
        self.waiting() == 0
            || self.clock.now().since(checked_at) < (CHECK_INTERVAL_MAX + self.sweep_delay()) * 2
    }

    /// Returns the limit of a query that has begun. It may be waiting for a disk that has stalled.
    pub(crate) fn limit_of_running(&self) -> Limit {
        if self.timeouts.is_disk_stalled.load(Ordering::Relaxed) {
            Limit::Patience
        } else {
            Limit::Deadline
        }
    }

    /// Fails a request that is not in flight, and releases its admission.
    pub(crate) fn reject(&self, waiting: Waiting, error: ClientError) {
        self.admission.release(waiting.load.bucket, 1);
        waiting.fail(error, &self.numbering);
    }

    /// Fails a request that is in flight, and releases its bytes and its admission.
    pub(crate) fn reject_in_flight(&self, callers: Callers, error: &ClientError) {
        for Waiting { load, .. } in callers.iter() {
            self.admission.complete_bytes(load.bucket, u64::from(load.bytes));
            self.admission.release(load.bucket, 1);
        }
        callers.fail(error, &self.numbering);
    }

    pub(crate) fn is_disk_low(&self) -> bool {
        self.meters.is_disk_low.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        if self.is_disk_low() {
            return Some(Shortage::Disk);
        }
        self.meters.memory.is_low().then_some(Shortage::Memory)
    }

    /// Checks that the log's level allows a command, and that there is room for its data.
    pub(crate) fn admit<M: StateMachine>(&self, command: &M::Command) -> Result<(), Rejection> {
        let needed = M::level_of(command);
        let raised = self.level().machine;
        if needed > raised {
            return Err(Rejection::Level { needed, raised });
        }

        if M::adds_data(command) && self.shortage().is_some() {
            return Err(Rejection::StorageFull);
        }
        Ok(())
    }

    /// Returns whether the state has lost an audit and is not repaired yet.
    pub(crate) fn is_diverged(&self) -> bool {
        self.audit.get().is_some_and(|audit| audit.is_diverged())
    }

    /// Returns whether no peer may get the state. Rule H12.
    pub(crate) fn withholds_copies(&self) -> bool {
        self.audit.get().is_some_and(|audit| {
            audit.is_diverged() && !audit.standing(Standing::is_suspended_choice)
        })
    }

    #[inline]
    pub(crate) fn catch_up_above(&self) -> Slot {
        Slot::new(self.catch_up_above.load(Ordering::Relaxed))
    }

    /// Returns whether a consumer or a caller would lose what a snapshot skips.
    pub(crate) fn needs_every_slot(&self) -> bool {
        // The deadline stays after its command has been answered, so it counts only while callers wait.
        let is_patient = self.clock.now().nanos() < self.patient_until.load(Ordering::Relaxed);
        Arc::strong_count(&self.stream_token) > 1 || is_patient && self.waiting() > 0
    }

    pub(crate) fn set_catch_up_above(&self, slot: Slot) {
        self.catch_up_above.store(slot.number(), Ordering::Relaxed);
    }

    /// Returns whether the state has yet to be compared before it serves. Rule H18.
    pub(crate) fn is_unverified(&self) -> bool {
        self.audit.get().is_some_and(|audit| audit.is_unverified())
    }

    /// Returns the slot from which no reply may leave, until a majority has had the same panic. Rule H22.
    #[inline]
    pub(crate) fn unconfirmed_panic(&self) -> Option<Slot> {
        self.audit.get()?.unconfirmed_panic()
    }

    /// Returns whether a membership lacks a member that alone may have applied a command.
    pub(crate) fn drops_needed_member(&self, next: &Membership) -> bool {
        self.skips.get().is_some_and(|skips| skips.needed().iter().any(|id| !next.contains(*id)))
    }

    pub(crate) fn migrations(&self) -> Option<Arc<dyn Migrations>> {
        self.migrations.lock().clone()
    }

    pub(crate) fn note_link(&self, incarnation: Incarnation) {
        let mut links = self.links_so_far.lock();
        if links.len() < LINKS_KEPT {
            links.insert(incarnation.bits());
        }
    }

    pub(crate) fn set_migrations(&self, migrations: Option<Arc<dyn Migrations>>) {
        *self.migrations.lock() = migrations;
    }

    /// Returns whether the state was given up for a peer's copy, which is not complete yet.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_damaged() || self.faults.is_incomplete.load(Ordering::Acquire)
    }

    /// Returns whether the state machine's files are damaged, and have yet to be deleted.
    #[inline]
    pub(crate) fn is_damaged(&self) -> bool {
        self.faults.is_damaged.load(Ordering::Acquire)
    }

    pub(crate) fn set_damaged(&self, is_damaged: bool) {
        self.faults.is_damaged.store(is_damaged, Ordering::Release);
    }

    /// Returns whether the state is complete, and no part of it is known to be damaged.
    pub(crate) fn is_intact(&self) -> bool {
        !self.is_diverged()
            && !self.is_incomplete()
            && !self.has_damaged_parts.load(Ordering::Relaxed)
    }

    pub(crate) fn set_incomplete(&self, is_incomplete: bool) {
        self.faults.is_incomplete.store(is_incomplete, Ordering::Release);
        self.wake();
        if !is_incomplete {
            return self.problems.clear(STATE_INCOMPLETE);
        }

        self.problems.report(Problem::unready(
            STATE_INCOMPLETE,
            "this replica serves nothing until it has a whole copy of a peer's state",
            "wait, and keep the other replicas running; if none is intact, restore a backup, or \
             one group of it with `paxosctl recover-groups`",
        ));
    }

    /// Returns why no snapshot or digest may come from the replayed state.
    pub(crate) fn replay_objection(&self) -> Option<&'static str> {
        self.audit.get()?.standing(Standing::replay_objection)
    }

    /// Returns whether the state is incomplete or stuck at a panic, or has diverged and no repair is
    /// under way that is worth waiting for.
    pub(crate) fn refuses_requests(&self) -> bool {
        if self.is_incomplete() || self.skips.get().is_some_and(|skips| skips.is_overdue()) {
            return true;
        }

        // The state may have been repaired between the first two loads.
        self.is_diverged() && !self.is_repairing.load(Ordering::Acquire) && self.is_diverged()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.admission.held()
    }

    pub(crate) fn applied(&self) -> Slot {
        Slot::new(self.applied.load(Ordering::Acquire))
    }

    /// Returns the last slot that a read can have seen. A state on disk is ahead during a replay.
    #[cfg(feature = "service")]
    pub(crate) fn state_slot(&self) -> Slot {
        self.applied().max(self.included.get().copied().unwrap_or_default())
    }

    pub(crate) fn set_applied(&self, slot: Slot) {
        self.applied.store(slot.number(), Ordering::Release);
    }

    /// Records the start of a call of the state machine, or with `None` its end.
    pub(crate) fn set_call_started(&self, at: Option<Time>) {
        let nanos = at.map_or(u64::MAX, Time::nanos);
        self.timeouts.calls.started.store(nanos, Ordering::Relaxed);
    }

    pub(crate) fn set_sweep_delay(&self, delay: Duration) {
        self.timeouts.sweep_delay.store(delay.as_nanos() as u64, Ordering::Relaxed);
    }

    pub(crate) fn sweep_delay(&self) -> Duration {
        Duration::from_nanos(self.timeouts.sweep_delay.load(Ordering::Relaxed))
    }

    pub(crate) fn set_request_timeout(&self, timeout: Duration) {
        self.timeouts.request_timeout.store(nanos(timeout), Ordering::Relaxed);
    }

    /// Returns the timeout of a request that has none of its own. Rule E15 stretches it.
    #[inline]
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_nanos(self.timeouts.request_timeout.load(Ordering::Relaxed))
    }

    pub(crate) fn call_started(&self) -> Option<Time> {
        let nanos = self.timeouts.calls.started.load(Ordering::Relaxed);
        (nanos != u64::MAX).then(|| Time::from_nanos(nanos))
    }

    /// Returns the log's level as of the last applied slot.
    pub(crate) fn level(&self) -> Level {
        let packed = self.level.load(Ordering::Acquire);
        Level { library: (packed >> 32) as u16, machine: packed as u32 }
    }

    /// Returns the highest level to which this release raises the log. Beside an application, the
    /// library's level rises only when a feature needs it, because that ends rollback too.
    pub(crate) fn raisable_level(&self) -> Level {
        if self.is_catalog.load(Ordering::Relaxed) {
            return self.known;
        }
        Level { library: self.level().library, ..self.known }
    }

    /// Returns the highest raisable level that all members support, once all have announced theirs.
    #[cfg(feature = "service")]
    pub(crate) fn common_level(&self) -> Option<Level> {
        let peers = self.published(|published| published.levels.clone());
        peers.into_iter().try_fold(self.raisable_level(), |lowest, (_, known)| {
            let Level { library, machine } = known?;
            Some(Level {
                library: lowest.library.min(library),
                machine: lowest.machine.min(machine),
            })
        })
    }

    pub(crate) fn set_level(&self, level: Level) {
        let packed = u64::from(level.library) << 32 | u64::from(level.machine);
        self.level.store(packed, Ordering::Release);
    }

    #[cfg(feature = "service")]
    pub(crate) fn transition(&self) -> Transition {
        match self.transition.load(Ordering::Relaxed) {
            0 => Transition::None,
            1 => Transition::Joining,
            _ => Transition::Leaving,
        }
    }

    #[cfg(feature = "service")]
    pub(crate) fn set_transition(&self, transition: Transition) {
        self.transition.store(transition as u8, Ordering::Relaxed);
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

    /// Stops the node at once, with this reason.
    #[cfg(feature = "service")]
    pub(crate) fn fail(&self, reason: StopReason) {
        self.failure.get_or_init(|| reason);
        self.close(Closing::AtOnce);
    }

    /// Queues a request for the driver.
    pub(crate) fn request(&self, control: Control) {
        self.controls.lock().push(control);
        self.wake();
    }

    /// Moves the queued requests to `into`.
    pub(crate) fn take_controls(&self, into: &mut Vec<Control>) {
        into.append(&mut self.controls.lock());
    }

    pub(crate) fn request_transfer(
        &self,
        to: Option<ReplicaId>,
    ) -> oneshot::Receiver<Result<Ballot, TransferError>> {
        let (answer, outcome) = oneshot::channel();
        self.request(Control::Transfer(TransferRequest { to, answer }));
        outcome
    }

    pub(crate) fn request_reconfigure(
        &self,
        change: Change,
        based_on: Option<Epoch>,
    ) -> oneshot::Receiver<Result<Changed, ReconfigureError>> {
        let (answer, outcome) = oneshot::channel();
        let request = ReconfigureRequest { change, based_on, answer };
        self.request(Control::Reconfigure(Box::new(request)));
        outcome
    }

    /// Waits for the driver's reply, or returns `None` if the node stops first. Cancel safe.
    pub(crate) async fn unless_stopped<T>(&self, answer: oneshot::Receiver<T>) -> Option<T> {
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            biased;
            answer = answer => answer.ok(),
            _ = stopped.wait_for(Option::is_some) => None,
        }
    }

    /// Returns a guard for background work that has something to release after the node stops.
    pub(crate) fn delay_end(&self) -> EndGuard {
        self.guards.subscribe()
    }

    /// Waits until no [`EndGuard`] is left. Cancel safe.
    pub(crate) async fn ended(&self) {
        self.guards.closed().await;
    }

    /// Wakes the driver.
    pub(crate) fn wake(&self) {
        self.changed.wake();
    }

    /// Publishes the applied slot to watchers. Notifying is costly, so it needs a watcher.
    pub(crate) fn announce_applied(&self, applied: Slot) {
        // A receiver that is counted too late reads the state after this change.
        self.events.send_if_modified(|state| {
            state.applied = applied;
            self.events.receiver_count() > 0
        });
    }

    pub(crate) fn status(&self) -> NodeStatus {
        let mut status = self.published(|published| NodeStatus {
            replica: published.status.clone(),
            room: published.disk_space,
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

    /// Returns the time at which the status was last known to be current.
    #[cfg(feature = "ctl")]
    pub(crate) fn published_at(&self) -> Time {
        self.published(|status| if status.is_quiescent { self.clock.now() } else { status.at })
    }

    pub(crate) fn metrics(&self) -> Metrics {
        let (core, transport) = self.published(|published| (published.core, published.transport));
        self.meters.snapshot(core, transport)
    }

    pub(crate) fn membership(&self) -> Membership {
        self.published(|published| published.membership.clone())
    }

    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        self.published(|published| published.membership.voter_index(id).is_some())
    }

    /// Returns the host of a member, or `replica` itself if it is none.
    #[cfg(feature = "service")]
    pub(crate) fn host_of(&self, replica: ReplicaId) -> ReplicaId {
        use crate::types::cluster::replica_ids::{RETURNED_ID_MIN, host_of};

        if replica < RETURNED_ID_MIN {
            return replica;
        }
        self.published(|published| {
            let mut members = published.memberships.iter().flat_map(|(_, known)| known.members());
            members.find(|member| member.id == replica).map_or(replica, host_of)
        })
    }

    /// Notes in a request's timeline that this node serves it.
    #[cold]
    pub(crate) fn identify_in(&self, timeline: &Timeline) {
        let (group, node) = self.published(|published| (published.group, published.status.replica));
        #[cfg(feature = "service")]
        let node = self.host_of(node);
        timeline.set_node(node);
        timeline.set_group(group);
    }

    /// Returns the host of the leader, if one is known.
    #[cfg(feature = "service")]
    pub(crate) fn leader_host(&self) -> Option<ReplicaId> {
        let ballot = self.events.borrow().leader?;
        Some(self.host_of(ballot.leader()))
    }

    pub(crate) fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.published(|published| published.memberships.clone())
    }

    /// Locks the published state, even if a writer panicked.
    pub(crate) fn published<T>(&self, read: impl FnOnce(&mut Published) -> T) -> T {
        read(&mut self.published.lock())
    }
}
