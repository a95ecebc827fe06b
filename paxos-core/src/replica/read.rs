//! Serves reads by a `Confirm` round or a lease, and answers a leader's `Confirm`.
//!
//! See protocol.md §12.

use super::Replica;
use crate::ballot::Ballot;
use crate::ids::{ReplicaId, Slot, Time};
use crate::membership::Membership;
use crate::message::{Confirm, Confirmed, Reject};
use crate::output::Recipients;
use crate::proposer::Proposer;
use crate::quorum::VoterSet;
use crate::read::{Confirmation, PeerAhead};

impl Replica {
    /// Serves pending reads under the lease, or starts a round for them if none is open. Rules R1,
    /// R2, R7 and R14.
    #[inline(never)]
    pub(super) fn serve_reads(&mut self) {
        if let Some((round, confirmation)) = self.reads.on_committed(self.learner.committed()) {
            self.on_confirmation(round, confirmation);
        }

        let Proposer::Leading(leadership) = &self.proposer else {
            return;
        };

        let ballot = leadership.ballot();
        let committed = self.learner.committed();
        let here = self.history.effective_at(committed.next());
        let may_renew = here.lease().is_some() && self.reads.is_idle();
        let renews = may_renew && self.pacemaker.wants_renewal(self.now);
        if !renews && self.reads.waiting() == 0 {
            return;
        }
        if !leadership.can_serve_reads(&self.history, committed) {
            return;
        }

        // A round would grant a new lease, and the transfer target would have to wait it out.
        let transfer_sent =
            leadership.transfer_target().is_some() && leadership.unnotified_target().is_none();
        if transfer_sent && self.history.longest_lease().is_some() {
            return;
        }

        if self.lease_until().is_some_and(|until| self.now < until) {
            self.counters.lease_reads += self.reads.waiting();
            if let Some(through) = self.reads.serve() {
                self.outbox.reads_ready(through, committed);
            }
        }

        if renews || self.reads.wants_round() {
            self.begin_round(ballot, committed);
        }
    }

    /// Returns the expiry of this leader's lease from the membership of the next slot. Rule R7.
    pub(crate) fn lease_until(&self) -> Option<Time> {
        let here = self.history.effective_at(self.learner.committed().next());
        let leads = matches!(self.proposer, Proposer::Leading(_));
        self.pacemaker.lease_until(here.epoch()).filter(|_| leads)
    }

    /// Returns the voters that have reported durably committing this membership. They honour its
    /// lease terms even after a restart. Rule R13.
    fn grantors(&self, asked: &Membership) -> VoterSet {
        if asked.lease().is_none() {
            return VoterSet::EMPTY;
        }
        let own = self.outbox.replica();
        let chosen_in = self.history.chosen_in(asked.epoch());
        asked.voters_where(|id| id == own || self.pacemaker.durable_committed(id) >= chosen_in)
    }

    fn begin_round(&mut self, ballot: Ballot, committed: Slot) {
        let asked = self.history.effective_at(committed.next()).clone();
        let grantors = self.grantors(&asked);
        let round = self.reads.begin(committed, asked, grantors);
        let heartbeat = self.pacemaker.sequence();
        for votes in self.shared_votes.sent_above(committed) {
            self.reads.cover(PeerAhead { votes, heartbeat });
        }

        self.pacemaker.on_round_asked(round, self.now);
        self.counters.read_rounds += 1;
        self.count_confirmation(self.outbox.replica(), round);

        if self.reads.open_round() == Some(round) {
            self.outbox.send(Recipients::AllPeers, Confirm { ballot, round });
        }
    }

    /// Returns whether a lease grant forbids a new promise to this candidate. Rules R6 and R9.
    pub(super) fn withholds_from(&self, candidate: ReplicaId) -> bool {
        self.pacemaker.withholds_from(candidate, self.now)
    }

    /// Confirms a leader's round, and grants it a lease (R6). After a higher promise it rejects
    /// instead, or a deposed leader could serve reads that miss its successor's writes (R3).
    pub(super) fn on_confirm(&mut self, from: ReplicaId, confirm: Confirm) {
        let Confirm { ballot, round } = confirm;
        if ballot.leader() != from {
            self.counters.dropped_absurd += 1;
            return;
        }

        self.pacemaker.see(Some(ballot));
        match self.acceptor.promised() {
            Some(promised) if promised > ballot => {
                self.outbox.send(Recipients::One(from), Reject { refused: ballot, promised });
            }
            Some(_) | None if !self.pacemaker.grant_lease(ballot, round, self.now) => {
                self.counters.dropped_stale += 1;
            }
            Some(_) | None => {
                self.outbox.send(Recipients::One(from), Confirmed { ballot, round });
            }
        }
    }

    pub(super) fn on_confirmed(&mut self, from: ReplicaId, confirmed: Confirmed) {
        let Confirmed { ballot, round } = confirmed;
        if self.is_leading_at(ballot) {
            self.count_confirmation(from, round);
        } else {
            self.counters.dropped_stale += 1;
        }
    }

    fn count_confirmation(&mut self, voter: ReplicaId, round: u64) {
        let confirmation = self.reads.confirm(voter, round);
        self.on_confirmation(round, confirmation);
    }

    fn on_confirmation(&mut self, round: u64, confirmation: Confirmation) {
        match confirmation {
            Confirmation::Stale => self.counters.dropped_stale += 1,
            Confirmation::Counted => {}
            Confirmation::Stands { granted, serves, point } => {
                if let Some(granted) = granted {
                    self.pacemaker.on_lease_granted(granted, round);
                }
                if let Some(through) = serves {
                    self.outbox.reads_ready(through, point);
                }
            }
        }
    }

    /// Retransmits `Confirm` to the voters that have not confirmed the open round.
    pub(super) fn retransmit_confirm(&mut self, ballot: Ballot) {
        let Some(round) = self.reads.open_round() else {
            return;
        };

        for voter in self.reads.awaits() {
            if voter != self.outbox.replica() {
                self.outbox.send(Recipients::One(voter), Confirm { ballot, round });
            }
        }
    }
}
