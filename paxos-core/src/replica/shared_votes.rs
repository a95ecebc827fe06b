//! Lets a follower learn a value from the leader's vote and its own, without waiting for `Commit`.
//!
//! See "Shared votes" in protocol.md §9.

use super::Replica;
use crate::acceptor::Vote;
use crate::ballot::Ballot;
use crate::ids::{ReplicaId, Slot};
use crate::message::Accepted;
use crate::proposer::Proposer;
use crate::shared_votes::SentVotes;
use crate::value::Value;

impl Replica {
    /// Asks this leader to send `peer` its vote in `slot`, once that is durable. Call it right after
    /// proposing commands that `peer` forwarded, which then learns the outcome a round trip sooner.
    ///
    /// It has no effect unless the two replicas are an accept quorum, nor with leases or during a
    /// membership change. Peers of earlier releases ignore the vote.
    pub fn share_vote(&mut self, slot: Slot, peer: ReplicaId) {
        if self.learner.tally(slot).is_some()
            && self.peers.contains(&peer)
            && self.is_accept_quorum_with(peer, slot)
        {
            self.shared_votes.request(slot, peer);
        }
    }

    /// Returns the highest slot that a follower may have committed from this leader's shared votes,
    /// or else the committed prefix.
    pub fn shared_through(&self) -> Slot {
        let committed = self.learner.committed();
        self.shared_votes.sent_above(committed).map(|sent| sent.last).max().unwrap_or(committed)
    }

    /// Sends the requested votes, now that this leader's vote in `durable` is on its disk. Each
    /// message starts after the committed prefix, because the peer commits in order. Rule L6.
    #[inline(never)]
    pub(super) fn send_shared_votes(&mut self, ballot: Ballot, durable: Slot) {
        let committed = self.learner.committed();
        let first = committed.next();

        while let Some((last, peer)) = self.shared_votes.take_request(durable) {
            if first <= last
                && self.may_share(ballot, last)
                && let Some(incarnation) = self.incarnations.newest_of(peer)
            {
                self.shared_votes.on_sent(SentVotes { peer, incarnation, last }, committed);
                self.outbox.send_durable_votes(peer, Accepted { ballot, first, last });
            }
        }
    }

    fn may_share(&self, ballot: Ballot, last: Slot) -> bool {
        let Proposer::Leading(leadership) = &self.proposer else { return false };
        let committed = self.learner.committed();
        let first = committed.next();

        // A membership in an open slot takes effect only beyond the window.
        let has_one_membership = self.history.newest_from() <= first && last < self.window_end();
        let mut slots = (first.number()..=last.number()).map(Slot::new);

        has_one_membership
            && self.history.newest().lease().is_none()
            && leadership.can_serve_reads(&self.history, committed)
            && slots.all(|slot| self.shareable_vote(slot, ballot).is_some())
    }

    /// Handles the votes of the leader of their ballot.
    #[inline(never)]
    pub(super) fn on_shared_votes(&mut self, accepted: Accepted) {
        // The leader would not count this replica's vote either before it has checked the incarnation.
        if self.pacemaker.is_recognized_by(accepted.ballot.leader()) {
            self.shared_votes.on_received(accepted);
        } else {
            self.counters.dropped_stale += 1;
        }
    }

    /// Commits the next slots for which the leader's votes and this replica's are a quorum. Rule L7.
    #[inline(never)]
    pub(super) fn learn_from_shared_votes(&mut self, accepted: Accepted) {
        let Accepted { ballot, first, last } = accepted;
        let mut slot = self.learner.committed().next();

        while (first..=last).contains(&slot)
            && !self.halted
            && !self.is_incomplete()
            && matches!(self.proposer, Proposer::Idle)
            && self.is_accept_quorum_with(ballot.leader(), slot)
            && let Some(vote) = self.shareable_vote(slot, ballot)
        {
            self.choose_voted(slot, vote.value.clone());
            self.extend_committed();
            slot = self.learner.committed().next();
        }

        if slot > last {
            self.shared_votes.forget_received();
        }
    }

    /// Returns this replica's vote, if it is at `ballot`, durable, and not for a membership.
    fn shareable_vote(&self, slot: Slot, ballot: Ballot) -> Option<&Vote> {
        self.acceptor.vote(slot).filter(|vote| {
            vote.ballot == ballot
                && self.outbox.is_durable(vote.written)
                && !matches!(vote.value, Value::Membership(_))
        })
    }

    fn is_accept_quorum_with(&self, peer: ReplicaId, slot: Slot) -> bool {
        let membership = self.history.effective_at(slot);
        let pair = membership.voters_where(|id| id == peer || id == self.outbox.replica());
        pair.len() == 2 && membership.quorums().is_accept_quorum(pair)
    }
}
