//! The learner: tracks chosen values and the committed prefix (Raft's commit index).
//!
//! It holds values chosen beyond a gap and, on the leader, the vote tally of each in-flight slot.
//! It uses no clock and sends nothing. See protocol.md §9.
//!
//! # Invariants
//!
//! - A voter counts once per slot and ballot (Q2, L1).
//! - The committed prefix is contiguous and never shrinks (L2).
//! - At most one value is chosen per slot.

use crate::ballot::Ballot;
use crate::durable::WriteSequence;
use crate::ids::{ReplicaId, Slot};
use crate::membership::Membership;
use crate::quorum::VoterSet;
use crate::ring::SlotRing;
use crate::value::Value;

/// Votes counted for one slot at one ballot.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Tally {
    pub(crate) ballot: Ballot,
    pub(crate) value: Value,
    pub(crate) accepted_by: VoterSet,
}

/// The learner's state.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Learner {
    committed: Slot,
    ahead: SlotRing<Chosen>,
    tallies: SlotRing<Tally>,
    bytes_in_flight: usize,
}

/// A value known to be chosen, and the write batch that makes it durable here.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Chosen {
    pub(crate) value: Value,
    pub(crate) written: WriteSequence,
}

/// Two different values were found to be chosen in one slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct AgreementBroken(pub(crate) Slot);

/// The result of counting a vote.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Counted {
    /// The vote was counted, but there is no quorum yet.
    New,
    /// The vote completed a quorum: the value is chosen.
    Chosen,
    /// The slot is already chosen, the ballot differs, or the vote is a duplicate.
    Stale,
}

impl Learner {
    pub(crate) fn recovered(committed: Slot, chosen: impl Iterator<Item = (Slot, Value)>) -> Self {
        let mut ahead = SlotRing::new();
        for (slot, value) in chosen.filter(|(slot, _)| *slot > committed) {
            ahead.insert(slot, Chosen { value, written: WriteSequence::default() });
        }
        Self { committed, ahead, tallies: SlotRing::new(), bytes_in_flight: 0 }
    }

    /// Returns a copy for state comparison, with write sequences relative to `proved`.
    #[must_use]
    pub(crate) fn normalized(&self, proved: WriteSequence) -> Self {
        let mut learner = self.clone();
        for chosen in learner.ahead.values_mut() {
            chosen.written = chosen.written.since(proved);
        }
        learner
    }

    pub(crate) fn committed(&self) -> Slot {
        self.committed
    }

    /// Returns the number of slots proposed by this leader and not yet chosen.
    pub(crate) fn slots_in_flight(&self) -> usize {
        self.tallies.len()
    }

    pub(crate) fn bytes_in_flight(&self) -> usize {
        self.bytes_in_flight
    }

    /// Returns the highest slot known to be chosen beyond a gap.
    pub(crate) fn last_ahead(&self) -> Option<Slot> {
        self.ahead.last()
    }

    pub(crate) fn values_ahead(&self) -> usize {
        self.ahead.len()
    }

    pub(crate) fn tallies(&self) -> impl Iterator<Item = (Slot, &Tally)> {
        self.tallies.iter()
    }

    pub(crate) fn tally(&self, slot: Slot) -> Option<&Tally> {
        self.tallies.get(slot)
    }

    /// Opens a tally for this leader's proposal. Asserts rule P6: a leader proposes in a slot only
    /// once per ballot.
    pub(crate) fn open(&mut self, slot: Slot, ballot: Ballot, value: Value) {
        assert!(slot > self.committed, "nothing is proposed in a committed slot");
        self.bytes_in_flight += value.encoded_len();
        let old = self.tallies.insert(slot, Tally { ballot, value, accepted_by: VoterSet::EMPTY });
        assert!(old.is_none(), "a leader proposes one value in a slot");
    }

    /// Counts a vote for a slot under the membership in effect for it. Rules L1, Q2 and M3.
    pub(crate) fn count(
        &mut self,
        voter: ReplicaId,
        slot: Slot,
        ballot: Ballot,
        effective_at: &Membership,
    ) -> Counted {
        let Some(tally) = self.tallies.get_mut(slot).filter(|tally| tally.ballot == ballot) else {
            return Counted::Stale;
        };

        let place = effective_at.voter_index(voter);
        if !place.is_some_and(|place| tally.accepted_by.insert(place)) {
            return Counted::Stale;
        }

        if effective_at.quorums().is_accept_quorum(tally.accepted_by) {
            Counted::Chosen
        } else {
            Counted::New
        }
    }

    /// Drops all tallies when leadership ends. The next leader resolves the open slots.
    pub(crate) fn abandon(&mut self) {
        self.tallies.clear();
        self.bytes_in_flight = 0;
    }

    /// Records a chosen value, made durable by batch `written`. Returns whether it is new.
    pub(crate) fn choose(
        &mut self,
        slot: Slot,
        value: Value,
        written: WriteSequence,
    ) -> Result<bool, AgreementBroken> {
        self.close(slot);
        if slot <= self.committed {
            return Ok(false);
        }

        match self.ahead.get(slot) {
            Some(known) if known.value == value => Ok(false),
            Some(_) => Err(AgreementBroken(slot)),
            None => {
                self.ahead.insert(slot, Chosen { value, written });
                Ok(true)
            }
        }
    }

