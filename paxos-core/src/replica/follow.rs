//! Handles `Prepare` and `Accept`, and queues the answers behind the write barrier.
//!
//! See protocol.md §7.

use super::Replica;
use crate::acceptor::{AcceptAnswer, PrepareAnswer};
use crate::ballot::Ballot;
use crate::codec::PROMISE_ENTRY_LEN;
use crate::durable::Write;
use crate::ids::{ReplicaId, Slot};
use crate::message::{Accept, Fetched, Prepare, Promise, PromiseEntry, Reject, SlotState};
use crate::output::{Halt, Recipients};
use crate::value::Value;

impl Replica {
    pub(super) fn on_prepare(&mut self, from: ReplicaId, prepare: Prepare) {
        let Prepare { ballot, from: first } = prepare;
        if ballot.leader() != from || first == Slot::ZERO {
            self.counters.dropped_absurd += 1;
            return;
        }

        self.pacemaker.see(Some(ballot));
        if self.is_incomplete() {
            // A promise reports the committed prefix, and this one would be too short: the
            // candidate could choose another value in a slot that was lost here (X3).
            self.counters.prepares_withheld += 1;
            return;
        }

        // Check an equal ballot too: an `Accept` can raise the promise without any `Promise` being
        // sent.
        if self.acceptor.promised() <= Some(ballot) {
            // Drop the message. The candidate retransmits it.
            if self.withholds_from(from) {
                self.pacemaker.withhold(ballot);
                self.counters.prepares_withheld += 1;
                return;
            }
            // While the disk hangs, each retransmission would queue another page behind the
            // barrier.
            if self.outbox.is_backlogged() {
                return;
            }
        }

        match self.acceptor.prepare(ballot) {
            PrepareAnswer::Rejected(promised) => {
                self.outbox.send(Recipients::One(from), Reject { refused: ballot, promised });
                return;
            }
            PrepareAnswer::Promised => {
                self.outbox.write(Write::Promised(ballot));
                self.step_down_if_outbid(ballot);
                // Give the candidate time to win.
                self.pacemaker.await_peer(from, self.now);
            }
            // A request for the next page, or a retransmission: the candidate is still active.
            PrepareAnswer::PromisedBefore => self.pacemaker.await_peer(from, self.now),
        }

        if first == Slot::MAX {
            // The candidate has the whole promise and only signals that it is active (E12).
            return;
        }

        let promise = self.promise_page(ballot, first, self.config.page_bytes_max);
        self.outbox.send_after_durable(Recipients::One(from), promise);
    }

    /// Stops leading or campaigning if `ballot` is above this replica's own. Rule P7.
    fn step_down_if_outbid(&mut self, ballot: Ballot) {
        if self.proposer.ballot().is_some_and(|own| own < ballot) {
            self.note_taken_over(ballot);
            self.step_down();
        }
    }

    /// Builds one page of a promise for the slots from `first` on. The page holds up to `bytes_max`
    /// bytes, but its first entry may exceed that. Rule A4.
    pub(super) fn promise_page(&self, ballot: Ballot, first: Slot, bytes_max: usize) -> Promise {
        let committed = self.learner.committed();
        let begin = first.max(committed.next());
        let mut through = Slot::MAX;
        let mut entries: Vec<PromiseEntry> = Vec::new();
        let mut bytes = 0;
        let mut votes = self.acceptor.votes_from(begin).peekable();
        let mut ahead = self.learner.ahead_from(begin).peekable();
        let mut lost_votes = self.acceptor.lost_votes_from(begin).peekable();

        loop {
            // Merge three iterators in slot order. Within a slot, a chosen value takes precedence.
            let next = [
                votes.peek().map(|(slot, _)| *slot),
                ahead.peek().map(|(slot, _)| *slot),
                lost_votes.peek().map(|(slot, _)| *slot),
            ];
            let Some(slot) = next.into_iter().flatten().min() else {
                break;
            };

            let vote = votes.next_if(|(at, _)| *at == slot).map(|(_, vote)| vote);
            let lost_vote = lost_votes.next_if(|(at, _)| *at == slot).map(|(_, up_to)| up_to);
            let state = if let Some((_, value)) = ahead.next_if(|(at, _)| *at == slot) {
                SlotState::Chosen(value.clone())
            } else if let Some(up_to) = lost_vote {
                SlotState::Unknown(up_to)
            } else {
                let vote = vote.expect("one of the three iterators has the slot");
                SlotState::Accepted(vote.ballot, vote.value.clone())
            };

            bytes += PROMISE_ENTRY_LEN + state.encoded_len();
            if bytes > bytes_max && !entries.is_empty() {
                through = slot.previous();
                break;
            }
            entries.push(PromiseEntry { slot, state });
        }
        Promise { ballot, committed, from: first, through, entries }
    }

