//! Changes a running replica's timeouts, so that a host can adapt them to its network and disks.
//!
//! Safety depends on none of them. See "Timers" in protocol.md.

use core::time::Duration;

use super::Replica;
use crate::config::{Config, ConfigError};
use crate::ids::{ReplicaId, Time};

impl Replica {
    /// Adopts `election_timeout`, `election_jitter`, `disk_stall`, `retransmit_interval`,
    /// `fetch_timeout` and `quorum_read_timeout` from `config`, and ignores its other settings.
    /// A timer that is already running keeps its deadline.
    ///
    /// # Errors
    ///
    /// Changes nothing if a timeout is out of range ([`Config::check_for`]).
    pub fn set_timeouts(&mut self, config: &Config) -> Result<(), ConfigError> {
        let config = Config {
            election_timeout: config.election_timeout,
            election_jitter: config.election_jitter,
            disk_stall: config.disk_stall,
            retransmit_interval: config.retransmit_interval,
            fetch_timeout: config.fetch_timeout,
            quorum_read_timeout: config.quorum_read_timeout,
            ..self.config.clone()
        };
        config.check_for(self.membership())?;

        self.pacemaker.set_timeouts(&config);
        self.config = config;
        Ok(())
    }

    /// Sets the time for which this replica waits for one peer, in place of `election_timeout`. It is
    /// at least three heartbeat intervals. Does nothing for a replica that is not a peer.
    ///
    /// Keep `election_timeout` at or above the timeouts of a quorum of connected voters. Otherwise
    /// this replica may depose a leader that only they reach. Rule E19.
    pub fn set_peer_timeout(&mut self, peer: ReplicaId, timeout: Duration) {
        self.pacemaker.set_peer_timeout(peer, timeout);
    }

    /// Sets the time for which this replica vouches for a silent leader, in place of `election_timeout`.
    /// Its peers do not campaign meanwhile (E3), so leave out delays that only this replica has.
    pub fn set_vouching_timeout(&mut self, timeout: Duration) {
        self.pacemaker.set_vouching_timeout(timeout);
    }

    /// Returns whether a peer is connected in both directions. Rule E1.
    pub fn is_connected(&self, peer: ReplicaId, now: Time) -> bool {
        self.pacemaker.is_connected(peer, now)
    }
}
