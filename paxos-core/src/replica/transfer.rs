//! Leadership transfer, on the old leader and on the target.
//!
//! Unlike in Raft, the target's log need not match the leader's first, because phase 1 supplies the
//! missing values. See protocol.md §10 and Ongaro, "Consensus: Bridging Theory and Practice",
//! §3.10.
//!
//! # Invariants
//!
//! - A leader assigns no slots during a transfer (E7).
//! - A `Transfer` starts at most one campaign, because that campaign outbids its ballot (E9).

use super::Replica;
use crate::ballot::Ballot;
use crate::ids::{Priority, ReplicaId, Slot, Time};
use crate::message::{Connectivity, Transfer};
use crate::output::{Recipients, TransferError};
use crate::proposer::Proposer;

impl Replica {
    /// Starts transferring leadership to the voter `to`.
    ///
    /// This leader proposes nothing new until the target takes over, or until an election timeout
    /// passes and it resumes leading. Watch [`Replica::transferring`] and [`Replica::leader`] for
    /// the outcome.
    ///
    /// # Errors
    ///
    /// Fails if this replica is not the leader, a transfer is in progress, or the target is not
    /// ready to lead.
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

    /// Returns the target of the leadership transfer in progress, if any.
    pub fn transferring(&self) -> Option<ReplicaId> {
        match &self.proposer {
            Proposer::Leading(leadership) => leadership.transfer_target(),
            Proposer::Idle | Proposer::Preparing(_) => None,
        }
    }

    /// Returns the voters to which this leader could transfer leadership, best first: by priority,
    /// then by progress.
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

    /// Returns the priority that a voter announces, if it is connected and reaches a quorum.
    pub fn priority_of(&self, voter: ReplicaId) -> Option<Priority> {
        let mut voters = self.pacemaker.transfer_candidates(self.now);
        voters.find(|(_, id)| *id == voter).map(|(priority, _)| priority)
    }

    /// Checks that `to` can take over. Rule E8.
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

        let own = self.learner.committed();
        let theirs = self.progress(to);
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

    /// Estimates a voter's progress from its reported prefix and its last vote for this leader.
    /// Under load a heartbeat is many slots old, whereas a vote is at most two windows above the
    /// voter's prefix (A6).
    fn progress(&self, peer: ReplicaId) -> Slot {
        let reported = self.catchup.reported(peer);
        let voted = self.pacemaker.voted(peer).filter(|(at, _)| self.is_leading_at(*at));
        voted.map_or(reported, |(_, slot)| slot.max(reported))
    }

    pub(super) fn begin_transfer(&mut self, to: ReplicaId) {
        let Proposer::Leading(leadership) = &mut self.proposer else {
            unreachable!("only a leader starts a transfer");
        };
        leadership.begin_transfer(to);
        self.counters.transfers_begun += 1;
        self.pacemaker.arm_transfer(to, self.now);
    }

    /// Sends `Transfer` once no slot is in flight, or half of the transfer timeout has passed.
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

    /// Releases the lease and sends `Transfer`. The target may lead at any moment afterwards, so
    /// this leader must first stop serving reads without a quorum.
    #[cold]
    fn send_transfer(&mut self, target: ReplicaId) {
        if !self.votes_next(target) {
            // The target stopped being a voter while the in-flight slots drained.
            return self.on_transfer_due();
        }

        let Proposer::Leading(leadership) = &mut self.proposer else {
            unreachable!("only a leader sends Transfer");
        };
        leadership.note_notified();

        let ballot = leadership.ballot();
        let committed = self.learner.committed();
        self.pacemaker.release_lease();

        if self.history.longest_lease().is_some() {
            // Announce the release, so that no voter's grant delays the target's `Prepare`.
            self.send_heartbeat();
        }

        let released = self.pacemaker.released();
        self.outbox.send(Recipients::One(target), Transfer { ballot, committed, released });
    }

    /// Retransmits `Transfer`. A duplicate is harmless.
    pub(super) fn retransmit_transfer(&mut self) {
        if let Some(target) = self.transferring()
            && matches!(&self.proposer, Proposer::Leading(own) if own.unnotified_target().is_none())
        {
            self.send_transfer(target);
        }
    }

    /// Cancels a transfer whose target did not take over in time or can no longer lead. Rule E7.
    pub(super) fn on_transfer_due(&mut self) {
        if let Proposer::Leading(leadership) = &mut self.proposer
            && leadership.transfer_target().is_some()
        {
            leadership.cancel_transfer();
            self.counters.transfers_given_up += 1;
        }
    }

    /// Returns whether `by` is a ballot of the transfer target, and if so counts the transfer as
    /// done.
    pub(super) fn note_taken_over(&mut self, by: Ballot) -> bool {
        let done = self.transferring() == Some(by.leader());
        self.counters.transfers_done += u64::from(done);
        done
    }

    /// Campaigns at once if the current leader asks for it. A delayed Transfer must not depose a
    /// later leader, or one that has resumed (E9).
    pub(super) fn on_transfer(&mut self, from: ReplicaId, transfer: Transfer) {
        let Transfer { ballot, committed, released } = transfer;
        if ballot.leader() != from {
            self.counters.dropped_absurd += 1;
            return;
        }

        let now = self.now;
        self.pacemaker.on_released(from, released);

        // Evaluate these before the watermark changes them.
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

    /// Transfers leadership to a voter of higher priority, if one is ready. Rule E11.
    pub(super) fn transfer_to_preferred(&mut self) {
        let now = self.now;
        if !matches!(&self.proposer, Proposer::Leading(state) if state.transfer_target().is_none())
        {
            return;
        }

        if let Some(target) = self.preferred_leader()
            && self.pacemaker.may_yield(target, now)
        {
            self.pacemaker.note_yield(now);
            self.begin_transfer(target);
        }
    }

    /// Returns the voter with the highest priority above this replica's that can take over.
    pub(super) fn preferred_leader(&self) -> Option<ReplicaId> {
        let own = self.pacemaker.priority();
        let now = self.now;
        let preferred =
            self.pacemaker.transfer_candidates(now).filter(|(priority, _)| *priority > own);
        let preferred = preferred.filter(|(_, id)| self.check_transfer_target(*id).is_ok());
        preferred.max().map(|(_, id)| id)
    }
}
