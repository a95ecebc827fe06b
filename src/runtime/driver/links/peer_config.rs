//! Detects local settings that conflict between members.
//!
//! Conflicts are only reported: safety depends on no such setting, and either member may be right.
//! Settings that must be equal are part of the membership (protocol.md, Q4).

use std::collections::BTreeMap;

use paxos_core::config::Config;
use paxos_core::ids::ReplicaId;
use paxos_core::port::Lane;

use super::Links;
use crate::runtime::driver::Env;
use crate::runtime::status::Mismatch;
use crate::runtime::wire::frame::{HostFrame, PeerConfig};
use crate::types::options::NodeOptions;

impl PeerConfig {
    pub(super) fn of(config: &Config, options: &NodeOptions, frame_bytes: usize) -> Self {
        Self {
            heartbeat_interval: config.heartbeat_interval,
            election_timeout: config.election_timeout,
            frame_bytes: frame_bytes as u64,
            message_bytes: config.message_bytes_max() as u64,
            batch_bytes: config.batch_bytes_max as u64,
            window_bytes: config.window_bytes_max as u64,
            digest_slots: options.digest_slots,
        }
    }

    /// Returns the conflicts that this node suffers from or causes.
    fn mismatches(&self, peer: &Self) -> Vec<Mismatch> {
        let timeout = self.election_timeout;
        let interval = peer.heartbeat_interval;
        let above = |own: u64, theirs: u64| (own > theirs).then_some((own, theirs));
        let conflicts = [
            (timeout < interval * 3).then_some(Mismatch::Elections { timeout, interval }),
            above(self.message_bytes, peer.frame_bytes)
                .map(|(sends, takes)| Mismatch::Frames { sends, takes }),
            above(self.batch_bytes, peer.batch_bytes)
                .map(|(sends, takes)| Mismatch::Batches { sends, takes }),
            above(self.window_bytes, peer.window_bytes)
                .map(|(sends, takes)| Mismatch::Window { sends, takes }),
            (self.digest_slots != peer.digest_slots)
                .then_some(Mismatch::Digests { own: self.digest_slots, peer: peer.digest_slots }),
        ];
        conflicts.into_iter().flatten().collect()
    }
}

/// The conflicts with each peer's current incarnation.
#[derive(Debug)]
pub(crate) struct PeerConfigs {
    own: PeerConfig,
    conflicts: BTreeMap<ReplicaId, Vec<Mismatch>>,
}

impl PeerConfigs {
    pub(super) fn new(own: PeerConfig) -> Self {
        Self { own, conflicts: BTreeMap::new() }
    }

    /// Forgets a peer that reconnected, as its settings may have changed.
    pub(super) fn on_connected(&mut self, peer: ReplicaId) {
        self.conflicts.remove(&peer);
    }

    /// Records a peer's settings and returns the new conflicts.
    fn record(&mut self, peer: ReplicaId, peer_config: &PeerConfig) -> Vec<Mismatch> {
        let conflicts = self.own.mismatches(peer_config);
        let previous = self.conflicts.insert(peer, conflicts.clone()).unwrap_or_default();
        conflicts.into_iter().filter(|mismatch| !previous.contains(mismatch)).collect()
    }

    /// Returns a peer's batch size limit, if it is lower than this node's.
    pub(crate) fn batch_bytes_of(&self, peer: ReplicaId) -> Option<usize> {
        self.conflicts.get(&peer)?.iter().find_map(|mismatch| match mismatch {
            Mismatch::Batches { takes, .. } => Some(usize::try_from(*takes).unwrap_or(usize::MAX)),
            Mismatch::Elections { .. }
            | Mismatch::Frames { .. }
            | Mismatch::Window { .. }
            | Mismatch::Digests { .. } => None,
        })
    }

    /// Returns the lowest batch size limit of any peer, if it is lower than this node's.
    pub(crate) fn lowest_batch_bytes(&self) -> Option<usize> {
        self.conflicts.keys().filter_map(|peer| self.batch_bytes_of(*peer)).min()
    }

    /// Returns all conflicts with these peers.
    pub(crate) fn mismatches(&self, peers: &[ReplicaId]) -> Vec<(ReplicaId, Mismatch)> {
        let known = self.conflicts.iter().filter(|(peer, _)| peers.contains(peer));
        known
            .flat_map(|(peer, conflicts)| conflicts.iter().map(|mismatch| (*peer, *mismatch)))
            .collect()
    }
}

impl Links {
    /// Sends this node's settings. If they are lost, they are sent again on the next connection.
    pub(crate) fn send_config(&mut self, env: &Env, to: ReplicaId) {
        let frame =
            HostFrame::Tunables { origin: env.incarnation, tunables: self.peer_configs.own };
        let _ = self.send_frame(env, to, Lane::Control, &frame);
    }

    /// Handles the settings of a peer's current incarnation.
    pub(crate) fn on_peer_config(&mut self, env: &Env, from: ReplicaId, peer_config: &PeerConfig) {
        for mismatch in self.peer_configs.record(from, peer_config) {
            tracing::warn!(
                replica = env.id.number(),
                peer = %from,
                "settings conflict with {from}: {mismatch}"
            );
            env.mark_status_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;

    const PEER: ReplicaId = ReplicaId::new(2);

    fn of(config: &Config) -> PeerConfig {
        PeerConfig::of(config, &NodeOptions::default(), 8 << 20)
    }

    #[test]
    fn reports_only_incompatible_settings_on_affected_node() {
        let near = of(&Config::default());
        let far = of(&Config::wan());
        assert_eq!(near.mismatches(&near), []);
        assert_eq!(far.mismatches(&near), [], "a long timeout tolerates fast heartbeats");
        let timeout = Duration::from_millis(500);
        let interval = Duration::from_millis(500);
        assert_eq!(near.mismatches(&far), [Mismatch::Elections { timeout, interval }]);
        let third = PeerConfig { heartbeat_interval: timeout / 3, ..near };
        assert_eq!(near.mismatches(&third), [], "three heartbeats fit the timeout");

        let small = PeerConfig { frame_bytes: 1 << 20, batch_bytes: 9, window_bytes: 8, ..near };
        assert_eq!(small.mismatches(&near), []);
        let conflicts = near.mismatches(&small);
        assert!(matches!(
            conflicts[..],
            [
                Mismatch::Frames { takes: 0x10_0000, .. },
                Mismatch::Batches { takes: 9, .. },
                Mismatch::Window { takes: 8, .. },
            ]
        ));
        let never = PeerConfig { digest_slots: u64::MAX, ..near };
        assert_eq!(never.mismatches(&near).len(), 1);
        assert_eq!(near.mismatches(&never).len(), 1);
    }

    #[test]
    fn peer_settings_are_reported_once_and_reset_on_restart() {
        let mut peer_configs = PeerConfigs::new(of(&Config::default()));
        let far = of(&Config::wan());
        assert_eq!(peer_configs.record(PEER, &far).len(), 1);
        assert_eq!(peer_configs.record(PEER, &far), []);
        assert_eq!(peer_configs.mismatches(&[PEER]).len(), 1);
        assert_eq!(peer_configs.mismatches(&[]), [], "the peer was removed");

        peer_configs.on_connected(PEER);
        assert_eq!(peer_configs.mismatches(&[PEER]), []);
        assert_eq!(peer_configs.record(PEER, &far).len(), 1);
        assert_eq!(peer_configs.batch_bytes_of(PEER), None);
        peer_configs.record(PEER, &PeerConfig { batch_bytes: 9, ..far });
        assert_eq!(peer_configs.batch_bytes_of(PEER), Some(9));
    }
}
