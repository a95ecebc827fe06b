//! Learning: commit watermarks, catch-up and delivery to the state machine.
//!
//! See protocol.md §9.

use super::Replica;
use crate::ballot::Ballot;
use crate::catchup::{Choice, Purpose};
use crate::durable::Write;
use crate::ids::{ReplicaId, Slot, Time};
use crate::learner::{AgreementBroken, Chosen};
use crate::log::NextApply;
use crate::message::{Commit, Fetch, Fetched};
use crate::output::{Halt, LoadTicket, Recipients};
use crate::pacemaker::Timer;
use crate::proposer::Proposer;
use crate::stored::{LoadRange, Loaded};
use crate::value::Value;

/// Catch-up pauses while more than this many write batches are waiting for the disk.
const FETCH_WRITES_MAX: u64 = 4;

impl Replica {
    // --- watermarks

    pub(super) fn on_commit(&mut self, from: ReplicaId, commit: Commit) {
        if commit.ballot.leader() == from {
            self.on_watermark(from, commit.ballot, commit.committed);
        } else {
            self.counters.dropped_absurd += 1;
        }
    }

    /// Handles the committed prefix announced by the leader of `ballot`.
    pub(super) fn on_watermark(&mut self, from: ReplicaId, ballot: Ballot, committed: Slot) {
        let newer = match self.watermark {
            Some((known, slot)) => (ballot, committed) > (known, slot),
            None => true,
        };
        if newer {
            self.watermark = Some((ballot, committed));
        }

        if self.proposer.ballot().is_some_and(|own| own < ballot) {
            // There is a leader with a higher ballot.
            self.on_outbid(ballot);
        }

        self.apply_watermark();
        self.note_committed(from, committed);
    }

    /// Marks as chosen the values accepted at exactly the watermark's ballot. Rule L3.
    pub(super) fn apply_watermark(&mut self) {
        let Some((ballot, through)) = self.watermark else {
            return;
        };

        let mut slot = self.learner.committed().next();
        if slot > through {
            return;
        }

        while slot <= through {
            if !self.learner.is_chosen_ahead(slot) {
                match self.acceptor.vote(slot) {
                    Some(vote) if vote.ballot == ballot => {
                        let value = vote.value.clone();
                        self.choose_voted(slot, value);
                    }
                    Some(_) | None => break,
                }
            }
            slot = slot.next();
        }
        self.extend_committed();
    }

    // --- chosen values

    /// Learns a value that this replica voted for at the ballot that chose it.
    pub(super) fn choose_voted(&mut self, slot: Slot, value: Value) {
        let vote = self.acceptor.vote(slot);
        let written = vote.map_or_else(|| self.outbox.after_writes(), |vote| vote.written);
        if let Err(AgreementBroken(slot)) = self.learner.choose(slot, value, written) {
            self.halt(Halt::AgreementBroken { slot });
        }
    }

    /// Learns a chosen value from a peer.
    fn choose_fetched(&mut self, slot: Slot, value: Value) {
        if slot <= self.learner.committed() {
            if self.log.get(slot).is_some_and(|known| *known != value) {
                self.halt(Halt::AgreementBroken { slot });
            }
            return;
        }

        // Rule P8: a leader that proposed a different value here has been deposed.
        if self.learner.tally(slot).is_some_and(|tally| tally.value != value) {
            self.step_down();
        }
        if let Proposer::Leading(leadership) = &mut self.proposer {
            leadership.settle(slot);
        }

        let voted = self.acceptor.vote(slot).filter(|vote| vote.value == value);
        let voted = voted.map(|vote| vote.written);
        let written = voted.unwrap_or_else(|| self.outbox.open_batch());
        match self.learner.choose(slot, value.clone(), written) {
            Ok(true) => {
                self.counters.values_fetched += 1;
                if voted.is_none() {
                    self.keep_record_near(slot);
                    self.outbox.write(Write::Chosen { slot, value });
                }
            }
            Ok(false) => {}
            Err(AgreementBroken(slot)) => self.halt(Halt::AgreementBroken { slot }),
        }
    }

    /// Commits this leader's proposals up to `through` without waiting for votes. Rule N12.
    ///
    /// Those slots must have been chosen before this incarnation started, as those in its durable
    /// state were. Any other `through` can break agreement.
    pub fn commit_reproposed(&mut self, through: Slot, now: Time) {
        self.advance_time(now);
        let Proposer::Leading(leadership) = &self.proposer else { return };

        // No promise has reported a later slot, so none was chosen, whatever the state claims.
        let through = through.min(leadership.promises().named());
        while !self.halted && self.learner.committed() < through {
            let slot = self.learner.committed().next();
            let Some(tally) = self.learner.tally(slot) else { break };
            self.choose_fetched(slot, tally.value.clone());
            self.extend_committed();
        }
        self.settle();
    }

