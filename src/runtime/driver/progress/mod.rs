//! Measures whether this replica and its peers keep up with the log, for health checks.
//!
//! Lag is measured in time, because a number of slots means nothing without their size and rate.
//! Only the choice of a leader and the reports of a backlog depend on it.

mod catch_up_log;

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ReplicaId, Slot, Time};
use paxos_core::message::Heartbeat;
use paxos_core::output::Status;
use paxos_core::replica::Replica;

use self::catch_up_log::CatchUpLog;
use crate::equal_states::visibility::Use;
use crate::runtime::driver::{Env, Links};
use crate::runtime::status::{Pace, Progress};

/// Times how long a replica takes to reach one committed slot after another.
#[derive(Debug, Default)]
struct Lag {
    /// The slot being timed, and when it was known to be committed.
    goal: Option<(Slot, Time)>,
    pace: Pace,
}

impl Lag {
    fn observe(&mut self, reached: Slot, committed: Slot, now: Time, limit: Duration) {
        if reached >= committed {
            *self = Self { goal: None, pace: Pace::Current };
            return;
        }

        let (goal, since) = *self.goal.get_or_insert((committed, now));
        if now.since(since) > limit {
            self.pace = Pace::Behind;
        } else if reached >= goal {
            self.pace = Pace::Current;
        }
        if reached >= goal {
            self.goal = Some((committed, now));
        }
    }
}

/// A peer's progress, as of its last heartbeat.
#[derive(Debug, Default)]
struct Peer {
    committed: Slot,
    /// Its durable committed prefix, which a full or stalled disk holds back.
    held: Slot,
    lag: Lag,
}

#[derive(Debug, Default)]
pub(super) struct ProgressTracker {
    own: Lag,

    leaderless_since: Option<Time>,
    peers: BTreeMap<ReplicaId, Peer>,
    /// The last time at which the state was neither replayed after a start, nor restored or repaired.
    steady_at: Option<Time>,
    catch_up_log: Option<CatchUpLog>,
}

impl ProgressTracker {
    pub(super) fn is_behind(&self) -> bool {
        self.own.pace == Pace::Behind
    }

    pub(super) fn hears_leader(&self) -> bool {
        self.leaderless_since.is_none()
    }

    pub(super) fn is_current(&self) -> bool {
        self.own.pace == Pace::Current
    }

    /// Returns whether the first measurement of this replica's pace has yet to end.
    pub(super) fn is_unmeasured(&self) -> bool {
        self.own.pace == Pace::Unknown
    }

    /// Returns whether that measurement would end now.
    pub(super) fn has_first_pace(&self, applied: Slot) -> bool {
        let has_reached = self.own.goal.is_some_and(|(goal, _)| applied >= goal);
        self.is_unmeasured() && self.hears_leader() && has_reached
    }

    pub(super) fn on_heartbeat(&mut self, from: ReplicaId, heartbeat: &Heartbeat) {
        let peer = self.peers.entry(from).or_default();
        peer.committed = heartbeat.committed;
        peer.held = heartbeat.held;
    }

    /// Returns a peer's committed prefix, as of its last heartbeat.
    pub(super) fn committed_by(&self, peer: ReplicaId) -> Slot {
        self.peers.get(&peer).map_or(Slot::ZERO, |peer| peer.committed)
    }

    /// Returns the leader's committed prefix, if heartbeats flow to it and from it.
    fn leader_committed(&self, status: &Status) -> Option<Slot> {
        let leader = status.leader.map(Ballot::leader)?;
        if leader == status.replica {
            return Some(status.committed);
        }

        let peer = self.peers.get(&leader).filter(|_| status.connected_peers.contains(&leader))?;
        Some(peer.committed.max(status.committed))
    }

    fn observe_own(&mut self, status: &Status, applied: Slot, now: Time, limit: Duration) {
        let Some(committed) = self.leader_committed(status) else {
            self.leaderless_since.get_or_insert(now);
            return;
        };
        if self.leaderless_since.take().is_some_and(|since| now.since(since) > limit) {
            self.own = Lag::default();
        }

        let was_current = self.own.pace == Pace::Current;
        self.own.observe(applied, committed, now, limit);
        if was_current && self.own.pace == Pace::Behind {
            let replica = status.replica.number();
            tracing::warn!(replica, %applied, %committed, "more than {limit:?} behind the log");
        }
    }

    /// Leaves out what other parts know.
    pub(super) fn measure_progress(
        &mut self,
        env: &Env,
        replica: &Replica,
        links: &Links,
        status: &Status,
        now: Time,
    ) -> Progress {
        let limit = env.options.request_timeout;
        self.observe_own(status, env.shared.applied(), now, limit);

        let mut live_peers = Vec::new();
        self.peers.retain(|id, _| replica.peers().contains(id));
        for (id, peer) in &mut self.peers {
            if status.connected_peers.contains(id) && links.is_up(*id) {
                peer.lag.observe(peer.held, status.committed, now, limit);
            } else {
                peer.lag = Lag::default();
            }
            live_peers.extend((peer.lag.pace == Pace::Current).then_some(*id));
        }

        Progress {
            limit: Some(limit),
            pace: self.own.pace,
            leaderless_since: self.leaderless_since,
            heard_peers: replica.peers().iter().copied().filter(|id| replica.hears(*id)).collect(),
            known_committed: self
                .peers
                .values()
                .map(|peer| peer.committed)
                .fold(status.committed, Slot::max),
            peer_prefixes: if env.group.number() == 0 {
                self.peers.iter().map(|(id, peer)| (*id, peer.committed)).collect()
            } else {
                Vec::new()
            },
            live_peers,
            ..Progress::default()
        }
    }

    /// Returns for how long a call of the state machine has run, if a connected peer has passed it.
    pub(super) fn measure_stall(
        &mut self,
        env: &Env,
        is_receiving: bool,
        is_peer_ahead: bool,
        now: Time,
    ) -> Option<Duration> {
        let has_replayed = self.steady_at.is_some() || self.own.pace == Pace::Current;
        let is_restoring = is_receiving || env.shared.visibility.refuses(Use::Reply);
        if has_replayed && !is_restoring {
            self.steady_at = Some(now);
        }

        // A snapshot that arrives during the call waits behind it, and does not excuse it.
        let started = env.shared.call_started().filter(|at| Some(*at) < self.steady_at)?;
        is_peer_ahead.then(|| now.since(started))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits one slot a second, and returns the pace after each of a replica with this delay.
    fn paces(lag: &mut Lag, seconds: core::ops::Range<u64>, delay: u64) -> Vec<Pace> {
        let observe = |second| {
            let now = Time::ZERO.after(Duration::from_secs(second));
            lag.observe(Slot::new(second - delay), Slot::new(second), now, Duration::from_secs(5));
            lag.pace
        };
        seconds.map(observe).collect()
    }

    #[test]
    fn steady_lag_gives_a_steady_pace() {
        let mut lag = Lag::default();
        assert_eq!(paces(&mut lag, 20..26, 20), [Pace::Unknown; 6]);
        assert_eq!(paces(&mut lag, 26..90, 20), [Pace::Behind; 64]);
        assert_eq!(paces(&mut lag, 90..110, 2)[2..], [Pace::Current; 18]);
    }
}
