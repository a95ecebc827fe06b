//! Gives the parts their turns for periodic work, advances a shutdown, and sets the next wake-up.

use paxos_core::ids::{Slot, Time};
use paxos_core::port::DiskSpace;

use crate::base::clock::{Alarm, earliest};
use crate::runtime::driver::timing::Stretched;
use crate::runtime::driver::{Changes, Driver, floor};
use crate::runtime::mailbox::{ApplyMsg, Source};
use crate::runtime::shared::Closing;
use crate::runtime::wire::frame::Refusal;
use crate::runtime::worker::apply::SWEEP_INTERVAL;
use crate::types::error::StopReason;

/// The driver's alarm, and the deadlines that belong to no part.
pub(super) struct Timer {
    alarm: Box<dyn Alarm>,
    source: Source,
    armed: Option<Time>,
    /// The replica's next timeout.
    pub(super) wake_at: Option<Time>,
    /// The time of the last sweep of the queues.
    swept_at: Time,
    pub(super) published_at: Time,
    close_by: Option<Time>,
    /// The highest slot that followers may have answered from this node's votes, as seen during
    /// shutdown.
    shared_through: Slot,
    /// The committed slot that must be durable before shutdown completes.
    final_committed: Option<Slot>,
}

impl Timer {
    pub(super) fn new(alarm: Box<dyn Alarm>, source: Source, now: Time) -> Self {
        Self {
            alarm,
            source,
            armed: None,
            wake_at: None,
            swept_at: now,
            published_at: now,
            close_by: None,
            shared_through: Slot::ZERO,
            final_committed: None,
        }
    }

    pub(super) fn has_rung(&mut self) -> bool {
        if self.armed.is_some()
            && let Some(mut cx) = self.source.take_due()
            && self.alarm.poll_ring(&mut cx).is_ready()
        {
            self.armed = None;
            return true;
        }
        false
    }
}

impl Driver {
    pub(super) fn run_timers(&mut self, now: Time) {
        let Stretched { config, request_timeout } =
            self.timing.stretch_timeouts(&self.env, &mut self.replica, &self.log, now);
        if let Some((config, for_request)) = config {
            self.requests.set_patience(for_request);
            if config != self.env.config {
                self.snapshots.set_patience(config.election_timeout);
                self.env.config = config;
            }
        }
        self.env.options.request_timeout = request_timeout;
        self.env.shared.set_request_timeout(request_timeout);
        self.requests.fit_queue(&self.env, &self.timing);

        self.check_own_fitness(now);
        Changes::hold_promotions(deps!(self, membership, now), now);
        if self.ascent.is_none() {
            self.replica.handle_timeout(now);
        }
    }

    fn check_own_fitness(&mut self, now: Time) {
        let condition = self.condition(now);
        self.leadership.check_fitness(deps!(self, leadership), condition);
    }

    /// Starts a transfer if a shutdown or a full disk needs one.
    pub(super) fn start_transfers(&mut self, now: Time) {
        if self.leadership.is_shutdown_transfer_due(&self.env) {
            self.leadership.begin_shutdown_transfer(deps!(self, leadership), now);
        } else if self.env.leads && self.log.disk_space() == DiskSpace::Full {
            // Without waiting for the timers, so that commands are held and not rejected.
            self.check_own_fitness(now);
        }
    }

    /// Call it only if the node takes part in audits, without which there are no skips.
    pub(super) fn tend_comparisons(&mut self, now: Time) {
        if let Some(slot) = self.comparisons.advance_skips(deps!(self, comparisons), now) {
            self.snapshots
                .fail_sync_requests(&format!("the replica is stuck at a panic in {slot}"));
        }

        let is_verified = self.history.is_verified();
        let verdict = self.comparisons.advance_audit(deps!(self, comparisons), is_verified, now);
        if let Some(verdict) = verdict {
            self.leadership.on_verdict(verdict);
        }
        let stop = self.comparisons.take_outvoted(&self.env);
        self.stop_for(stop);
        self.snapshots.tend_records(&self.env, &self.links, now);
    }

