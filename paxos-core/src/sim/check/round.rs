//! What the observer makes of rounds: does a read point, or a lease, rest on the answers that it needs?
//!
//! A point that too few have confirmed is nearly always right, as nobody else was elected meanwhile. So it is held
//! against what its replica was sent, and not only against what was chosen (protocol.md R1, R2, R7, R10, R12, R13).

use super::{Check, Invariant, ReadKind, index_of};
use crate::ballot::Ballot;
use crate::ids::{Epoch, ReplicaId, Slot, Time};
use crate::message::{Body, Message};
use crate::output::ReadTicket;
use crate::quorum::VoterSet;

/// The rounds of one kind that a life has begun.
#[derive(Debug, Default)]
struct Series {
    /// The last one that left it.
    asked: u64,
    /// The last one to which it was given an answer, by the places of those who answered.
    answered: Vec<u64>,
}

impl Series {
    fn answer(&mut self, from: ReplicaId, round: u64) {
        let index = index_of(from);
        self.answered.resize(self.answered.len().max(index + 1), 0);
        self.answered[index] = self.answered[index].max(round);
    }

    /// Whether a replica answered this round or a later one.
    fn has_answered(&self, id: ReplicaId, round: u64) -> bool {
        self.answered.get(index_of(id)).is_some_and(|answered| *answered >= round)
    }
}

/// A round of Confirm, as it first left.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    round: u64,
    /// By the leader's clock.
    at: Time,
    epoch: Epoch,
    /// The places of those whose disks knew that epoch.
    informed: VoterSet,
}

/// What a life has asked, and what it was answered.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The highest ballot of its own that was promised or confirmed, and the places of those who promised it.
    ballot: Option<Ballot>,
    promised: VoterSet,
    confirms: Series,
    surveys: Series,
    /// The last two: the next round may leave in the step in which one stands.
    renewals: [Option<Renewal>; 2],
    /// The lease that was last found to be granted.
    lease: Option<(Epoch, Time)>,
}

impl Rounds {
    fn series(&self, kind: ReadKind) -> &Series {
        match kind {
            ReadKind::Led => &self.confirms,
            ReadKind::Quorum => &self.surveys,
        }
    }

    /// The first round that may serve a read which is asked now.
    pub(super) fn next(&self, kind: ReadKind) -> u64 {
        self.series(kind).asked + 1
    }

    /// Whether this is the newest ballot; what was said to earlier ones is forgotten.
    fn turn_to(&mut self, ballot: Ballot) -> bool {
        if self.ballot < Some(ballot) {
            (self.ballot, self.promised) = (Some(ballot), VoterSet::EMPTY);
            self.confirms.answered.clear();
        }
        self.ballot == Some(ballot)
    }
}

impl Check {
    /// A Survey left a replica.
    pub(super) fn sent_survey(&mut self, by: ReplicaId, round: u64) {
        self.replica(by).rounds.surveys.asked = round;
    }

    /// A Confirm left a leader with this prefix, when its clock showed this.
    pub fn sent_confirm(&mut self, by: ReplicaId, round: u64, committed: Slot, at: Time) {
        if round <= self.replica(by).rounds.confirms.asked {
            return;
        }
        let (from, membership) = self.span_of(committed.next());
        let knows = |index: &usize| self.replicas[*index].told().plus(self.window()) >= *from;
        let informed = (0..self.replicas.len()).filter(knows).collect();
        let renewal = Renewal { round, at, epoch: membership.epoch(), informed };
        let rounds = &mut self.replica(by).rounds;
        rounds.confirms.asked = round;
        rounds.renewals = [Some(renewal), rounds.renewals[0]];
    }

    /// Takes note of a message if it answers a round, or a campaign.
    pub(super) fn heard_answer(&mut self, by: ReplicaId, message: &Message) {
        let (replica, from) = (self.replica(by), message.origin.replica);
        let rounds = &mut replica.rounds;
        if let Body::Promise(promise) = &message.body {
            if rounds.turn_to(promise.ballot) && promise.through == Slot::MAX {
                rounds.promised.insert(index_of(from));
            }
        } else if let Body::Confirmed(confirmed) = &message.body {
            if rounds.turn_to(confirmed.ballot) {
                rounds.confirms.answer(from, confirmed.round);
            }
        } else if let Body::Surveyed(surveyed) = &message.body
            && Some(surveyed.asker) == replica.incarnation
        {
            rounds.surveys.answer(from, surveyed.round);
        }
    }

    /// A leader gives a read point, by a round or by its lease. Rule R1.
    pub fn point_is_promised(&mut self, by: ReplicaId, point: Slot) {
        let promised = self.replica(by).rounds.promised;
        let membership = self.governing(point.next());
        let voters = membership.voters_where(|id| id == by || promised.contains(index_of(id)));
        self.require(
            membership.quorums().is_prepare_quorum(voters),
            Invariant::ReadsFounded,
            || format!("{by} reads at {point} before those who govern the next slot have promised"),
        );
    }

    /// A replica gives the reads up to this one a point, and has no lease for it. Rules R2, R10 and R12.
    pub fn point_is_answered(
        &mut self,
        by: ReplicaId,
        kind: ReadKind,
        through: ReadTicket,
        point: Slot,
    ) {
        let Some(round) = self.first_round_for(by, kind, through) else { return };
        let series = self.replicas[index_of(by)].rounds.series(kind);
        let membership = self.governing(point.next());
        let voters = membership.voters_where(|id| id == by || series.has_answered(id, round));
        let stands = match kind {
            ReadKind::Led => membership.quorums().is_accept_quorum(voters),
            ReadKind::Quorum => membership.quorums().is_prepare_quorum(voters),
        };
        self.require(stands, Invariant::ReadsFounded, || {
            format!("{by} serves a {} at {point}; no quorum answered round {round}", kind.words())
        });
    }

    /// A leader with this prefix relies on a lease until its clock shows this. Rules R7 and R13.
    pub fn lease_is_granted(&mut self, by: ReplicaId, committed: Slot, until: Time) {
        let membership = self.governing(committed.next());
        let (rounds, epoch) = (&self.replicas[index_of(by)].rounds, membership.epoch());
        if rounds.lease == Some((epoch, until)) {
            return;
        }
        let is_quorum = |with: &dyn Fn(ReplicaId) -> bool| {
            membership
                .quorums()
                .is_accept_quorum(membership.voters_where(|id| id == by || with(id)))
        };
        let grants = |renewal: &Renewal| {
            let Renewal { round, at, informed, .. } = *renewal;
            let granted =
                |id| informed.contains(index_of(id)) && rounds.confirms.has_answered(id, round);
            renewal.epoch == epoch
                && membership.lease().is_some_and(|terms| until <= at.after(terms.held()))
                && is_quorum(&granted)
        };
        let stands = is_quorum(&|_| false) || rounds.renewals.iter().flatten().any(grants);
        self.replica(by).rounds.lease = Some((epoch, until));
        self.require(stands, Invariant::ReadsFounded, || {
            format!("{by} relies on a lease that no quorum of {epoch} has granted for so long")
        });
    }
}
