//! The votes that a leader shares with followers, and those that a follower has received.
//!
//! See "Shared votes" in protocol.md §9.

use crate::ids::{ReplicaId, Slot};
use crate::message::Accepted;

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct SharedVotes {
    /// The votes to send once they are durable.
    requests: Vec<(Slot, ReplicaId)>,
    /// The highest slot shared with each peer during this leadership.
    sent: Vec<(ReplicaId, Slot)>,
    /// A leader's newest votes, until their slots are committed here.
    received: Option<Accepted>,
}

impl SharedVotes {
    pub(crate) fn request(&mut self, slot: Slot, peer: ReplicaId) {
        if !self.requests.contains(&(slot, peer)) {
            self.requests.push((slot, peer));
        }
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Removes one peer's requests up to `durable`, and returns the highest.
    pub(crate) fn take_request(&mut self, durable: Slot) -> Option<(Slot, ReplicaId)> {
        let (last, peer) = *self.requests.iter().filter(|(slot, _)| *slot <= durable).max()?;
        self.requests.retain(|(slot, other)| *other != peer || *slot > last);
        Some((last, peer))
    }

    pub(crate) fn on_sent(&mut self, peer: ReplicaId, last: Slot) {
        match self.sent.iter_mut().find(|(other, _)| *other == peer) {
            Some((_, highest)) => *highest = last.max(*highest),
            None => self.sent.push((peer, last)),
        }
    }

    /// Returns the peers that may have committed more than `committed`, and how far.
    pub(crate) fn sent_above(&self, committed: Slot) -> impl Iterator<Item = (ReplicaId, Slot)> {
        self.sent.iter().copied().filter(move |(_, slot)| *slot > committed)
    }

    /// Forgets the leader's part when leadership ends. Rule R1 covers its slots under the next ballot.
    pub(crate) fn abandon(&mut self) {
        self.requests.clear();
        self.sent.clear();
    }

    pub(crate) fn on_received(&mut self, accepted: Accepted) {
        if self.received.is_none_or(|old| (old.ballot, old.last) < (accepted.ballot, accepted.last))
        {
            self.received = Some(accepted);
        }
    }

    pub(crate) fn received(&self) -> Option<Accepted> {
        self.received
    }

    pub(crate) fn forget_received(&mut self) {
        self.received = None;
    }
}
