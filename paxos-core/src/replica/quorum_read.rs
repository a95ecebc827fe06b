//! Runs quorum reads and answers other replicas' `Survey` messages.
//!
//! See protocol.md §12.

use std::sync::Arc;

use super::Replica;
use crate::ids::{Incarnation, ReplicaId, Slot, Time};
use crate::membership::Membership;
use crate::message::{Survey, Surveyed};
use crate::output::{ReadError, ReadTicket, Recipients};

impl Replica {
    /// Requests a read index from a prepare quorum. Works on a replica of any role.
    ///
    /// The read index is the slot that the state machine must apply to include every write
    /// completed before this call. It arrives as [`crate::output::Output::QuorumReadsReady`].
    /// Otherwise [`crate::output::Output::QuorumReadsLost`] follows within twice
    /// [`crate::config::Config::quorum_read_timeout`].
    ///
    /// Reads requested before the outputs are drained share one round trip to each voter, and reads
    /// requested during that round share the next. The index may be a slot that has a vote but no
    /// chosen value. The read then waits until that slot is committed here, which needs a leader.
    ///
    /// See protocol.md §12 (R10 to R12) and Charapko, Ailijiang, Demirbas, "Linearizable Quorum
    /// Reads in Paxos".
    pub fn read_quorum(&mut self, now: Time) -> Result<ReadTicket, ReadError> {
        self.advance_time(now);
        if self.halted {
            return Err(ReadError::Halted);
        }
        self.counters.quorum_reads_asked += 1;
        Ok(self.quorum_reads.ask())
    }

    /// Completes the reads that are ready, and starts a round for the rest if none is in progress.
    pub(super) fn serve_quorum_reads(&mut self) {
        if self.quorum_reads.is_idle() {
            return;
        }
        self.settle_quorum_reads();
        if self.quorum_reads.wants_round() {
            self.begin_survey();
        }
    }

    #[inline(never)]
    fn settle_quorum_reads(&mut self) {
        let committed = self.learner.committed();
        if let Some((point, epoch)) = self.quorum_reads.named()
            && point <= committed
        {
            if !self.history.is_exact(committed) {
                // A joining replica cannot yet tell whether it asked the right voters.
                return;
            }
            let governs = self.history.effective_at(point.next());
            if !self.history.is_exact(point) || governs.epoch() != epoch {
                // Another membership is in effect after this slot, and may have accepted more.
                self.quorum_reads.ask_again();
                return;
            }
        }

        if let Some((through, point)) = self.quorum_reads.settle(self.learner.committed()) {
            self.outbox.quorum_reads_ready(through, point);
        }
    }

    #[inline(never)]
    fn begin_survey(&mut self) {
        let committed = self.learner.committed();
        let asked = self.history.effective_at(committed.next()).clone();
        let round = self.quorum_reads.begin(self.now, asked.epoch(), committed);
        self.counters.surveys += 1;

        if let Some(own) = asked.voter_index(self.outbox.replica()) {
            let highest = self.highest_known();
            self.quorum_reads.answer(own, round, highest, asked.quorums());
            self.settle_quorum_reads();
        }

        self.retransmit_survey();
        self.arm_survey();
    }

    /// Sends `Survey` to the voters that have not answered the open round.
    fn retransmit_survey(&mut self) {
        let Some(round) = self.quorum_reads.open_round() else {
            return;
        };
        let Some(asked) = self.surveyed().cloned() else {
            self.quorum_reads.ask_again();
            return;
        };

        for (voter, member) in asked.voters().iter().enumerate() {
            if member.id != self.outbox.replica() && self.quorum_reads.awaits(voter) {
                self.outbox.send(Recipients::One(member.id), Survey { round });
            }
        }
    }

    /// Returns the membership of the open round, if it is still retained.
    fn surveyed(&self) -> Option<&Arc<Membership>> {
        self.quorum_reads.open_epoch().and_then(|epoch| self.history.find(epoch))
    }

    fn arm_survey(&mut self) {
        if let Some(due) = self.quorum_reads.due(self.config.quorum_read_timeout) {
            self.pacemaker.arm_survey(due, self.now);
        }
    }

    /// Fails the reads that have timed out and retries the rest.
    pub(super) fn on_survey_due(&mut self) {
        let waiting = self.quorum_reads.waiting();
        while let Some((through, reason)) =
            self.quorum_reads.expire(self.config.quorum_read_timeout, self.now)
        {
            self.outbox.quorum_reads_lost(through, reason);
        }

        self.counters.quorum_reads_lost += waiting - self.quorum_reads.waiting();
        if self.quorum_reads.open_round().is_some() {
            self.retransmit_survey();
        } else if self.quorum_reads.is_busy() {
            // Ask again: the vote behind the read index may have been lost in a crash before it was
            // durable.
            self.begin_survey();
        }
        self.arm_survey();
    }

    /// Returns the highest slot that this replica has voted in, durably or not, or knows is chosen.
    fn highest_known(&self) -> Slot {
        let ahead = self.acceptor.last_vote().max(self.learner.last_ahead());
        ahead.unwrap_or(Slot::ZERO).max(self.learner.committed()).max(self.recorded)
    }

    pub(super) fn on_survey(&mut self, from: ReplicaId, asker: Incarnation, survey: Survey) {
        if !self.is_voter() {
            self.counters.dropped_absurd += 1;
            return;
        }

        let committed = self.learner.committed();
        let highest = self.highest_known();
        let answer = Surveyed { asker, round: survey.round, committed, highest };
        self.outbox.send(Recipients::One(from), answer);
    }

    pub(super) fn on_surveyed(&mut self, from: ReplicaId, surveyed: Surveyed) {
        let Surveyed { asker, round, committed, highest } = surveyed;
        if !self.history.is_voter(from) {
            self.counters.dropped_absurd += 1;
            return;
        }

        let voters = self.surveyed().cloned();
        let voter = voters.as_ref().and_then(|asked| Some((asked.voter_index(from)?, asked)));
        // An earlier incarnation may have used the same round numbers.
        let counts = asker == self.incarnation()
            && voter.is_some_and(|(voter, asked)| {
                self.quorum_reads.answer(voter, round, highest, asked.quorums())
            });
        if !counts {
            self.counters.dropped_stale += 1;
            return;
        }

        self.settle_quorum_reads();
        self.note_committed(from, committed);
    }
}
