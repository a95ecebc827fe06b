//! Lets quick reads of a state in memory run on their callers' tasks. Rules R15 and R16.
//!
//! Handing a read to the driver and the apply task costs many times as much as a lookup. Every
//! function here may decline, and the read then takes that way.
//!
//! # Invariants
//!
//! - The state is lent only between two pieces of the apply task's work, where it answers reads itself.
//! - One reader has it at a time, and none while the apply task runs a query. Closures that turn
//!   slow together would otherwise occupy every worker, and stop the timers of all groups.
//! - No thread blocks for the loan: a reader declines, and the apply task waits asynchronously.
//! - A read joins only a round of its own kind that the driver has not taken yet.
#![cfg_attr(not(feature = "service"), allow(dead_code, reason = "only an `App` lends its state"))]

use core::any::{Any, TypeId};
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use core::time::Duration;
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use futures::future::Shared;
use parking_lot::Mutex;
use paxos_core::ids::{Slot, Time};
use tokio::runtime::RuntimeMetrics;
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, OwnedMutexGuard, oneshot};

use crate::runtime::pipeline::reply::AnswerSender;
use crate::types::error::ClientError;
use crate::types::machine::hooks::AnyState;

/// A closure that takes this long belongs on the apply task. There it occupies only one thread,
/// however many callers it has, and they can time out.
const SLOW_READ: Duration = Duration::from_micros(250);

/// A call site's closures must have been quick so many times in a row.
pub(crate) const QUICK_RUNS: u8 = 16;

/// A round may outlast a reader's deadline by this much. Two threads with the same timeout read the
/// clock in one order, and join in the other.
const DEADLINE_SLACK: Duration = Duration::from_millis(10);

/// Resolves to a slot that this node has applied, and that is at least the round's read index.
pub(crate) type RoundOutcome = Shared<oneshot::Receiver<Result<Slot, ClientError>>>;

#[derive(Debug)]
pub(crate) struct DirectReads {
    /// Empty once the apply task has ended, so that handles do not keep the state in memory.
    state: Arc<AsyncMutex<Option<AnyState>>>,
    /// The apply task writes these two.
    is_awaited: AtomicBool,
    has_ended: AtomicBool,
    /// Absent in a simulation.
    runtime: Option<RuntimeMetrics>,
    sites: OnceLock<Box<Site>>,
    rounds: Rounds,
    /// The driver: whether the log's history is verified (H5).
    is_verified: AtomicBool,
    /// The driver: the highest read index, and the nanosecond after the newest was requested, or zero.
    index: AtomicU64,
    index_requested: AtomicU64,
}

pub(crate) struct Borrowed<'a>(MutexGuard<'a, Option<AnyState>>);

impl Borrowed<'_> {
    pub(crate) fn state(&self) -> &(dyn Any + Send + Sync) {
        self.0.as_deref().expect("the state is taken only after the end")
    }
}

/// It has cache lines of its own, because stale reads use the fields around it.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Rounds {
    /// The round of the other reads, and that of the linearizable ones.
    open: [Mutex<Option<Round>>; 2],
    /// The driver: how often it has taken requests.
    taken: AtomicU64,
    /// The readers: how many wait for a round.
    waiting: AtomicUsize,
}

/// Counts a reader that waits for a round. It is no permit of the node's admission, because a future
/// that is no longer polled would then keep its group awake, and delay a shutdown.
pub(crate) struct Seat<'a>(&'a AtomicUsize);

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Round {
    taken_before: u64,
    deadline: Time,
    outcome: RoundOutcome,
}

/// One type of closure, which is one place in the program's source.
#[derive(Debug)]
pub(crate) struct Site {
    closure: TypeId,
    quick_runs: AtomicU8,
    next: OnceLock<Box<Self>>,
}

impl Site {
    pub(crate) fn is_quick(&self) -> bool {
        self.quick_runs.load(Ordering::Relaxed) >= QUICK_RUNS
    }

