//! Holds the timers of a quiet group back after a write. See rule Z15 in protocol.md.
//!
//! Once a write is applied, the timers have two jobs left: to record the committed prefix, and to
//! tell the peers. On time, they would spend an fsync on the first, and two heartbeats on the second,
//! because the record is not durable at the first of them. So a replica *rests*: it records its prefix
//! together with other groups of its host, sends one heartbeat, and waits for those of its peers.
//!
//! # Invariants
//!
//! - A replica rests only while all heartbeats stand, so no peer misses one.
//! - Work in progress waits for the timers no longer than a heartbeat interval.
//! - A replica records once between two heartbeats, so further writes do not prolong its rest.

use core::time::Duration;

use paxos_core::ids::{Slot, Time};
use paxos_core::message::Body;

use super::slowdown::TICKS_PER_REQUEST;
use super::{Deps, Hosted, Hosting};
use crate::runtime::driver::{Env, Log};
use crate::runtime::history::HistoryCheck;
use crate::runtime::wire::quiescence::{Agreement, Newest};

/// A record waits for those of other groups for this many election timeouts. A longer wait would
/// share more fsyncs, but a crash would more often make a replica ask a leader for its last slots.
const RECORD_TIMEOUTS: u32 = 2;
/// A group with more unreported slots is not quiet. Only heartbeats acknowledge slots for an observer,
/// so flow control would soon hold it back.
const SLOTS_MAX: u64 = 16;

/// The record of the committed prefix, since the last heartbeat.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Record {
    #[default]
    Unplanned,
    At(Time),
    Begun,
}

#[derive(Debug, Default)]
pub(super) struct Rest {
    /// The time before which the timers do not run. It stays until the next heartbeat, so that the
    /// replica does not take its overdue timers for a pause of its process.
    pub(super) until: Option<Time>,
    record: Record,
    /// The time by which peers that rest too have reported the slots of the last move.
    reports_due: Time,
    /// The longest committed prefix that a peer has named.
    announced: Slot,
}

/// Returns the longest wait of a record. Health calls a peer behind after a request's timeout.
fn record_delay(env: &Env) -> Duration {
    let limit = env.options.request_timeout / TICKS_PER_REQUEST;
    limit.min(env.config.election_timeout * RECORD_TIMEOUTS)
}

impl Rest {
    pub(super) fn defers(&self, now: Time) -> bool {
        self.until.is_some_and(|at| now < at)
    }

    fn record_at(&self) -> Option<Time> {
        if let Record::At(at) = self.record { Some(at) } else { None }
    }

    pub(super) fn end_by(&mut self, at: Time) {
        self.until = self.until.map(|until| until.min(at));
    }

    pub(super) fn on_own_heartbeat(&mut self, env: &Env, has_moved: bool, now: Time) {
        self.until = None;
        self.record = Record::Unplanned;
        if has_moved {
            // A peer takes up to one interval to begin its rest, and one to write its record.
            self.reports_due = now.after(record_delay(env) + env.config.heartbeat_interval * 2);
        }
    }

    pub(super) fn on_message(&mut self, body: &Body) {
        let committed = if let Body::Accept(accept) = body {
            accept.committed
        } else if let Body::Commit(commit) = body {
            commit.committed
        } else if let Body::Heartbeat(heartbeat) = body {
            heartbeat.committed
        } else {
            return;
        };
        self.announced = self.announced.max(committed);
    }
}

impl Hosted {
    fn running_peers(&self) -> impl Iterator<Item = &Agreement> {
        self.agreements.iter().map(|(_, of)| of).filter(|agreement| !agreement.is_gone())
    }

    /// Returns whether all heartbeats stand, and the next is no more than a small move.
    fn is_quiet(&self, deps: &Deps<'_>, now: Time) -> bool {
        let unreported = |own: &Newest| deps.replica.committed().distance_from(own.heartbeat.held);
        self.running_peers().next().is_some()
            && self.running_peers().all(Agreement::is_standing)
            // C is cut off from the leader A, and learns of a write only from B's heartbeat.
            && !self.running_peers().any(|agreement| agreement.misses_leader(deps.env.leader))
            && self.own.as_ref().is_some_and(|own| unreported(own) <= SLOTS_MAX)
            && self.slowdown.alert_until <= now
            && self.may_move(deps)
    }

    /// Returns whether a timer may be needed to repeat a message, fetch a value or notice a stall.
    fn has_open_work(&self, deps: &Deps<'_>, log: &Log) -> bool {
        let committed = deps.replica.committed();
        deps.replica.summary().votes_held > 0
            || self.rest.announced > committed
            || deps.env.shared.applied() < committed
            || log.disk().is_writing()
            || deps.links.holds_frames()
    }

    /// Returns the time of the record or of the peers' reports, whichever the replica waits for.
    fn plan_rest(&mut self, deps: &Deps<'_>, now: Time) -> Option<Time> {
        let own = self.own.as_ref()?;
        let committed = deps.replica.committed();
        if own.heartbeat.held >= committed {
            let lacks_reports = self.running_peers().any(|agreement| !agreement.is_complete(own));
            return lacks_reports.then_some(self.rest.reports_due);
        }
        if deps.replica.durable_committed() >= committed {
            return None;
        }

        if self.rest.record == Record::Unplanned {
            // A loaded host shares its fsyncs anyway, and its timers are late enough.
            let shared = || self.link.join_records(record_delay(deps.env), now);
            self.rest.record = Record::At(self.slowdown.until.unwrap_or_else(shared));
        }
        self.rest.record_at()
    }
}

impl Hosting {
    /// Decides for how long the timers rest. Call it at the end of a step, and before a step that
    /// would run them, because the apply task does not report that it has finished.
    pub(crate) fn rest_timers(
        &mut self,
        deps: &Deps<'_>,
        log: &Log,
        history: &HistoryCheck,
        has_requests: bool,
        now: Time,
    ) {
        let may_rest = self.hosted.as_ref().is_some_and(|hosted| hosted.is_quiet(deps, now))
            && self.is_steady(deps, log, history);
        let Some(hosted) = self.hosted.as_deref_mut() else { return };
        if !may_rest {
            return hosted.rest.end_by(now);
        }
        // Not at once: a heartbeat in the middle of a write would no longer stand.
        if has_requests || hosted.has_open_work(deps, log) {
            return hosted.rest.end_by(now.after(deps.env.config.heartbeat_interval));
        }
        let Some(until) = hosted.plan_rest(deps, now).filter(|at| now < *at) else {
            return hosted.rest.end_by(now);
        };

        // No step may follow for a while. A loaded host lets the status grow old instead.
        if hosted.rest.until.replace(until) != Some(until) && !hosted.slowdown.is_active() {
            deps.env.mark_status_changed();
        }
    }

    pub(crate) fn record_at(&self) -> Option<Time> {
        self.hosted.as_ref()?.rest.record_at()
    }

    /// Writes the committed prefix if its time has come. The heartbeat follows once it is durable.
    pub(crate) fn record_if_due(&mut self, deps: &mut Deps<'_>, now: Time) {
        if self.record_at().is_some_and(|at| at <= now)
            && let Some(hosted) = &mut self.hosted
        {
            deps.replica.persist_committed();
            hosted.rest.record = Record::Begun;
            hosted.rest.until = Some(now.after(deps.env.config.heartbeat_interval));
        }
    }
}
