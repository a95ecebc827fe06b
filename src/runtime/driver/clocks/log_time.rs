//! Log time: the clock that a leader stamps batches with.
//!
//! Log time follows the voters' wall clocks and never goes back (V1), so a timestamp from the
//! future is permanent. This module avoids such timestamps where it can, and keeps log time
//! advancing if one enters the log anyway. Nodes exchange a [`Reading`] about once a second for
//! both purposes.
//!
//! # Invariants
//!
//! - A stamp is at least the previous one plus the monotonic time since, less [`SLEW`].
//! - A wall clock more than [`NOISE`] from the voters' median is replaced by it, so that log time
//!   does not jump when the leader changes.
//! - Peers' wall clocks raise a stamp by at most [`TOLERANCE`].
//! - Nothing here affects safety: any stamp is valid once the replica has applied V1 to it.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{LogClock, ReplicaId, Time};
use paxos_core::quorum::VOTERS_MAX;

use crate::runtime::status::{ClockStatus, TOLERANCE};
use crate::runtime::wire::frame::Reading;

/// While log time is ahead of the wall clock it runs slow by one part in this many. That exceeds
/// the error of a quartz clock, so small offsets shrink instead of adding up.
const SLEW: u32 = 1000;
/// A smaller difference between clocks is more likely the delay of a reading than an error.
const NOISE: Duration = Duration::from_millis(20);

/// The value of some clock at a moment of this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) clock: LogClock,
    pub(crate) at: Time,
}

impl Sample {
    /// Extrapolates this wall clock sample to `now`.
    fn wall_at(self, now: Time) -> LogClock {
        plus(self.clock, now.since(self.at))
    }

    /// Returns whether the wall clock has kept pace with the monotonic one until `later`.
    pub(super) fn predicts(self, later: Self) -> bool {
        let error = self.wall_at(later.at).millis().abs_diff(later.clock.millis());
        Duration::from_millis(error) <= NOISE
    }

    /// Extrapolates this log time sample to `now`, slowed by [`SLEW`].
    fn log_at(self, now: Time) -> LogClock {
        let elapsed = now.since(self.at);
        plus(self.clock, elapsed.saturating_sub(elapsed / SLEW))
    }
}

fn plus(clock: LogClock, time: Duration) -> LogClock {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    LogClock::from_millis(clock.millis().saturating_add(millis))
}

/// A peer's latest [`Reading`].
#[derive(Clone, Copy, Debug)]
struct PeerClocks {
    wall: Sample,
    log: Sample,
    highest: LogClock,
}

/// The clock for one batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) clock: LogClock,
    /// Whether the wall clock was more than [`TOLERANCE`] ahead of the voters'.
    pub(crate) wall_refused: bool,
    /// The anchor from here on. It moves only when the wall clock leads: moving it with every
    /// batch would drop the fractions of a millisecond between batches.
    anchor: Sample,
}

/// One node's estimate of log time.
#[derive(Debug)]
pub(crate) struct LogTime {
    /// The highest stamp that this node knows in the log.
    highest: LogClock,
    anchor: Sample,
    /// Whether the anchor comes from a leader's clock. One taken from the log is only a lower
    /// bound, since the batch may be old; peers that know the same batch may know its age.
    anchor_is_live: bool,
    peers: BTreeMap<ReplicaId, PeerClocks>,
}

impl LogTime {
    pub(super) fn new(highest: LogClock, now: Time) -> Self {
        let anchor = Sample { clock: highest, at: now };
        Self { highest, anchor, anchor_is_live: false, peers: BTreeMap::new() }
    }

    /// Records the highest stamp in the log, whichever leader proposed it.
    pub(super) fn observe(&mut self, highest: LogClock, now: Time) {
        if highest > self.highest {
            self.highest = highest;
            self.anchor = Sample { clock: highest, at: now };
            self.anchor_is_live = false;
        }
    }

