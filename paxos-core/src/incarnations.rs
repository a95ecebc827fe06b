//! Tracks each peer's newest incarnation, to detect peers that have lost data.
//!
//! Messages from a new incarnation are held until that incarnation is recorded durably. See
//! protocol.md §11.
//!
//! # Invariants
//!
//! - A peer's recorded boot counter never decreases.
//! - Only messages from the durably recorded incarnation are processed (D5).
//! - A new incarnation is accepted only if its disk holds everything that the previous one reported
//!   (D7).
//! - At most `HELD_MAX` messages are held per peer.

use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::{Incarnation, ReplicaId, Slot};
use crate::message::{Body, Heartbeat, Message};
use crate::peer_map::PeerMap;

/// Maximum messages held per new incarnation. Further ones are dropped and must be retransmitted.
const HELD_MAX: usize = 16;

/// The known incarnations of all peers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct PeerIncarnations {
    newest: PeerMap<Incarnation>,
    /// Incarnations whose record is not yet durable.
    waiting: PeerMap<Waiting>,
    /// The disk contents that peers have reported since this replica started.
    report: PeerMap<DiskReport>,
}

/// The disk contents that a peer has reported. Tracking starts with its first heartbeat.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct DiskReport {
    promised: Option<Ballot>,
    slot: Slot,
}

impl DiskReport {
    /// Returns whether the disk described by `heartbeat` can hold everything reported earlier.
    fn is_kept_by(self, heartbeat: &Heartbeat) -> bool {
        self.slot <= reach(heartbeat) && self.promised <= heartbeat.promised
    }
}

/// Returns the highest slot for which the sender's disk holds a vote or a value.
fn reach(heartbeat: &Heartbeat) -> Slot {
    heartbeat.durable.max(heartbeat.held)
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Waiting {
    after: WriteSequence,
    held: Vec<Message>,
}

/// A view for state comparison: held messages are deduplicated, and at most one peer's disk report
/// is included.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct IncarnationsState<'a> {
    newest: &'a PeerMap<Incarnation>,
    waiting: Vec<(ReplicaId, WriteSequence, Vec<&'a Message>)>,
    report: Option<DiskReport>,
}

/// The action to take on a message, given its sender's incarnation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    /// Process it.
    Known,
    /// Record the incarnation first.
    New,
    /// Hold the message until the incarnation's record is durable.
    Waiting,
    /// The incarnation is new, and no heartbeat has yet shown that its disk holds what its
    /// predecessor reported.
    Unverified,
    /// The sender may have lost data: it does not succeed this recorded incarnation, or its disk
    /// holds less than was reported earlier.
    Regressed(Incarnation),
}

impl PeerIncarnations {
    pub(crate) fn recovered(peers: impl IntoIterator<Item = (ReplicaId, Incarnation)>) -> Self {
        Self {
            newest: peers.into_iter().collect(),
            waiting: PeerMap::new(),
            report: PeerMap::new(),
        }
    }

