//! The driver: the one task that owns the replica and connects it to the transport, the storage and
//! the apply task (the Singular Update Queue pattern).
//!
//! Each folder is a part with private state. The driver only routes: it gives a part an event and
//! lends it what it needs, and passes the result on. ARCHITECTURE.md draws the parts.
//!
//! # Invariants
//!
//! - All ready inputs are collected before any is handled.
//! - The replica's outputs, including log writes and reads, are carried out in order.
//! - After a storage failure or a halt, nothing more is sent or acknowledged.
//! - The task waits only for its inputs, never for the disk or the state machine.

#![allow(clippy::unnecessary_mut_passed, reason = "`deps!` also serves the methods that only read")]

/// Lends a part the fields that its `Deps` lists. A method would borrow the whole driver.
macro_rules! deps {
    ($driver:ident, snapshots) => {
        &mut crate::runtime::driver::snapshots::Deps {
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            history: &mut $driver.history,
            log: &$driver.log,
            progress: &$driver.progress,
            leadership: &$driver.leadership,
            confirmed: $driver.comparisons.confirmed(),
            is_paused: $driver.comparisons.is_paused(),
        }
    };
    ($driver:ident, comparisons) => {
        &mut crate::runtime::driver::comparisons::Deps {
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            log: &mut $driver.log,
            clocks: &mut $driver.clocks,
            progress: &$driver.progress,
            snapshots: &$driver.snapshots,
        }
    };
    ($driver:ident, membership, $now:ident) => {
        &mut crate::runtime::driver::membership::Deps {
            condition: $driver.condition($now),
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            leadership: &$driver.leadership,
            snapshots: &$driver.snapshots,
        }
    };
    ($driver:ident, approvals, $now:ident) => {
        &mut crate::runtime::driver::approvals::Deps {
            env: &$driver.env,
            replica: &$driver.replica,
            links: &mut $driver.links,
            timing: &$driver.timing,
            history: &mut $driver.history,
            snapshots: &$driver.snapshots,
            has_precedence: $driver.requests.queue().drain.has_precedence($now),
        }
    };
    ($driver:ident, requests) => {
        &mut crate::runtime::driver::requests::Deps {
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            timing: &mut $driver.timing,
            clocks: &mut $driver.clocks,
            log: &$driver.log,
        }
    };
    ($driver:ident, scheduler) => {
        &mut crate::runtime::driver::scheduler::Deps {
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            clocks: &mut $driver.clocks,
            approvals: &mut $driver.approvals,
        }
    };
    ($driver:ident, leadership) => {
        &mut crate::runtime::driver::leadership::Deps {
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            timing: &$driver.timing,
        }
    };
    ($driver:ident, hosting) => {
        &mut crate::runtime::driver::hosting::Deps {
            env: &$driver.env,
            replica: &mut $driver.replica,
            links: &mut $driver.links,
            timing: &mut $driver.timing,
        }
    };
}

mod approvals;
mod clocks;
mod comparisons;
mod cuts;
mod env;
mod floor;
mod history;
mod hosting;
mod inputs;
mod leadership;
mod links;
mod log;
mod membership;
mod outputs;
mod progress;
mod requests;
mod scheduler;
mod snapshots;
mod start;
mod supervisor;
mod timers;
mod timing;

pub(crate) use self::env::client_id;
pub(crate) use self::snapshots::SnapshotInit;
pub(crate) use self::start::DriverParts;
pub(crate) use self::supervisor::{END_TIMEOUT, Supervisor};

use core::future::poll_fn;
use core::pin::pin;
use core::task::{Context, Poll, ready};
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use paxos_core::ids::Time;
use paxos_core::replica::Replica;

use self::approvals::Approvals;
use self::clocks::ClockWatch;
use self::comparisons::Comparisons;
use self::env::Env;
use self::floor::Ascent;
use self::hosting::Hosting;
use self::inputs::Intake;
use self::leadership::{Condition, Leadership};
use self::links::Links;
use self::log::Log;
use self::membership::Changes;
use self::progress::ProgressTracker;
use self::requests::Requests;
use self::scheduler::Scheduler;
use self::snapshots::Snapshots;
use self::supervisor::Ended;
use self::timers::Timer;
use self::timing::Timing;
use crate::runtime::history::HistoryCheck;
use crate::types::error::{StopReason, panic_message};

pub(crate) struct Driver {
    replica: Replica,
    links: Links,
    log: Log,
    intake: Intake,
    env: Env,
    timing: Timing,
    clocks: ClockWatch,
    history: HistoryCheck,
    progress: ProgressTracker,
    approvals: Approvals,
    scheduler: Scheduler,
    requests: Requests,
    leadership: Leadership,
    membership: Changes,
    snapshots: Snapshots,
    comparisons: Comparisons,
    hosting: Hosting,
    /// Present while a bootstrapped replica must not campaign, because it is below its floor.
    ascent: Option<Box<Ascent>>,
    timer: Timer,
    stop: Option<StopReason>,
}

/// The next step of the driver's loop.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    /// Handle the collected inputs.
    Act,
    /// Collect ready inputs, or wait for one.
    Listen,
    /// Collect the inputs that arrived during a yield, without waiting.
    ListenAgain,
}

impl Driver {
    /// Runs the driver to its end, and catches its panics.
    pub(crate) fn run(self) -> impl Future<Output = Ended> {
        // A future would reserve room for the driver once for each move.
        let mut driver = Box::new(self);
        // Dropping the driver closes its queues, which ends the other parts.
        let driving = async move {
            let reason = poll_fn(|cx| driver.poll_run(cx)).await;
            let released = driver.links.transport_mut().release();
            drop(driver);
            (reason, Some(released))
        };

        AssertUnwindSafe(driving).catch_unwind().map(|ended| {
            ended
                .unwrap_or_else(|panic| (StopReason::Panicked(panic_message(panic.as_ref())), None))
        })
    }

