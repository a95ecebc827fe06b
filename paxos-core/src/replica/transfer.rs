//! The replica and its successor: a leader that makes way, and the voter that takes over.
//!
//! Owns no state of its own; the reign remembers for whom it makes way, the pacemaker for how long.
//! Invariants: while a leader makes way it assigns no slot (E7); a Transfer begins at most one
//! campaign, as that outbids its ballot (E9).
//! Source: protocol.md §10; Ongaro, "Consensus: Bridging Theory and Practice", §3.10, for leadership
//! that is handed over. No log has to be equal here first: phase 1 brings what is missing.

use super::Replica;
use crate::ballot::Ballot;
use crate::ids::{ReplicaId, Slot, Time};
use crate::message::{Connectivity, Transfer};
use crate::output::{Recipients, TransferError};
use crate::proposer::Proposer;

impl Replica {
    /// Makes way for another voter: this leader proposes nothing new until the other one leads, or
    /// until an election timeout has passed, when it goes on as before. What becomes of it is seen
    /// from [`Replica::transferring`] and [`Replica::leader`].
    ///
    /// # Errors
    ///
    /// If this replica does not lead, or that one could not lead soon.
    pub fn transfer(&mut self, to: ReplicaId, now: Time) -> Result<(), TransferError> {
        self.advance_time(now);
        if self.halted {
            return Err(TransferError::Halted);
        }
        let Proposer::Leading(leadership) = &self.proposer else {
            return Err(TransferError::NotLeader { hint: self.leader().map(Ballot::leader) });
        };
        if let Some(to) = leadership.transfer_target() {
            return Err(TransferError::UnderWay { to });
        }
        self.check_transfer_target(to)?;
        self.begin_transfer(to);
        self.settle();
        Ok(())
    }

    /// For whom this leader makes way.
    pub fn transferring(&self) -> Option<ReplicaId> {
        match &self.proposer {
            Proposer::Leading(leadership) => leadership.transfer_target(),
            Proposer::Idle | Proposer::Preparing(_) => None,
        }
    }

    /// Whom this leader could make way for, the best first: those of higher priority before others,
    /// and of these the one that has committed most.
    pub fn transfer_candidates(&self) -> Vec<ReplicaId> {
        if !matches!(self.proposer, Proposer::Leading(_)) {
            return Vec::new();
        }
        let fit = self.pacemaker.transfer_candidates(self.now);
        let fit = fit.filter(|(_, id)| self.check_transfer_target(*id).is_ok());
        let mut fit: Vec<_> = fit.map(|(priority, id)| (priority, self.progress(id), id)).collect();
        fit.sort_by(|one, other| other.cmp(one));
        fit.into_iter().map(|(_, _, id)| id).collect()
    }

    /// Rule E8.
    fn check_transfer_target(&self, to: ReplicaId) -> Result<(), TransferError> {
        if to == self.outbox.replica() {
            return Err(TransferError::AlreadyLeads);
        }
        if !self.votes_next(to) {
            return Err(TransferError::NotAVoter(to));
        }
        if !self.pacemaker.can_lead(to, self.now) {
            return Err(TransferError::NotConnected(to));
        }
        let (own, theirs) = (self.learner.committed(), self.progress(to));
        let window = self.history.window();
        if own.distance_from(theirs) > window {
            let wanted = Slot::new(own.number() - window);
            return Err(TransferError::Behind { committed: theirs, wanted });
        }
        Ok(())
    }

    fn votes_next(&self, to: ReplicaId) -> bool {
        let next = self.learner.committed().next();
        self.history.effective_at(next).voter_index(to).is_some()
    }

    /// How far a voter is at least: what it said of its prefix, or a slot that it accepted under this
    /// leader. Under load its last heartbeat is many slots old; and whoever votes in a slot lacks no more
    /// than twice the window before it (A6).
    fn progress(&self, peer: ReplicaId) -> Slot {
        let reported = self.catchup.reported(peer);
        let voted = self.pacemaker.voted(peer).filter(|(at, _)| self.is_leading_at(*at));
        voted.map_or(reported, |(_, slot)| slot.max(reported))
    }

    pub(super) fn begin_transfer(&mut self, to: ReplicaId) {
        let Proposer::Leading(leadership) = &mut self.proposer else {
            unreachable!("only a leader makes way");
        };
        leadership.begin_transfer(to);
        self.counters.transfers_begun += 1;
        self.pacemaker.arm_transfer(self.now);
    }

