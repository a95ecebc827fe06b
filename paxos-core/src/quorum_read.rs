//! Quorum reads: linearizable reads that ask a prepare quorum instead of the leader.
//!
//! A round's read index is the highest slot that any answering voter reports. The reads complete
//! once that slot is committed here. See protocol.md §12 and Charapko, Ailijiang, Demirbas,
//! "Linearizable Quorum Reads in Paxos".
//!
//! # Invariants
//!
//! - A round serves only the reads requested before it started (R10).
//! - A round succeeds when a prepare quorum has answered, counting each voter once.
//! - Round numbers are not reused within an incarnation (R12).
//! - Memory use does not grow with the number of pending reads.

use core::time::Duration;

use crate::ids::{Epoch, Slot, Time};
use crate::output::{QuorumReadLoss, ReadTicket};
use crate::quorum::{QuorumSystem, VoterSet};

/// The pending quorum reads, the open round, and the read index awaiting commit.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct QuorumReads {
    /// The last ticket issued in this incarnation, and the last one resolved.
    asked: u64,
    settled: u64,
    /// The number of the last round started in this incarnation.
    rounds: u64,
    open: Option<Round>,
    unsettled: Option<Unsettled>,
    /// The start time of a cancelled round, which the next round inherits.
    again: Option<Time>,
}

/// A round that is waiting for answers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Round {
    /// The last ticket that it serves.
    through: u64,
    began_at: Time,
    /// The epoch of the voters asked.
    epoch: Epoch,
    answered: VoterSet,
    /// The highest slot reported so far, or the local committed prefix if that was higher.
    highest: Slot,
}

/// A read index that is not yet committed here.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Unsettled {
    through: u64,
    began_at: Time,
    /// The epoch of the voters that reported it.
    epoch: Epoch,
    point: Slot,
}

impl QuorumReads {
    /// Returns a copy without timestamps, for state comparison.
    #[must_use]
    pub(crate) fn normalized(&self) -> Self {
        let mut quorum_reads = self.clone();
        quorum_reads.again = quorum_reads.again.map(|_| Time::ZERO);
        let open = quorum_reads.open.as_mut().map(|round| &mut round.began_at);
        let named = quorum_reads.unsettled.as_mut().map(|unsettled| &mut unsettled.began_at);
        open.into_iter().chain(named).for_each(|at| *at = Time::ZERO);
        quorum_reads
    }

    /// Registers a read and returns its ticket.
    pub(crate) fn ask(&mut self) -> ReadTicket {
        self.asked += 1;
        ReadTicket::new(self.asked)
    }

    /// Returns the number of pending reads.
    pub(crate) fn waiting(&self) -> u64 {
        self.asked - self.settled
    }

    /// Returns whether reads are pending and nothing is in progress.
    pub(crate) fn wants_round(&self) -> bool {
        self.open.is_none() && self.unsettled.is_none() && self.waiting() > 0
    }

    /// Returns whether a round is open or a read index is awaiting commit.
    pub(crate) fn is_busy(&self) -> bool {
        self.open.is_some() || self.unsettled.is_some()
    }

