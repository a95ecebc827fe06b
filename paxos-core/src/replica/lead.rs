//! The leader: proposes, counts votes, retransmits and announces commits.
//!
//! See protocol.md §8 and §9 (L1).

use super::Replica;
use crate::ballot::Ballot;
use crate::codec::VALUE_HEADER_LEN;
use crate::ids::{ReplicaId, Slot};
use crate::learner::Counted;
use crate::message::{Accept, Accepted, Commit};
use crate::output::Recipients;
use crate::pacemaker::Timer;
use crate::proposer::{AdoptedFrom, Proposer};
use crate::value::Value;

impl Replica {
    /// Proposes a new value in the leader's next slot.
    pub(super) fn propose_next(&mut self, slot: Slot, ballot: Ballot, value: Value) {
        let Proposer::Leading(leadership) = &mut self.proposer else {
            unreachable!("only a leader proposes");
        };
        assert!(leadership.take_next() == slot, "the slot is the one that was peeked");
        self.open(slot, ballot, &value);
        self.send_proposals(ballot, slot, vec![value]);
    }

    /// Opens a tally for this leader's proposal and votes for it.
    pub(super) fn open(&mut self, slot: Slot, ballot: Ballot, value: &Value) {
        self.learner.open(slot, ballot, value.clone());
        assert!(
            self.acceptor.vote(slot).is_none_or(|vote| vote.ballot < ballot),
            "a leader proposes one value in a slot"
        );
        assert!(self.vote(ballot, slot, value), "a leader's own window is within its acceptor's");
    }

    fn send_accept(&mut self, to: Recipients, ballot: Ballot, first: Slot, values: Vec<Value>) {
        let committed = self.learner.committed();
        self.outbox.send(to, Accept { ballot, committed, first, values });
    }

    /// Sends new proposals to the peers that flow control admits. Rules F1 to F3.
    pub(super) fn send_proposals(&mut self, ballot: Ballot, first: Slot, values: Vec<Value>) {
        if self.peers.is_empty() {
            return;
        }

        let bytes = values.iter().map(Value::encoded_len).sum();
        let mut held_back = Vec::new();
        for (place, peer) in self.peers.iter().enumerate() {
            let heard = self.pacemaker.hears(*peer, self.now);
            if !self.flows.admits(place, values.len(), bytes, heard) {
                self.counters.proposals_held_back += 1;
                held_back.push(*peer);
                continue;
            }

            let mut slot = first;
            for value in &values {
                self.flows.sent(place, slot, value.encoded_len());
                slot = slot.next();
            }
        }

        // Peers that are held back learn the committed prefix from the next heartbeat.
        self.announced = self.learner.committed();
        if held_back.is_empty() {
            self.send_accept(Recipients::AllPeers, ballot, first, values);
        } else {
            let open = self.peers.iter().filter(|peer| !held_back.contains(peer));
            for peer in open.copied().collect::<Vec<_>>() {
                self.send_accept(Recipients::One(peer), ballot, first, values.clone());
            }
        }
    }

    /// Proposes the next page of adopted values, as far as the window allows. Returns whether it
    /// proposed any. Rules P2 and Q3.
    #[cold]
    pub(super) fn propose_adopted(&mut self) -> bool {
        let committed = self.learner.committed();
        let Proposer::Leading(leadership) = &mut self.proposer else {
            return false;
        };

        let ballot = leadership.ballot();
        let page = self.config.page_bytes_max;
        let mut run: Vec<(Slot, Value)> = Vec::new();
        let mut bytes = 0;
        loop {
            // A value that does not fit starts the next message. An oversized one is sent by
            // itself.
            let room = if run.is_empty() { usize::MAX } else { page.saturating_sub(bytes) };
            let Some(adoption) = leadership.next_adoption(committed, &self.history, room) else {
                break;
            };

            match adoption.origin {
                AdoptedFrom::Promise => self.counters.values_adopted += 1,
                AdoptedFrom::Gap => self.counters.gaps_filled += 1,
            }
            if let Value::Batch(batch) = &adoption.value {
                self.clock = self.clock.max(batch.clock());
            }

            bytes += VALUE_HEADER_LEN + adoption.value.encoded_len();
            run.push((adoption.slot, adoption.value));
        }

        if run.is_empty() {
            return false;
        }

        for (slot, value) in &run {
            self.open(*slot, ballot, value);
        }
        for (first, values) in consecutive(run, page) {
            self.send_proposals(ballot, first, values);
        }
        true
    }

    /// Sends the in-flight proposals to a held-back peer that has fetched the rest of the committed
    /// prefix. Rule F3.
    pub(super) fn resume_proposals(&mut self, peer: ReplicaId) {
        let Proposer::Leading(leadership) = &self.proposer else {
            return;
        };

        let ballot = leadership.ballot();
        let Some(place) = self.peers.iter().position(|other| *other == peer) else {
            return;
        };

        let in_flight: Vec<(Slot, Value)> =
            self.learner.tallies().map(|(slot, tally)| (slot, tally.value.clone())).collect();
        let bytes = in_flight.iter().map(|(_, value)| value.encoded_len()).sum();
        if !self.flows.resume(place, in_flight.len(), bytes) {
            return;
        }

        for (slot, value) in &in_flight {
            self.flows.sent(place, *slot, value.encoded_len());
        }
        for (first, values) in consecutive(in_flight, self.config.page_bytes_max) {
            self.send_accept(Recipients::One(peer), ballot, first, values);
        }
    }