    /// Extends the committed prefix over all consecutive chosen values.
    pub(super) fn extend_committed(&mut self) {
        if self.halted {
            return;
        }

        let before = self.learner.committed();
        while let Some((slot, chosen)) = self.learner.advance() {
            let written = match &chosen.value {
                Value::Noop => chosen.written,
                Value::Batch(batch) => {
                    self.clock = self.clock.max(batch.clock());
                    chosen.written
                }
                Value::Membership(membership) => {
                    if !self.history.belongs_to_cluster(membership) {
                        self.halt(Halt::OtherFoundation { slot });
                        return;
                    }
                    // Rule M7: apply a membership only after its `Governs` record is durable.
                    let recorded = self.on_membership_committed(slot, &membership.clone());
                    recorded.map_or(chosen.written, |recorded| recorded.max(chosen.written))
                }
            };
            self.log.push(slot, Chosen { written, ..chosen });
        }

        let committed = self.learner.committed();
        if committed == before {
            return;
        }

        if before < self.recorded {
            self.note_repaired(committed);
        }

        self.acceptor.forget_through(committed);
        if let Proposer::Leading(leadership) = &self.proposer
            && leadership.is_overtaken(committed)
        {
            self.step_down();
        }
    }

    /// Records the committed prefix if `slot` is more than two windows above the recorded one. This
    /// keeps rule A6 true on disk, where a torn write could otherwise leave votes that no promise
    /// may report.
    pub(super) fn keep_record_near(&mut self, slot: Slot) {
        if slot.distance_from(self.recorded) > 2 * self.history.window() {
            self.record_committed();
        }
    }

    /// Adds the committed prefix to the open write batch. No message waits for it.
    pub(super) fn record_committed(&mut self) {
        let committed = self.learner.committed();
        if self.recorded < committed {
            self.recorded = committed;
            self.recording.push_back((self.outbox.open_batch(), committed));
            self.outbox.write(Write::Committed(committed));
        }
    }

    /// Writes the committed prefix to the log now, and returns it.
    ///
    /// Call this before a clean shutdown, so that the next incarnation need not relearn the prefix
    /// from its peers. Safety does not depend on it. [`Replica::durable_committed`] shows when the
    /// write is durable. If the log is damaged, only the intact part of the prefix is returned.
    pub fn persist_committed(&mut self) -> Slot {
        if self.halted {
            return self.durable_committed;
        }
        self.record_committed();
        self.recorded.min(self.learner.committed())
    }

    /// Returns the committed prefix that is durably recorded in the log.
    pub fn durable_committed(&self) -> Slot {
        self.durable_committed
    }

    // --- applying

    /// Returns the value of a committed slot whose local write is in progress, if it is still in
    /// memory. It is delivered as usual afterwards. Rule D8 says what a host may do with it.
    pub fn committed_before_durable(&self, slot: Slot) -> Option<&Value> {
        self.log.unwritten(slot, self.outbox.proved())
    }

    /// Delivers committed values to the state machine, up to the apply window. Rule L5.
    #[inline]
    pub(super) fn deliver(&mut self) {
        if !self.halted && !self.log.is_delivered() {
            self.deliver_committed();
        }
    }

    #[inline(never)]
    fn deliver_committed(&mut self) {
        loop {
            match self.log.next_apply(self.outbox.proved()) {
                NextApply::Value(slot, value) => self.outbox.apply(slot, value),
                NextApply::Nothing => return,
                NextApply::Load { from, through } => {
                    if let Some(ticket) = self.loads.for_apply(from) {
                        self.outbox.load(ticket, self.load_range(from, through));
                    }
                    return;
                }
            }
        }
    }

    pub(super) fn load_range(&self, from: Slot, through: Slot) -> LoadRange {
        let group = self.outbox.origin().group;
        LoadRange { group, from, through, bytes_max: self.config.page_bytes_max }
    }

    /// Handles the values read for a [`crate::output::Output::Load`].
    pub fn handle_loaded(&mut self, ticket: LoadTicket, loaded: Loaded, now: Time) {
        self.advance_time(now);
        if self.halted {
            return;
        }

        match self.loads.finish(ticket) {
            None => {}
            Some(Purpose::Serve(peer, first)) => {
                let committed = self.learner.committed();
                let trimmed = self.log.trimmed().max(loaded.trimmed);
                let fetched = Fetched { first, values: loaded.values, committed, trimmed };
                self.outbox.send(Recipients::One(peer), fetched);
            }
            Some(Purpose::Learn(first)) => self.on_reloaded(first, loaded.values),
            Some(Purpose::Apply(first)) => {
                if loaded.values.is_empty() {
                    self.halt(Halt::LogLost { slot: first });
                    return;
                }

                let mut slot = first;
                for value in loaded.values {
                    if self.log.mark_delivered(slot, &value) {
                        self.outbox.apply(slot, value);
                    }
                    slot = slot.next();
                }
                self.deliver();
            }
        }
    }

    // --- catching up

