//! Checks proposer steps: campaigns, elections and proposals (D3, D4, P1–P8, Q1–Q3, V1, V2, M2).
//!
//! # Invariants
//!
//! - A proposal is recorded only after it was checked.

use super::campaign::{
    Campaign, Constraint, Leadership, Page, PromiseStatus, PromiseSummary, Promiser, Proposal,
    Witness,
};
use super::event::{Acceptor, Ballot, Entry, Incarnation, Kind, Report, Value};
use super::members::Membership;
use super::quorums::Set;
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Monitor, Replica};

/// The evidence that a proposal is safe at its ballot: the promises' reports about its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Justification {
    /// The proposed value.
    pub value: Value,
    /// Every report about the slot. The proposer's own comes last, if it counts itself.
    pub witnesses: Vec<Witness>,
    /// The acceptor whose promise dictated the value, or `None` if the leader was free to choose.
    pub decisive: Option<Acceptor>,
}

impl Leadership {
    /// Advances `knows` and `clock` over the slots below `before` whose values the leader now
    /// knows.
    fn learn(
        &mut self,
        before: u64,
        campaign: &Campaign,
        own: &Replica,
        chosen: impl Fn(u64) -> Option<Value>,
    ) {
        for next in self.knows + 1..before {
            let is_known = next <= own.memory.committed || own.was_told(next);
            let is_own = campaign.proposals.contains(next);
            if !is_known && !is_own {
                return;
            }

            // The clocks of its own proposals are already included.
            if let Some(Value { kind: Kind::Batch { clock }, .. }) =
                chosen(next).filter(|_| !is_own || own.must_know(next))
            {
                self.clock = self.clock.max(clock);
            }
            self.knows = next;
        }
    }
}

impl Monitor {
    pub(super) fn left_prepare(
        &mut self,
        from: Acceptor,
        ballot: Ballot,
        first: u64,
    ) -> StepResult {
        require(ballot.leader == from, Rule::Messages, Invariant::S19, || {
            format!("{from} sends a Prepare of {ballot}")
        })?;

        let replica = self.replica(from);
        let promised = replica.disk.promised;
        let committed = replica.memory.committed;
        let life = replica.life.unwrap_or(Incarnation { directory: 0, boot: 0, start: 0 });
        require(promised >= Some(ballot), Rule::D3, Invariant::S11, || {
            format!("{from} sends a Prepare of {ballot}, its disk holds {promised:?}")
        })?;

        if let Some(campaign) = self.campaigns.get_mut(&ballot) {
            // A leader asks new voters only for the slots in which they vote.
            if campaign.leadership.is_none() {
                campaign.first = campaign.first.min(first);
            }
            return require(campaign.life == life, Rule::D3, Invariant::S3, || {
                format!("{from} uses {ballot} as {life:?} after {:?}", campaign.life)
            });
        }

        require(first <= committed + 1, Rule::P1, Invariant::S8, || {
            format!("{from} asks from {first} on, its prefix is {committed}")
        })?;
        // Its prefix may have grown while its own promise was being written.
        self.may_campaign(from, ballot, first.saturating_sub(1))?;
        self.campaigns.insert(ballot, Campaign::new(life, first));
        Ok(())
    }

    pub(super) fn delivered_promise(
        &mut self,
        from: Acceptor,
        to: Acceptor,
        ballot: Ballot,
        page: Page,
        entries: &[Entry],
    ) {
        let life = self.replica(to).life;
        let committed = self.replica(to).memory.committed;
        // The candidate may drop a promise from a replica that it does not know as a voter yet
        // (M3).
        let votes =
            self.memberships.open(committed).any(|open| open.membership.quorums.votes(from));
        let page = Page { heard: page.heard && votes, ..page };
        let Some(campaign) = self.campaigns.get_mut(&ballot) else { return };

        if ballot.leader == to && Some(campaign.life) == life {
            campaign.promised(from, page, entries);
        }
    }

