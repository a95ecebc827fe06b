//! Leaders that are asked to make way.
//!
//! Owns: nothing; a part of the cluster. Whether a leader does, and for whom, is for it to decide.

use super::host::HostInput;
use crate::ids::ReplicaId;
use crate::output::TransferError;
use crate::sim::cluster::Cluster;

impl Cluster {
    /// Asks a bare replica to make way for another; none while it is down or stands still.
    pub fn transfer(&mut self, id: ReplicaId, to: ReplicaId) -> Option<Result<(), TransferError>> {
        let node = self.node(id);
        if !node.is_up() || node.paused_until > self.now || self.fleet.is_some() {
            return None;
        }
        let mut answer = None;
        self.input(id, |replica, now| answer = Some(replica.transfer(to, now)));
        answer
    }

    /// An operator asks whoever leads to make way.
    pub(crate) fn request_transfer(&mut self, to: ReplicaId) {
        let Some(leader) = self.leader() else { return };
        if self.fleet.is_none() {
            // A refusal changes nothing.
            let _ = self.transfer(leader, to);
        } else if self.node(leader).paused_until <= self.now {
            self.turn(leader, HostInput::Transfer(to));
        }
    }
}
