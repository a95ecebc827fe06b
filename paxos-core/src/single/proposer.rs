//! The proposer of a single value. See protocol.md §1 and §8.
//!
//! # Invariants
//!
//! - A ballot is durable before it is sent, and is above every ballot this proposer has seen.
//! - Promises and votes count only for the current ballot, once per voter (Q2).
//! - One value is proposed per ballot (P6), picked once a prepare quorum has promised.

use super::gate::Writer;
use super::{Accept, Accepted, Gated, Prepare, Promise, Reject, Write};
use crate::ballot::Ballot;
use crate::ids::ReplicaId;
use crate::membership::Membership;
use crate::quorum::VoterSet;

/// Gets one value chosen: its own, or an earlier one that may already be chosen.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[doc(hidden)]
pub struct Proposer<V> {
    value: V,
    attempt: Attempt<V>,
}

impl<V: Clone> Proposer<V> {
    /// Creates a proposer for `value` that has never used a ballot. `id` must be unique among the
    /// proposers.
    pub fn new(id: ReplicaId, membership: Membership, value: V) -> Self {
        Self { value, attempt: Attempt::new(id, membership, None) }
    }

    /// Restores a proposer from the last ballot that it wrote.
    pub fn recover(id: ReplicaId, membership: Membership, value: V, last: Option<Ballot>) -> Self {
        Self { value, attempt: Attempt::new(id, membership, last) }
    }

    /// Abandons the current attempt and starts one above every ballot seen.
    pub fn prepare(&mut self) -> (Write<Ballot>, Gated<Prepare>) {
        self.attempt.prepare()
    }

    /// Counts a promise. Returns the proposal when a prepare quorum is complete. Send it to all
    /// acceptors, retransmitting as needed; it requires no disk write.
    pub fn on_promise(&mut self, from: ReplicaId, promise: Promise<V>) -> Option<Accept<V>> {
        let own = &self.value;
        self.attempt.on_promise(from, promise, |adopted| adopted.unwrap_or_else(|| own.clone()))
    }

    /// Counts a vote. Returns the chosen value when an accept quorum is complete.
    pub fn on_accepted(&mut self, from: ReplicaId, accepted: Accepted) -> Option<V> {
        self.attempt.on_accepted(from, accepted)
    }

    /// Records a higher ballot, so that the next attempt exceeds it. Safety does not depend on
    /// this.
    pub fn on_reject(&mut self, reject: Reject) {
        self.attempt.on_reject(reject);
    }
}

/// The state of one ballot, from `Prepare` to the votes. The register uses it too.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Attempt<V> {
    writer: Writer,
    membership: Membership,
    /// The highest ballot used or seen.
    seen: Option<Ballot>,
    /// The ballot of this attempt.
    own: Option<Ballot>,
    promised_by: VoterSet,
    /// The highest vote reported in a promise.
    highest: Option<(Ballot, V)>,
    proposed: Option<V>,
    accepted_by: VoterSet,
}

impl<V: Clone> Attempt<V> {
    pub(super) fn new(id: ReplicaId, membership: Membership, last: Option<Ballot>) -> Self {
        Self {
            writer: Writer::new(id),
            membership,
            seen: last,
            own: None,
            promised_by: VoterSet::EMPTY,
            highest: None,
            proposed: None,
            accepted_by: VoterSet::EMPTY,
        }
    }

    pub(super) fn prepare(&mut self) -> (Write<Ballot>, Gated<Prepare>) {
        let ballot = Ballot::above(self.seen, self.writer.id);
        self.seen = Some(ballot);
        self.own = Some(ballot);
        self.promised_by = VoterSet::EMPTY;
        self.accepted_by = VoterSet::EMPTY;
        self.highest = None;
        self.proposed = None;
        self.writer.gate(ballot, Prepare { ballot })
    }

    /// Counts a promise. Calls `pick` once per ballot, with the value of the highest reported vote,
    /// to get the value to propose.
    pub(super) fn on_promise(
        &mut self,
        from: ReplicaId,
        promise: Promise<V>,
        pick: impl FnOnce(Option<V>) -> V,
    ) -> Option<Accept<V>> {
        let voter = self.membership.voter_index(from)?;
        if self.own != Some(promise.ballot) || self.proposed.is_some() {
            return None;
        }

        self.promised_by.insert(voter);
        if let Some((ballot, value)) = promise.accepted
            && self.highest.as_ref().is_none_or(|(highest, _)| *highest < ballot)
        {
            self.highest = Some((ballot, value));
        }

        if !self.membership.quorums().is_prepare_quorum(self.promised_by) {
            return None;
        }

        let value = pick(self.highest.take().map(|(_, value)| value));
        self.proposed = Some(value.clone());
        Some(Accept { ballot: promise.ballot, value })
    }

    pub(super) fn on_accepted(&mut self, from: ReplicaId, accepted: Accepted) -> Option<V> {
        let voter = self.membership.voter_index(from)?;
        if self.own != Some(accepted.ballot) {
            return None;
        }

        let quorums = self.membership.quorums();
        let before = quorums.is_accept_quorum(self.accepted_by);
        self.accepted_by.insert(voter);

        let chosen = !before && quorums.is_accept_quorum(self.accepted_by);
        if chosen { self.proposed.clone() } else { None }
    }

    pub(super) fn on_reject(&mut self, reject: Reject) {
        self.seen = self.seen.max(Some(reject.promised));
    }
}
