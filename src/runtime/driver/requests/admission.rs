//! Feeds the admission controller, and makes a leader wait for the state machines of a quorum
//! (rules F6 and F10).
//!
//! A node limits its commands by what they cost its own state machine. If that is the fastest, the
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
use crate::runtime::driver::links::upgrade::BACKLOGS;
use crate::runtime::driver::{Env, Links, ProgressTracker};
use crate::runtime::wire::frame::HostFrame;

/// A linearizable read waits for the backlog, and should take well under a second.
const BACKLOG_MAX: Duration = Duration::from_millis(400);
/// So many slots are no backlog, however slow: one is being applied, and the next must be ready.
const SLOTS_MIN: u64 = 2;
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    /// The time until which each replica's backlog counts as too long.
    until: BTreeMap<ReplicaId, Time>,
    /// The earliest time of this replica's next report.
    report_at: Time,
}

impl Backlogs {
    #[inline]
    pub(super) fn wake_at(&self, now: Time) -> Option<Time> {
        if self.until.is_empty() {
            return Some(self.report_at).filter(|at| *at > now);
        }
        self.until.values().copied().chain([self.report_at]).filter(|at| *at > now).min()
    }
}

impl Requests {
    /// Tells the queue what has completed, and at what cost.
    pub(crate) fn measure_admission(
        &mut self,
        deps: &mut Deps<'_>,
        progress: &ProgressTracker,
        now: Time,
    ) {
        // In this order, the totals include the slot.
        let applied = deps.env.shared.applied();
        let meter = &deps.env.shared.meters.apply_time;
        self.queue.drain.on_applied(applied, meter.totals(), now);
        self.queue.measure(now);
        deps.env.shared.set_held_by_work(self.queue.drain.is_held_by_work());

        // A replica that replays its log, or is stuck, would hold the leader back for too long. One
        // that runs a long query catches up afterwards.
        let slots = deps.log.delivered().distance_from(applied);
        if slots > SLOTS_MIN
            && meter.batch_began().is_some()
            && self.backlogs.report_at <= now
            && progress.is_current()
        {
            self.report_backlog(deps.env, deps.links, self.queue.drain.time_for(slots), now);
        }
    }

    /// Returns the cost per query, if queries hardly ever leave the state machine to the commands.
    pub(crate) fn measure_queries(&mut self, env: &Env, now: Time) -> Option<Duration> {
        self.query_cost.on_total(env.shared.meters.apply_time.slow_queries(), now);
        self.query_cost.bottleneck(now).map(Duration::from_nanos)
    }

    fn report_backlog(&mut self, env: &Env, links: &mut Links, backlog: Duration, now: Time) {
        let Some(excess) = backlog.checked_sub(BACKLOG_MAX) else { return };
        let Some(ballot) = env.leader else { return };
        self.backlogs.report_at = now.after(REPORT_INTERVAL);

        if env.leads {
            self.on_backlog(env.id, excess, now);
        } else if links.releases().knows(ballot.leader(), BACKLOGS) {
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

    /// Returns whether every accept quorum has a voter with too long a backlog.
    pub(crate) fn awaits_quorum_backlog(&mut self, deps: &Deps<'_>, now: Time) -> bool {
        let until = &mut self.backlogs.until;
        if until.is_empty() {
            return false;
        }

        until.retain(|_, until| *until > now);
        if until.keys().all(|id| *id == deps.env.id) {
            return false;
        }

        let membership = deps.replica.membership();
        let keeping_up = membership.voters_where(|id| !until.contains_key(&id));
        !membership.quorums().is_accept_quorum(keeping_up)
    }
}
