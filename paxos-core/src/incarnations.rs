//! The newest life seen of each peer, durably remembered before it is answered.
//!
//! Owns: peers' incarnations, what their disks were said to hold, and messages that wait until a new
//! life is durable.
//! Invariants: a remembered boot counter never goes back; a peer is listened to only in the life
//! that is durably remembered (D5), and in a new one only if its disk holds what the one before said
//! that it holds (D7); few messages wait for each peer.
//! Source: protocol.md §11.

use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::{Incarnation, ReplicaId, Slot};
use crate::message::{Body, Heartbeat, Message};
use crate::peer_map::PeerMap;

/// How many messages of a new life wait until it is remembered; more are left to be sent again.
const HELD_MAX: usize = 16;

/// What is remembered of the peers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct PeerIncarnations {
    newest: PeerMap<Incarnation>,
    /// Lives whose record is not durable yet.
    waiting: PeerMap<Waiting>,
    /// What was heard of the disks of peers since this replica started.
    report: PeerMap<DiskReport>,
}

/// What a peer said that its disk holds. Kept from its first heartbeat on.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct DiskReport {
    promised: Option<Ballot>,
    slot: Slot,
}

impl DiskReport {
    /// Whether a disk that holds what this heartbeat says may hold all that was told.
    fn is_kept_by(self, heartbeat: &Heartbeat) -> bool {
        self.slot <= reach(heartbeat) && self.promised <= heartbeat.promised
    }
}

/// The highest slot of which the sender's disk holds a vote or the value.
fn reach(heartbeat: &Heartbeat) -> Slot {
    heartbeat.durable.max(heartbeat.held)
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Waiting {
    after: WriteSequence,
    held: Vec<Message>,
}

/// Lives, with each message that waits several times once, and with what one peer told.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct IncarnationsState<'a> {
    newest: &'a PeerMap<Incarnation>,
    waiting: Vec<(ReplicaId, WriteSequence, Vec<&'a Message>)>,
    report: Option<DiskReport>,
}

/// What to do with a message, by the life that sent it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    /// Process it.
    Known,
    /// Remember the life first.
    New,
    /// The life is being made durable: hold the message.
    Waiting,
    /// It is new, and has not told what its disk holds, though the one before did.
    Unverified,
    /// A newer life, or another one with the same counter, is remembered; or one before it told
    /// of more than this one's disk holds.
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

    /// For comparing: its writes are numbered from `proved` on. What a peer told is held against its next
    /// life alone, and `starts` is the only one that may have another.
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

    /// What becomes of this message of a peer's. Rules D5 and D7.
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
                // There is nothing to forget.
                (Some(report), _) if *report == DiskReport::default() => Verdict::New,
                (Some(report), Body::Heartbeat(own)) if report.is_kept_by(own) => Verdict::New,
                (Some(_), Body::Heartbeat(_)) => Verdict::Regressed(*newest),
                (Some(_), _) => Verdict::Unverified,
            },
            None => Verdict::New,
        }
    }

    /// Takes in what the remembered life of a peer says of its disk.
    pub(crate) fn note_disk_report(&mut self, peer: ReplicaId, body: &Body) {
        let (report, promised, slot) = if let Body::Heartbeat(heartbeat) = body {
            // What it promised may not be durable yet.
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

    /// Remembers a new life; `after` is the write that makes it durable.
    pub(crate) fn remember(
        &mut self,
        peer: ReplicaId,
        incarnation: Incarnation,
        after: WriteSequence,
    ) {
        self.newest.insert(peer, incarnation);
        self.waiting.insert(peer, Waiting { after, held: Vec::new() });
    }

    /// Keeps a message until its sender's life is durable. Returns false if there are too many.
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

    /// How many messages wait for the life of their sender to be remembered.
    pub(crate) fn messages_held(&self) -> usize {
        self.waiting.iter().map(|(_, waiting)| waiting.held.len()).sum()
    }

    /// The messages of a peer whose life has become durable.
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

    /// Rule D5, and its bound: more than so many messages of a new life are left to be sent again.
    #[test]
    fn few_messages_wait_until_the_life_of_their_sender_is_remembered() {
        let (peer, incarnation) = (ReplicaId::new(2), Incarnation::first(0));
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
        assert!(!incarnations.hold(peer, &message), "nothing is written that it could wait for");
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
