//! The leader's side of a membership change.
//!
//! See protocol.md §4 and Lamport, Malkhi, Zhou, "Reconfiguring a State Machine".
//!
//! # Invariants
//!
//! - One change is in progress at a time (M4).
//! - Even a sitting leader proposes under a membership only after its voters have promised (M2).

use std::sync::Arc;

use super::Replica;
use crate::ballot::Ballot;
use crate::ids::{ReplicaId, Slot, Time};
use crate::membership::{Change, Joining, Membership};
use crate::message::{Prepare, Promise, SlotState};
use crate::output::{Proposed, Recipients, ReconfigureError};
use crate::proposer::{Page, Proposer, Step};
use crate::value::Value;

impl Replica {
    /// Proposes a membership change and returns the slot and ballot of the proposal.
    ///
    /// If chosen, the membership takes effect one window of slots later. The leader fills those
    /// slots with no-ops, so the change needs no client traffic. A change is in progress from its
    /// proposal until an accept quorum of the new membership has durably committed all slots of the
    /// old one.
    ///
    /// # Errors
    ///
    /// Fails if this replica is not the leader, another change is in progress, or the new
    /// membership is invalid or unreachable. Nothing has changed in that case.
    pub fn reconfigure(&mut self, change: Change, now: Time) -> Result<Proposed, ReconfigureError> {
        self.advance_time(now);
        if self.halted {
            return Err(ReconfigureError::Halted);
        }
        if !matches!(self.proposer, Proposer::Leading(_)) {
            let hint = self.leader().map(Ballot::leader);
            return Err(ReconfigureError::NotLeader { hint });
        }

        let next = self.history.newest().changed(change)?;
        let proposed = self.propose_membership(next)?;
        self.settle();
        Ok(proposed)
    }

    /// Proposes a change, unless it would be chosen without effect, or leave voters that cannot
    /// form a quorum (M4).
    fn propose_membership(&mut self, next: Membership) -> Result<Proposed, ReconfigureError> {
        let Proposer::Leading(leadership) = &self.proposer else {
            unreachable!("only a leader changes the membership");
        };
        if let Some(to) = leadership.transfer_target() {
            return Err(ReconfigureError::Transferring { to });
        }

        let ballot = leadership.ballot();
        let committed = self.learner.committed();
        let Some(slot) = leadership.peek_next(&self.history, committed) else {
            return Err(ReconfigureError::Busy);
        };

        let is_change = |value: &Value| matches!(value, Value::Membership(_));
        // A change that is chosen beyond a gap is in progress too.
        let ahead = self.learner.ahead_from(committed.next()).map(|(_, value)| value);
        let proposed = self.learner.tallies().map(|(_, tally)| &tally.value);
        let is_open = ahead.chain(proposed).any(is_change);
        if is_open || slot < self.history.newest_from() || self.settled().is_none() {
            return Err(ReconfigureError::UnderWay { epoch: self.history.newest().epoch() });
        }

        let old = self.history.newest();
        let new = next.voters().iter().map(|member| member.id);
        if let Some(id) = new.filter(|id| old.voter_index(*id).is_none()).find(|id| self.lags(*id))
        {
            return Err(ReconfigureError::Behind(id));
        }
        if !self.pacemaker.reaches(&next, self.now) {
            return Err(ReconfigureError::Unreachable);
        }

        if next.lease() != old.lease() {
            self.config.check_for(&next).map_err(ReconfigureError::Config)?;
        }

        self.counters.changes += 1;
        self.propose_next(slot, ballot, Value::Membership(Arc::new(next)));
        Ok(Proposed { slot, ballot })
    }

    /// Returns whether a prospective voter is disconnected, or its durable committed prefix is more
    /// than a window behind this leader's. Rule M9.
    fn lags(&self, id: ReplicaId) -> bool {
        let lag = self.durable_committed.distance_from(self.pacemaker.durable_committed(id));
        id != self.outbox.replica()
            && (lag > self.history.window() || !self.pacemaker.is_connected(id, self.now))
    }

    /// Keeps these joining observers from being promoted, until the next call. Promotions are
    /// proposed only in [`Replica::handle_timeout`].
    pub fn hold_promotions(&mut self, observers: Vec<ReplicaId>) {
        self.held_promotions = observers;
    }

    /// Promotes a joining observer that has caught up, or transfers leadership if this leader is no
    /// longer a voter. Rules M9 and M10.
    pub(super) fn lead_change(&mut self) {
        if !matches!(&self.proposer, Proposer::Leading(state) if state.transfer_target().is_none())
        {
            return;
        }

        let own = self.outbox.replica();
        let here = self.history.effective_at(self.learner.committed().next());
        let newest = self.history.newest();
        if here.voter_index(own).is_none() && newest.voter_index(own).is_none() {
            self.transfer_to_best();
            return;
        }

        let ready = |joining: &&Joining| {
            !self.lags(joining.id) && !self.held_promotions.contains(&joining.id)
        };
        let ready = newest.joining().iter().find(ready).copied();
        // `propose_membership` checks whether a change is allowed now.
        if let Some(next) = ready.and_then(|joining| newest.promoted(joining).ok())
            && self.propose_membership(next).is_ok()
        {
            self.counters.promotions += 1;
            self.settle();
        }
    }

