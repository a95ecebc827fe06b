//! Log time: stamps each proposal, exchanges clock readings with peers, and reports offsets.
//!
//! A reading is sent in answer to a heartbeat, so it needs no timer, and none piles up to go stale
//! at a peer that is paused.

mod log_time;

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{LogClock, ReplicaId, Time};
use paxos_core::output::{NotProposed, ProposeError, Proposed};
use paxos_core::pacing::Throttle;
use paxos_core::port::Lane;
use paxos_core::replica::Replica;
use paxos_core::trace::Event;
use paxos_core::value::Command;

use self::log_time::{LogTime, Sample, Stamp};
use crate::runtime::driver::{Env, Links};
use crate::runtime::shared::Shared;
use crate::runtime::status::ClockStatus;
use crate::runtime::wire::frame::{HostFrame, Reading};

/// The minimum time between two readings sent to one peer.
const READING_INTERVAL: Duration = Duration::from_secs(1);
/// The same while heartbeats stand and the wall clock runs evenly. The peer extrapolates the last
/// reading. A slew moves both clocks, so this bounds how long the peer misses one, or a lost reading.
const STANDING_INTERVAL: Duration = Duration::from_mins(1);
/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Log time, and the times of the last readings and warnings.
#[derive(Debug)]
pub(super) struct ClockWatch {
    time: LogTime,
    sent: BTreeMap<ReplicaId, Sample>,
    /// The throttles of the warnings about wall clock skew and about log time being ahead.
    skew_warnings: Throttle<Duration>,
    ahead_warnings: Throttle<Duration>,
    /// Whether the last line logged was a warning.
    is_alarmed: bool,
}

impl ClockWatch {
    pub(super) fn new(replica: &Replica, shared: &Shared, now: Time) -> Self {
        shared.init_clock_at_start(replica.log_clock());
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

    /// Brings log time up to date with the log, and reads the wall clock.
    fn read_clocks(&mut self, env: &Env, replica: &Replica) -> Sample {
        // In this order, a pause between the two cannot make the wall clock look ahead.
        let clock = env.clock.wall();
        let at = env.clock.now();
        self.time.observe(replica.log_clock(), at);
        Sample { clock, at }
    }

    /// Returns the stamp for the next batch.
    fn stamp(&mut self, env: &Env, replica: &Replica) -> Stamp {
        let wall = self.read_clocks(env, replica);
        self.time.stamp(wall, voter_filter(replica))
    }

    /// Returns the log time that a batch would get now.
    pub(super) fn log_now(&mut self, env: &Env, replica: &Replica) -> LogClock {
        self.stamp(env, replica).clock
    }

    /// Proposes a batch. Its stamp is at least `due`, even if the wall clock has just gone back.
    pub(super) fn propose_stamped(
        &mut self,
        env: &Env,
        replica: &mut Replica,
        commands: Vec<Command>,
        due: LogClock,
        now: Time,
    ) -> Result<Proposed, ProposeError> {
        // A timer or an audit in any one of many groups would spoil a backup's cut.
        if !env.holds.is_empty() {
            return Err(ProposeError { commands, reason: NotProposed::Busy });
        }

        let stamp = self.stamp(env, replica);
        let proposed = replica.propose(commands, stamp.clock.max(due), now)?;

        self.time.proposed(stamp);
        if stamp.wall_refused {
            env.shared.meters.clock_readings_refused.add(1);
        }
        env.trace(now, || Event::Proposed { slot: proposed.slot, ballot: proposed.ballot });
        Ok(proposed)
    }

    /// Sends a reading to a peer that has just announced its release, so that it has one before it
    /// can win an election.
    pub(super) fn begin_readings(
        &mut self,
        env: &Env,
        replica: &Replica,
        links: &mut Links,
        peer: ReplicaId,
    ) {
        self.sent.remove(&peer);
        self.send_reading(env, replica, links, peer, false, env.clock.now());
    }

    /// Sends a reading to a peer that has announced itself, unless one was sent recently. If its
    /// heartbeat `stands`, it has followed a write, and most would otherwise cost a reading.
    pub(super) fn send_reading(
        &mut self,
        env: &Env,
        replica: &Replica,
        links: &mut Links,
        to: ReplicaId,
        stands: bool,
        now: Time,
    ) {
        let last = self.sent.get(&to).copied();
        let within = |interval| last.filter(|last| now.since(last.at) < interval);
        if within(READING_INTERVAL).is_some() || !links.releases().has_announced(to) {
            return;
        }

        let wall = self.read_clocks(env, replica);
        if stands && within(STANDING_INTERVAL).is_some_and(|last| last.predicts(wall)) {
            return;
        }

        self.sent.insert(to, wall);
        let reading = self.time.reading(wall, env.leads);
        // A lost reading is replaced by the next.
        let _ = links.send_frame(
            env,
            to,
            Lane::Control,
            &HostFrame::Clock { origin: env.incarnation, reading },
        );
    }

    pub(super) fn on_clock_reading(
        &mut self,
        env: &Env,
        replica: &Replica,
        from: ReplicaId,
        reading: Reading,
    ) {
        let now = self.read_clocks(env, replica).at;
        let from_leader = env.leader.map(Ballot::leader) == Some(from);
        self.time.on_reading(from, reading, from_leader, now);
    }

    /// Measures the offsets, updates their gauges and warns about them.
    pub(super) fn check_clocks(&mut self, env: &Env, replica: &Replica) -> ClockStatus {
        let wall = self.read_clocks(env, replica);
        let peers = replica.peers();
        self.time.retain(|peer| peers.contains(&peer));

        let status = self.time.status(wall, voter_filter(replica));
        let seconds = |time: Duration| usize::try_from(time.as_secs()).unwrap_or(usize::MAX);
        env.shared.meters.log_clock_ahead_seconds.set(seconds(status.log_ahead));
        env.shared.meters.clock_skew_seconds.set(seconds(status.skew()));
        self.report(env.id, status, wall.at);
        status
    }
}

fn voter_filter(replica: &Replica) -> impl Fn(ReplicaId) -> bool {
    let membership = replica.membership();
    move |id| membership.voter_index(id).is_some()
}
