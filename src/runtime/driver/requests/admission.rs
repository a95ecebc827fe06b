//! Feeds the admission controller, and makes a leader wait for the state machines of a quorum
//! (rules F6 and F10).
//!
//! A node limits its commands by the delay at its own state machine. If that is the fastest, the
//! others would fall ever further behind, and so they tell the leader.
//!
//! # Invariants
//!
//! - A replica without a backlog sends nothing.
//! - A report holds a leader back for at most [`PAUSE_MAX`], and silence never does.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::port::Lane;

use super::{Deps, Requests};
use crate::runtime::driver::{Env, Links, ProgressTracker};
use crate::runtime::wire::frame::HostFrame;
use crate::types::metrics::apply_time::Work;

/// A linearizable read waits for the backlog, and should take well under a second.
const BACKLOG_MAX: Duration = Duration::from_millis(400);
/// The slot that is being applied is no backlog, however slow.
const SLOTS_MIN: u64 = 1;
/// The time for a slot is the mean of one to two such periods with work.
const PERIOD: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// How long one report holds the leader back. A longer pause would stall all writes when the voter that
/// has reported dies. It must outlast a few lost reports, or the leader would refill the backlog between them.
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    /// The time until which each replica's backlog counts as too long.
    until: BTreeMap<ReplicaId, Time>,
    /// The earliest time of this replica's next report.
    report_at: Time,
    /// The totals of the work at the starts of the previous period and of the current one.
    periods: [Work; 2],
    period_ends: Time,
}

impl Backlogs {
    #[inline]
    fn on_work(&mut self, total: Work, now: Time) {
        if now >= self.period_ends && total != self.periods[1] {
            self.periods = [self.periods[1], total];
            self.period_ends = now.after(PERIOD);
        }
    }

    fn time_for(&self, slots: u64, total: Work) -> Duration {
        let recent = total.since(self.periods[0]);
        Duration::from_nanos((recent.nanos / recent.batches.max(1)).saturating_mul(slots))
    }

    #[inline]
    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        if self.until.is_empty() {
            return Some(self.report_at).filter(|at| *at > now);
        }
        self.until.values().copied().chain([self.report_at]).filter(|at| *at > now).min()
    }
}

impl Requests {
    /// Tells the queue what has completed.
    pub(crate) fn measure_admission(
        &mut self,
        deps: &mut Deps<'_>,
        progress: &ProgressTracker,
        now: Time,
    ) {
        // In this order, the work includes the slot.
        let applied = deps.env.shared.applied();
        let meter = &deps.env.shared.meters.apply_time;
        self.queue.drain.on_applied(applied, meter.own());
        self.queue.measure(now);
        let total = meter.all();
        self.backlogs.on_work(total, now);

        // A replica that replays its log, or is stuck, would hold the leader back for too long. One
        // that runs a long query catches up afterwards.
        let slots = deps.log.delivered().distance_from(applied);
        if slots > SLOTS_MIN
            && meter.batch_began().is_some()
            && self.backlogs.report_at <= now
            && progress.is_current()
        {
            self.report_backlog(deps.env, deps.links, self.backlogs.time_for(slots, total), now);
        }
    }

    /// Returns the cost per command, if the state machine is hardly ever idle.
    pub(crate) fn measure_commands(&mut self, env: &Env, now: Time) -> Option<Duration> {
        self.slow_commands.observe(env.shared.meters.apply_time.all(), now)
    }

    /// Returns the cost per query, if queries hardly ever leave the state machine to the commands.
    pub(crate) fn measure_queries(&mut self, env: &Env, now: Time) -> Option<Duration> {
        self.slow_queries.observe(env.shared.meters.apply_time.slow_queries(), now)
    }

    fn report_backlog(&mut self, env: &Env, links: &mut Links, backlog: Duration, now: Time) {
        let Some(excess) = backlog.checked_sub(BACKLOG_MAX) else { return };
        let Some(ballot) = env.leader else { return };
        self.backlogs.report_at = now.after(REPORT_INTERVAL);

        if env.leads {
            self.on_backlog(env.id, excess, now);
        } else if links.releases().has_announced(ballot.leader()) {
            let frame = HostFrame::Backlog { origin: env.incarnation, excess };
            // A lost report is repeated.
            let _ = links.send_frame(env, ballot.leader(), Lane::Control, &frame);
        }
    }

    pub(crate) fn on_backlog(&mut self, from: ReplicaId, excess: Duration, now: Time) {
        let until = &mut self.backlogs.until;
        until.retain(|_, until| *until > now);
        until.insert(from, now.after(excess.min(PAUSE_MAX)));
    }

    /// Returns whether every accept quorum has a voter with too long a backlog, which the sender of the
    /// next commands does not share.
    ///
    /// Suppose that A applies commands twice as fast as B and C. A's window admits them at A's own rate,
    /// so B and C fall behind without limit, and if A fails, no replica can answer until one has caught
    /// up. One slow voter must not set the pace, so the leader waits only if no quorum keeps up.
    pub(crate) fn awaits_quorum_backlog(&mut self, deps: &Deps<'_>, now: Time) -> bool {
        let until = &mut self.backlogs.until;
        if until.is_empty() {
            return false;
        }

        until.retain(|_, until| *until > now);
        // Such a sender sees the delay itself, and its window already limits it.
        let own = (self.queue.pending() > 0).then_some(deps.env.id);
        let mut senders = own.into_iter().chain(self.queue.next_forwarder());
        if senders.all(|id| until.contains_key(&id)) || until.keys().all(|id| *id == deps.env.id) {
            return false;
        }

        let membership = deps.replica.membership();
        let keeping_up = membership.voters_where(|id| !until.contains_key(&id));
        let waits = !membership.quorums().is_accept_quorum(keeping_up);
        if waits {
            self.queue.drain.on_paused(now);
        }
        waits
    }
}
