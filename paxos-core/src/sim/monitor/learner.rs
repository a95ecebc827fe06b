//! Checks learner steps: committed prefixes, fetched values and applied slots (L1–L7, D4, D6).
//!
//! # Invariants
//!
//! - A replica may commit a slot only if it is chosen and the current incarnation has evidence of
//!   that, from a message or from its disk.

use super::event::{Acceptor, Ballot, Kind, Value};
use super::quorums::Set;
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Monitor, Replica};

impl Replica {
    /// Records a committed prefix announced by the leader of `ballot`.
    pub(super) fn watermark(&mut self, ballot: Ballot, committed: u64) {
        let held = self.memory.watermarks.entry(ballot).or_default();
        *held = committed.max(*held);
    }

    /// Returns whether the replica has the value of `slot` and evidence that it is chosen.
    pub(super) fn was_told(&self, slot: u64) -> bool {
        self.has_chosen(slot) || self.is_marked(slot, |_| true)
    }

    /// Like `was_told`, but counts only messages that the replica has certainly processed.
    pub(super) fn must_know(&self, slot: u64) -> bool {
        slot <= self.memory.committed
            || self.has_chosen(slot)
            || self.is_marked(slot, |ballot| !self.memory.waiting.contains(ballot))
    }

    fn has_chosen(&self, slot: u64) -> bool {
        self.memory.known.contains(&slot) || self.disk.chosen.contains(slot)
    }

    /// Returns whether the replica accepted a proposal in `slot` from a ballot whose watermark
    /// covers it (L3).
    fn is_marked(&self, slot: u64, counts: impl Fn(&Ballot) -> bool) -> bool {
        let marked = |ballot: &Ballot| {
            self.memory.watermarks.get(ballot).is_some_and(|committed| *committed >= slot)
                && counts(ballot)
        };
        let all = (slot, Ballot::MIN)..=(slot, Ballot::MAX);
        self.memory.heard.range(all.clone()).any(|((_, ballot), ())| marked(ballot))
            || self.disk.votes.range(all).any(|((_, ballot), _)| marked(ballot))
    }
}

impl Monitor {
    /// Checks that a value which is sent, written or recovered as chosen really is chosen.
    pub(super) fn is_chosen(&mut self, at: Acceptor, slot: u64, value: Value) -> StepResult {
        let chosen = self.chosen.get(slot).copied();
        require(chosen == Some(value), Rule::L4, Invariant::S1, || {
            format!("{at} treats {value:?} as chosen in slot {slot}, which holds {chosen:?}")
        })
    }

    pub(super) fn chosen_durable(&mut self, at: Acceptor, slot: u64, value: Value) -> StepResult {
        if !self.replica(at).is_voter() {
            return Ok(());
        }
        self.is_chosen(at, slot, value)?;
        self.replica(at).disk.chosen.insert(slot, value);
        Ok(())
    }

    pub(super) fn prefix_durable(&mut self, at: Acceptor, committed: u64) -> StepResult {
        if !self.replica(at).is_voter() {
            return Ok(());
        }

        self.claims_prefix(at, committed)?;
        let before = self.replica(at).disk.committed;
        self.knows_memberships(at, before, committed)?;

        let disk = &mut self.replica(at).disk;
        require(committed >= disk.committed, Rule::L2, Invariant::S13, || {
            format!("{at} recorded prefix {} and records {committed}", disk.committed)
        })?;

        let after = std::mem::replace(&mut disk.committed, committed) + 1;
        for slot in after..=committed {
            let value = self.chosen(slot);
            let disk = &self.replica(at).disk;
            // Slots replaced by a snapshot must be trimmed first, because the log may hold another
            // vote there.
            let held = value.is_some_and(|value| disk.trimmed >= slot || disk.holds(slot, value));
            require(held, Rule::L4, Invariant::S10, || {
                format!("{at} records prefix {committed} and its disk lacks slot {slot}")
            })?;
        }
        Ok(())
    }

    /// Checks that a prefix which a replica announces or records does not exceed what it has
    /// committed.
    pub(super) fn claims_prefix(&mut self, at: Acceptor, committed: u64) -> StepResult {
        let held = self.replica(at).memory.committed;
        require(committed <= held, Rule::L2, Invariant::S13, || {
            format!("{at} has committed {held} but claims {committed}")
        })
    }

    /// Checks that a quorum read reply covers all of the sender's votes. Otherwise the read could
    /// miss one.
    pub(super) fn left_surveyed(
        &mut self,
        from: Acceptor,
        committed: u64,
        highest: u64,
    ) -> StepResult {
        self.claims_prefix(from, committed)?;
        let replica = self.replica(from);
        let voted = replica.disk.votes.last_key().map_or(0, |(slot, _)| slot);
        let known = if replica.is_voter() { voted.max(replica.disk.committed) } else { 0 };
        require(highest >= known, Rule::R11, Invariant::S15, || {
            format!("{from} reports {highest} as its highest slot, but its disk holds {known}")
        })
    }

    pub(super) fn left_fetched(
        &mut self,
        from: Acceptor,
        first: u64,
        values: &[Value],
        committed: u64,
    ) -> StepResult {
        self.claims_prefix(from, committed)?;
        let memory = &self.replica(from).memory;
        let read = !values.is_empty() && first <= memory.installed;
        require(!read || memory.trimmed >= memory.installed, Rule::N3, Invariant::S17, || {
            format!("{from} serves slot {first} from its log, although a snapshot replaced it")
        })?;

        for (slot, value) in (first..).zip(values) {
            self.is_chosen(from, slot, *value)?;
        }
        Ok(())
    }