    /// Starts a transfer to the best candidate. Returns false if there is none.
    pub(super) fn transfer_to_best(&mut self) -> bool {
        let target = self.transfer_candidates().first().copied();
        if let Some(target) = target {
            self.begin_transfer(target);
        }
        target.is_some()
    }

    /// Fills the slots before a new membership with no-ops, in one message, so that it takes effect
    /// soon. Returns whether any slot was filled. Rule M5.
    #[cold]
    pub(super) fn fill_window(&mut self) -> bool {
        let committed = self.learner.committed();
        let end = self.history.newest_from().previous();
        let Proposer::Leading(leadership) = &mut self.proposer else {
            return false;
        };
        if leadership.next() > end || leadership.transfer_target().is_some() {
            return false;
        }

        let ballot = leadership.ballot();
        let mut slots: Vec<Slot> = Vec::new();
        while let Some(slot) =
            leadership.peek_next(&self.history, committed).filter(|slot| *slot <= end)
        {
            slots.push(leadership.take_next());
            assert!(slots.last() == Some(&slot), "the slot is the one that was peeked");
        }

        let Some(first) = slots.first().copied() else {
            return false;
        };

        for slot in &slots {
            self.open(*slot, ballot, &Value::Noop);
        }

        self.counters.slots_filled += slots.len() as u64;
        self.send_proposals(ballot, first, vec![Value::Noop; slots.len()]);
        true
    }

    /// Requests missing promises. A candidate asks every voter of the open memberships; a leader
    /// asks those of a membership that has entered the window. Rule M2.
    pub(super) fn ask_promises(&mut self) {
        let committed = self.learner.committed();
        let (promises, from, leads) = match &self.proposer {
            Proposer::Idle => return,
            Proposer::Preparing(campaign) => {
                if !self.outbox.is_durable(campaign.written()) {
                    return;
                }
                (campaign.promises(), campaign.from(), false)
            }
            Proposer::Leading(leadership) => (leadership.promises(), committed.next(), true),
        };

        let has_promises_of = |membership: &Membership| match &self.proposer {
            Proposer::Leading(leadership) => leadership.has_promises_of(membership, &self.history),
            Proposer::Idle | Proposer::Preparing(_) => false,
        };

        let ballot = promises.ballot();
        let mut asked: Vec<(ReplicaId, Slot)> = Vec::new();
        for membership in self.history.open(committed) {
            if has_promises_of(membership) {
                continue;
            }
            for id in membership.voters().iter().map(|member| member.id) {
                if let Some(from) = promises.missing(id, from)
                    && !asked.iter().any(|(other, _)| *other == id)
                {
                    asked.push((id, from));
                }
            }
        }

        for (id, from) in asked {
            if id != self.outbox.replica() {
                let prepare = Prepare { ballot, from };
                self.outbox.send_after_durable(Recipients::One(id), prepare);
            } else if leads {
                let own = self.promise_page(ballot, from, usize::MAX);
                self.outbox.send_to_self(own);
            }
        }
    }

    /// Handles a promise that arrives after the election. It is used only if its sender votes in an
    /// open membership that has not yet promised. Rule M2.
    pub(super) fn on_late_promise(&mut self, from: ReplicaId, promise: Promise) -> Step {
        let committed = self.learner.committed();
        // A higher ballot has chosen another value. If this leader went on, its watermark would
        // make followers commit their votes for the value that lost (P8).
        let contradicts = promise.entries.iter().any(|entry| match &entry.state {
            SlotState::Chosen(value) => {
                self.learner.tally(entry.slot).is_some_and(|tally| tally.value != *value)
            }
            SlotState::Accepted(..) | SlotState::Unknown(_) => false,
        });

        let Proposer::Leading(leadership) = &mut self.proposer else {
            return Step::Stale;
        };

        let wanted = self.history.open(committed).any(|membership| {
            membership.voter_index(from).is_some()
                && !leadership.has_promises_of(membership, &self.history)
        });
        if !wanted {
            return Step::Stale;
        }
        if contradicts {
            self.step_down();
            return Step::Stale;
        }

        let behind = leadership.is_behind(committed);
        let page = leadership.on_promise(from, committed.next(), promise);
        if !behind && leadership.is_behind(committed) {
            self.watch_progress();
        }

        match page {
            Page::Stale => Step::Stale,
            Page::Invalid => Step::Invalid,
            Page::Next(slot) => Step::NextPage(slot),
            Page::Last => Step::Waiting,
        }
    }
}