    /// Tells the heir as soon as nothing is in flight, or when half of the time is over.
    pub(super) fn notify_transfer_target(&mut self) {
        let Proposer::Leading(leadership) = &self.proposer else {
            return;
        };
        let Some(target) = leadership.unnotified_target() else {
            return;
        };
        let committed = self.learner.committed();
        let settled = self.learner.slots_in_flight() == 0 && leadership.has_adopted(committed);
        if settled || self.pacemaker.transfer_is_urgent(self.now) {
            self.send_transfer(target);
        }
    }

    /// From here on the heir may lead at any moment. Whatever this leader could answer without asking
    /// a quorum has ended before this leaves.
    fn send_transfer(&mut self, target: ReplicaId) {
        if !self.votes_next(target) {
            // What was in flight included the last slot that it votes in.
            return self.on_transfer_due();
        }
        let Proposer::Leading(leadership) = &mut self.proposer else {
            unreachable!("only a leader hands over");
        };
        leadership.note_notified();
        let (ballot, committed) = (leadership.ballot(), self.learner.committed());
        self.pacemaker.release_lease();
        if self.history.longest_lease().is_some() {
            // The heir's Prepare has to wait for nobody's grant.
            self.send_heartbeat();
        }
        let released = self.pacemaker.released();
        self.outbox.send(Recipients::One(target), Transfer { ballot, committed, released });
    }

    /// What was said may be lost, and saying it twice does no harm.
    pub(super) fn retransmit_transfer(&mut self) {
        if let Some(target) = self.transferring()
            && matches!(&self.proposer, Proposer::Leading(leadership) if leadership.unnotified_target().is_none())
        {
            self.send_transfer(target);
        }
    }

    /// The heir has not taken over in time, or could not lead any more. Rule E7.
    pub(super) fn on_transfer_due(&mut self) {
        if let Proposer::Leading(leadership) = &mut self.proposer
            && leadership.transfer_target().is_some()
        {
            leadership.cancel_transfer();
            self.counters.transfers_given_up += 1;
        }
    }

    /// Whether this ballot is of the one that this leader makes way for, which ends its reign.
    pub(super) fn note_taken_over(&mut self, by: Ballot) -> bool {
        let done = self.transferring() == Some(by.leader());
        self.counters.transfers_done += u64::from(done);
        done
    }

    /// Rule E9.
    pub(super) fn on_transfer(&mut self, from: ReplicaId, transfer: Transfer) {
        let Transfer { ballot, committed, released } = transfer;
        if ballot.leader() != from {
            self.counters.dropped_absurd += 1;
            return;
        }
        let now = self.now;
        self.pacemaker.on_released(from, released);
        // Before the watermark, which is no heartbeat, is taken in.
        let leads = self.leader() == Some(ballot);
        let went_on = committed < self.learner.committed();
        self.pacemaker.see(Some(ballot));
        self.on_watermark(from, ballot, committed);
        if self.halted {
            return;
        }
        let able = self.may_campaign()
            && self.connectivity() == Connectivity::Quorum
            && !self.is_disk_stalled()
            && !self.withholds_from(self.outbox.replica())
            && !self.pacemaker.was_paused(now);
        if leads && able && !went_on && matches!(self.proposer, Proposer::Idle) {
            self.counters.transfers_taken += 1;
            self.campaign(Some(ballot));
        } else {
            self.counters.transfers_ignored += 1;
        }
    }

    /// Rule E11: a leader makes way by itself for a voter that is preferred.
    pub(super) fn transfer_to_preferred(&mut self) {
        let now = self.now;
        if !matches!(&self.proposer, Proposer::Leading(leadership) if leadership.transfer_target().is_none())
            || !self.pacemaker.may_yield(now)
        {
            return;
        }
        let own = self.pacemaker.priority();
        let preferred =
            self.pacemaker.transfer_candidates(now).filter(|(priority, _)| *priority > own);
        let preferred = preferred.filter(|(_, id)| self.check_transfer_target(*id).is_ok());
        if let Some((_, target)) = preferred.max() {
            self.pacemaker.note_yield(now);
            self.begin_transfer(target);
        }
    }
}
