//! Hooks for a multi-group host: stop an idle replica's heartbeats and timers, and change its
//! priority and cache limit.
//!
//! None of this affects safety: it changes only failure detection, leader preference and caching.
//! See "Quiescence" in protocol.md.

use super::Replica;
use crate::ballot::Ballot;
use crate::ids::{Incarnation, Priority, ReplicaId, Time};
use crate::message::Connectivity;
use crate::pacemaker::Timer;
use crate::proposer::Proposer;

impl Replica {
    /// Returns whether the timers would only repeat the same heartbeat for as long as the peers
    /// repeat theirs. A replica with leases is never idle. Rule Z2.
    pub fn is_idle(&self) -> bool {
        let committed = self.learner.committed();
        let timers = [Timer::Fetch, Timer::Transfer, Timer::Survey];
        let has_work = timers.into_iter().any(|timer| self.pacemaker.is_armed(timer))
            || self.outbox.writes_pending() > 0
            || self.outbox.messages_waiting() > 0
            || self.learner.slots_in_flight() > 0
            || self.reads.waiting() > 0
            || self.durable_committed < committed
            || self.log.applied() < committed
            || self.is_incomplete();

        let (oldest, newest) = self.epochs();
        let is_changing = oldest != newest || !self.membership().joining().is_empty();
        !(self.halted || has_work || is_changing || self.pacemaker.has_leases())
            && self.is_leadership_settled()
    }

    /// Returns whether this replica has no reason to campaign, step down or transfer leadership.
    fn is_leadership_settled(&self) -> bool {
        let reaches_quorum = self.connectivity() == Connectivity::Quorum;
        match &self.proposer {
            Proposer::Preparing(_) => false,
            Proposer::Leading(leadership) => {
                reaches_quorum
                    && !leadership.waits(&self.history, self.learner.committed())
                    && self.preferred_leader().is_none()
            }
            Proposer::Idle => {
                self.pacemaker.heard_leader(self.now).is_some()
                    || self.pacemaker.is_vouched(self.now)
                    || !reaches_quorum
                    || !self.may_campaign()
            }
        }
    }

    /// Returns whether a heartbeat of `peer` arrived within the last election timeout.
    pub fn hears(&self, peer: ReplicaId) -> bool {
        self.pacemaker.hears(peer, self.now)
    }

    /// Returns the incarnation and sequence number of the newest heartbeat that this replica has
    /// handled from `peer`, if the peer is connected in both directions.
    pub fn newest_heartbeat(&self, peer: ReplicaId) -> Option<(Incarnation, u64)> {
        self.pacemaker.newest_heartbeat(peer, self.now)
    }

    /// Treats the newest heartbeat of that incarnation of `peer` as if it had arrived again at `at`.
    ///
    /// Call it only if the peer has agreed to send a heartbeat whenever the contents change, and
    /// was reachable in both directions at `at`. Rule Z4.
    pub fn renew_heartbeat(
        &mut self,
        peer: ReplicaId,
        incarnation: Incarnation,
        at: Time,
        now: Time,
    ) {
        self.advance_time(now);
        let at = at.min(self.now);
        self.pacemaker.renew(peer, incarnation, at);
        let leader = self.pacemaker.heard_leader(self.now).map(Ballot::leader);
        if leader == Some(peer) && matches!(self.proposer, Proposer::Idle) {
            self.pacemaker.await_peer(peer, at);
        }
    }

    /// Tells an idle replica that its timers were held back on purpose. Call it before any other
    /// input, or the replica concludes that its process was paused.
    pub fn resume(&mut self, now: Time) {
        self.advance_time(now);
        self.pacemaker.resume(self.now);
    }

    /// Replaces [`crate::config::Config::priority`]. Peers learn it from the next heartbeat.
    pub fn set_priority(&mut self, priority: Priority) {
        self.pacemaker.set_priority(priority);
    }

    /// Lowers the limit on cached committed values to `bytes_max`, or raises it again up to
    /// [`crate::config::Config::tail_bytes_max`].
    pub fn limit_cache(&mut self, bytes_max: usize) {
        self.log.limit_tail(bytes_max.min(self.config.tail_bytes_max));
    }
}