    /// Records a peer's committed prefix. If it is ahead, fetches now or after a short wait for
    /// in-flight values.
    pub(super) fn note_committed(&mut self, from: ReplicaId, committed: Slot) {
        if from == self.outbox.replica() {
            return;
        }

        self.catchup.report(from, committed);
        self.flows.reported(from, committed);

        let own = self.learner.committed();
        if committed <= own {
            return;
        }

        let lag = committed.distance_from(own);
        if lag > self.history.window() {
            // The gap is too large to be in flight.
            if !self.catchup.is_asked() {
                self.fetch();
            }
        } else if !self.pacemaker.is_armed(Timer::Fetch) {
            self.catchup.notice(own);
            self.pacemaker.arm_fetch_soon(self.now);
        }
    }

    pub(super) fn on_fetch_due(&mut self) {
        let own = self.learner.committed();
        let target = self.catchup.target();
        if target <= own {
            self.catchup.settle();
            return;
        }

        let near = target.distance_from(own) <= self.history.window();
        if self.catchup.notice(own) && near && !self.catchup.is_asked() {
            // The prefix is advancing without help.
            self.pacemaker.arm_fetch_soon(self.now);
        } else {
            self.fetch();
        }
    }

    pub(super) fn fetch(&mut self) {
        let own = self.learner.committed();
        self.pacemaker.arm_fetch_again(self.now);
        if self.outbox.writes_pending() > FETCH_WRITES_MAX {
            self.catchup.settle();
            return;
        }

        let now = self.now;
        if self.reads_back() {
            // The next slot is in the local log.
            self.catchup.settle();
            return;
        }

        // A non-peer that reported a prefix is in a later membership. Allow it, because all peers
        // known here may be permanently gone.
        let usable = |peer| self.pacemaker.is_connected(peer, now) || !self.peers.contains(&peer);
        match self.catchup.choose(own, usable) {
            Some(Choice::Values(peer, through)) => {
                let through = self.end_of_loss().map_or(through, |end| end.min(through));
                self.outbox.send(Recipients::One(peer), Fetch { from: own.next(), through });
            }
            Some(Choice::Snapshot(peer)) => {
                self.counters.snapshots_wanted += 1;
                self.outbox.want_snapshot(peer, own);
            }
            None => {}
        }
    }

    /// Resumes catch-up once the disk has drained.
    pub(super) fn continue_fetch(&mut self) {
        let lag = self.catchup.target().distance_from(self.learner.committed());
        if lag > self.history.window()
            && !self.catchup.is_asked()
            && self.outbox.writes_pending() <= FETCH_WRITES_MAX
        {
            self.fetch();
        }
    }

    pub(super) fn on_fetch(&mut self, from: ReplicaId, fetch: Fetch) {
        let committed = self.learner.committed();
        let first = fetch.from;
        let through = fetch.through.min(committed);
        if first > through || first == Slot::ZERO {
            self.counters.dropped_stale += 1;
            return;
        }

        // The peer has every slot before the first one it requests.
        self.flows.reported(from, first.previous());

        let trimmed = self.log.trimmed();
        if first <= trimmed {
            let fetched = Fetched { first, values: Vec::new(), committed, trimmed };
            self.outbox.send(Recipients::One(from), fetched);
        } else if first < self.log.first() {
            let through = through.min(self.log.first().previous());
            if let Some(ticket) = self.loads.for_peer(from, first) {
                self.outbox.load(ticket, self.load_range(first, through));
            }
        } else {
            let values = self.log.run(first, through, self.config.page_bytes_max);
            let end = first.plus(values.len() as u64);
            let fetched = Fetched { first, values, committed, trimmed };
            self.outbox.send(Recipients::One(from), fetched);
            if end > committed {
                self.resume_proposals(from);
            }
        }
    }

    pub(super) fn on_fetched(&mut self, from: ReplicaId, fetched: &Fetched) {
        let Fetched { first, ref values, committed, trimmed } = *fetched;
        let before = self.learner.committed();
        self.catchup.note_trimmed(from, trimmed);

        let is_gone = values.is_empty() && first == before.next() && trimmed >= first;
        let mut slot = first;
        for value in values {
            if slot > self.learner.committed().next() {
                // An out-of-order page would leave a gap. It is requested again later.
                self.counters.dropped_stale += 1;
                break;
            }

            self.choose_fetched(slot, value.clone());
            if self.halted {
                return;
            }

            self.extend_committed();
            slot = slot.next();
        }

        self.apply_watermark();
        let own = self.learner.committed();
        if own > before {
            self.catchup.answered(from);
        }

        self.note_committed(from, committed);
        if own > before
            && committed > own
            && !self.catchup.is_asked()
            && self.outbox.writes_pending() <= FETCH_WRITES_MAX
        {
            // The page was full, so fetch the next one immediately.
            self.fetch();
        }

        if is_gone && own == before && self.catchup.awaits_values(from) {
            // Try another peer, or a snapshot.
            self.fetch();
        }
    }
}