    pub(super) fn on_accepted(&mut self, from: ReplicaId, accepted: Accepted) {
        let Accepted { ballot, first, last } = accepted;
        if !self.is_leading_at(ballot) || !self.history.is_voter(from) {
            if ballot.leader() == from && from != self.outbox.replica() {
                self.on_shared_votes(accepted);
            } else {
                self.counters.dropped_stale += 1;
            }
            return;
        }

        self.flows.answered(from, first, last);

        // Clamp the range to the window, however long the message claims it is.
        let first = first.max(self.learner.committed().next());
        let last = last.min(self.window_end());
        self.pacemaker.note_vote(from, ballot, last);

        let mut slot = first;
        while slot <= last {
            match self.learner.count(from, slot, ballot, self.history.effective_at(slot)) {
                Counted::New => {}
                Counted::Stale => self.counters.dropped_stale += 1,
                Counted::Chosen => {
                    let value = self.learner.tally(slot).map(|tally| tally.value.clone());
                    let value = value.expect("the vote was counted in this tally");
                    self.counters.values_chosen += 1;
                    self.pacemaker.reset_backoff();
                    self.choose_voted(slot, value);
                }
            }
            slot = slot.next();
        }

        self.extend_committed();
        if self.shared_votes.has_requests() && from == self.outbox.replica() {
            self.send_shared_votes(ballot, accepted.last);
        }

        // Committing may have ended this leadership, and nothing is sent for a ballot that was
        // given up.
        if self.is_leading_at(ballot)
            && self.retransmits.answered(from, accepted.first, accepted.last)
        {
            self.retransmit_page(from, ballot, self.config.page_bytes_max);
        }
    }

    pub(super) fn is_leading_at(&self, ballot: Ballot) -> bool {
        matches!(&self.proposer, Proposer::Leading(leadership) if leadership.ballot() == ballot)
    }

    /// Sends `Commit`, unless an `Accept` has already carried the committed prefix.
    pub(super) fn announce_committed(&mut self) {
        let Proposer::Leading(leadership) = &self.proposer else {
            return;
        };

        let committed = self.learner.committed();
        if self.announced < committed && !self.peers.is_empty() {
            self.announced = committed;
            let ballot = leadership.ballot();
            self.outbox.send(Recipients::AllPeers, Commit { ballot, committed });
        }
    }

    pub(super) fn on_retransmit_due(&mut self) {
        match &self.proposer {
            Proposer::Idle => {}
            Proposer::Preparing(_) => self.retransmit_prepare(),
            Proposer::Leading(leadership) => {
                let ballot = leadership.ballot();
                let waits = leadership.waits(&self.history, self.learner.committed());
                if waits && !self.pacemaker.is_armed(Timer::Election) {
                    self.watch_progress();
                }
                self.ask_promises();
                self.retransmit_confirm(ballot);
                self.retransmit_accepts(ballot);
                self.retransmit_transfer();
            }
        }
    }

    /// Retransmits proposals that have been in flight for a whole interval to the voters that have
    /// probably lost them. Rule F5.
    fn retransmit_accepts(&mut self, ballot: Ballot) {
        let in_flight = self.learner.tallies().last().map(|(slot, _)| slot);
        let committed = self.learner.committed();
        self.retransmits.interval(in_flight.unwrap_or(committed));

        for voter in self.open_voters() {
            let voted = self.pacemaker.voted(voter).filter(|(at, _)| *at == ballot);
            let voted = voted.map_or(Slot::ZERO, |(_, slot)| slot);
            self.retransmits.review(voter, voted, committed, self.flows.bytes(voter));
            // More full pages would only lengthen the queue of a link that is too slow for the last
            // one (F4).
            let silent = self.retransmits.is_unanswered(voter);
            self.retransmit_page(
                voter,
                ballot,
                if silent { 0 } else { self.config.page_bytes_max },
            );
        }
        self.pacemaker.arm_retransmit(self.now);
    }

    /// Retransmits up to `bytes_max` of a voter's unacknowledged values, but at least one.
    fn retransmit_page(&mut self, voter: ReplicaId, ballot: Ballot, bytes_max: usize) {
        if voter == self.outbox.replica() || !self.pacemaker.hears(voter, self.now) {
            return;
        }

        let through = self.retransmits.through(voter);
        let mut bytes = 0;
        let missing: Vec<_> = self
            .learner
            .tallies()
            .take_while(|(slot, _)| *slot <= through)
            .filter(|(slot, tally)| {
                let place = self.history.effective_at(*slot).voter_index(voter);
                place.is_some_and(|place| !tally.accepted_by.contains(place))
            })
            .take_while(|(_, tally)| {
                let first = bytes == 0;
                bytes += VALUE_HEADER_LEN + tally.value.encoded_len();
                first || bytes <= bytes_max
            })
            .map(|(slot, tally)| (slot, tally.value.clone()))
            .collect();

        self.retransmits.sent(voter, missing.last().map(|(slot, _)| *slot));
        for (first, values) in consecutive(missing, self.config.page_bytes_max) {
            self.counters.retransmissions += 1;
            self.send_accept(Recipients::One(voter), ballot, first, values);
        }
    }
}

/// Splits values into runs of consecutive slots of at most `bytes_max` each. An oversized value
/// forms its own run.
fn consecutive(values: Vec<(Slot, Value)>, bytes_max: usize) -> Vec<(Slot, Vec<Value>)> {
    let mut runs: Vec<(Slot, Vec<Value>)> = Vec::new();
    let mut bytes = 0;
    for (slot, value) in values {
        let len = VALUE_HEADER_LEN + value.encoded_len();
        match runs.last_mut() {
            Some((first, run))
                if first.plus(run.len() as u64) == slot && bytes + len <= bytes_max =>
            {
                run.push(value);
                bytes += len;
            }
            Some(_) | None => {
                runs.push((slot, vec![value]));
                bytes = len;
            }
        }
    }
    runs
}