    pub(super) fn learned(&mut self, at: Acceptor, slot: u64, value: Value) {
        let memory = &mut self.replica(at).memory;
        if slot > memory.committed {
            memory.known.insert(slot);
        }
        self.overrule(at, slot, value);
    }

    pub(super) fn delivered_accepted(
        &mut self,
        from: Acceptor,
        to: Acceptor,
        ballot: Ballot,
        first: u64,
        last: u64,
    ) {
        if from == ballot.leader {
            self.replica(to).memory.shared_votes.extend((first..=last).map(|slot| (slot, ballot)));
        }

        let life = self.replica(to).life;
        let Some(campaign) = self.campaigns.get_mut(&ballot) else { return };
        if ballot.leader != to || Some(campaign.life) != life {
            return;
        }

        for proposal in campaign.proposals.values_mut(first..=last.max(first)) {
            proposal.tally.insert(from);
        }
    }

    pub(super) fn committed(&mut self, at: Acceptor, through: u64) -> StepResult {
        let before = self.replica(at).memory.committed;
        require(through >= before, Rule::L2, Invariant::S13, || {
            format!("{at} goes back from prefix {before} to {through}")
        })?;

        // The monitor does not track the contents of copied directories. Once one exists, any
        // replica may have learned from it, so only check that the slot is chosen.
        let is_followed = self.replicas.iter().all(|(_, replica)| !replica.replaced);
        for slot in before + 1..=through {
            if self.replica(at).memory.offered.remove(&slot)
                && let Some(value) = self.chosen(slot)
            {
                self.learned(at, slot, value);
            }

            let rule = if is_followed { self.missing_evidence(at, slot) } else { None };
            let chosen = self.chosen.contains(slot);
            require(chosen && rule.is_none(), rule.unwrap_or(Rule::L1), Invariant::S13, || {
                let is = if chosen { "was not shown to be chosen" } else { "is not chosen" };
                format!("{at} commits slot {slot}, which {is}")
            })?;
        }

        let memory = &mut self.replica(at).memory;
        memory.committed = through;
        memory.known = memory.known.split_off(&(through + 1));
        Ok(())
    }

    /// Carries slots that a replica saw chosen beyond a gap over from its last leadership to the
    /// next (L1).
    pub(super) fn recall_counted(&mut self, at: Acceptor) {
        let memory = &self.replicas.of(at).memory;
        let Some(last) = memory.leaderships.last().and_then(|ballot| self.campaigns.get(ballot))
        else {
            return;
        };

        let mut slots: Vec<u64> =
            last.proposals.range(memory.committed + 1..).map(|(slot, _)| *slot).collect();
        slots.retain(|slot| self.missing_evidence(at, *slot).is_none());
        self.replica(at).memory.known.extend(slots);
    }

    /// Returns the rule that `at` would break by committing `slot`, or `None` if it has evidence
    /// that the slot is chosen.
    pub(super) fn missing_evidence(&mut self, at: Acceptor, slot: u64) -> Option<Rule> {
        let replica = self.replicas.of(at);
        if replica.was_told(slot) {
            return None;
        }

        let quorums = &self.memberships.governing(slot).membership.quorums;
        let mut shared =
            replica.memory.shared_votes.range((slot, Ballot::MIN)..=(slot, Ballot::MAX));
        let completes_quorum = |ballot: Ballot| {
            let pair = Set::default().with(ballot.leader).with(at);
            replica.disk.votes.contains((slot, ballot)) && quorums.is_accept(pair)
        };
        if shared.any(|(_, ballot)| completes_quorum(*ballot)) {
            return None;
        }

        let mut rule = Rule::L3;
        for ballot in replica.memory.leaderships.iter().rev() {
            let proposal = self.campaigns.get(ballot).and_then(|c| c.proposals.get(slot));
            let Some(proposal) = proposal else { continue };
            let durable = replica.disk.votes.contains((slot, *ballot));
            let tally = proposal.tally;
            let own = proposal.tally.with(at);
            if quorums.is_accept(if durable { own } else { tally }) {
                return None;
            }

            rule = if quorums.is_accept(own) {
                Rule::D4
            } else if tally.without(quorums.voters()).next().is_some() {
                // The tally includes a replica that is not a voter for this slot.
                Rule::M3
            } else {
                Rule::L1
            };
        }
        Some(rule)
    }

    pub(super) fn applied(
        &mut self,
        at: Acceptor,
        slot: u64,
        value: Value,
        state: Option<u128>,
    ) -> StepResult {
        let chosen = self.chosen.get(slot).copied();
        let replica = self.replicas.of(at);
        let applied = replica.memory.applied;
        let committed = replica.memory.committed;
        require(slot == applied + 1 && slot <= committed, Rule::L5, Invariant::S12, || {
            format!("{at} applies slot {slot} after {applied}, its prefix is {committed}")
        })?;
        require(chosen == Some(value), Rule::L5, Invariant::S12, || {
            format!("{at} applies {value:?} in slot {slot}, which is {chosen:?}")
        })?;

        if replica.is_voter() {
            // A prefix is recorded only after its values, so it implies that they are durable.
            let held = slot <= replica.disk.committed || replica.disk.holds(slot, value);
            require(held, Rule::D6, Invariant::S11, || {
                format!("{at} applies slot {slot}, whose value its disk does not hold")
            })?;
            if value.kind == Kind::Membership {
                self.knows_memberships(at, slot - 1, slot)?;
            }
        }

        self.replica(at).memory.applied = slot;
        if let Some(state) = state {
            let first = *self.states.entry(slot, || state);
            require(first == state, Rule::Hashes, Invariant::S12, || {
                format!("{at} has state {state:x} after slot {slot}, another had {first:x}")
            })?;
        }
        Ok(())
    }
}