    pub(super) fn became_leader(&mut self, at: Acceptor, ballot: Ballot) -> StepResult {
        require(ballot.leader == at, Rule::Messages, Invariant::S19, || {
            format!("{at} leads {ballot}")
        })?;

        if !self.campaigns.contains_key(&ballot) {
            let committed = self.replica(at).memory.committed;
            self.may_campaign(at, ballot, committed)?;
        }

        self.recall_counted(at);
        let own = self.replicas.of(at);
        let life = own.life.unwrap_or(Incarnation { directory: 0, boot: 0, start: 0 });
        let promised = own.disk.promised;
        require(promised <= Some(ballot), Rule::P7, Invariant::S6, || {
            format!("{at} leads {ballot} and promised {promised:?}")
        })?;

        let committed = own.memory.committed;
        let fresh = Campaign::new(life, committed + 1);
        let campaign = self.campaigns.entry(ballot).or_insert(fresh);
        require(campaign.life == life, Rule::D3, Invariant::S3, || {
            format!("{at} leads {ballot} as {life:?}, {:?} campaigned", campaign.life)
        })?;

        let Membership { epoch, quorums, .. } =
            &self.memberships.governing(committed + 1).membership;
        let mut counted = Set::default();
        let mut partial = Set::default();
        let mut base = committed;
        let learned = own.memory.known.last().copied().unwrap_or(0);
        let recorded = own.disk.chosen.last_key().unwrap_or(0);
        let mut named = own.disk.last_slot_below(ballot).max(learned).max(recorded);
        let mut repeated = false;

        // The leader may use or ignore promises from non-voters.
        for (acceptor, promiser) in campaign.promisers.iter().filter(|(a, _)| quorums.votes(**a)) {
            partial.insert(*acceptor);
            if promiser.is_complete(campaign.first) {
                counted.insert(*acceptor);
                base = base.max(promiser.committed());
                named = named.max(promiser.reports.keys().last().copied().unwrap_or(0));
                repeated |= promiser.pages.iter().filter(|p| p.through.is_none()).count() > 1;
            }
        }

        if promised == Some(ballot) {
            counted.insert(at);
        }

        let rule = if quorums.is_prepare(counted.with(at)) {
            Rule::D4
        } else if quorums.is_prepare(partial.with(at)) || !repeated {
            Rule::P1
        } else {
            Rule::Q2
        };

        require(quorums.is_prepare(counted), rule, Invariant::S8, || {
            format!("{at} leads {ballot} with the promises of {counted:?}, its own {promised:?}")
        })?;

        let clock = base.checked_sub(1).and_then(|i| self.clocks.get(i as usize)).copied();
        campaign.leadership = Some(Leadership {
            counted,
            base,
            named,
            epoch: *epoch,
            knows: committed,
            clock: clock.unwrap_or(0),
            settled: 0,
        });
        own.memory.leaderships.push(ballot);
        Ok(())
    }

    /// Returns the promises that made a proposal safe, or `None` if there is no such proposal.
    pub fn justification(&self, ballot: Ballot, slot: u64) -> Option<Justification> {
        let campaign = self.campaigns.get(&ballot)?;
        let value = campaign.proposals.get(slot)?.value;
        let own = self.replicas.get(ballot.leader)?;
        let told =
            campaign.witnesses(ballot, slot, own, self.chosen(slot)).map(|(witness, _)| witness);
        let witnesses: Vec<Witness> = told.collect();
        let bound = witnesses.iter().fold(None, |b, w| Constraint::max(b, w.acceptor, w.report));
        let decisive = bound.filter(|bound| bound.value == value).map(|bound| bound.by);
        Some(Justification { value, witnesses, decisive })
    }

