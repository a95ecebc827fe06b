//! The learner's part: why a replica may believe that a slot is chosen, and what it may do then.
//!
//! Owns the judgement of committed prefixes, fetched values and applied slots (L1–L5, D4, D6). May
//! not touch votes. Invariant: a prefix is taken in only if each of its slots is chosen in fact, and
//! was shown to be by what this life was told or found on its disk.

use super::event::{Acceptor, Ballot, Kind, Value};
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Monitor, Replica};

impl Replica {
    /// Takes in a watermark of the leader of `ballot`.
    pub(super) fn watermark(&mut self, ballot: Ballot, committed: u64) {
        let held = self.memory.watermarks.entry(ballot).or_default();
        *held = committed.max(*held);
    }

    /// Whether it was told, or read back, that `slot` is chosen, and has the value.
    pub(super) fn was_told(&self, slot: u64) -> bool {
        self.has_chosen(slot) || self.is_marked(slot, |_| true)
    }

    /// The same, by messages that it has looked at: only of these it must take heed.
    pub(super) fn must_know(&self, slot: u64) -> bool {
        slot <= self.memory.committed
            || self.has_chosen(slot)
            || self.is_marked(slot, |ballot| !self.memory.waiting.contains(ballot))
    }

    fn has_chosen(&self, slot: u64) -> bool {
        self.memory.known.contains(&slot) || self.disk.chosen.contains(slot)
    }

    /// L3: it was told that all proposals of some ballot up to `slot` are chosen, and accepted the
    /// one in `slot`.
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
    /// A value that is told, written or read back as chosen is so.
    pub(super) fn is_chosen(&mut self, at: Acceptor, slot: u64, value: Value) -> StepResult {
        let chosen = self.chosen.get(slot).copied();
        require(chosen == Some(value), Rule::L4, Invariant::S1, || {
            format!("{at} holds {value:?} to be chosen in slot {slot}, which is {chosen:?}")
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
            // What a snapshot stands for is trimmed first: the log may hold another vote there.
            let held = value.is_some_and(|value| disk.trimmed >= slot || disk.holds(slot, value));
            require(held, Rule::L4, Invariant::S10, || {
                format!("{at} records prefix {committed} and its disk lacks slot {slot}")
            })?;
        }
        Ok(())
    }

    /// What a replica says or records of its own prefix is at most what it has committed.
    pub(super) fn claims_prefix(&mut self, at: Acceptor, committed: u64) -> StepResult {
        let held = self.replica(at).memory.committed;
        require(committed <= held, Rule::L2, Invariant::S13, || {
            format!("{at} has committed {held} and says {committed}")
        })
    }

    /// What the sender forgot of its votes must lie below what it names, or a read would miss it.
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
            format!("{from} names {highest} as its highest slot, and its disk holds {known}")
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
            format!("{from} gives what its log holds in slot {first}, which a snapshot stands for")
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
        // What a copy of a directory held is not followed. Whoever runs from one, and whoever was
        // answered by one before anybody could tell, is judged by what is chosen alone.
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

    /// L1: what a replica saw chosen behind a gap in its last reign it still knows in the next.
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

    /// The rule by which `at` has no reason to believe that `slot` is chosen; `None` if it has one.
    pub(super) fn missing_evidence(&mut self, at: Acceptor, slot: u64) -> Option<Rule> {
        let replica = self.replicas.of(at);
        if replica.was_told(slot) {
            return None;
        }
        let quorums = &self.memberships.governing(slot).membership.quorums;
        let mut rule = Rule::L3;
        for ballot in replica.memory.leaderships.iter().rev() {
            let proposal = self.campaigns.get(ballot).and_then(|c| c.proposals.get(slot));
            let Some(proposal) = proposal else { continue };
            let durable = replica.disk.votes.contains((slot, *ballot));
            let (tally, own) = (proposal.tally, proposal.tally.with(at));
            if quorums.is_accept(if durable { own } else { tally }) {
                return None;
            }
            rule = if quorums.is_accept(own) {
                Rule::D4
            } else if tally.without(quorums.voters()).next().is_some() {
                // Somebody voted who does not govern the slot.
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
        let (applied, committed) = (replica.memory.applied, replica.memory.committed);
        require(slot == applied + 1 && slot <= committed, Rule::L5, Invariant::S12, || {
            format!("{at} applies slot {slot} after {applied}, its prefix is {committed}")
        })?;
        require(chosen == Some(value), Rule::L5, Invariant::S12, || {
            format!("{at} applies {value:?} in slot {slot}, which is {chosen:?}")
        })?;
        if replica.is_voter() {
            // The record of a prefix follows the values that it rests on.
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