    pub(super) fn tend_scheduler(&mut self, now: Time) {
        let log_takes_entries =
            self.history.is_verified() && self.log.disk_space() != DiskSpace::Full;
        if !self.scheduler.follow_schedule(deps!(self, scheduler), log_takes_entries, now) {
            return;
        }

        if let Some(mut due) = self.scheduler.advance_timer(deps!(self, scheduler), now) {
            let approved = match &mut due.timer.payload {
                Ok(payload) => {
                    self.approvals.judge_timer(deps!(self, approvals, now), payload, now)
                }
                Err(rejection) => Err(rejection.clone()),
            };
            self.scheduler.on_judged(deps!(self, scheduler), due, approved, now);
        }
        self.scheduler.advance_migration(deps!(self, scheduler), now);
    }

    /// Compares the history with the peers'. Returns whether this call verified it.
    pub(super) fn check_history(&mut self, now: Time) -> bool {
        let is_periodic = !self.hosting.defers_periodic_work(self.env.leads, now)
            && self.history.tick(now, self.env.config.heartbeat_interval / 2)
            && !self.is_idle_without_leader();
        if !is_periodic && self.history.is_quiet() {
            return false;
        }

        self.history.catch_up();
        let stop = self.history.judge_conflicts(&self.env, &self.replica);
        self.stop_for(stop);
        let verified_now =
            self.history.exchange_digests(&self.env, &self.replica, &mut self.links, is_periodic);
        self.snapshots.save_checkpoints(&mut self.history);
        verified_now
    }

    /// Call it on a hosted group, before the step decides whether to run the timers.
    pub(super) fn continue_rest(&mut self, now: Time) {
        if self.hosting.timers_due(self.timer.wake_at).is_some_and(|at| at <= now) {
            self.rest_timers(now);
        }
        self.hosting.record_if_due(deps!(self, hosting), now);
    }

    pub(super) fn rest_timers(&mut self, now: Time) {
        let has_requests = self.has_requests();
        self.hosting.rest_timers(deps!(self, hosting), &self.log, &self.history, has_requests, now);
    }

    pub(super) fn quiesce_if_idle(&mut self, now: Time) {
        let priority = || self.leadership.priority(&self.env, &self.replica);
        if !self.hosting.may_quiesce(&self.replica, priority) || !self.has_no_work() {
            return;
        }

        let is_auditing = self.env.read_audit(|audit| audit.is_busy(now)) == Some(true)
            || self.comparisons.skips_wake_at().is_some();
        if !is_auditing && self.snapshots.settle_snapshots(deps!(self, snapshots), now) {
            self.hosting.quiesce(deps!(self, hosting));
        }
    }

    /// Advances a shutdown and, periodically, expires requests and checks the disk.
    pub(super) fn tend(&mut self, now: Time) {
        match self.env.shared.closing() {
            Closing::No => {}
            Closing::Graceful => {
                let close_by = now.after(self.env.options.shutdown_timeout);
                let close_by = *self.timer.close_by.get_or_insert(close_by);
                let is_idle = self.env.shared.waiting() == 0 && self.requests.queue().is_empty();
                // A follower may have answered a write in a slot that is still open here (rule L7).
                // The replica forgets those slots when its leadership ends.
                let shared_through = self.timer.shared_through.max(self.replica.shared_through());
                self.timer.shared_through = shared_through;
                let knows_answered = shared_through <= self.replica.committed();
                let is_drained = is_idle
                    && knows_answered
                    && !self.leadership.is_handoff_pending(&self.env, &self.replica, now);
                // The deadline comes last and alone, so that a disk that hangs cannot keep the node
                // from stopping.
                if (is_drained && self.persist_committed_slot(now)) || now >= close_by {
                    self.stop.get_or_insert(StopReason::Shutdown);
                }
            }
            Closing::AtOnce => {
                self.stop.get_or_insert(StopReason::Shutdown);
            }
        }

        self.requests.depose(&self.env, now);
        self.leadership.warn_if_leaderless(&self.env, now);
        if now.since(self.timer.swept_at) < SWEEP_INTERVAL {
            return;
        }

        self.timer.swept_at = now;
        self.env.shared.set_checked(now, self.log.disk().is_stalled());
        if self.requests.choose_limit(deps!(self, requests), &self.progress, &self.leadership, now)
        {
            let condition = self.condition(now);
            for &peer in self.replica.peers() {
                self.leadership.send_fitness(
                    &self.env,
                    &self.replica,
                    &mut self.links,
                    peer,
                    true,
                    condition,
                );
            }
        }
        self.requests.keep_deadlines(&self.env, &mut self.approvals, now);
        self.log.warn_if_stalled(&self.env, self.timing.disk_stall(), now);

        if self.log.disk_space() == DiskSpace::Full && self.stop.is_none() {
            self.log.probe_space();
            self.log.submit(&mut self.intake.worker_events);
            self.on_worker_events(now);
        }
    }

