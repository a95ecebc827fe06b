//! The driver's side of log time: exchanges clock readings with peers and reports offsets.
//!
//! A reading is sent in answer to a heartbeat, so it needs no timer, and none piles up to go stale
//! at a peer that is paused.

use core::sync::atomic::Ordering;
use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{Incarnation, ReplicaId, Time};
use paxos_core::pacing::Throttle;
use paxos_core::port::Lane;
use paxos_core::replica::Replica;

use crate::runtime::driver::Driver;
use crate::runtime::driver::log_time::{LogTime, Sample, Stamp};
use crate::runtime::driver::upgrade::CLOCKS;
use crate::runtime::shared::Shared;
use crate::runtime::status::ClockStatus;
use crate::runtime::wire::frame::{HostFrame, Reading};

/// The minimum time between two readings sent to one peer.
const READING_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Log time, and the times of the last readings and warnings.
#[derive(Debug)]
pub(crate) struct ClockWatch {
    pub(crate) time: LogTime,
    sent: BTreeMap<ReplicaId, Time>,
    /// The throttles of the warnings about wall clock skew and about log time being ahead.
    skew_warnings: Throttle<Duration>,
    ahead_warnings: Throttle<Duration>,
    /// Whether the last line logged was a warning.
    is_alarmed: bool,
}

impl ClockWatch {
    pub(super) fn new(replica: &Replica, shared: &Shared, now: Time) -> Self {
        shared.clock_at_start.store(replica.log_clock().millis(), Ordering::Relaxed);
        Self {
            time: LogTime::new(replica.log_clock(), now),
            sent: BTreeMap::new(),
            skew_warnings: Throttle::default(),
            ahead_warnings: Throttle::default(),
            is_alarmed: false,
        }
    }

    fn report(&mut self, replica: ReplicaId, status: ClockStatus, now: Time) {
        let Some(alarm) = status.alarm() else {
            if core::mem::take(&mut self.is_alarmed) {
                tracing::info!(replica = replica.number(), "the clocks agree again");
            }
            return;
        };

        let warnings =
            if status.is_skewed() { &mut self.skew_warnings } else { &mut self.ahead_warnings };
        if warnings.admit(now.since(Time::ZERO), WARNING_INTERVAL) {
            self.is_alarmed = true;
            tracing::warn!(replica = replica.number(), "{alarm}");
        }
    }
}

impl Driver {
    /// Brings log time up to date with the log, and reads the wall clock.
    fn read_clocks(&mut self) -> Sample {
        // In this order, a pause between the two cannot make the wall clock look ahead.
        let clock = self.clock.wall();
        let at = self.clock.now();
        self.clock_watch.time.observe(self.replica.log_clock(), at);
        Sample { clock, at }
    }

    fn voter_filter(&self) -> impl Fn(ReplicaId) -> bool {
        let membership = self.replica.membership();
        move |id| membership.voter_index(id).is_some()
    }

    /// Returns the stamp for the next batch.
    pub(super) fn stamp(&mut self) -> Stamp {
        let wall = self.read_clocks();
        self.clock_watch.time.stamp(wall, self.voter_filter())
    }

    /// Records that a batch with this stamp was proposed.
    pub(super) fn on_stamp_proposed(&mut self, stamp: Stamp) {
        self.clock_watch.time.proposed(stamp);
        if stamp.wall_refused {
            self.shared.meters.clock_readings_refused.add(1);
        }
    }

    /// Sends a reading to a peer that has just announced its release, so that it has one before it
    /// can win an election.
    pub(super) fn begin_readings(&mut self, peer: ReplicaId) {
        self.clock_watch.sent.remove(&peer);
        if !self.releases.knows(peer, CLOCKS) {
            self.clock_watch.time.retain(|other| other != peer);
        }
        self.send_reading(peer, self.clock.now());
    }

    /// Sends a reading to a peer that understands it, unless one was sent recently.
    pub(super) fn send_reading(&mut self, to: ReplicaId, now: Time) {
        let sent_at = self.clock_watch.sent.get(&to);
        let is_recent = sent_at.is_some_and(|at| now.since(*at) < READING_INTERVAL);
        if is_recent || !self.releases.knows(to, CLOCKS) {
            return;
        }

        self.clock_watch.sent.insert(to, now);
        let wall = self.read_clocks();
        let reading = self.clock_watch.time.reading(wall, self.leads);
        // A lost reading is replaced by the next.
        let _ = self.send_frame(
            to,
            Lane::Control,
            &HostFrame::Clock { origin: self.incarnation, reading },
        );
    }

    pub(super) fn on_reading(&mut self, from: ReplicaId, origin: Incarnation, reading: Reading) {
        if self.incarnations.get(&from) == Some(&origin) {
            let now = self.read_clocks().at;
            let from_leader = self.leader.map(Ballot::leader) == Some(from);
            self.clock_watch.time.on_reading(from, reading, from_leader, now);
        }
    }

    /// Measures the offsets, updates their gauges and warns about them.
    pub(super) fn check_clocks(&mut self) -> ClockStatus {
        let wall = self.read_clocks();
        let peers = self.replica.peers();
        self.clock_watch.time.retain(|peer| peers.contains(&peer));

        let status = self.clock_watch.time.status(wall, self.voter_filter());
        let seconds = |time: Duration| usize::try_from(time.as_secs()).unwrap_or(usize::MAX);
        self.shared.meters.log_clock_ahead_seconds.set(seconds(status.log_ahead));
        self.shared.meters.clock_skew_seconds.set(seconds(status.skew()));
        self.clock_watch.report(self.id, status, wall.at);
        status
    }
}
