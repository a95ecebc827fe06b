//! Who governs which slot, and when that may change.
//!
//! Owns [`Membership`], [`Roll`]: the memberships that govern, made from the chosen prefix alone; and
//! the judgement of changes, of records of who governs, and of removals (M1, M4, M6–M9). May not touch
//! promises and votes. Invariant: two that govern begin a window apart at least, and their epochs
//! follow each other.

use std::collections::BTreeMap;

use super::event::{Acceptor, Ballot, Kind, Value};
use super::quorums::{Quorums, Set};
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Disk, Monitor};

/// A membership, as a value in the log says it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Tells it apart: the digest of its value.
    pub digest: u128,
    /// Its number.
    pub epoch: u64,
    /// Who votes, and which sets of voters decide.
    pub quorums: Quorums,
    /// Who receives everything and votes on nothing, as bits by number.
    pub observers: u64,
    /// The window α.
    pub window: u64,
}

impl Membership {
    fn contains(&self, acceptor: Acceptor) -> bool {
        self.quorums.votes(acceptor) || Set::of(self.observers).contains(acceptor)
    }
}

/// A membership, and the slots that it governs: from one on, until another one does.
#[derive(Clone, Debug)]
pub(super) struct MembershipSpan {
    /// The slot that it stands in; 0 for the first one.
    pub(super) chosen_in: u64,
    /// The first slot that it governs.
    pub(super) from: u64,
    pub(super) membership: Membership,
}

/// Every membership that governs, in order.
#[derive(Clone, Debug)]
pub(super) struct MembershipHistory {
    spans: Vec<MembershipSpan>,
    described: BTreeMap<u128, Membership>,
}

impl MembershipHistory {
    pub(super) fn new(first: Membership) -> Self {
        let first = MembershipSpan { chosen_in: 0, from: 1, membership: first };
        Self { spans: vec![first], described: BTreeMap::new() }
    }

    pub(super) fn describe(&mut self, membership: &Membership) {
        self.described.entry(membership.digest).or_insert_with(|| membership.clone());
    }

    /// Who governs a slot that is at most a window above the chosen prefix.
    pub(super) fn governing(&self, slot: u64) -> &MembershipSpan {
        self.known_at(slot, |span| span.from)
    }

    /// The newest one that is known to whoever knows the log up to `prefix`.
    fn newest(&self, prefix: u64) -> &MembershipSpan {
        self.known_at(prefix, |span| span.chosen_in)
    }

    fn known_at(&self, slot: u64, begins: impl Fn(&MembershipSpan) -> u64) -> &MembershipSpan {
        let later = self.spans[1..].iter().rev().find(|span| begins(span) <= slot);
        later.unwrap_or(&self.spans[0])
    }

    /// Those that govern a slot within the window above `prefix`.
    pub(super) fn open(&self, prefix: u64) -> impl Iterator<Item = &MembershipSpan> {
        let window = self.spans[0].membership.window;
        let first = self.governing(prefix + 1).from;
        let last = prefix.saturating_add(window);
        self.spans.iter().filter(move |span| (first..=last).contains(&span.from))
    }

    /// Who governs the slots after this one, as far as the log up to there says: from which slot on, and
    /// which membership.
    pub(super) fn known_after(&self, slot: u64) -> Vec<(u64, u128)> {
        let first = self.governing(slot + 1).from;
        let known = self.spans.iter().filter(|of| of.from >= first && of.chosen_in <= slot);
        known.map(|of| (of.from, of.membership.digest)).collect()
    }

    /// M1: a membership is chosen in `slot`, and every value before it is known.
    pub(super) fn is_chosen(&mut self, slot: u64, digest: u128) {
        let newest = self.newest(slot);
        let Some(next) = self.described.get(&digest) else { return };
        if slot >= newest.from && next.follows(&newest.membership) {
            let (from, membership) = (slot + next.window, next.clone());
            self.spans.push(MembershipSpan { chosen_in: slot, from, membership });
        }
    }
}

impl Membership {
    fn follows(&self, before: &Self) -> bool {
        (self.epoch, self.window) == (before.epoch + 1, before.window)
    }
}

impl Disk {
    /// The prefix that a life which starts from here knows to be committed.
    fn on_record(&self) -> u64 {
        self.committed.max(self.trimmed)
    }
}

impl Monitor {
    /// M6: no slot that is governed by those before the membership of this place is to be decided, or
    /// to be found out, any more.
    fn is_settled(&self, span: &MembershipSpan) -> bool {
        let before = span.from - 1;
        let recorded = self.replicas.iter().filter(|(_, of)| of.disk.on_record() >= before);
        let recorded = recorded.fold(Set::default(), |set, (at, _)| set.with(at));
        before <= self.chosen_prefix() && span.membership.quorums.is_accept(recorded)
    }

    /// M6 rests on this: what a heartbeat tells as held is on record.
    pub(super) fn holds_prefix(&self, at: Acceptor, held: u64) -> StepResult {
        let recorded = self.replicas.get(at).map_or(0, |own| own.disk.on_record());
        require(held <= recorded, Rule::M6, Invariant::S11, || {
            format!("{at} says that its disk knows {held}, which knows {recorded}")
        })
    }

