//! The acceptor: this replica's promise and votes (Paxos phases 1b and 2b).
//!
//! It holds the promise, the last vote in each slot above the committed prefix, and the slots in
//! which the disk may have lost a vote. The rules are in `rule`. It uses no clock and performs no
//! effects. See protocol.md §7 and Lamport, "Paxos Made Simple", §2.2.
//!
//! # Invariants
//!
//! - The promise never decreases (A1).
//! - No vote is cast below the promise (A2).
//! - A slot has at most one value per ballot (A3).

pub(crate) mod rule;

pub(crate) use rule::{AcceptAnswer, PrepareAnswer};

use std::collections::BTreeSet;

use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::Slot;
use crate::ring::SlotRing;
use crate::value::Value;

/// A value accepted at a ballot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Vote {
    pub(crate) ballot: Ballot,
    pub(crate) value: Value,
    /// The write batch that makes the vote durable.
    pub(crate) written: WriteSequence,
}

/// The acceptor's state.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Acceptor {
    promised: Option<Ballot>,
    votes: SlotRing<Vote>,
    /// Slots in which the disk may have lost a vote.
    lost_votes: BTreeSet<Slot>,
    /// The highest ballot that a lost vote can have had.
    lost_up_to: Option<Ballot>,
}

impl Acceptor {
    /// Restores the acceptor from its stored promise, votes and lost votes.
    pub(crate) fn recovered(
        promised: Option<Ballot>,
        votes: impl Iterator<Item = (Slot, Vote)>,
        lost_votes: impl Iterator<Item = Slot>,
    ) -> Self {
        let mut ring = SlotRing::new();
        for (slot, vote) in votes {
            assert!(Some(vote.ballot) <= promised, "a recovered vote implies its promise");
            ring.insert(slot, vote);
        }

        // Without a promise there was no vote to lose.
        let lost_votes = lost_votes.filter(|_| promised.is_some()).collect();
        Self { promised, votes: ring, lost_votes, lost_up_to: promised }
    }

    pub(crate) fn promised(&self) -> Option<Ballot> {
        self.promised
    }

    /// Phase 1b. Rule A1.
    pub(crate) fn prepare(&mut self, ballot: Ballot) -> PrepareAnswer {
        rule::prepare(&mut self.promised, ballot)
    }

    /// Phase 2b. Rules A2 and A3. A new vote goes into the write batch `written`.
    #[inline]
    pub(crate) fn accept(
        &mut self,
        ballot: Ballot,
        slot: Slot,
        value: &Value,
        written: WriteSequence,
    ) -> AcceptAnswer {
        let vote = self.votes.get(slot).map(|vote| (vote.ballot, &vote.value));
        let answer = rule::accept(&mut self.promised, vote, ballot, value);
        if answer == AcceptAnswer::Accepted {
            self.votes.insert(slot, Vote { ballot, value: value.clone(), written });
            // Any lost vote had a lower ballot (A2), or this ballot and this value (A3).
            self.lost_votes.remove(&slot);
        }
        answer
    }

    /// Returns the slots from `from` on that may have lost a vote, in ascending order, each with
    /// the highest ballot that vote can have had. Rule X2.
    pub(crate) fn lost_votes_from(&self, from: Slot) -> impl Iterator<Item = (Slot, Ballot)> {
        let lost_votes = self.lost_votes.range(from..);
        lost_votes.filter_map(|slot| self.lost_up_to.map(|up_to| (*slot, up_to)))
    }

    pub(crate) fn vote(&self, slot: Slot) -> Option<&Vote> {
        self.votes.get(slot)
    }

    /// Returns the votes from `from` on, in slot order.
    pub(crate) fn votes_from(&self, from: Slot) -> impl Iterator<Item = (Slot, &Vote)> {
        self.votes.iter_from(from)
    }

    /// Drops the votes in the committed prefix. Every promise reports that prefix (A4), and no new
    /// vote is cast in it (A5).
    pub(crate) fn forget_through(&mut self, committed: Slot) {
        self.votes.drop_through(committed);
        if !self.lost_votes.is_empty() {
            self.lost_votes = self.lost_votes.split_off(&committed.next());
        }
    }

    /// Returns a copy for state comparison, with write sequences relative to `proved`.
    #[must_use]
    pub(crate) fn normalized(&self, proved: WriteSequence) -> Self {
        let mut acceptor = self.clone();
        for vote in acceptor.votes.values_mut() {
            vote.written = vote.written.since(proved);
        }
        acceptor
    }

    /// Returns the highest slot with a vote or a possibly lost vote.
    pub(crate) fn last_vote(&self) -> Option<Slot> {
        self.votes.last().max(self.lost_votes.last().copied())
    }

    pub(crate) fn votes_held(&self) -> usize {
        self.votes.len()
    }
}
