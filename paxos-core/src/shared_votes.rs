//! The votes that a leader shares with followers, and those that a follower has received.
//!
//! See "Shared votes" in protocol.md §9.

use crate::ids::{Incarnation, ReplicaId, Slot};
use crate::message::Accepted;

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct SharedVotes {
    /// The votes to send once they are durable.
    requests: Vec<(Slot, ReplicaId)>,
    /// What each peer was sent during this leadership.
    sent: Vec<SentVotes>,
    /// A leader's newest votes, until their slots are committed here.
    received: Option<Accepted>,
}

/// The highest slot whose vote was sent while a peer had this incarnation.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct SentVotes {
    pub(crate) peer: ReplicaId,
    pub(crate) incarnation: Incarnation,
    pub(crate) last: Slot,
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

    pub(crate) fn on_sent(&mut self, new: SentVotes, committed: Slot) {
        let is_included = |old: &SentVotes| {
            (old.peer, old.incarnation) == (new.peer, new.incarnation) && old.last <= new.last
        };
        self.sent.retain(|old| old.last > committed && !is_included(old));
        self.sent.push(new);
    }

    /// Returns the peers that may have committed more than `committed`, and how far.
    pub(crate) fn sent_above(&self, committed: Slot) -> impl Iterator<Item = SentVotes> {
        self.sent.iter().copied().filter(move |sent| sent.last > committed)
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
