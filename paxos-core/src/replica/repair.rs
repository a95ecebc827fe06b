//! Repairs committed slots whose values the disk lost.
//!
//! The storage reports the lost slots at recovery. Intact slots are reloaded from the local log,
//! and lost ones are fetched from peers. Lost votes above the recorded prefix are the acceptor's
//! concern (X2). See protocol.md §19.
//!
//! # Invariants
//!
//! - While its committed prefix is shorter than the recorded one, a replica does not promise,
//!   campaign, or vote within the recorded prefix (X3).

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
    /// Builds the acceptor and learner from the slots above the committed prefix, moving those
    /// slots out of `recovered`.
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
            // These values may be too far above the shortened prefix to keep, so treat them as
            // lost.
            lost_votes.extend(take(&mut chosen).into_iter().map(|(slot, _)| slot));
        }

        let lost_votes = lost_votes.into_iter().filter(|slot| *slot > known);
        let acceptor = Acceptor::recovered(recovered.promised, votes, lost_votes);
        (acceptor, Learner::recovered(self.committed, chosen.into_iter()))
    }
}

impl Replica {
    /// Returns whether slots recorded as committed are still missing.
    pub(super) fn is_incomplete(&self) -> bool {
        self.learner.committed() < self.recorded
    }

    /// Returns whether the next slot must be reloaded from the local log.
    pub(super) fn reads_back(&self) -> bool {
        self.is_incomplete() && !self.missing.contains(&self.learner.committed().next())
    }

    /// Returns the last slot of the run of lost slots that follows the committed prefix.
    pub(super) fn end_of_loss(&self) -> Option<Slot> {
        let next = self.learner.committed().next();
        let run = self.missing.range(next..).zip(next.number()..);
        run.take_while(|(slot, number)| slot.number() == *number).map(|(slot, _)| *slot).last()
    }

    /// Reloads the intact slots that follow a repaired slot.
    #[cold]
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

    /// Handles values of the recorded prefix reloaded from the local log.
    pub(super) fn on_reloaded(&mut self, first: Slot, values: Vec<Value>) {
        if values.is_empty() && self.is_incomplete() && first > self.learner.committed() {
            // The storage has since found that this slot is lost too.
            self.missing.insert(first);
        }

        let mut slot = first;
        for value in values {
            // The value came from disk, so it is already durable.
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

    /// Records that lost slots are committed again. They count toward the durable committed prefix
    /// once their writes are durable. Rule M6.
    pub(super) fn note_repaired(&mut self, committed: Slot) {
        let regained = committed.min(self.recorded);
        self.recording.push_back((self.outbox.after_writes(), regained));
        self.note_durable_committed();
    }

    /// Returns the first and last slot with a lost value or vote.
    pub(super) fn repairing(&self) -> Option<(Slot, Slot)> {
        let lost_votes = || self.acceptor.lost_votes_from(Slot::ZERO).map(|(slot, _)| slot);
        let first = self.missing.first().copied().or_else(|| lost_votes().next())?;
        let last = lost_votes().last().or_else(|| self.missing.last().copied())?;
        Some((first, last))
    }
}