    pub(crate) fn on_run(&self, took: Duration) {
        if took >= SLOW_READ {
            self.quick_runs.store(0, Ordering::Relaxed);
        } else if !self.is_quick() {
            self.quick_runs.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl DirectReads {
    pub(crate) fn site(&self, closure: TypeId) -> &Site {
        let new = || Box::new(Site { closure, quick_runs: 0.into(), next: OnceLock::new() });
        let mut site = self.sites.get_or_init(new);
        while site.closure != closure {
            site = site.next.get_or_init(new);
        }
        site
    }

    /// Returns the state, unless another reader or the apply task has it or waits for it.
    pub(crate) fn borrow(&self) -> Option<Borrowed<'_>> {
        let state = self.state.try_lock().ok()?;
        (!self.has_ended.load(Ordering::Acquire)).then_some(Borrowed(state))
    }

    /// Returns whether tasks wait in the runtime's global queue.
    ///
    /// A worker takes few from there while it has tasks of its own. Readers that never wait would keep
    /// it so, and the node's tasks are in that queue whenever the journal's thread has woken them.
    pub(crate) fn has_backlog(&self) -> bool {
        self.runtime.as_ref().is_some_and(|runtime| runtime.global_queue_depth() > 0)
    }

    /// Returns whether the apply task waits for the running read.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::Acquire)
    }

    pub(crate) fn take_seat(&self, seats: usize) -> Option<Seat<'_>> {
        let seat = Seat(&self.rounds.waiting);
        (seat.0.fetch_add(1, Ordering::Relaxed) < seats).then_some(seat)
    }

    /// Joins the open round, or has `request` begin one. Also returns whether it has joined.
    pub(crate) fn join_round(
        &self,
        is_linearizable: bool,
        deadline: Time,
        request: impl FnOnce(AnswerSender<Slot>) -> Result<(), ClientError>,
    ) -> Result<(RoundOutcome, bool), ClientError> {
        let mut open = self.rounds.open[usize::from(is_linearizable)].lock();
        let taken_before = self.rounds.taken.load(Ordering::SeqCst);
        // A round that the driver has refused ends without being counted.
        if let Some(round) = &*open
            && round.taken_before == taken_before
            && round.deadline <= deadline.after(DEADLINE_SLACK)
            && round.outcome.peek().is_none()
        {
            return Ok((round.outcome.clone(), true));
        }

        let (outcome_tx, outcome_rx) = oneshot::channel();
        let outcome = outcome_rx.shared();
        *open = Some(Round { taken_before, deadline, outcome: outcome.clone() });
        // Waking the driver may be a system call. If the request fails, those who have joined
        // meanwhile find the channel closed.
        drop(open);
        request(outcome_tx).map(|()| (outcome, false))
    }

    /// The driver must call it once it has taken requests, and before it reads its clock. A leader
    /// could otherwise stall past its lease, and serve a read that joined after its successor's write.
    pub(crate) fn close_round(&self) {
        self.rounds.taken.fetch_add(1, Ordering::SeqCst);
    }

    /// Takes the newest read index, with the time when it was requested.
    pub(crate) fn publish(&self, is_verified: bool, newest: Option<(Time, Slot)>) {
        // Each store would take a cache line from the readers.
        if self.is_verified() != is_verified {
            self.is_verified.store(is_verified, Ordering::Release);
        }
        if let Some((requested, index)) = newest
            && self.index_requested.load(Ordering::Relaxed) <= requested.nanos()
        {
            // In this order, a reader gets an index that is at least as new as the time.
            self.index.fetch_max(index.number(), Ordering::Relaxed);
            self.index_requested.store(requested.nanos() + 1, Ordering::Release);
        }
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.is_verified.load(Ordering::Acquire)
    }

    /// Returns a read index that was requested within `lag` of now, if there is one.
    pub(crate) fn recent_index(&self, lag: Duration, now: Time) -> Option<Slot> {
        let requested = self.index_requested.load(Ordering::Acquire).checked_sub(1)?;
        let is_recent = now.since(Time::from_nanos(requested)) <= lag;
        is_recent.then(|| Slot::new(self.index.load(Ordering::Relaxed)))
    }
}

/// The apply task's end. It begins with the state withheld.
#[derive(Debug)]
pub(crate) struct Lender {
    reads: Arc<DirectReads>,
    withheld: Option<OwnedMutexGuard<Option<AnyState>>>,
}

