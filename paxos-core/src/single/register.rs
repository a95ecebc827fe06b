//! A replicated register without a log (`CASPaxos`).
//!
//! It uses the single-value acceptors unchanged. Where single-decree Paxos proposes the value it
//! finds, a register proposes a *function* of that value, under a new ballot each time. See
//! protocol.md §1 and Rystsov, "`CASPaxos`: Replicated State Machines without logs".
//!
//! # Why it is safe
//!
//! Call the proposal whose value a proposer found the *parent* of its proposal. If a value was
//! chosen at ballot `a`, every proposal at a ballot `b > a` descends from it. The prepare quorum of
//! `b` intersects the accept quorum of `a`, so the highest reported vote has a ballot in `a..b`,
//! and is either that proposal or, by induction, a descendant. The chosen values therefore form a
//! chain, and a change that was seen chosen is part of all later values. This is the proof in
//! protocol.md §1 with "descends from" in place of "equals".
//!
//! # Using it
//!
//! - A change with an unknown outcome may still take effect, so a retry can apply it twice. Make
//!   changes conditional, for example on a version number.
//! - A read is a change that keeps the value, and needs both phases: a value in a promise may be
//!   outdated or never chosen.
//! - There is no history. Each value replaces the previous one.

use super::proposer::Attempt;
use super::{Accept, Accepted, Gated, Prepare, Promise, Reject, Write};
use crate::ballot::Ballot;
use crate::ids::ReplicaId;
use crate::membership::Membership;

/// A proposer of changes to a register, one at a time.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Register<V>(Attempt<V>);

impl<V: Clone> Register<V> {
    /// Creates a proposer from the last ballot that it wrote, if any. `id` must be unique among the
    /// register's proposers.
    pub fn recover(id: ReplicaId, membership: Membership, last: Option<Ballot>) -> Self {
        Self(Attempt::new(id, membership, last))
    }

    /// Starts a change above every ballot seen. Any previous change is abandoned with an unknown
    /// outcome.
    pub fn prepare(&mut self) -> (Write<Ballot>, Gated<Prepare>) {
        self.0.prepare()
    }

    /// Counts a promise. When a prepare quorum is complete, calls `change` with the current value
    /// (`None` initially) and returns the proposal.
    ///
    /// If its condition fails, `change` should return the value unchanged. That result, too, is
    /// valid only once [`Register::on_accepted`] returns a value.
    pub fn on_promise(
        &mut self,
        from: ReplicaId,
        promise: Promise<V>,
        change: impl FnOnce(Option<V>) -> V,
    ) -> Option<Accept<V>> {
        self.0.on_promise(from, promise, change)
    }

    /// Counts a vote. Returns the register's new value when an accept quorum is complete; the
    /// change may then be acknowledged.
    pub fn on_accepted(&mut self, from: ReplicaId, accepted: Accepted) -> Option<V> {
        self.0.on_accepted(from, accepted)
    }

    /// Records a higher ballot, so that the next attempt exceeds it.
    pub fn on_reject(&mut self, reject: Reject) {
        self.0.on_reject(reject);
    }
}