    /// Records a proposal, and checks it if it is new.
    pub(super) fn propose(&mut self, ballot: Ballot, slot: u64, value: Value) -> StepResult {
        let current = self.campaigns.get(&ballot).and_then(|c| c.leadership);
        let Some((campaign, mut leadership)) = self.campaigns.get_mut(&ballot).zip(current) else {
            return require(false, Rule::P1, Invariant::S8, || {
                format!("{ballot} proposes in slot {slot} without leading")
            });
        };
        if let Some(proposal) = campaign.proposals.get(slot) {
            let before = proposal.value;
            return require(before == value, Rule::P6, Invariant::S4, || {
                format!("{ballot} proposes {value:?} in slot {slot} after {before:?}")
            });
        }

        let own = self.replicas.of(ballot.leader);
        let quorums = &self.memberships.governing(slot).membership.quorums;
        let leaves = slot > leadership.base || {
            // Promises deferred until their sender's incarnation is recorded were delivered but did
            // not count.
            campaign.whole(|of| of.committed < slot, ballot, slot, own, quorums)
        };
        require(leaves, Rule::P3, Invariant::S8, || {
            format!("{ballot} proposes in slot {slot}, prefix {} was reported", leadership.base)
        })?;
        leadership.learn(slot, campaign, own, |slot| self.chosen.get(slot).copied());

        // An incomplete promise does not count towards the quorum, but the leader may adopt its
        // values.
        let adopted = || {
            let told = campaign.witnesses(ballot, slot, own, None);
            { told }.any(|(witness, _)| match witness.report {
                Some(Report::Accepted { value: v, .. } | Report::Chosen(v)) => v == value,
                Some(Report::Unknown { .. }) | None => false,
            })
        };

        let new = slot > leadership.named && !adopted();
        if own.memory.known.contains(&slot) {
            let chosen = self.chosen.get(slot);
            require(chosen == Some(&value), Rule::P8, Invariant::S1, || {
                format!("{ballot} proposes {value:?} in slot {slot}, knowing {chosen:?} chosen")
            })?;
        }

        self.is_in_turn(ballot, slot)?;
        self.is_safe(ballot, slot, value)?;
        self.is_valid(ballot, slot, value)?;

        if let (true, Kind::Batch { clock }) = (new, value.kind) {
            require(leadership.knows + 1 >= slot, Rule::V1, Invariant::S14, || {
                format!("{ballot} stamps slot {slot} and knows values up to {}", leadership.knows)
            })?;
            require(clock >= leadership.clock, Rule::V1, Invariant::S14, || {
                format!("{ballot} stamps slot {slot} with {clock} after {}", leadership.clock)
            })?;
        }

        if new && value.kind == Kind::Membership {
            self.may_change(ballot, slot, value)?;
        }
        if let Kind::Batch { clock } = value.kind {
            leadership.clock = leadership.clock.max(clock);
        }

        if let Some(campaign) = self.campaigns.get_mut(&ballot) {
            let voters = Set::default();
            let tally = Set::default();
            campaign.proposals.insert(slot, Proposal { value, voters, tally });
            campaign.leadership = Some(leadership);
        }
        Ok(())
    }

    /// Checks that the leader has committed up to one window before `slot`, so that it knows the
    /// slot's membership, and has not proposed in a later slot (M2).
    fn is_in_turn(&self, ballot: Ballot, slot: u64) -> StepResult {
        let committed = self.replicas.get(ballot.leader).map_or(0, |own| own.memory.committed);
        require(slot <= committed.saturating_add(self.window), Rule::M2, Invariant::S18, || {
            format!("{ballot} proposes in slot {slot} and has committed {committed}")
        })?;

        let last = self.campaigns.get(&ballot).and_then(|c| c.proposals.last_key());
        require(last < Some(slot), Rule::M2, Invariant::S8, || {
            format!("{ballot} proposes in slot {slot} after slot {last:?}")
        })
    }

    /// Checks that the promises of the slot's voters dictate `value` or leave the choice free (P2,
    /// P4, P5 and M2).
    fn is_safe(&self, ballot: Ballot, slot: u64, value: Value) -> StepResult {
        let Some((campaign, own)) =
            self.campaigns.get(&ballot).zip(self.replicas.get(ballot.leader))
        else {
            return Ok(());
        };

        let Membership { epoch, quorums, .. } = &self.memberships.governing(slot).membership;
        let named = campaign.leadership.map_or(0, |leadership| leadership.named);
        let mut counted = Set::default();
        let mut covering = Set::default();
        let mut damaged = Set::default();
        let witnesses = || campaign.witnesses(ballot, slot, own, self.chosen(slot));
        let bound_of_all = witnesses()
            .fold(None, |bound, (told, _)| Constraint::max(bound, told.acceptor, told.report));
        let mut bound = None;

        for (Witness { acceptor, report, .. }, status) in witnesses() {
            if status == PromiseStatus::Partial {
                continue;
            }

            damaged.insert(acceptor);
            if bound_of_all.is_some_and(|bound| bound.outweighs(report))
                || !matches!(report, Some(Report::Unknown { .. }))
            {
                covering.insert(acceptor);
                if status == PromiseStatus::Counted {
                    counted.insert(acceptor);
                    bound = Constraint::max(bound, acceptor, report);
                }
            }
        }

        let rule = if quorums.is_prepare(damaged) {
            Rule::P5
        } else if campaign.leadership.is_some_and(|leadership| leadership.epoch != *epoch) {
            Rule::M2
        } else {
            Rule::P1
        };

        require(quorums.is_prepare(covering), rule, Invariant::S8, || {
            format!("{ballot} proposes in slot {slot} of epoch {epoch}, only {covering:?} promised")
        })?;

        let dictated = |bound: Option<Constraint>| bound.is_some_and(|bound| bound.value == value);
        let fills = slot > named || value.kind == Kind::Noop;
        let free = bound.is_none() && fills;
        let enough = quorums.is_prepare(counted);
        if enough && (free || dictated(bound)) || dictated(bound_of_all) {
            return Ok(());
        }
        if self.is_permitted(ballot, slot, value) {
            return Ok(());
        }

        if let Some(Constraint { by, ballot: highest, value: dictated }) = bound.or(bound_of_all) {
            return require(false, Rule::P2, Invariant::S8, || {
                format!(
                    "{ballot} proposes {value:?} in slot {slot}; {by} has {dictated:?}, {highest:?}"
                )
            });
        }

        let rule = if matches!(value.kind, Kind::Batch { .. }) { Rule::P4 } else { Rule::P2 };
        require(fills, rule, Invariant::S8, || {
            format!("{ballot} proposes {value:?} in slot {slot}, slot {named} was reported")
        })
    }

