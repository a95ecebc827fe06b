//! The acceptor: what this replica promised and voted for (Paxos, phases 1b and 2b).
//!
//! Owns: the promise, the last vote in each slot above the committed prefix, and the slots there in which
//! a vote may have been lost; what they permit stands in `rule`. Knows no clock, no peers, no quorums; it returns effects and performs none.
//! Invariants: the promise never goes back (A1); no vote is below it (A2); at one ballot there is
//! one value per slot (A3).
//! Source: protocol.md §7; Lamport, "Paxos Made Simple", §2.2.

pub(crate) mod rule;

pub(crate) use rule::{AcceptAnswer, PrepareAnswer};

use std::collections::BTreeSet;

use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::Slot;
use crate::ring::SlotRing;
use crate::value::Value;

/// A vote: this value was accepted at this ballot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Vote {
    pub(crate) ballot: Ballot,
    pub(crate) value: Value,
    /// The write batch that makes it durable.
    pub(crate) written: WriteSequence,
}

/// What an acceptor remembers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Acceptor {
    promised: Option<Ballot>,
    votes: SlotRing<Vote>,
    /// The slots in which the disk lost what was accepted, if anything was.
    lost_votes: BTreeSet<Slot>,
    /// What was lost was accepted at or below this ballot.
    lost_up_to: Option<Ballot>,
}

impl Acceptor {
    /// What storage remembers, and in which slots it may have forgotten a vote.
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
        // Nobody votes without a promise.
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

    /// Phase 2b. Rules A2 and A3. `written` is the write batch that a new vote goes into.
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
            // What was lost was no later vote than this one (A2), and at this ballot the same (A3).
            self.lost_votes.remove(&slot);
        }
        answer
    }

    /// The slots at or above `from` in which a vote may have been lost, in rising order, and up to which
    /// ballot. Rule X2.
    pub(crate) fn lost_votes_from(&self, from: Slot) -> impl Iterator<Item = (Slot, Ballot)> {
        let lost_votes = self.lost_votes.range(from..);
        lost_votes.filter_map(|slot| self.lost_up_to.map(|up_to| (*slot, up_to)))
    }

    pub(crate) fn vote(&self, slot: Slot) -> Option<&Vote> {
        self.votes.get(slot)
    }

    /// The votes at or above `from`, in rising order of slots.
    pub(crate) fn votes_from(&self, from: Slot) -> impl Iterator<Item = (Slot, &Vote)> {
        self.votes.iter_from(from)
    }

    /// The slots up to this one are committed: their votes need no memory, as the committed prefix
    /// is named in every promise (A4) and no vote is cast in it (A5).
    pub(crate) fn forget_through(&mut self, committed: Slot) {
        self.votes.drop_through(committed);
        if !self.lost_votes.is_empty() {
            self.lost_votes = self.lost_votes.split_off(&committed.next());
        }
    }

    /// The same with its writes numbered from `proved` on, for comparing.
    #[must_use]
    pub(crate) fn normalized(&self, proved: WriteSequence) -> Self {
        let mut acceptor = self.clone();
        for vote in acceptor.votes.values_mut() {
            vote.written = vote.written.since(proved);
        }
        acceptor
    }

    /// The highest slot with a vote, or with one that may have been lost.
    pub(crate) fn last_vote(&self) -> Option<Slot> {
        self.votes.last().max(self.lost_votes.last().copied())
    }

    pub(crate) fn votes_held(&self) -> usize {
        self.votes.len()
    }
}
