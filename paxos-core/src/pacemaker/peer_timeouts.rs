//! Timeouts for single peers, so that one slow link does not slow all elections. Rule E19.

use core::time::Duration;

use super::{Pacemaker, PeerState};
use crate::ids::{ReplicaId, Time};

impl Pacemaker {
    pub(crate) fn set_peer_timeout(&mut self, id: ReplicaId, timeout: Duration) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.timeout = Some(timeout.max(self.heartbeat_interval * 3));
        }
    }

    pub(crate) fn set_vouching_timeout(&mut self, timeout: Duration) {
        self.vouching_timeout = Some(timeout.max(self.heartbeat_interval * 3));
    }

    pub(super) fn timeout_of(&self, peer: &PeerState) -> Duration {
        peer.timeout.unwrap_or(self.election_timeout)
    }

    pub(super) fn timeout_for(&self, id: ReplicaId) -> Duration {
        let peer = self.peers.iter().find(|peer| peer.id == id);
        peer.map_or(self.election_timeout, |peer| self.timeout_of(peer))
    }

    pub(super) fn longest_timeout<'a>(
        &self,
        peers: impl Iterator<Item = &'a PeerState>,
    ) -> Duration {
        peers.filter_map(|peer| peer.timeout).fold(self.election_timeout, Duration::max)
    }

    /// Restarts the election timer, to wait for a leader or a candidate.
    pub(crate) fn await_peer(&mut self, id: ReplicaId, now: Time) {
        self.arm_election_after(self.timeout_for(id), now);
    }

    /// Restarts the election timer, to wait for answers. Any connected voter's may be needed, because
    /// a nearer one may be unable to promise.
    pub(crate) fn await_voters(&mut self, now: Time) {
        let timeout = self.longest_timeout(self.connected(now).filter(|peer| peer.votes));
        self.arm_election_after(timeout, now);
    }
}
