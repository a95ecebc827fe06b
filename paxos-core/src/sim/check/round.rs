//! Checks that read indexes and leases are backed by replies from a quorum.
//!
//! An under-confirmed read index is nearly always correct, because another leader is rarely elected
//! in between. It is therefore checked against the replies that the replica received, as well as
//! against the chosen values (protocol.md R1, R2, R7, R10, R12, R13).

use super::{Check, Invariant, ReadKind, index_of};
use crate::ballot::Ballot;
use crate::ids::{Epoch, ReplicaId, Slot, Time};
use crate::message::{Body, Message};
use crate::output::ReadTicket;
use crate::quorum::VoterSet;

/// The rounds of one kind that an incarnation has started.
#[derive(Debug, Default)]
struct Series {
    /// The last round sent.
    asked: u64,
    /// The last round that each replica answered, by replica index.
    answered: Vec<u64>,
}

impl Series {
    fn answer(&mut self, from: ReplicaId, round: u64) {
        let index = index_of(from);
        self.answered.resize(self.answered.len().max(index + 1), 0);
        self.answered[index] = self.answered[index].max(round);
    }

    /// Returns whether a replica answered `round` or a later one.
    fn has_answered(&self, id: ReplicaId, round: u64) -> bool {
        self.answered.get(index_of(id)).is_some_and(|answered| *answered >= round)
    }
}

/// A Confirm round at the time it was first sent.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    round: u64,
    /// Send time by the leader's clock.
    at: Time,
    epoch: Epoch,
    /// Indices of the replicas whose disks knew `epoch`.
    informed: VoterSet,
}

/// The rounds that an incarnation started and the replies it received.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// Its highest own ballot that a peer promised or confirmed. `promised` holds the indices of
    /// the promisers.
    ballot: Option<Ballot>,
    promised: VoterSet,
    confirms: Series,
    surveys: Series,
    /// The last two rounds, because one step can complete a round and send the next.
    renewals: [Option<Renewal>; 2],
    /// The lease that was verified last.
    lease: Option<(Epoch, Time)>,
}

impl Rounds {
    fn series(&self, kind: ReadKind) -> &Series {
        match kind {
            ReadKind::Led => &self.confirms,
            ReadKind::Quorum => &self.surveys,
        }
    }

    /// Returns the first round that may serve a read starting now.
    pub(super) fn next(&self, kind: ReadKind) -> u64 {
        self.series(kind).asked + 1
    }

    /// Returns whether `ballot` is the newest one. A newer ballot discards the replies to earlier
    /// ones.
    fn turn_to(&mut self, ballot: Ballot) -> bool {
        if self.ballot < Some(ballot) {
            self.ballot = Some(ballot);
            self.promised = VoterSet::EMPTY;
            self.confirms.answered.clear();
        }
        self.ballot == Some(ballot)
    }
}

impl Check {
    /// Records a sent Survey.
    pub(super) fn sent_survey(&mut self, by: ReplicaId, round: u64) {
        self.replica(by).rounds.surveys.asked = round;
    }

    /// Records a Confirm that a leader with prefix `committed` sent at local time `at`.
    pub(crate) fn sent_confirm(&mut self, by: ReplicaId, round: u64, committed: Slot, at: Time) {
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

    /// Records a message if it replies to a round or a campaign.
    pub(super) fn heard_answer(&mut self, by: ReplicaId, message: &Message) {
        let replica = self.replica(by);
        let from = message.origin.replica;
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

    /// Checks that a prepare quorum for the slot after read index `point` has promised (rule R1).
    pub(crate) fn point_is_promised(&mut self, by: ReplicaId, point: Slot) {
        let promised = self.replica(by).rounds.promised;
        let membership = self.governing(point.next());
        let voters = membership.voters_where(|id| id == by || promised.contains(index_of(id)));
        self.require(
            membership.quorums().is_prepare_quorum(voters),
            Invariant::ReadsFounded,
            || format!("{by} reads at {point} before the next slot's voters have promised"),
        );
    }

    /// Checks that a quorum answered a recent enough round for the reads up to `through`, which are
    /// served without a lease (rules R2, R10 and R12).
    pub(crate) fn point_is_answered(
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

    /// Checks that a quorum granted the lease that a leader relies on until local time `until`
    /// (rules R7 and R13).
    pub(crate) fn lease_is_granted(&mut self, by: ReplicaId, committed: Slot, until: Time) {
        let membership = self.governing(committed.next());
        let rounds = &self.replicas[index_of(by)].rounds;
        let epoch = membership.epoch();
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
                && membership
                    .lease()
                    .is_some_and(|terms| until <= at.after(terms.leader_duration()))
                && is_quorum(&granted)
        };

        let stands = is_quorum(&|_| false) || rounds.renewals.iter().flatten().any(grants);
        self.replica(by).rounds.lease = Some((epoch, until));
        self.require(stands, Invariant::ReadsFounded, || {
            format!(
                "{by} relies on a lease that no quorum of {epoch} has granted for that duration"
            )
        });
    }
}
