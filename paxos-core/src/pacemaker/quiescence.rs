//! The pacemaker's part in quiescence. See `replica/quiescence.rs`.

use super::{Pacemaker, Timer};
use crate::ids::{Incarnation, Priority, ReplicaId, Time};
use crate::message::Connectivity;

impl Pacemaker {
    /// Returns the incarnation and sequence number of a connected peer's newest heartbeat.
    pub(crate) fn newest_heartbeat(&self, id: ReplicaId, now: Time) -> Option<(Incarnation, u64)> {
        let peer = self.connected(now).find(|peer| peer.id == id)?;
        Some((peer.incarnation?, peer.sequence))
    }

    /// Treats a peer's newest heartbeat as if it had arrived again at `at`, with a current echo.
    /// Does nothing if it came from another incarnation.
    pub(crate) fn renew(&mut self, id: ReplicaId, incarnation: Incarnation, at: Time) {
        let found = self.peers.iter_mut().find(|peer| peer.id == id);
        let Some(peer) = found.filter(|peer| peer.incarnation == Some(incarnation)) else { return };
        peer.heard_at = peer.heard_at.max(Some(at));
        peer.echoed = peer.echoed.max(Some(at));

        if peer.connectivity == Connectivity::Quorum {
            let claims = self.claims.iter_mut().filter(|(ballot, _)| ballot.leader() == id);
            claims.for_each(|(_, claimed_at)| *claimed_at = at.max(*claimed_at));
        }
    }

    /// Makes an overdue heartbeat due now, so that the delay does not count as a pause (E5).
    pub(crate) fn resume(&mut self, now: Time) {
        if self.deadline(Timer::Heartbeat).is_some_and(|due| due < now) {
            self.beat = now;
            self.arm_at(Timer::Heartbeat, now);
        }
    }

    pub(crate) fn set_priority(&mut self, priority: Priority) {
        self.priority = priority;
    }
}