    fn close(&mut self, slot: Slot) {
        if let Some(tally) = self.tallies.remove(slot) {
            self.bytes_in_flight -= tally.value.encoded_len();
        }
    }

    pub(crate) fn is_chosen_ahead(&self, slot: Slot) -> bool {
        self.chosen_ahead(slot).is_some()
    }

    /// Returns the value of a slot known to be chosen beyond a gap.
    pub(crate) fn chosen_ahead(&self, slot: Slot) -> Option<&Value> {
        self.ahead.get(slot).map(|chosen| &chosen.value)
    }

    /// Returns the values chosen beyond a gap from `from` on, in slot order.
    pub(crate) fn ahead_from(&self, from: Slot) -> impl Iterator<Item = (Slot, &Value)> {
        self.ahead.iter_from(from).map(|(slot, chosen)| (slot, &chosen.value))
    }

    /// Advances the committed prefix to the slot of an installed snapshot. Rules L2 and N4.
    pub(crate) fn skip_to(&mut self, through: Slot) {
        assert!(through > self.committed, "the committed prefix never shrinks");
        self.ahead.drop_through(through);
        let open = self.tallies().map(|(slot, _)| slot).take_while(|slot| *slot <= through);
        for slot in open.collect::<Vec<_>>() {
            self.close(slot);
        }
        self.committed = through;
    }

    /// Extends the prefix by one slot, if its value is known. Rule L2.
    pub(crate) fn advance(&mut self) -> Option<(Slot, Chosen)> {
        let slot = self.committed.next();
        let chosen = self.ahead.remove(slot)?;
        // A leader may propose again in a slot that it knows is chosen, so a tally can be open.
        self.close(slot);
        self.committed = slot;
        Some((slot, chosen))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::{ClientId, LogClock, RequestNumber};
    use crate::value::{Batch, Command};

    /// Returns a distinct value for each number. All have the same length.
    pub(crate) fn value(number: u64) -> Value {
        let command = Command::apply(ClientId::new(1), RequestNumber::new(number), Bytes::new());
        Value::Batch(Batch::new(LogClock::default(), vec![command]))
    }

    /// Rule L2: a value chosen beyond a gap waits for the gap and cannot change.
    #[test]
    fn choosing_twice_fails_only_for_a_different_value() {
        let mut learner = Learner::recovered(Slot::ZERO, core::iter::empty());
        let written = WriteSequence::default();
        let two = Slot::new(2);
        assert_eq!(learner.choose(two, value(1), written), Ok(true));
        assert_eq!(learner.choose(two, value(1), written), Ok(false));
        assert_eq!(learner.choose(two, value(2), written), Err(AgreementBroken(two)));
        assert!(learner.is_chosen_ahead(two) && !learner.is_chosen_ahead(Slot::FIRST));
        assert_eq!((learner.advance(), learner.values_ahead()), (None, 1));
        assert_eq!(learner.choose(Slot::FIRST, Value::Noop, written), Ok(true));
        assert_eq!(learner.advance().map(|(slot, _)| slot), Some(Slot::FIRST));
        assert_eq!(learner.advance().map(|(slot, _)| slot), Some(two));
        assert_eq!(learner.choose(two, value(1), written), Ok(false), "it is committed");
    }

    /// The window counts the slots and bytes that are proposed and not yet resolved.
    #[test]
    fn chosen_skipped_and_abandoned_slots_leave_the_window() {
        let mut learner = Learner::recovered(Slot::ZERO, core::iter::empty());
        let ballot = Ballot::new(1, ReplicaId::new(1));
        let one = value(0).encoded_len();
        let in_flight = |learner: &Learner| (learner.slots_in_flight(), learner.bytes_in_flight());
        for slot in 1..=5 {
            learner.open(Slot::new(slot), ballot, value(slot));
        }

        assert_eq!(in_flight(&learner), (5, 5 * one));
        assert_eq!(learner.choose(Slot::new(4), value(4), WriteSequence::default()), Ok(true));
        assert_eq!(in_flight(&learner), (4, 4 * one));

        learner.skip_to(Slot::new(2));
        assert_eq!(in_flight(&learner), (2, 2 * one), "a snapshot holds slots 1 and 2");
        learner.abandon();
        assert_eq!(in_flight(&learner), (0, 0));
    }

    #[test]
    fn same_round_a_vote_for_another_leader_is_not_counted() {
        let [one, two, three] = [1, 2, 3].map(ReplicaId::new);
        let voters = Membership::voters_only([one, two, three]).expect("three voters");
        let mut learner = Learner::recovered(Slot::ZERO, core::iter::empty());
        learner.open(Slot::FIRST, Ballot::new(1, two), value(1));
        let mut count = |leader| learner.count(one, Slot::FIRST, Ballot::new(1, leader), &voters);
        assert!(matches!([count(one), count(three)], [Counted::Stale, Counted::Stale]));
        assert!(matches!(count(two), Counted::New));
    }
}
