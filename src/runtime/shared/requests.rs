//! The requests that wait, and what decides when they time out.
//!
//! The driver and the apply task take turns at the waiting list under its lock. Nobody holds that
//! during a call of the state machine.

use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::Time;

use super::Shared;
use crate::runtime::pipeline::admission::ClientBucket;
use crate::runtime::pipeline::run::Callers;
use crate::runtime::pipeline::wait_list::WaitList;
use crate::runtime::pipeline::waiters::{Limit, Waiting};
use crate::types::capacity::Shortage;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;

/// The longest time between two of the driver's checks of the deadlines, while a request waits.
pub(crate) const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// What the apply task writes for each query. It has cache lines of its own, because every request
/// reads the fields around it.
#[derive(Debug)]
#[repr(align(128))]
struct Calls {
    wait_list: Mutex<WaitList>,
    /// The start of the state machine's running call in nanoseconds, or `u64::MAX`.
    started: AtomicU64,
}

/// Each field's comment begins with its writer. Times are in nanoseconds.
#[derive(Debug)]
pub(super) struct Requests {
    calls: Calls,
    /// The driver: when it last checked the deadlines, and whether the disk had stalled.
    checked_at: AtomicU64,
    is_disk_stalled: AtomicBool,
    /// The driver: what a loaded host adds between two sweeps for timed-out requests.
    sweep_delay: AtomicU64,
    /// The driver: the request timeout in effect.
    request_timeout: AtomicU64,
    /// The driver: the last deadline of a command that may wait for longer than that.
    patient_until: AtomicU64,
    /// The driver, and the service for a group that it retires: whether a client has ever given this
    /// node a command for the state machine.
    has_taken_commands: AtomicBool,
    /// Set by the apply task, and taken by the driver: the newest own session that the log has opened, or zero.
    opened: AtomicU64,
    /// The handles: the number of clients created.
    owners: AtomicU64,
    /// The handles: each open command stream holds a clone.
    stream_token: Arc<()>,
}

impl Requests {
    pub(super) fn new(wait_list: WaitList, request_timeout: Duration) -> Self {
        Self {
            calls: Calls { wait_list: Mutex::new(wait_list), started: AtomicU64::new(u64::MAX) },
            checked_at: AtomicU64::new(0),
            is_disk_stalled: AtomicBool::new(false),
            sweep_delay: AtomicU64::new(0),
            request_timeout: AtomicU64::new(nanos(request_timeout)),
            patient_until: AtomicU64::new(0),
            has_taken_commands: AtomicBool::new(false),
            opened: AtomicU64::new(0),
            owners: AtomicU64::new(0),
            stream_token: Arc::default(),
        }
    }
}

