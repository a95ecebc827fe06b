//! Slows the timers of a steady group on a loaded host, and extends its peers' heartbeats.
//!
//! See rules Z7 and Z8 in protocol.md.
//!
//! # Invariants
//!
//! - Timers are slowed only from one heartbeat to the next, by a factor that the host has announced.
//! - A replica with leases, or without a leader, runs its timers on time.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Time};
use paxos_core::message::{Body, Message};
use paxos_core::port::DiskSpace;

use crate::runtime::driver::Driver;
use crate::runtime::driver::quiescence::Hosted;
use crate::runtime::shared::Closing;
use crate::runtime::wire::stretch::{Extension, SLOWDOWN_MAX};
use crate::runtime::wire::switch_frame::STRETCHES;
use crate::runtime::worker::apply::SWEEP_INTERVAL;

/// After a change, the timers run on time for this many election timeouts.
const ALERT_TIMEOUTS: u32 = 2;
/// Slowed timers run at least this often within a request's timeout. A retransmission takes three.
const TICKS_PER_REQUEST: u32 = 4;
/// Requests are checked for timeouts this often between two slowed heartbeats.
const SWEEPS_PER_TICK: u32 = 2;

/// A hosted replica's slowed timers, and the extensions of its peers' heartbeats.
#[derive(Debug, Default)]
pub(super) struct Slowdown {
    pub(super) extensions: BTreeMap<ReplicaId, Extension>,
    /// The host's stretch when the driver last looked.
    pub(super) stretch: u32,
    /// Whether the group has had a request since it was last quiescent.
    pub(super) is_busy: bool,
    /// The time before which the replica's timers do not run.
    until: Option<Time>,
    /// The time before which they are not slowed again.
    alert_until: Time,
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

impl Driver {
    /// Returns the time at which the replica's timers run next.
    pub(super) fn timers_due(&self) -> Option<Time> {
        let until = self.hosted.as_ref().and_then(|hosted| hosted.slowdown.until);
        self.timer.wake_at.map(|at| until.map_or(at, |until| at.max(until)))
    }

    /// Returns whether periodic work should wait for a later step, with the slowed timers.
    pub(super) fn defers_periodic_work(&self, now: Time) -> bool {
        self.hosted.as_ref().is_some_and(|hosted| hosted.slowdown.defers(now))
    }

    /// Notes what a message that the replica has just handled says about the group and its sender.
    pub(super) fn note_activity(&mut self, from: ReplicaId, message: &Message, now: Time) {
        let Some(Hosted { slowdown, .. }) = self.hosted.as_deref_mut() else { return };
        slowdown.is_busy |= matches!(
            message.body,
            Body::Accept(_) | Body::Accepted(_) | Body::Confirm(_) | Body::Confirmed(_)
        );

        let incarnation = message.origin.incarnation;
        if let Body::Heartbeat(heartbeat) = &message.body
            && self.replica.newest_heartbeat(from) == Some((incarnation, heartbeat.sequence))
            && let Some(echo) = heartbeat.echoes.iter().find(|echo| echo.peer == self.id)
            && echo.incarnation == self.replica.incarnation()
        {
            slowdown.extensions.entry(from).or_default().on_echo(incarnation, echo.sequence, now);
        }
    }

    /// Decides, at the end of a step, when the timers run next. Rule Z8.
    pub(super) fn slow_timers_if_steady(&mut self, now: Time) {
        let Some(hosted) = self.hosted.as_deref_mut() else { return };
        if core::mem::replace(&mut hosted.slowdown.leader, self.leader) != self.leader {
            hosted.slowdown.alert(self.config.election_timeout, now);
        }
        if !hosted.sent_heartbeat {
            return;
        }

        let interval = self.config.heartbeat_interval;
        let period = interval * hosted.slowdown.stretch.min(SLOWDOWN_MAX);
        let period = period.min(self.options.request_timeout / TICKS_PER_REQUEST);
        let is_slowed = period > interval && hosted.slowdown.alert_until <= now && self.is_steady();

        let sweep_interval = if is_slowed { period / SWEEPS_PER_TICK } else { Duration::ZERO };
        self.shared.set_sweep_delay(sweep_interval.saturating_sub(SWEEP_INTERVAL));
        // Groups that woke together should not all run their timers together.
        let spread = (self.group.number() % 64) as u32;
        let period = period.saturating_sub(period / 256 * spread);
        if let Some(hosted) = &mut self.hosted {
            hosted.slowdown.until = is_slowed.then(|| now.after(period));
        }
    }

    /// Returns whether the timers have only routine work, and every peer tolerates their delay.
    fn is_steady(&self) -> bool {
        let Some((hosted, ballot)) = self.hosted.as_deref().zip(self.leader) else { return false };
        let tolerates_delay = |&peer: &ReplicaId| {
            if hosted.is_gone(peer) {
                return peer != ballot.leader();
            }
            self.releases.knows(peer, STRETCHES) && self.replica.newest_heartbeat(peer).is_some()
        };

        let membership = self.replica.membership();
        let (oldest, newest) = self.replica.epochs();
        oldest == newest
            && membership.joining().is_empty()
            && membership.lease().is_none()
            && self.replica.transferring().is_none()
            && self.history.is_verified()
            && self.disk_space == DiskSpace::Ample
            && self.shared.closing() == Closing::No
            && self.replica.peers().iter().all(tolerates_delay)
    }
}
