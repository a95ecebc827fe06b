//! Leadership transfer requests. The leader decides whether to act on them.

use super::host::HostInput;
use crate::ids::ReplicaId;
use crate::output::TransferError;
use crate::sim::cluster::Cluster;

impl Cluster {
    /// Asks a bare replica to transfer leadership to `to`. Returns `None` while it is down or
    /// paused.
    pub fn transfer(&mut self, id: ReplicaId, to: ReplicaId) -> Option<Result<(), TransferError>> {
        let node = self.node(id);
        if !node.is_up() || node.paused_until > self.now || self.fleet.is_some() {
            return None;
        }
        let mut answer = None;
        self.input(id, |replica, now| answer = Some(replica.transfer(to, now)));
        answer
    }

    /// Asks the current leader to transfer leadership to `to`.
    pub(crate) fn request_transfer(&mut self, to: ReplicaId) {
        let Some(leader) = self.leader() else { return };
        if self.fleet.is_none() {
            // The leader may refuse.
            let _ = self.transfer(leader, to);
        } else if self.node(leader).paused_until <= self.now {
            self.turn(leader, HostInput::Transfer(to));
        }
    }
}
