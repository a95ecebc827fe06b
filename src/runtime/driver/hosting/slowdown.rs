//! Slows the timers of a steady group on a loaded host, and extends its peers' heartbeats.
//!
//! See rules Z7 and Z8 in protocol.md.
//!
//! # Invariants
//!
//! - Timers are slowed only from one heartbeat to the next, by a factor that the host has announced.
//! - A replica with leases, or without a leader, runs its timers on time.

use core::time::Duration;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Time};
use paxos_core::message::{Body, Message};
use paxos_core::port::DiskSpace;

use super::{Deps, Hosted, Hosting, PerPeer, entry};
use crate::runtime::driver::Log;
use crate::runtime::history::HistoryCheck;
use crate::runtime::shared::Closing;
use crate::runtime::wire::stretch::{Extension, SLOWDOWN_MAX};
use crate::runtime::wire::switch_frame::STRETCHES;
use crate::runtime::worker::apply::SWEEP_INTERVAL;

/// After a change, the timers run on time for this many election timeouts.
const ALERT_TIMEOUTS: u32 = 2;
/// Slowed timers run at least this often within a request's timeout. A retransmission takes three.
pub(super) const TICKS_PER_REQUEST: u32 = 4;
/// Requests are checked for timeouts this often between two slowed heartbeats.
const SWEEPS_PER_TICK: u32 = 2;

/// A hosted replica's slowed timers, and the extensions of its peers' heartbeats.
#[derive(Debug, Default)]
pub(super) struct Slowdown {
    pub(super) extensions: PerPeer<Extension>,
    /// The host's stretch when the driver last looked.
    pub(super) stretch: u32,
    /// Whether the group has had a request since it was last quiescent.
    pub(super) is_busy: bool,
    /// The time before which the replica's timers do not run.
    pub(super) until: Option<Time>,
    /// The time before which they are not slowed again.
    pub(super) alert_until: Time,
    /// The leader at the end of the last step.
    leader: Option<Ballot>,
}

impl Slowdown {
    pub(super) fn is_active(&self) -> bool {
        self.until.is_some()
    }

    pub(super) fn defers(&self, now: Time) -> bool {
        self.until.is_some_and(|at| now < at)
    }

    /// Runs the timers on time for a while, because something has changed.
    pub(super) fn alert(&mut self, election_timeout: Duration, now: Time) {
        self.until = None;
        self.alert_until = now.after(election_timeout * ALERT_TIMEOUTS);
    }
}

impl Hosting {
    /// Returns the time at which the replica's timers run next, if it wants them at `wake_at`.
    pub(crate) fn timers_due(&self, wake_at: Option<Time>) -> Option<Time> {
        let until =
            self.hosted.as_ref().and_then(|hosted| hosted.slowdown.until.max(hosted.rest.until));
        wake_at.map(|at| until.map_or(at, |until| at.max(until)))
    }

    /// Returns whether periodic work should wait for a later step, with the timers. A leader that
    /// rests reports its history first, which spares the followers their own reports.
    pub(crate) fn defers_periodic_work(&self, leads: bool, now: Time) -> bool {
        let defers =
            |hosted: &Hosted| hosted.slowdown.defers(now) || !leads && hosted.rest.defers(now);
        self.hosted.as_deref().is_some_and(defers)
    }

    /// Returns whether the timers are slowed, and this step has not run them.
    pub(crate) fn is_between_slowed_timers(&self) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.slowdown.is_active() && !hosted.ran_timers)
    }

    /// Notes what a message that the replica has just handled says about the group and its sender.
    pub(crate) fn note_activity(
        &mut self,
        deps: &Deps<'_>,
        from: ReplicaId,
        message: &Message,
        now: Time,
    ) {
        let Some(Hosted { slowdown, rest, .. }) = self.hosted.as_deref_mut() else { return };
        rest.on_message(&message.body);
        slowdown.is_busy |= matches!(
            message.body,
            Body::Accept(_) | Body::Accepted(_) | Body::Confirm(_) | Body::Confirmed(_)
        );

        let incarnation = message.origin.incarnation;
        if let Body::Heartbeat(heartbeat) = &message.body
            && deps.replica.newest_heartbeat(from) == Some((incarnation, heartbeat.sequence))
            && let Some(echo) = heartbeat.echoes.iter().find(|echo| echo.peer == deps.env.id)
            && echo.incarnation == deps.replica.incarnation()
        {
            entry(&mut slowdown.extensions, from).on_echo(incarnation, echo.sequence, now);
        }
    }

    /// Decides, at the end of a step, when the timers run next. Rule Z8.
    pub(crate) fn slow_timers_if_steady(
        &mut self,
        deps: &Deps<'_>,
        log: &Log,
        history: &HistoryCheck,
        now: Time,
    ) {
        let Some(hosted) = self.hosted.as_deref_mut() else { return };
        if core::mem::replace(&mut hosted.slowdown.leader, deps.env.leader) != deps.env.leader {
            hosted.slowdown.alert(deps.env.config.election_timeout, now);
        }
        if !hosted.sent_heartbeat {
            return;
        }

        let interval = deps.env.config.heartbeat_interval;
        let period = interval * hosted.slowdown.stretch.min(SLOWDOWN_MAX);
        let period = period.min(deps.env.options.request_timeout / TICKS_PER_REQUEST);
        let is_slowed = period > interval
            && hosted.slowdown.alert_until <= now
            && self.is_steady(deps, log, history);

        let sweep_interval = if is_slowed { period / SWEEPS_PER_TICK } else { Duration::ZERO };
        deps.env.shared.set_sweep_delay(sweep_interval.saturating_sub(SWEEP_INTERVAL));
        // Groups that woke together should not all run their timers together.
        let spread = (deps.env.group.number() % 64) as u32;
        let period = period.saturating_sub(period / 256 * spread);
        if let Some(hosted) = &mut self.hosted {
            hosted.slowdown.until = is_slowed.then(|| now.after(period));
        }
    }

    /// Returns whether the timers have only routine work, and every peer tolerates their delay.
    pub(super) fn is_steady(&self, deps: &Deps<'_>, log: &Log, history: &HistoryCheck) -> bool {
        let Some((hosted, ballot)) = self.hosted.as_deref().zip(deps.env.leader) else {
            return false;
        };
        let tolerates_delay = |&peer: &ReplicaId| {
            if hosted.is_gone(peer) {
                return peer != ballot.leader();
            }
            deps.links.releases().knows(peer, STRETCHES)
                && deps.replica.newest_heartbeat(peer).is_some()
        };

        let membership = deps.replica.membership();
        let (oldest, newest) = deps.replica.epochs();
        oldest == newest
            && membership.joining().is_empty()
            && membership.lease().is_none()
            && deps.replica.transferring().is_none()
            && history.is_verified()
            && log.disk_space() == DiskSpace::Ample
            && deps.env.shared.closing() == Closing::No
            && deps.replica.peers().iter().all(tolerates_delay)
    }
}