    /// Returns whether `value` is permitted when delivered promises that may not have counted are
    /// left out. Such a promise was deferred until its sender's incarnation is recorded, or arrived
    /// after the quorum was complete.
    fn is_permitted(&self, ballot: Ballot, slot: u64, value: Value) -> bool {
        let Some((campaign, own)) =
            self.campaigns.get(&ballot).zip(self.replicas.get(ballot.leader))
        else {
            return false;
        };

        let chosen = self.chosen(slot);
        if campaign.was_told(slot) && chosen == Some(value) {
            return true;
        }

        let chosen = chosen.filter(|_| own.must_know(slot));
        let quorums = &self.memberships.governing(slot).membership.quorums;
        let permits = |limit: Option<Ballot>| {
            let mut set = Set::default();
            for (witness, status) in campaign.witnesses(ballot, slot, own, chosen) {
                let fits = match witness.report {
                    None => true,
                    Some(Report::Accepted { ballot, .. }) => Some(ballot) <= limit,
                    Some(Report::Chosen(_)) => false,
                    // The others must form a quorum without it (P5).
                    Some(Report::Unknown { .. }) => continue,
                };

                let heard =
                    campaign.promisers.get(&witness.acceptor).is_none_or(Promiser::is_heard);
                if fits {
                    set.insert(witness.acceptor);
                } else if heard && status == PromiseStatus::Counted {
                    return false;
                }
            }
            quorums.is_prepare(set)
        };

        let named = |of: &PromiseSummary| of.named < slot && of.committed < slot;
        let fresh = || campaign.whole(named, ballot, slot, own, quorums);
        if permits(None) && (value.kind == Kind::Noop || fresh()) {
            return true;
        }

        campaign.witnesses(ballot, slot, own, chosen).any(|(witness, _)| match witness.report {
            Some(Report::Accepted { ballot: limit, value: v }) => {
                v == value && permits(Some(limit))
            }
            Some(_) | None => false,
        })
    }

    /// Checks that a batch was submitted at least as often as the number of slots it is proposed
    /// in.
    fn is_valid(&mut self, ballot: Ballot, slot: u64, value: Value) -> StepResult {
        if !matches!(value.kind, Kind::Batch { .. }) {
            return Ok(());
        }

        let batch = self.batches.entry(value.digest).or_default();
        require(batch.submitted > 0, Rule::Validity, Invariant::S2, || {
            format!("{ballot} proposes {value:?} in slot {slot}, which was never submitted")
        })?;
        batch.slots.insert(slot);
        require(batch.slots.len() <= batch.submitted, Rule::V2, Invariant::S14, || {
            format!("{ballot} proposes {value:?} in slot {slot}, proposed in {:?}", batch.slots)
        })
    }

    /// Checks that `from` may currently send as the leader of `ballot`.
    fn may_lead(&mut self, from: Acceptor, ballot: Ballot) -> StepResult {
        require(ballot.leader == from, Rule::Messages, Invariant::S19, || {
            format!("{from} sends for {ballot}")
        })?;

        let replica = self.replica(from);
        let promised = replica.disk.promised;
        let life = replica.life;
        require(promised <= Some(ballot), Rule::P7, Invariant::S6, || {
            format!("{from} sends for {ballot} and promised {promised:?}")
        })?;

        let Some(campaign) = self.campaigns.get(&ballot).filter(|c| c.leadership.is_some()) else {
            return require(false, Rule::P1, Invariant::S8, || {
                format!("{from} sends for {ballot} without leading")
            });
        };

        require(Some(campaign.life) == life, Rule::D3, Invariant::S3, || {
            format!("{from} sends for {ballot}, which {:?} won", campaign.life)
        })?;

        let rule = campaign.overruled.map_or(Rule::P8, |(rule, _)| rule);
        require(campaign.overruled.is_none(), rule, Invariant::S13, || {
            format!("{from} sends for {ballot}, overruled in slot {:?}", campaign.overruled)
        })
    }

