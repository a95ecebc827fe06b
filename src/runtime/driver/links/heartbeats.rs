//! Measures how late peers' heartbeats arrive. Failure detection is the replica's job.
//!
//! A lost heartbeat counts as delay of the next one.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Time};

use super::Links;
use crate::runtime::driver::Env;

/// The arrival time of each connected peer's last heartbeat.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats(BTreeMap<ReplicaId, Time>);

impl Heartbeats {
    /// Records a heartbeat and returns its delay beyond `interval`, or `None` for a link's first.
    pub(super) fn record(
        &mut self,
        from: ReplicaId,
        interval: Duration,
        now: Time,
    ) -> Option<Duration> {
        let previous = self.0.insert(from, now)?;
        Some(now.since(previous).saturating_sub(interval))
    }

    /// Returns whether a peer has sent no heartbeat for `timeout`, after sending some on its link.
    pub(super) fn is_silent(&self, peer: ReplicaId, timeout: Duration, now: Time) -> bool {
        self.0.get(&peer).is_some_and(|last| now.since(*last) >= timeout)
    }

    /// Forgets a peer whose link was lost or replaced.
    pub(super) fn forget(&mut self, peer: ReplicaId) {
        self.0.remove(&peer);
    }
}

impl Links {
    /// Measures the delay of a heartbeat. Returns false for the first on a link.
    pub(crate) fn measure_heartbeat(&mut self, env: &Env, from: ReplicaId, now: Time) -> bool {
        let delay = self.heartbeats.record(from, env.config.heartbeat_interval, now);
        delay.inspect(|delay| env.shared.meters.heartbeat_delay.record_duration(*delay)).is_some()
    }

    /// Records that a heartbeat of the peer's host stood in for the peer's own.
    pub(crate) fn renew_heartbeat_of(&mut self, peer: ReplicaId, at: Time) {
        self.heartbeats.0.entry(peer).and_modify(|last| *last = at.max(*last));
    }

    /// Stops expecting heartbeats from a peer that has become quiescent.
    pub(crate) fn forget_heartbeats_of(&mut self, peer: ReplicaId) {
        self.heartbeats.forget(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_heartbeat_counts_as_delay_and_new_link_resets_timing() {
        let one = ReplicaId::new(1);
        let two = ReplicaId::new(2);
        let interval = Duration::from_millis(100);
        let at = |millis: u64| Time::from_nanos(millis * 1_000_000);
        let late = |millis| Some(Duration::from_millis(millis));
        let mut heartbeats = Heartbeats::default();
        assert_eq!(heartbeats.record(one, interval, at(0)), None);
        assert_eq!(heartbeats.record(two, interval, at(30)), None);
        assert_eq!(heartbeats.record(one, interval, at(103)), late(3));
        assert_eq!(heartbeats.record(one, interval, at(180)), late(0), "one came early");
        assert_eq!(heartbeats.record(one, interval, at(580)), late(300), "three were lost");

        heartbeats.forget(one);
        assert_eq!(heartbeats.record(one, interval, at(2000)), None);
        assert_eq!(heartbeats.record(two, interval, at(140)), late(10));
    }
}
