//! Read index: linearizable reads that wait for the leader to confirm its leadership.
//!
//! A read is a ticket, and its result is the slot that the state machine must reach. One round
//! serves many reads. See protocol.md §12 and Ongaro, "Consensus: Bridging Theory and Practice",
//! §6.4.
//!
//! # Invariants
//!
//! - A round serves only the reads requested before it started (R2).
//! - A round succeeds when an accept quorum has confirmed it, counting each voter once.
//! - Round numbers are not reused within an incarnation (R5).
//! - Memory use does not grow with the number of pending reads.

use std::sync::Arc;

use crate::ids::{Epoch, Incarnation, ReplicaId, Slot};
use crate::membership::{LeaseTerms, Membership};
use crate::output::ReadTicket;
use crate::quorum::VoterSet;
use crate::shared_votes::SentVotes;

/// The pending reads and the open `Confirm` round.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Reads {
    /// The last ticket issued in this incarnation, and the last one resolved.
    asked: u64,
    settled: u64,
    /// The number of the last round started in this incarnation.
    rounds: u64,
    open: Option<Round>,
}

/// A round that is waiting for confirmations.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Round {
    /// The last ticket that it serves.
    through: u64,
    point: Slot,
    /// The membership in effect for the slot after `point`.
    asked: Arc<Membership>,
    /// The voters that are known to honour that membership's lease terms.
    grantors: VoterSet,
    confirmed: VoterSet,
    /// The peers that may have committed slots above `point` before the round started.
    peers_ahead: Vec<PeerAhead>,
}

/// A peer that had this leader's votes in open slots when a round started. Rule R14.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) struct PeerAhead {
    /// Those votes, as far as it can have used them.
    pub(crate) votes: SentVotes,
    /// The sequence number of this leader's last heartbeat before the round.
    pub(crate) heartbeat: u64,
}

impl Reads {
    /// Registers a read and returns its ticket.
    pub(crate) fn ask(&mut self) -> ReadTicket {
        self.asked += 1;
        ReadTicket::new(self.asked)
    }

    /// Returns the number of pending reads.
    pub(crate) fn waiting(&self) -> u64 {
        self.asked - self.settled
    }

    /// Returns whether reads are pending and no round is open.
    pub(crate) fn wants_round(&self) -> bool {
        self.is_idle() && self.waiting() > 0
    }

    /// Returns whether no round is open.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_none()
    }

    /// Resolves all pending reads without a round. Returns the last ticket, if there were any.
    pub(crate) fn serve(&mut self) -> Option<ReadTicket> {
        let waits = self.waiting() > 0;
        self.settled = self.asked;
        waits.then_some(ReadTicket::new(self.asked))
    }

    /// Returns the number of the open round.
    pub(crate) fn open_round(&self) -> Option<u64> {
        self.open.is_some().then_some(self.rounds)
    }

    /// Returns the voters that have not confirmed the open round.
    pub(crate) fn awaits(&self) -> impl Iterator<Item = ReplicaId> {
        let voters = |round: &Round| {
            let asked = &round.asked;
            let confirmed = round.confirmed;
            let missing = asked.all_voters().without(confirmed);
            missing.iter().map(|place| asked.voters()[place].id).collect::<Vec<_>>()
        };
        self.open.as_ref().map_or_default(voters).into_iter()
    }

    /// Starts a round for all pending reads and returns its number. Rule R2.
    ///
    /// The read index is `committed`, and `asked` is in effect for the slot after it. If that
    /// membership has leases, confirmations from `grantors` also count toward a lease.
    pub(crate) fn begin(
        &mut self,
        committed: Slot,
        asked: Arc<Membership>,
        grantors: VoterSet,
    ) -> u64 {
        assert!(self.is_idle(), "one round at a time");
        self.rounds += 1;
        let through = self.asked;
        let confirmed = VoterSet::EMPTY;
        let peers_ahead = Vec::new();
        self.open =
            Some(Round { through, point: committed, asked, grantors, confirmed, peers_ahead });
        self.rounds
    }

    /// Makes the open round wait for the slots that a peer may have committed.
    pub(crate) fn cover(&mut self, peer_ahead: PeerAhead) {
        if let Some(open) = &mut self.open {
            open.peers_ahead.push(peer_ahead);
        }
    }

    /// Handles a peer's heartbeat, which echoes heartbeat `echoed` and reports no durable vote above
    /// `durable`. This keeps reads going while the followers' disks are full or stalled.
    pub(crate) fn on_durable_report(
        &mut self,
        peer: ReplicaId,
        incarnation: Incarnation,
        echoed: u64,
        durable: Slot,
    ) {
        let Some(open) = &mut self.open else { return };
        for PeerAhead { votes, heartbeat } in &mut open.peers_ahead {
            if (votes.peer, votes.incarnation) == (peer, incarnation) && echoed > *heartbeat {
                votes.last = votes.last.min(durable);
            }
        }
    }

    /// Raises the open round's read index over the covered slots, once all are committed. Returns
    /// the round's number and state if that happened.
    pub(crate) fn on_committed(&mut self, committed: Slot) -> Option<(u64, Confirmation)> {
        let open = self.open.as_mut()?;
        let covered = open.peers_ahead.iter().map(|ahead| ahead.votes.last).max()?;
        if covered > committed {
            return None;
        }

        open.point = open.point.max(covered);
        open.peers_ahead.clear();
        Some((self.rounds, self.finish()))
    }

    /// Counts a voter's confirmation of a round.
    pub(crate) fn confirm(&mut self, voter: ReplicaId, round: u64) -> Confirmation {
        let current = self.rounds;
        let Some(open) = self.open.as_mut().filter(|_| round == current) else {
            return Confirmation::Stale;
        };

        let place = open.asked.voter_index(voter);
        if !place.is_some_and(|place| open.confirmed.insert(place)) {
            return Confirmation::Stale;
        }
        self.finish()
    }

    /// Ends the open round if it waits for nothing more.
    fn finish(&mut self) -> Confirmation {
        let Some(open) = &self.open else { return Confirmation::Stale };
        if !open.asked.quorums().is_accept_quorum(open.confirmed) || !open.peers_ahead.is_empty() {
            return Confirmation::Counted;
        }

        let through = open.through;
        let point = open.point;
        let granted = open.confirmed.without(open.confirmed.without(open.grantors));
        let terms = open.asked.lease().filter(|_| open.asked.quorums().is_accept_quorum(granted));
        let by = open.asked.epoch();
        let granted = terms.map(|terms| Granted { by, terms });
        self.open = None;

        // Skip reads that a lease has served in the meantime.
        let serves = through > self.settled;
        self.settled = self.settled.max(through);
        Confirmation::Stands { granted, serves: serves.then_some(ReadTicket::new(through)), point }
    }

    /// Cancels the open round after a membership change. The pending reads get a new round.
    pub(crate) fn ask_others(&mut self) {
        self.open = None;
    }

    /// Fails all pending reads when leadership ends. Returns the last ticket, if there were any.
    pub(crate) fn abandon(&mut self) -> Option<ReadTicket> {
        self.open = None;
        self.serve()
    }
}