    /// M8: who campaigns votes in a slot that is open above its prefix, and knows who governs those.
    pub(super) fn may_campaign(&self, at: Acceptor, ballot: Ballot, committed: u64) -> StepResult {
        let Some(own) = self.replicas.get(at) else { return Ok(()) };
        let votes = self.memberships.open(committed).any(|open| open.membership.quorums.votes(at));
        require(votes, Rule::M8, Invariant::S18, || {
            format!("{at} campaigns with {ballot} and votes in no slot after {committed}")
        })?;
        let knows = self.memberships.newest(committed).membership.epoch >= own.disk.epoch;
        require(knows, Rule::M8, Invariant::S18, || {
            format!("{at} campaigns with {ballot}, and does not know who governs after {committed}")
        })
    }

    /// M4 and M9: when a leader may propose another membership of its own.
    pub(super) fn may_change(&self, ballot: Ballot, slot: u64, value: Value) -> StepResult {
        let Some((own, campaign)) =
            self.replicas.get(ballot.leader).zip(self.campaigns.get(&ballot))
        else {
            return Ok(());
        };
        let committed = own.memory.committed;
        let newest = self.memberships.newest(committed);
        let Some(next) = self.memberships.described.get(&value.digest) else {
            return require(false, Rule::Validity, Invariant::S2, || {
                format!("{ballot} proposes in slot {slot} a membership that nobody described")
            });
        };
        let (old, new) = (newest.membership.epoch, next.epoch);
        let follows = slot >= newest.from && next.follows(&newest.membership);
        require(follows, Rule::M4, Invariant::S18, || {
            let from = newest.from;
            format!("{ballot} proposes epoch {new} in slot {slot}; {old} governs from {from} on")
        })?;
        let is_change = |value: Value| value.kind == Kind::Membership;
        let mut open = campaign.proposals.range(committed + 1..);
        let other = open.find(|(at, proposal)| *at != slot && is_change(proposal.value));
        require(other.is_none(), Rule::M4, Invariant::S18, || {
            format!("{ballot} proposes epoch {new} in slot {slot} while {other:?} is in flight")
        })?;
        require(self.is_settled(newest), Rule::M4, Invariant::S10, || {
            format!("{ballot} proposes epoch {new}, and those before {old} are needed")
        })?;
        let known = own.disk.committed;
        for joiner in next.quorums.voters().without(newest.membership.quorums.voters()) {
            let disk = self.replicas.get(joiner).map_or(0, |of| of.disk.on_record());
            let observes = newest.membership.contains(joiner);
            let near = disk.saturating_add(next.window) >= known;
            require(observes && near, Rule::M9, Invariant::S10, || {
                format!("{ballot} makes {joiner} a voter, whose disk knows {disk} of {known}")
            })?;
        }
        Ok(())
    }

    /// A record of who governs says what the log says.
    pub(super) fn governs_durable(&mut self, at: Acceptor, from: u64, digest: u128) -> StepResult {
        if !self.replica(at).is_voter() {
            return Ok(());
        }
        let mut all = self.memberships.spans.iter();
        let holds = all.any(|of| of.from == from && of.membership.digest == digest);
        require(holds, Rule::M1, Invariant::S18, || {
            format!("{at} records that {digest:x} governs from slot {from} on")
        })?;
        self.replica(at).disk.governs.insert(digest);
        Ok(())
    }

    /// M7: a disk that holds the prefix `through`, or has held `before`, knows who governs after it.
    pub(super) fn knows_memberships(&self, at: Acceptor, before: u64, through: u64) -> StepResult {
        let Some(own) = self.replicas.get(at) else { return Ok(()) };
        let all = &self.memberships.spans;
        for (place, span) in all.iter().enumerate().skip(1) {
            let MembershipSpan { chosen_in, from, membership } = span;
            let is_new = (before + 1..=through).contains(chosen_in);
            // Those before the one that it was formatted with, or that a snapshot names, it need not know.
            let is_over = membership.epoch < own.disk.epoch
                || all.get(place + 1).is_some_and(|next| next.from <= own.disk.snapshot + 1);
            let held = own.disk.governs.contains(&membership.digest);
            require(!is_new || is_over || held, Rule::M7, Invariant::S18, || {
                let epoch = membership.epoch;
                format!("{at} knows {through}, and not on disk that {epoch} governs from {from} on")
            })?;
        }
        Ok(())
    }

    /// M6: only who is not needed any more is told so.
    pub(super) fn left_removed(
        &self,
        at: Acceptor,
        to: Option<Acceptor>,
        epoch: u64,
        from: u64,
    ) -> StepResult {
        let committed = self.replicas.get(at).map_or(0, |own| own.memory.committed);
        let all = &self.memberships.spans;
        let named = all.iter().position(|of| of.membership.epoch == epoch && of.from == from);
        let named = named.filter(|place| all[*place].chosen_in <= committed);
        require(named.is_some(), Rule::M1, Invariant::S18, || {
            format!("{at} says that epoch {epoch} governs from {from} on, and has {committed}")
        })?;
        let last = all.iter().rposition(|of| to.is_some_and(|to| of.membership.contains(to)));
        let over = last.zip(named).is_some_and(|(last, named)| {
            last < named && all.get(last + 1).is_some_and(|next| self.is_settled(next))
        });
        require(over, Rule::M6, Invariant::S10, || {
            format!("{at} tells {to:?} that it is removed by epoch {epoch}, which is needed")
        })
    }
}
