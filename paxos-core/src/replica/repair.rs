//! The replica and damage: slots on record as committed whose values the disk lost.
//!
//! Owns no state of its own. Knows nothing of disks: storage said which slots are lost.
//! Invariants: a replica whose committed prefix ends before the recorded one promises nothing, does not
//! campaign, and votes in no slot of that record (X3); what the log still holds is read from it, and the
//! rest fetched like any other value.
//! Source: protocol.md §19. Votes that may be lost above the record are the acceptor's (X2).

use core::mem::take;

use super::Replica;
use super::snapshot::StartState;
use crate::acceptor::{Acceptor, Vote};
use crate::durable::WriteSequence;
use crate::ids::Slot;
use crate::learner::{AgreementBroken, Learner};
use crate::output::Halt;
use crate::stored::{Recovered, RecoveredVote};
use crate::value::Value;

impl StartState {
    /// What acceptor and learner remember of the slots above the prefix. Takes it out of `recovered`.
    pub(super) fn roles(&self, recovered: &mut Recovered) -> (Acceptor, Learner) {
        let known = self.committed.max(recovered.committed);
        let votes = take(&mut recovered.votes).into_iter().filter(|vote| vote.slot > known);
        let votes = votes.map(|vote| {
            let RecoveredVote { slot, ballot, value } = vote;
            (slot, Vote { ballot, value, written: WriteSequence::default() })
        });
        let mut chosen = take(&mut recovered.chosen);
        let mut lost_votes = take(&mut recovered.lost);
        if self.committed < recovered.committed {
            // So far above a prefix that ends early there is no room for values.
            lost_votes.extend(take(&mut chosen).into_iter().map(|(slot, _)| slot));
        }
        let lost_votes = lost_votes.into_iter().filter(|slot| *slot > known);
        let acceptor = Acceptor::recovered(recovered.promised, votes, lost_votes);
        (acceptor, Learner::recovered(self.committed, chosen.into_iter()))
    }
}

impl Replica {
    /// Whether slots are missing that the log has on record as committed.
    pub(super) fn is_incomplete(&self) -> bool {
        self.learner.committed() < self.recorded
    }

    /// Whether the value after the committed prefix is to be read from this replica's own log.
    pub(super) fn reads_back(&self) -> bool {
        self.is_incomplete() && !self.missing.contains(&self.learner.committed().next())
    }

    /// The last of the lost slots that follow the committed prefix.
    pub(super) fn end_of_loss(&self) -> Option<Slot> {
        let next = self.learner.committed().next();
        let run = self.missing.range(next..).zip(next.number()..);
        run.take_while(|(slot, number)| slot.number() == *number).map(|(slot, _)| *slot).last()
    }

    /// Takes in again what the log holds after a slot that was lost.
    pub(super) fn read_back(&mut self) {
        let next = self.learner.committed().next();
        if !self.missing.is_empty() {
            self.missing = self.missing.split_off(&next);
        }
        if self.halted || !self.reads_back() {
            return;
        }
        let through = self.missing.first().map_or(self.recorded, |lost| lost.previous());
        if let Some(ticket) = self.loads.for_learner(next) {
            self.outbox.load(ticket, self.load_range(next, through));
        }
    }

    /// Values of the recorded prefix, read from this replica's own log.
    pub(super) fn on_reloaded(&mut self, first: Slot, values: Vec<Value>) {
        if values.is_empty() && self.is_incomplete() && first > self.learner.committed() {
            // The log knows better by now.
            self.missing.insert(first);
        }
        let mut slot = first;
        for value in values {
            // It is durable, whichever life wrote it.
            let written = WriteSequence::default();
            if slot <= self.recorded
                && let Err(AgreementBroken(slot)) = self.learner.choose(slot, value, written)
            {
                self.halt(Halt::AgreementBroken { slot });
                return;
            }
            slot = slot.next();
        }
        self.extend_committed();
        self.apply_watermark();
        self.settle();
    }

    /// Slots of the record that were lost are committed again: they are held once what was written of
    /// them is durable. Rule M6.
    pub(super) fn note_repaired(&mut self, committed: Slot) {
        let regained = committed.min(self.recorded);
        self.recording.push_back((self.outbox.after_writes(), regained));
        self.note_durable_committed();
    }

    /// The first and the last slot of which something is lost.
    pub(super) fn repairing(&self) -> Option<(Slot, Slot)> {
        let lost_votes = || self.acceptor.lost_votes_from(Slot::ZERO).map(|(slot, _)| slot);
        let first = self.missing.first().copied().or_else(|| lost_votes().next())?;
        let last = lost_votes().last().or_else(|| self.missing.last().copied())?;
        Some((first, last))
    }
}