    /// Records a peer's reading. `from_leader` is whether this node follows that peer.
    pub(super) fn on_reading(
        &mut self,
        peer: ReplicaId,
        reading: Reading,
        from_leader: bool,
        now: Time,
    ) {
        let Reading { wall, log, highest, leads } = reading;
        let wall = Sample { clock: wall, at: now };
        let log = Sample { clock: log, at: now };
        // Keep the best estimate before replacing this peer's reading. If the peer has restarted,
        // its new reading lacks the time since the last batch.
        self.anchor = self.best_anchor(now);
        self.peers.insert(peer, PeerClocks { wall, log, highest });

        // A stamp that this node has not seen may never be chosen.
        if from_leader && leads && highest == self.highest {
            self.anchor = log;
            self.anchor_is_live = true;
        }
    }

    /// Drops the readings of the peers for which `keep` is false.
    pub(super) fn retain(&mut self, keep: impl Fn(ReplicaId) -> bool) {
        self.peers.retain(|peer, _| keep(*peer));
    }

    /// Returns the reading to send to peers.
    pub(super) fn reading(&self, wall: Sample, leads: bool) -> Reading {
        let log = self.best_anchor(wall.at).log_at(wall.at);
        // Followers replace their estimate with the leader's. A leader that has only a lower bound,
        // as after a restart, leaves the flag unset so that they keep their own.
        let leads = leads && self.anchor_is_live;
        Reading { wall: wall.clock, log, highest: self.highest, leads }
    }

    /// Returns the stamp for a new batch. Changes nothing until [`LogTime::proposed`].
    pub(super) fn stamp(&self, wall: Sample, is_voter: impl Fn(ReplicaId) -> bool) -> Stamp {
        let median = self.median(wall, is_voter);
        let wall_refused = wall.clock > plus(median, TOLERANCE);
        let agrees = wall.clock <= plus(median, NOISE) && median <= plus(wall.clock, NOISE);
        let is_far_behind = median > plus(wall.clock, TOLERANCE);
        let trusted = if agrees || is_far_behind { wall.clock } else { median };

        let anchor = self.best_anchor(wall.at);
        let running = anchor.log_at(wall.at);
        if trusted > running {
            Stamp { clock: trusted, wall_refused, anchor: Sample { clock: trusted, at: wall.at } }
        } else {
            Stamp { clock: running, wall_refused, anchor }
        }
    }

    /// Records that a batch with this stamp was proposed.
    pub(super) fn proposed(&mut self, stamp: Stamp) {
        self.highest = self.highest.max(stamp.clock);
        self.anchor = stamp.anchor;
        self.anchor_is_live = true;
    }

    pub(super) fn status(&self, wall: Sample, is_voter: impl Fn(ReplicaId) -> bool) -> ClockStatus {
        let own = wall.clock.millis();
        let median = self.median(wall, is_voter).millis();
        let log = self.best_anchor(wall.at).log_at(wall.at).millis();
        let skew = i64::try_from(own.abs_diff(median)).unwrap_or(i64::MAX);
        ClockStatus {
            log_ahead: Duration::from_millis(log.saturating_sub(own)),
            skew_millis: if own < median { -skew } else { skew },
        }
    }

    fn best_anchor(&self, now: Time) -> Sample {
        if self.anchor_is_live {
            return self.anchor;
        }
        let peers = self.peers.values().filter(|peer| peer.highest == self.highest);
        let best = peers.map(|peer| peer.log).chain([self.anchor]);
        best.max_by_key(|sample| sample.log_at(now)).unwrap_or(self.anchor)
    }

    /// Returns the median of this node's wall clock and those of the voters that sent one. Of two
    /// middle values it takes the lower: a stamp that is too low can be corrected later, but one
    /// that is too high cannot.
    fn median(&self, wall: Sample, is_voter: impl Fn(ReplicaId) -> bool) -> LogClock {
        let peers = self.peers.iter().filter(|(peer, _)| is_voter(**peer));
        let clocks = peers.map(|(_, peer)| peer.wall.wall_at(wall.at)).chain([wall.clock]);
        // No allocation: this runs for every batch.
        let mut sorted = [LogClock::default(); VOTERS_MAX + 1];
        let mut count = 0;
        for (entry, clock) in sorted.iter_mut().zip(clocks) {
            *entry = clock;
            count += 1;
        }

        sorted[..count].sort_unstable();
        sorted[(count - 1) / 2]
    }
}

#[cfg(test)]
mod tests;