/// A lease granted by an accept quorum.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Granted {
    /// The epoch of the granting membership.
    pub(crate) by: Epoch,
    pub(crate) terms: LeaseTerms,
}

/// The result of counting a confirmation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Confirmation {
    /// It is a duplicate or belongs to an earlier round.
    Stale,
    /// It was counted, but the round still waits for a quorum or a commit.
    Counted,
    /// A quorum has confirmed the round.
    Stands {
        /// The lease granted with the round, if any.
        granted: Option<Granted>,
        /// The last ticket served, if any reads were still pending.
        serves: Option<ReadTicket>,
        /// The read index.
        point: Slot,
    },
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    fn id(number: u16) -> ReplicaId {
        ReplicaId::new(number)
    }

    fn voters(count: u16) -> Arc<Membership> {
        Arc::new(Membership::voters_only((0..count).map(id)).unwrap())
    }

    #[test]
    fn round_serves_only_reads_requested_before_it() {
        let asked = voters(3);
        let mut reads = Reads::default();
        assert!(!reads.wants_round());

        let first = reads.ask();
        let round = reads.begin(Slot::new(7), asked.clone(), VoterSet::EMPTY);
        let late = reads.ask();
        assert!(!reads.wants_round(), "the open round ends first");
        assert_eq!(reads.confirm(id(0), round), Confirmation::Counted);
        assert_eq!(reads.confirm(id(0), round), Confirmation::Stale, "each voter once");
        assert_eq!(reads.awaits().collect::<Vec<_>>(), [id(1), id(2)]);

        let stands =
            Confirmation::Stands { granted: None, serves: Some(first), point: Slot::new(7) };
        assert_eq!(reads.confirm(id(1), round), stands);
        assert_eq!((reads.waiting(), reads.wants_round()), (1, true));

        let next = reads.begin(Slot::new(9), asked, VoterSet::EMPTY);
        assert!(next > round);
        assert_eq!(reads.confirm(id(2), round), Confirmation::Stale, "an earlier round");
        assert_eq!(reads.abandon(), Some(late));
        assert_eq!(reads.confirm(id(1), next), Confirmation::Stale);
        assert_eq!((reads.waiting(), reads.abandon()), (0, None));
    }

    #[test]
    fn round_skips_reads_already_served() {
        let asked = voters(1);
        let mut reads = Reads::default();
        let first = reads.ask();
        let round = reads.begin(Slot::new(7), asked.clone(), VoterSet::EMPTY);
        assert_eq!(reads.serve(), Some(first));
        assert_eq!((reads.serve(), reads.waiting()), (None, 0));

        let stands = Confirmation::Stands { granted: None, serves: None, point: Slot::new(7) };
        assert_eq!(reads.confirm(id(0), round), stands);
        assert!(reads.is_idle() && !reads.wants_round());
    }
}