    /// Returns a view for state comparison, with write sequences relative to `proved`. A disk
    /// report matters only when its peer restarts, so only that of `starts` is included.
    pub(crate) fn normalized(
        &self,
        proved: WriteSequence,
        starts: Option<ReplicaId>,
    ) -> IncarnationsState<'_> {
        let waiting = self.waiting.iter().map(|(peer, waiting)| {
            let mut held: Vec<&Message> = Vec::new();
            for message in &waiting.held {
                if !held.contains(&message) {
                    held.push(message);
                }
            }
            (*peer, waiting.after.since(proved), held)
        });
        let report = starts.and_then(|peer| self.report.get(peer)).copied();
        IncarnationsState { newest: &self.newest, waiting: waiting.collect(), report }
    }

    pub(crate) fn newest_of(&self, peer: ReplicaId) -> Option<Incarnation> {
        self.newest.get(peer).copied()
    }

    /// Classifies a peer's message by its incarnation. Rules D5 and D7.
    #[inline]
    pub(crate) fn classify(&self, peer: ReplicaId, message: &Message) -> Verdict {
        let incarnation = message.origin.incarnation;
        match self.newest.get(peer) {
            Some(newest) if *newest == incarnation => {
                if self.waiting.get(peer).is_some() {
                    Verdict::Waiting
                } else {
                    Verdict::Known
                }
            }
            Some(newest) if !incarnation.succeeds(*newest) => Verdict::Regressed(*newest),
            Some(newest) => match (self.report.get(peer), &message.body) {
                (None, _) => Verdict::New,
                // The previous incarnation reported nothing that could be lost.
                (Some(report), _) if *report == DiskReport::default() => Verdict::New,
                (Some(report), Body::Heartbeat(own)) if report.is_kept_by(own) => Verdict::New,
                (Some(_), Body::Heartbeat(_)) => Verdict::Regressed(*newest),
                (Some(_), _) => Verdict::Unverified,
            },
            None => Verdict::New,
        }
    }

    /// Records what a message from a known incarnation reveals about the peer's disk.
    #[inline]
    pub(crate) fn note_disk_report(&mut self, peer: ReplicaId, body: &Body) {
        let (report, promised, slot) = if let Body::Heartbeat(heartbeat) = body {
            // The promise in a heartbeat may not be durable yet.
            (Some(self.report.or_default(peer)), None, reach(heartbeat))
        } else if let Body::Promise(promise) = body {
            (self.report.get_mut(peer), Some(promise.ballot), Slot::ZERO)
        } else if let Body::Accepted(accepted) = body {
            (self.report.get_mut(peer), Some(accepted.ballot), accepted.last)
        } else {
            return;
        };

        if let Some(report) = report {
            report.promised = report.promised.max(promised);
            report.slot = report.slot.max(slot);
        }
    }

    /// Records a new incarnation, which batch `after` makes durable.
    pub(crate) fn remember(
        &mut self,
        peer: ReplicaId,
        incarnation: Incarnation,
        after: WriteSequence,
    ) {
        self.newest.insert(peer, incarnation);
        self.waiting.insert(peer, Waiting { after, held: Vec::new() });
    }

    /// Holds a message until its sender's incarnation is durable. Returns false if it was dropped.
    pub(crate) fn hold(&mut self, peer: ReplicaId, message: &Message) -> bool {
        let Some(waiting) = self.waiting.get_mut(peer) else {
            return false;
        };

        let fits = waiting.held.len() < HELD_MAX;
        if fits {
            waiting.held.push(message.clone());
        }
        fits
    }

    /// Returns the number of held messages.
    pub(crate) fn messages_held(&self) -> usize {
        self.waiting.iter().map(|(_, waiting)| waiting.held.len()).sum()
    }

    /// Takes the held messages of one peer whose incarnation has become durable.
    #[inline]
    pub(crate) fn take_ready(
        &mut self,
        is_durable: impl Fn(WriteSequence) -> bool,
    ) -> Option<(ReplicaId, Vec<Message>)> {
        let peer = self.waiting.iter().find(|(_, waiting)| is_durable(waiting.after))?.0;
        let waiting = self.waiting.remove(peer)?;
        Some((peer, waiting.held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agreement::MembershipDigest;
    use crate::ids::{ClusterId, Epoch, GroupId};
    use crate::message::{Origin, Prepare};

    /// Rule D5. Messages beyond the limit are dropped.
    #[test]
    fn holds_limited_messages_until_incarnation_is_durable() {
        let peer = ReplicaId::new(2);
        let incarnation = Incarnation::first(0);
        let origin = Origin {
            cluster: ClusterId::new(7),
            group: GroupId::default(),
            epoch: Epoch::FIRST,
            membership: MembershipDigest::default(),
            replica: peer,
            incarnation,
        };

        let body = Body::from(Prepare { ballot: Ballot::new(1, peer), from: Slot::FIRST });
        let message = Message { origin, body };
        let mut incarnations = PeerIncarnations::recovered([]);
        assert!(!incarnations.hold(peer, &message), "no incarnation record is pending");

        let after = WriteSequence::default().next();
        incarnations.remember(peer, incarnation, after);
        for count in 0..HELD_MAX {
            assert_eq!(incarnations.messages_held(), count);
            assert!(incarnations.hold(peer, &message));
        }

        assert!(!incarnations.hold(peer, &message));
        assert_eq!(incarnations.messages_held(), HELD_MAX);
        assert_eq!(incarnations.take_ready(|sequence| sequence < after), None);

        let ready = incarnations.take_ready(|sequence| sequence <= after);
        assert_eq!(ready, Some((peer, vec![message; HELD_MAX])));
        assert_eq!(incarnations.messages_held(), 0);
    }
}