impl Lender {
    pub(crate) fn new(state: AnyState, runtime: Option<RuntimeMetrics>) -> Self {
        let reads = DirectReads {
            state: Arc::new(AsyncMutex::new(Some(state))),
            is_awaited: false.into(),
            has_ended: false.into(),
            runtime,
            sites: OnceLock::new(),
            rounds: Rounds::default(),
            is_verified: false.into(),
            index: 0.into(),
            index_requested: 0.into(),
        };
        let mut lender = Self { reads: Arc::new(reads), withheld: None };
        lender.try_withhold();
        lender
    }

    pub(crate) fn reads(&self) -> Arc<DirectReads> {
        Arc::clone(&self.reads)
    }

    pub(crate) fn lend(&mut self) {
        self.withheld = None;
    }

    /// Returns false if a read is running.
    pub(crate) fn try_withhold(&mut self) -> bool {
        if self.withheld.is_none() {
            self.withheld = Arc::clone(&self.reads.state).try_lock_owned().ok();
        }
        self.withheld.is_some()
    }

    /// Waits for the running read, and lets no other begin.
    pub(crate) async fn withhold(&mut self) {
        if self.withheld.is_none() {
            self.reads.is_awaited.store(true, Ordering::Release);
            self.withheld = Some(Arc::clone(&self.reads.state).lock_owned().await);
            self.reads.is_awaited.store(false, Ordering::Release);
        }
    }
}

impl Drop for Lender {
    fn drop(&mut self) {
        self.reads.has_ended.store(true, Ordering::Release);
        // If a read is running, the state is freed with the node's last handle.
        self.try_withhold();
        if let Some(state) = &mut self.withheld {
            **state = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lent() -> (Lender, Arc<DirectReads>) {
        let mut lender = Lender::new(Arc::new(()), None);
        lender.lend();
        let reads = lender.reads();
        (lender, reads)
    }

    /// A round that was taken could have an index from before the read began. Rule R15.
    #[test]
    fn read_joins_no_round_that_the_driver_has_taken_or_that_outlasts_it() {
        let (_lender, reads) = lent();
        let mut requests = Vec::new();
        let mut joins = |seconds| {
            let deadline = Time::ZERO.after(Duration::from_secs(seconds));
            let request = |outcome_tx| {
                requests.push(outcome_tx);
                Ok(())
            };
            reads.join_round(true, deadline, request).is_ok_and(|(_, has_joined)| has_joined)
        };

        assert_eq!([joins(5), joins(5), joins(6), joins(4)], [false, true, true, false]);
        reads.close_round();
        assert_eq!([joins(5), joins(5)], [false, true]);
    }

    /// A round of stale reads has no read index, and a linearizable one needs a leader. Rule R15.
    #[test]
    fn linearizable_and_stale_reads_share_no_round() {
        let (_lender, reads) = lent();
        let joins = |is_linearizable| {
            let round = reads.join_round(is_linearizable, Time::ZERO, |_| Ok(()));
            round.is_ok_and(|(_, has_joined)| has_joined)
        };
        assert_eq!([false, true, false, true].map(joins), [false, false, true, true]);
    }

    /// A reader must not see a slot before it is published, or a stopped node's state. Rule R16.
    #[test]
    fn state_is_not_lent_while_the_apply_task_wants_it_or_after_its_end() {
        let (mut lender, reads) = lent();
        let running = reads.borrow();
        assert!(running.is_some() && reads.borrow().is_none() && !lender.try_withhold());

        let mut withholding = Box::pin(lender.withhold());
        assert!((&mut withholding).now_or_never().is_none() && reads.borrow().is_none());
        drop(running);
        assert!(withholding.now_or_never().is_some() && reads.borrow().is_none());

        lender.lend();
        let running = reads.borrow();
        drop(lender);
        assert!(running.is_some() && reads.borrow().is_none());
    }

    #[test]
    fn slow_closure_affects_only_its_own_site() {
        let (_lender, reads) = lent();
        let sites = [TypeId::of::<u8>(), TypeId::of::<u16>()];
        let are_quick = || sites.map(|closure| reads.site(closure).is_quick());
        for _ in 0..QUICK_RUNS {
            assert_eq!(are_quick(), [false, false]);
            for closure in sites {
                reads.site(closure).on_run(Duration::ZERO);
            }
        }

        reads.site(sites[0]).on_run(SLOW_READ);
        assert_eq!(are_quick(), [false, true]);
    }
}
