//! Measures how late peers' heartbeats arrive. Failure detection is the replica's job.
//!
//! A lost heartbeat counts as delay of the next one.

use core::time::Duration;
use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Time};
use paxos_core::message::{Body, Message};

use crate::runtime::driver::Driver;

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

    /// Records that a heartbeat of the peer's host stood in for the peer's own.
    pub(super) fn renew(&mut self, peer: ReplicaId, at: Time) {
        self.0.entry(peer).and_modify(|last| *last = at.max(*last));
    }

    /// Forgets a peer whose link was lost or replaced.
    pub(super) fn forget(&mut self, peer: ReplicaId) {
        self.0.remove(&peer);
    }
}

impl Driver {
    /// Measures the delay of a heartbeat, and answers it with a clock reading if one is due.
    pub(super) fn record_heartbeat(&mut self, from: ReplicaId, message: &Message, now: Time) {
        let Body::Heartbeat(heartbeat) = &message.body else { return };
        self.progress.on_heartbeat(from, heartbeat);
        self.on_hosted_heartbeat(from, message.origin.incarnation, heartbeat);
        if let Some(delay) = self.heartbeats.record(from, self.config.heartbeat_interval, now) {
            self.shared.meters.heartbeat_delay.record_duration(delay);
            self.send_reading(from, now);
        }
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
