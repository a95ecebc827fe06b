//! Ends the requests that wait for the apply task, which may be blocked, and turns away those whose
//! callers would be served sooner by another node (protocol.md, "Deadlines").

use paxos_core::ids::{Slot, Time};

use super::{Deps, Requests};
use crate::runtime::driver::env::ELSEWHERE;
use crate::runtime::driver::{Approvals, Env, Leadership, ProgressTracker};
use crate::runtime::pipeline::headway::{Headway, Observation};
use crate::runtime::pipeline::waiters::{Limit, Waiting};
use crate::runtime::shared::CHECK_INTERVAL_MAX;
use crate::runtime::worker::apply::SWEEP_INTERVAL;
use crate::types::error::ClientError;

/// The window of [`Headway`] in election timeouts: half of a client's default patience.
const WINDOW_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// No request ends before this time.
    first_end: Option<Time>,
    /// The last deadline of a request whose caller can go to another node.
    movable_until: Time,
    headway: Headway,
    /// The limit at which a request ends now, unless it has begun.
    pub(super) limit: Limit,
}

impl Deadlines {
    /// Returns whether a request that this replica refuses should try another.
    pub(super) fn sends_elsewhere(&self, request: &Waiting) -> bool {
        self.limit == Limit::Patience && request.patience < request.deadline
    }

    #[inline]
    pub(super) fn note(&mut self, request: &Waiting) {
        let end = request.patience;
        self.first_end = Some(self.first_end.map_or(end, |first| first.min(end)));
        if end < request.deadline {
            self.movable_until = self.movable_until.max(request.deadline);
        }
    }
}

impl Requests {
    /// Ends the requests that have reached their limit, wherever they wait.
    pub(crate) fn keep_deadlines(&mut self, env: &Env, approvals: &mut Approvals, now: Time) {
        if self.deadlines.limit == Limit::Patience {
            for waiting in self.queue.remove_impatient(now) {
                env.shared.reject(waiting, ClientError::Rejected(ELSEWHERE));
            }
        }
        self.expire(env, approvals, now);

        let is_blocked =
            env.shared.call_started().is_some_and(|at| now.since(at) >= SWEEP_INTERVAL);
        if is_blocked || self.deadlines.first_end.is_some_and(|at| at <= now) {
            self.sweep_wait_list(env, approvals, now);
        }
    }

    /// Decides whether requests end at their patience. Returns whether to ask how far the peers are.
    pub(crate) fn choose_limit(
        &mut self,
        deps: &Deps<'_>,
        progress: &ProgressTracker,
        leadership: &Leadership,
        now: Time,
    ) -> bool {
        self.deadlines.limit = Limit::Deadline;
        if self.deadlines.movable_until <= now {
            return false;
        }

        let peers = deps.replica.peers();
        let window = deps.env.config.election_timeout.saturating_mul(WINDOW_TIMEOUTS);
        let reports = peers.iter().filter_map(|id| leadership.report_within(*id, window, now));
        let seen = Observation {
            applied: deps.env.shared.applied(),
            committed: deps.replica.committed(),
            applied_by_peer: reports.map(|report| report.applied).max().unwrap_or(Slot::ZERO),
            is_in_call: deps.env.shared.call_started().is_some(),
            is_sound: progress.hears_leader() && !deps.log.disk().is_stalled(),
        };
        self.deadlines.headway.observe(seen, now);

        let asks = self.deadlines.headway.take_question(window, now);
        if !self.deadlines.headway.is_made(window, now) {
            self.deadlines.limit = Limit::Patience;
        }
        asks
    }

    fn sweep_wait_list(&mut self, env: &Env, approvals: &Approvals, now: Time) {
        // The apply task is sending replies, which runs the user's serde. The next sweep tries again.
        let Some(mut list) = env.shared.try_wait_list() else { return };
        env.apply_tx.move_requests_to(&mut list);

        list.send_answers();
        list.sweep(now, self.deadlines.limit);
        list.sweep_running(now, env.shared.limit_of_running());
        if list.waiters.settle_answered(&env.shared.admission) {
            env.shared.wake();
        }

        // The requests in the driver's own queues will join the list.
        let has_own = self.has_queued_requests() || !approvals.is_empty();
        self.deadlines.first_end = if has_own { Some(now) } else { list.first_end() };
    }

    /// Returns when [`Self::keep_deadlines`] is due for the requests of the apply task.
    pub(crate) fn deadlines_wake_at(&self, env: &Env, swept_at: Time) -> Option<Time> {
        if env.shared.waiting() == 0 {
            return None;
        }

        let swept_at = swept_at.after(env.shared.sweep_delay());
        let earliest = swept_at.after(SWEEP_INTERVAL);
        let latest = swept_at.after(CHECK_INTERVAL_MAX);
        Some(self.deadlines.first_end.map_or(latest, |at| at.clamp(earliest, latest)))
    }
}