    /// Persists the committed slot and returns whether it is durable, so that the next start need
    /// not fetch it from peers. Called when a shutdown has nothing else left to do.
    fn persist_committed_slot(&mut self, now: Time) -> bool {
        if self.timer.final_committed.is_none() {
            self.timer.final_committed = Some(self.replica.persist_committed());
            self.drain(now);
        }
        self.timer
            .final_committed
            .is_some_and(|through| self.replica.durable_committed() >= through)
    }

    /// Arms the timer for the earliest deadline. It is never moved later: an early wake-up is
    /// harmless, and rearming has a cost.
    pub(super) fn arm(&mut self, now: Time) {
        let is_quiescent = self.hosting.is_quiescent();
        let timers = if self.ascent.is_some() {
            Some(now.after(floor::POLL_PAUSE))
        } else if is_quiescent {
            self.leadership.check_at()
        } else {
            self.hosting.timers_due(self.timer.wake_at)
        };
        let needs_sweep = self.requests.has_queued_requests()
            || self.requests.unanswered() > 0
            || !self.approvals.is_empty()
            || self.log.disk_space() == DiskSpace::Full;
        let sweep = || self.timer.swept_at.after(SWEEP_INTERVAL + self.env.shared.sweep_delay());
        let poll_shutdown =
            |_| now.after(self.env.config.heartbeat_interval.min(SWEEP_INTERVAL / 10));

        let deadlines = [
            timers,
            self.hosting.record_at(),
            needs_sweep.then(sweep),
            self.requests.deadlines_wake_at(&self.env, self.timer.swept_at),
            self.requests.wake_at(now),
            self.links.wake_at(),
            self.leadership.wake_at(now),
            self.comparisons.skips_wake_at(),
            self.env.read_audit(|audit| audit.wake_at(now)).flatten(),
            self.membership.due().filter(|_| self.env.holds.is_empty()),
            self.env.holds.iter().map(|(_, until)| *until).min(),
            self.scheduler.wake_at(),
            self.snapshots.wake_at(&self.env, is_quiescent, now),
            self.timer.close_by.map(poll_shutdown),
        ];
        let Some(due) = earliest(deadlines) else { return };
        if self.timer.armed.is_none_or(|armed| due < armed) {
            self.timer.alarm.set(due);
            self.timer.source.mark_due();
            self.timer.armed = Some(due);
        }
    }

    /// Fails all requests that the driver still holds.
    pub(super) fn close(&mut self) {
        self.requests.refuse_forwarded(&self.env, &mut self.links, Refusal::NotLeader);
        self.intake.close();
        let arrived = self.intake.requests.drain(..).chain(self.approvals.drain());
        self.requests.reject_all(&self.env, &mut self.links, arrived);
        self.snapshots.close_copies();

        // If the apply task is blocked, the supervisor fails the requests in the list.
        if let Some(mut list) = self.env.shared.try_wait_list() {
            self.env.apply_tx.move_requests_to(&mut list);
        }
        self.env.apply_tx.send(ApplyMsg::Stop);
    }

    /// Returns whether a group on a host has no reason to keep asking its peers to compare histories.
    /// Replicas that lack a quorum would otherwise wake each other forever. A request ends this.
    pub(super) fn is_idle_without_leader(&self) -> bool {
        self.env.is_hosted && self.env.leader.is_none() && self.has_no_work()
    }

    fn has_requests(&self) -> bool {
        self.env.shared.waiting() > 0
            || self.env.shared.call_started().is_some()
            || self.requests.is_busy()
            || self.env.leads && self.scheduler.needs_attention()
    }

    fn has_no_work(&self) -> bool {
        let is_comparing = self.history.lowest_conflict(&self.replica).is_some()
            || !self.history.is_verified() && self.env.leader.is_some();
        !(self.has_requests() || is_comparing || self.links.holds_frames())
            && self.log.disk_space() == DiskSpace::Ample
            && self.env.shared.closing() == Closing::No
            && self.replica.is_idle()
    }
}