    pub(super) fn left_accept(
        &mut self,
        from: Acceptor,
        ballot: Ballot,
        committed: u64,
        first: u64,
        values: &[Value],
    ) -> StepResult {
        self.may_lead(from, ballot)?;
        let last = first.saturating_add(values.len() as u64).saturating_sub(1);
        let limit = self.replica(from).memory.committed.saturating_add(self.window);
        require(last <= limit, Rule::Q3, Invariant::S22, || {
            format!("{from} proposes up to slot {last}, its limit is {limit}")
        })?;

        for (slot, value) in (first..).zip(values) {
            self.propose(ballot, slot, *value)?;
        }
        self.left_watermark(from, ballot, committed)
    }

    pub(super) fn left_commit(
        &mut self,
        from: Acceptor,
        ballot: Ballot,
        committed: u64,
    ) -> StepResult {
        self.may_lead(from, ballot)?;
        self.left_watermark(from, ballot, committed)
    }

    /// Checks that a leadership transfer goes to exactly one other voter (E8). Whether the target
    /// acts on it depends on timing, and shows only in its campaign.
    pub(super) fn left_transfer(
        &mut self,
        from: Acceptor,
        to: Option<Acceptor>,
        ballot: Ballot,
        committed: u64,
    ) -> StepResult {
        let prefix = self.replica(from).memory.committed;
        let next = &self.memberships.governing(prefix + 1).membership.quorums;
        let is_target = to.is_some_and(|to| to != from && next.votes(to));
        require(is_target, Rule::E8, Invariant::S19, || format!("{from} transfers to {to:?}"))?;
        self.may_lead(from, ballot)?;
        self.left_watermark(from, ballot, committed)
    }

    /// Checks that every proposal of `ballot` up to its watermark is the chosen value. L3 depends
    /// on this.
    fn left_watermark(&mut self, from: Acceptor, ballot: Ballot, committed: u64) -> StepResult {
        self.claims_prefix(from, committed)?;
        let Some(campaign) = self.campaigns.get_mut(&ballot) else { return Ok(()) };
        let Some(leadership) = campaign.leadership.as_mut().filter(|r| r.settled < committed)
        else {
            return Ok(());
        };

        let after = std::mem::replace(&mut leadership.settled, committed) + 1;
        for (slot, proposal) in campaign.proposals.range(after..=committed) {
            let chosen = self.chosen.get(*slot);
            require(chosen == Some(&proposal.value), Rule::P8, Invariant::S13, || {
                format!("{from} announces {committed} at {ballot}; slot {slot} holds {chosen:?}")
            })?;
        }
        Ok(())
    }

    /// Ends a leadership if an installed snapshot covers a slot that it proposed in and did not see
    /// chosen (N5).
    pub(super) fn skip_proposals(&mut self, at: Acceptor, before: u64, through: u64) {
        let Some(ballot) = self.replica(at).memory.leaderships.last().copied() else { return };
        let Some(campaign) = self.campaigns.get(&ballot) else { return };
        let slots = campaign.proposals.range(before + 1..=through).map(|(slot, _)| *slot);
        let slots: Vec<u64> = slots.collect();
        let unseen = slots.into_iter().find(|slot| self.missing_evidence(at, *slot).is_some());
        if let Some((slot, campaign)) = unseen.zip(self.campaigns.get_mut(&ballot)) {
            campaign.overruled = Some((Rule::N5, slot));
        }
    }

    /// Ends a leadership if the leader learns that a value other than its proposal was chosen (P8).
    pub(super) fn overrule(&mut self, at: Acceptor, slot: u64, value: Value) {
        let Some(ballot) = self.replica(at).memory.leaderships.last().copied() else { return };
        if let Some(campaign) = self.campaigns.get_mut(&ballot) {
            let other = campaign.proposals.get(slot).is_some_and(|p| p.value != value);
            if other {
                campaign.overruled = Some((Rule::P8, slot));
            }
        }
    }
}