/// Saturates at about 584 years.
fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Shared {
    /// Assigns a bucket to a new client.
    pub(crate) fn next_bucket(&self) -> ClientBucket {
        ClientBucket::of(self.requests.owners.fetch_add(1, Ordering::Relaxed))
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

    pub(crate) fn waiting(&self) -> usize {
        self.admission.held()
    }

    /// Reports that the log opened an own session, and wakes the driver.
    pub(in crate::runtime) fn session_opened(&self, number: u64) {
        self.requests.opened.fetch_max(number, Ordering::AcqRel);
        self.wake();
    }

    /// Returns the newest own session opened since the last call.
    pub(in crate::runtime) fn take_opened(&self) -> Option<u64> {
        // A load is cheaper than a swap, and sessions open rarely.
        if self.requests.opened.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(self.requests.opened.swap(0, Ordering::AcqRel)).filter(|number| *number > 0)
    }

    pub(crate) fn wait_list(&self) -> MutexGuard<'_, WaitList> {
        self.requests.calls.wait_list.lock()
    }

    pub(crate) fn try_wait_list(&self) -> Option<MutexGuard<'_, WaitList>> {
        self.requests.calls.wait_list.try_lock()
    }

    pub(in crate::runtime) fn set_checked(&self, now: Time, is_disk_stalled: bool) {
        self.requests.checked_at.store(now.nanos(), Ordering::Relaxed);
        self.requests.is_disk_stalled.store(is_disk_stalled, Ordering::Relaxed);
    }

    /// Returns whether the driver runs, and so will end each request by its limit.
    pub(crate) fn keeps_deadlines(&self) -> bool {
        let checked_at = Time::from_nanos(self.requests.checked_at.load(Ordering::Relaxed));
        self.waiting() == 0
            || self.clock.now().since(checked_at) < (CHECK_INTERVAL_MAX + self.sweep_delay()) * 2
    }

    /// Returns the limit of a query that has begun. It may be waiting for a disk that has stalled.
    pub(in crate::runtime) fn limit_of_running(&self) -> Limit {
        if self.requests.is_disk_stalled.load(Ordering::Relaxed) {
            Limit::Patience
        } else {
            Limit::Deadline
        }
    }

    /// Fails a request that is not in flight, and releases its admission.
    pub(in crate::runtime) fn reject(&self, waiting: Waiting, error: ClientError) {
        self.admission.release(waiting.load.bucket, 1);
        waiting.fail(error, &self.numbering);
    }

    /// Fails a request that is in flight, and releases its bytes and its admission.
    pub(in crate::runtime) fn reject_in_flight(&self, callers: Callers, error: &ClientError) {
        for Waiting { load, .. } in callers.iter() {
            self.admission.complete_bytes(load.bucket, u64::from(load.bytes));
            self.admission.release(load.bucket, 1);
        }
        callers.fail(error, &self.numbering);
    }

    /// Records the start of a call of the state machine, or with `None` its end.
    pub(in crate::runtime) fn set_call_started(&self, at: Option<Time>) {
        let nanos = at.map_or(u64::MAX, Time::nanos);
        self.requests.calls.started.store(nanos, Ordering::Relaxed);
    }

    pub(crate) fn call_started(&self) -> Option<Time> {
        let nanos = self.requests.calls.started.load(Ordering::Relaxed);
        (nanos != u64::MAX).then(|| Time::from_nanos(nanos))
    }

    pub(in crate::runtime) fn set_sweep_delay(&self, delay: Duration) {
        self.requests.sweep_delay.store(delay.as_nanos() as u64, Ordering::Relaxed);
    }

    pub(crate) fn sweep_delay(&self) -> Duration {
        Duration::from_nanos(self.requests.sweep_delay.load(Ordering::Relaxed))
    }

    pub(in crate::runtime) fn set_request_timeout(&self, timeout: Duration) {
        self.requests.request_timeout.store(nanos(timeout), Ordering::Relaxed);
    }

    /// Returns the timeout of a request that has none of its own. Rule E15 stretches it.
    #[inline]
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_nanos(self.requests.request_timeout.load(Ordering::Relaxed))
    }

    /// Returns whether a consumer or a caller would lose what a snapshot skips.
    pub(in crate::runtime) fn needs_every_slot(&self) -> bool {
        // The deadline stays after its command has been answered, so it counts only while callers wait.
        let is_patient =
            self.clock.now().nanos() < self.requests.patient_until.load(Ordering::Relaxed);
        Arc::strong_count(&self.requests.stream_token) > 1 || is_patient && self.waiting() > 0
    }

    pub(in crate::runtime) fn note_patient_caller(&self, deadline: Time) {
        self.requests.patient_until.fetch_max(deadline.nanos(), Ordering::Relaxed);
    }

    pub(crate) fn stream_token(&self) -> Arc<()> {
        Arc::clone(&self.requests.stream_token)
    }

    #[inline]
    pub(crate) fn note_command_taken(&self) {
        // Each store would take a cache line from the clients, which read the fields beside it.
        if !self.has_taken_commands() {
            self.requests.has_taken_commands.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn has_taken_commands(&self) -> bool {
        self.requests.has_taken_commands.load(Ordering::Relaxed)
    }
}