    /// Returns whether no reads are pending and nothing is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting() == 0 && !self.is_busy()
    }

    /// Returns the number of the open round.
    pub(crate) fn open_round(&self) -> Option<u64> {
        self.open.is_some().then_some(self.rounds)
    }

    /// Returns whether the open round still awaits this voter.
    pub(crate) fn awaits(&self, voter: usize) -> bool {
        self.open.as_ref().is_some_and(|round| !round.answered.contains(voter))
    }

    /// Returns the time at which the oldest round in progress times out.
    pub(crate) fn due(&self, timeout: Duration) -> Option<Time> {
        let open = self.open.as_ref().map(|round| round.began_at);
        let began_at = self.unsettled.as_ref().map(|unsettled| unsettled.began_at).or(open)?;
        Some(began_at.after(timeout))
    }

    /// Starts a round for all pending reads with the voters of `epoch`, and returns its number. The
    /// read index will be at least `committed`.
    pub(crate) fn begin(&mut self, now: Time, epoch: Epoch, committed: Slot) -> u64 {
        assert!(self.open.is_none(), "one round at a time");
        self.rounds += 1;

        let through = self.asked;
        let answered = VoterSet::EMPTY;
        let highest = committed;
        let began_at = self.again.take().unwrap_or(now);
        self.open = Some(Round { through, began_at, epoch, answered, highest });
        self.rounds
    }

    /// Counts a voter's highest slot. Returns false for a duplicate or another round's answer. Call
    /// [`QuorumReads::settle`] afterwards.
    pub(crate) fn answer(
        &mut self,
        voter: usize,
        round: u64,
        highest: Slot,
        quorums: &QuorumSystem,
    ) -> bool {
        let current = self.rounds;
        let Some(open) = self.open.as_mut().filter(|_| round == current) else {
            return false;
        };
        if !open.answered.insert(voter) {
            return false;
        }

        open.highest = open.highest.max(highest);
        if quorums.is_prepare_quorum(open.answered)
            && let Some(Round { through, began_at, epoch, highest: point, .. }) = self.open.take()
        {
            // Keep the lower read index. Later reads that need the higher one get another round.
            let lower = self.unsettled.as_ref().is_none_or(|earlier| point < earlier.point);
            if lower {
                // Keep the earlier deadline.
                let began_at = self.unsettled.take().map_or(began_at, |earlier| earlier.began_at);
                self.unsettled = Some(Unsettled { through, began_at, epoch, point });
            }
        }
        true
    }

    /// Returns the epoch of the open round's voters.
    pub(crate) fn open_epoch(&self) -> Option<Epoch> {
        self.open.as_ref().map(|round| round.epoch)
    }

    /// Returns the read index awaiting commit, and the epoch of the voters that reported it.
    pub(crate) fn named(&self) -> Option<(Slot, Epoch)> {
        self.unsettled.as_ref().map(|unsettled| (unsettled.point, unsettled.epoch))
    }

    /// Cancels the work in progress because the wrong voters were asked. The next round keeps the
    /// original deadline.
    pub(crate) fn ask_again(&mut self) {
        let open = self.open.take().map(|round| round.began_at);
        let named = self.unsettled.take().map(|unsettled| unsettled.began_at);
        self.again = named.or(open);
    }

    /// Returns the last ticket and read index of the reads that `committed` completes. Rule R10.
    pub(crate) fn settle(&mut self, committed: Slot) -> Option<(ReadTicket, Slot)> {
        let Unsettled { through, point, .. } =
            self.unsettled.take_if(|unsettled| unsettled.point <= committed)?;
        self.settled_through(through);
        Some((ReadTicket::new(through), point))
    }

    /// Fails the oldest round if it has timed out. Returns its last ticket and the reason.
    pub(crate) fn expire(
        &mut self,
        timeout: Duration,
        now: Time,
    ) -> Option<(ReadTicket, QuorumReadLoss)> {
        let is_late = |began_at: Time| now.since(began_at) >= timeout;
        let unsettled = self.unsettled.take_if(|unsettled| is_late(unsettled.began_at));
        let (through, reason) = if let Some(Unsettled { through, point, .. }) = unsettled {
            (through, QuorumReadLoss::Unsettled { point })
        } else {
            (self.open.take_if(|open| is_late(open.began_at))?.through, QuorumReadLoss::Unreached)
        };
        self.settled_through(through);
        Some((ReadTicket::new(through), reason))
    }

    /// Resolves the reads up to `through`, and closes a round that has no reads left to serve.
    fn settled_through(&mut self, through: u64) {
        self.settled = through;
        self.open.take_if(|open| open.through <= through);
    }

    /// Drops all reads when the replica halts.
    pub(crate) fn abandon(&mut self) {
        self.open = None;
        self.unsettled = None;
        self.settled = self.asked;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;
    use crate::quorum::QuorumRule;

    const TIMEOUT: Duration = Duration::from_nanos(100);

    fn at(nanos: u64) -> Time {
        Time::from_nanos(nanos)
    }

    fn quorums() -> QuorumSystem {
        QuorumSystem::new(3, QuorumRule::Majority).unwrap()
    }

    fn slot(number: u64) -> Slot {
        Slot::new(number)
    }

    #[test]
    fn abandon_clears_reads_and_round() {
        let mut quorum_reads = QuorumReads::default();
        quorum_reads.ask();
        quorum_reads.begin(at(0), Epoch::FIRST, Slot::ZERO);
        assert!(!quorum_reads.is_idle());
        quorum_reads.abandon();
        assert!(quorum_reads.is_idle());
    }

    #[test]
    fn round_serves_only_reads_requested_before_it() {
        let quorums = quorums();
        let mut quorum_reads = QuorumReads::default();
        assert!(!quorum_reads.wants_round());

        let first = quorum_reads.ask();
        let round = quorum_reads.begin(at(0), Epoch::FIRST, Slot::ZERO);
        let late = quorum_reads.ask();
        assert!(quorum_reads.answer(0, round, slot(7), &quorums));
        assert!(!quorum_reads.answer(0, round, slot(9), &quorums), "each voter once");
        assert_eq!(quorum_reads.settle(Slot::MAX), None, "one voter is not a quorum");
        assert!(quorum_reads.awaits(1) && !quorum_reads.awaits(0));
        assert!(quorum_reads.answer(1, round, slot(3), &quorums));
        assert_eq!(quorum_reads.settle(slot(6)), None);
        assert_eq!(quorum_reads.settle(slot(7)), Some((first, slot(7))));
        assert_eq!((quorum_reads.waiting(), quorum_reads.wants_round()), (1, true));

        let next = quorum_reads.begin(at(1), Epoch::FIRST, Slot::ZERO);
        assert!(next > round);
        assert!(!quorum_reads.answer(2, round, slot(9), &quorums), "an earlier round");

        quorum_reads.answer(1, next, slot(7), &quorums);
        quorum_reads.answer(2, next, slot(7), &quorums);
        assert_eq!(quorum_reads.settle(slot(7)), Some((late, slot(7))));
        assert!(!quorum_reads.wants_round() && !quorum_reads.is_busy());
    }

    #[test]
    fn a_later_round_replaces_a_point_by_a_lower_one_and_never_by_a_higher() {
        let quorums = quorums();
        let mut quorum_reads = QuorumReads::default();
        let round = |quorum_reads: &mut QuorumReads, highest, now| {
            let round = quorum_reads.begin(at(now), Epoch::FIRST, Slot::ZERO);
            for voter in [0, 1] {
                assert!(quorum_reads.answer(voter, round, slot(highest), &quorums));
            }
        };
        quorum_reads.ask();
        round(&mut quorum_reads, 9, 0);

        let second = quorum_reads.ask();
        round(&mut quorum_reads, 12, 10);
        assert_eq!(quorum_reads.due(TIMEOUT), Some(at(100)));

        round(&mut quorum_reads, 5, 20);
        assert_eq!(quorum_reads.due(TIMEOUT), Some(at(100)), "the deadline is unchanged");
        assert_eq!(quorum_reads.settle(slot(5)), Some((second, slot(5))));
        assert_eq!(quorum_reads.due(TIMEOUT), None);
    }

    #[test]
    fn unneeded_round_does_not_block_the_next() {
        let quorums = quorums();
        let mut quorum_reads = QuorumReads::default();
        let first = quorum_reads.ask();
        let round = quorum_reads.begin(at(0), Epoch::FIRST, Slot::ZERO);
        quorum_reads.answer(0, round, slot(4), &quorums);
        quorum_reads.answer(1, round, slot(4), &quorums);

        let again = quorum_reads.begin(at(50), Epoch::FIRST, Slot::ZERO);
        assert_eq!(quorum_reads.settle(slot(4)), Some((first, slot(4))));
        assert!(!quorum_reads.answer(0, again, slot(4), &quorums));

        quorum_reads.ask();
        assert!(quorum_reads.wants_round());
        assert!(quorum_reads.begin(at(60), Epoch::FIRST, Slot::ZERO) > again);
    }

    #[test]
    fn reads_fail_after_the_timeout() {
        let quorums = quorums();
        let mut quorum_reads = QuorumReads::default();
        let first = quorum_reads.ask();
        let round = quorum_reads.begin(at(0), Epoch::FIRST, Slot::ZERO);
        quorum_reads.answer(0, round, slot(4), &quorums);
        quorum_reads.answer(1, round, slot(2), &quorums);

        let second = quorum_reads.ask();
        let round = quorum_reads.begin(at(50), Epoch::FIRST, Slot::ZERO);
        quorum_reads.answer(0, round, slot(4), &quorums);
        assert_eq!(quorum_reads.expire(TIMEOUT, at(99)), None);

        let unsettled = QuorumReadLoss::Unsettled { point: slot(4) };
        assert_eq!(quorum_reads.expire(TIMEOUT, at(100)), Some((first, unsettled)));
        assert_eq!(quorum_reads.expire(TIMEOUT, at(149)), None);
        assert_eq!(
            quorum_reads.expire(TIMEOUT, at(150)),
            Some((second, QuorumReadLoss::Unreached))
        );
        assert_eq!((quorum_reads.waiting(), quorum_reads.is_busy()), (0, false));
        assert!(!quorum_reads.answer(1, round, slot(1), &quorums), "the round has expired");
    }
}