    pub(super) fn on_accept(&mut self, from: ReplicaId, accept: &Accept) {
        let Accept { ballot, committed, first, ref values } = *accept;
        if ballot.leader() != from {
            self.counters.dropped_absurd += 1;
            return;
        }

        self.pacemaker.see(Some(ballot));
        if let Some(promised) = self.acceptor.promised()
            && promised > ballot
        {
            self.outbox.send(Recipients::One(from), Reject { refused: ballot, promised });
            return;
        }

        if self.acceptor.promised() < Some(ballot) && self.outbox.is_backlogged() {
            // While the disk hangs, each new ballot could queue votes for the whole window again.
            return;
        }

        self.step_down_if_outbid(ballot);
        // Apply the watermark first, because it advances the window.
        self.on_watermark(from, ballot, committed);

        if self.halted {
            return;
        }

        // These slots take no votes here, so the leader might never reach a quorum for them (A5).
        if first <= self.learner.committed() {
            self.answer_with_chosen(from, first);
        }

        for (offset, value) in values.iter().enumerate() {
            if !self.vote(ballot, first.plus(offset as u64), value) {
                return;
            }
        }
        self.apply_watermark();
    }

    /// Votes for a value if the rules allow it. Returns false if later slots should be skipped too.
    pub(super) fn vote(&mut self, ballot: Ballot, slot: Slot, value: &Value) -> bool {
        // A slot recorded as committed takes no votes, even if its value was lost (X3).
        if slot <= self.learner.committed().max(self.recorded) {
            return true;
        }

        // Otherwise a replica that is far behind would keep ever more votes in memory, and in its
        // promises (A6).
        if slot.distance_from(self.learner.committed()) > 2 * self.history.window() {
            self.counters.dropped_beyond_window += 1;
            return false;
        }

        // Backpressure: a slow disk must not grow memory. Skipped values are fetched later.
        let own = ballot.leader() == self.outbox.replica();
        if !own && self.outbox.bytes_waiting() > self.config.window_bytes_max {
            self.counters.dropped_beyond_window += 1;
            return false;
        }

        // The Accept is from a ballot that has lost this slot. A vote would overwrite the chosen
        // value in the log (A7).
        if self.learner.chosen_ahead(slot).is_some_and(|chosen| chosen != value) {
            self.counters.dropped_stale += 1;
            return true;
        }

        self.keep_record_near(slot);
        match self.acceptor.accept(ballot, slot, value, self.outbox.open_batch()) {
            AcceptAnswer::Accepted => {
                self.outbox.write(Write::Accepted { slot, ballot, value: value.clone() });
                self.outbox.acknowledge(ballot, slot);
                true
            }
            AcceptAnswer::AcceptedBefore => {
                if !self.outbox.is_backlogged() {
                    self.outbox.acknowledge(ballot, slot);
                }
                true
            }
            // One ballot has two values for this slot, so agreement is already lost. Going on would
            // spread it.
            AcceptAnswer::Conflict => {
                self.halt(Halt::AgreementBroken { slot });
                false
            }
            AcceptAnswer::Rejected(_) => unreachable!("the ballot was compared with the promise"),
        }
    }

    /// Sends the chosen values to a leader that proposes in a committed slot. Rule A5.
    fn answer_with_chosen(&mut self, from: ReplicaId, first: Slot) {
        let committed = self.learner.committed();
        let values = self.log.run(first, committed, self.config.page_bytes_max);
        if !values.is_empty() {
            let trimmed = self.log.trimmed();
            let fetched = Fetched { first, values, committed, trimmed };
            self.outbox.send(Recipients::One(from), fetched);
        }
    }
}