    /// Runs the driver until it has to wait, and returns `Ready` when the node stops. Polled by a
    /// tokio task or by the simulator.
    pub(crate) fn poll_run(&mut self, cx: &mut Context<'_>) -> Poll<StopReason> {
        let mut has_stepped = false;
        loop {
            match self.intake.stage {
                // The other groups of a host take their turns first.
                Stage::Act if has_stepped && self.env.is_hosted => {
                    self.intake.stage = Stage::ListenAgain;
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Stage::Act => {
                    if !self.intake.requests.is_empty()
                        && let Some(direct) = self.env.shared.direct_reads()
                    {
                        direct.close_round();
                    }
                    // Read the clock after collecting the inputs: a lease must be checked against a
                    // time later than the read's arrival (protocol.md, R7).
                    let now = self.env.clock.now();
                    self.step(now);
                    has_stepped = true;

                    if let Some(reason) = self.stop.take() {
                        self.close();
                        return Poll::Ready(reason);
                    }

                    self.arm(now);
                    self.intake.stage = Stage::Listen;
                }
                Stage::Listen => {
                    ready!(self.poll_intake(cx));
                    self.env.shared.meters.wakes.add(1);
                    self.intake.stage = Stage::Act;

                    if self.awaits_clients() || self.more_requests_pending() {
                        // Clients that were answered together tend to send again together. Yielding
                        // lets their tasks run first, so their commands share one batch.
                        self.intake.stage = Stage::ListenAgain;
                        if pin!(tokio::task::yield_now()).poll(cx).is_pending() {
                            return Poll::Pending;
                        }
                    }
                }
                Stage::ListenAgain => {
                    let _ = self.poll_intake(cx);
                    if !self.awaits_clients() {
                        self.intake.stage = Stage::Act;
                    } else if pin!(tokio::task::yield_now()).poll(cx).is_pending() {
                        return Poll::Pending;
                    }
                }
            }
        }
    }

    /// Returns whether the driver has collected some, but not all, of the admitted requests.
    fn more_requests_pending(&self) -> bool {
        let collected = self.intake.requests.len();
        collected > 0 && self.env.shared.waiting() > collected
    }

    fn awaits_clients(&mut self) -> bool {
        self.hosting.awaits_returning_clients(&self.env, !self.intake.requests.is_empty())
    }

    /// Handles all collected inputs.
    fn step(&mut self, now: Time) {
        if self.env.is_hosted {
            self.continue_rest(now);
        }
        if self.env.shares_transport() {
            self.sync_with_host(now);
        }
        self.env.holds.retain(|(_, until)| now < *until);
        self.on_events(now);
        if !self.intake.worker_events.is_empty() {
            self.on_worker_events(now);
        }
        self.links.flush_backlog(&self.env, &self.replica, &self.timing, self.stop.is_none(), now);
        self.log.on_applied(&self.env, &mut self.replica, now);
        self.requests.measure_admission(deps!(self, requests), &self.progress, now);
        self.on_requests(now);

        if self.hosting.timers_due(self.timer.wake_at).is_some_and(|at| at <= now) {
            self.run_timers(now);
        }

        self.snapshots.release_snapshot_requests(&self.env, &self.replica, now);
        self.on_controls(now);
        self.start_transfers(now);
        if self.membership.has_queued_changes() && self.env.holds.is_empty() {
            self.membership.begin_changes(deps!(self, membership, now), now);
        }
        if self.env.audit_subject().is_some() {
            self.tend_comparisons(now);
        }
        if self.ascent.is_some() {
            self.tend_ascent(now);
        }
        self.snapshots.tend_snapshots(deps!(self, snapshots), now);
        self.links.retry_announcements(&self.env, now);
        if self.scheduler.has_schedule() {
            self.tend_scheduler(now);
        }

        // A commit or a leader change may unblock queued requests.
        while self.stop.is_none() {
            self.dispatch(now);
            self.requests.dispatch_reads(deps!(self, requests), &self.history, now);
            let has_progressed = self.drain(now) | self.check_history(now);
            if !has_progressed || !self.requests.has_queued_requests() {
                break;
            }
        }

        self.requests.reject_late(&self.env);
        self.requests.publish_read_index(&self.env, &self.history);
        if self.stop.is_none() {
            self.links.flush_commit(&self.env, &self.replica, now);
        }
        self.leadership.settle_transfer(&self.replica, now);
        self.membership.update_transport_members(&self.env, &self.replica, &mut self.links);
        self.tend(now);
        if self.env.is_hosted {
            self.hosting.slow_timers_if_steady(deps!(self, hosting), &self.log, &self.history, now);
            self.rest_timers(now);
            self.quiesce_if_idle(now);
        }
        self.publish(now);
        self.membership.settle_changes(&self.replica);
    }

    /// Stops the node at the end of the step. The first reason counts.
    fn stop_for(&mut self, reason: Option<StopReason>) {
        if self.stop.is_none() {
            self.stop = reason;
        }
    }

    fn condition(&self, now: Time) -> Condition {
        Condition {
            disk_space: self.log.disk_space(),
            is_behind: self.progress.is_behind(),
            replacement: self.snapshots.replacement(&self.env, now),
            now,
        }
    }
}

#[cfg(test)]
pub(crate) use self::links::upgrade::EARLIER_REPLICA;
#[cfg(test)]
mod tests;
