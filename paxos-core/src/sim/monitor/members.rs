//! Derives the membership of each slot from the chosen prefix, and checks membership changes, their
//! records and removals (M1, M4, M6–M9).
//!
//! # Invariants
//!
//! - Successive memberships take effect at least one window apart and have consecutive epochs.

use std::collections::BTreeMap;

use super::event::{Acceptor, Ballot, Kind, Value};
use super::quorums::{Quorums, Set};
use super::verdict::{Invariant, Rule, StepResult, require};
use super::{Disk, Monitor};

/// A membership, as stored in a log value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The digest of its value, which identifies it.
    pub digest: u128,
    /// Its epoch.
    pub epoch: u64,
    /// The voters and their quorums.
    pub quorums: Quorums,
    /// The non-voting members, as a bit mask by acceptor number.
    pub observers: u64,
    /// The window α.
    pub window: u64,
}

impl Membership {
    fn contains(&self, acceptor: Acceptor) -> bool {
        self.quorums.votes(acceptor) || Set::of(self.observers).contains(acceptor)
    }
}

/// A membership and the slot from which it is in effect, until the next one.
#[derive(Clone, Debug)]
pub(super) struct MembershipSpan {
    /// The slot in which it was chosen, or 0 for the initial membership.
    pub(super) chosen_in: u64,
    /// The first slot for which it is in effect.
    pub(super) from: u64,
    pub(super) membership: Membership,
}

/// Every membership that takes effect, in order.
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

    /// Returns the membership in effect for `slot`, which must be at most one window above the
    /// chosen prefix.
    pub(super) fn governing(&self, slot: u64) -> &MembershipSpan {
        self.known_at(slot, |span| span.from)
    }

    /// Returns the newest membership chosen in the log up to `prefix`.
    fn newest(&self, prefix: u64) -> &MembershipSpan {
        self.known_at(prefix, |span| span.chosen_in)
    }

    fn known_at(&self, slot: u64, begins: impl Fn(&MembershipSpan) -> u64) -> &MembershipSpan {
        let later = self.spans[1..].iter().rev().find(|span| begins(span) <= slot);
        later.unwrap_or(&self.spans[0])
    }

    /// Returns the memberships in effect for any slot in the window above `prefix`.
    pub(super) fn open(&self, prefix: u64) -> impl Iterator<Item = &MembershipSpan> {
        let window = self.spans[0].membership.window;
        let first = self.governing(prefix + 1).from;
        let last = prefix.saturating_add(window);
        self.spans.iter().filter(move |span| (first..=last).contains(&span.from))
    }

    /// Returns the first slot and digest of each membership in effect after `slot`, as determined
    /// by the log up to `slot`.
    pub(super) fn known_after(&self, slot: u64) -> Vec<(u64, u128)> {
        let first = self.governing(slot + 1).from;
        let known = self.spans.iter().filter(|of| of.from >= first && of.chosen_in <= slot);
        known.map(|of| (of.from, of.membership.digest)).collect()
    }

    /// Records a membership chosen in `slot`, once all earlier slots are chosen (M1).
    pub(super) fn is_chosen(&mut self, slot: u64, digest: u128) {
        let newest = self.newest(slot);
        let Some(next) = self.described.get(&digest) else { return };
        if slot >= newest.from && next.follows(&newest.membership) {
            let from = slot + next.window;
            let membership = next.clone();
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
    /// Returns the prefix that a new incarnation would know to be committed.
    fn on_record(&self) -> u64 {
        self.committed.max(self.trimmed)
    }
}

impl Monitor {
    /// Returns whether all slots before `span` are chosen and recorded by an accept quorum of its
    /// voters, so that earlier memberships are no longer needed (M6).
    fn is_settled(&self, span: &MembershipSpan) -> bool {
        let before = span.from - 1;
        let recorded = self.replicas.iter().filter(|(_, of)| of.disk.on_record() >= before);
        let recorded = recorded.fold(Set::default(), |set, (at, _)| set.with(at));
        before <= self.chosen_prefix() && span.membership.quorums.is_accept(recorded)
    }

    /// Checks that the prefix which a heartbeat reports as held is durable. M6 depends on this.
    pub(super) fn holds_prefix(&self, at: Acceptor, held: u64) -> StepResult {
        let recorded = self.replicas.get(at).map_or(0, |own| own.disk.on_record());
        require(held <= recorded, Rule::M6, Invariant::S11, || {
            format!("{at} reports a durable prefix of {held}, but recorded {recorded}")
        })
    }

    /// Checks that a candidate is a voter for some open slot and knows the memberships of the open
    /// slots (M8).
    pub(super) fn may_campaign(&self, at: Acceptor, ballot: Ballot, committed: u64) -> StepResult {
        let Some(own) = self.replicas.get(at) else { return Ok(()) };
        let votes = self.memberships.open(committed).any(|open| open.membership.quorums.votes(at));
        require(votes, Rule::M8, Invariant::S18, || {
            format!("{at} campaigns with {ballot} and votes in no slot after {committed}")
        })?;

        let knows = self.memberships.newest(committed).membership.epoch >= own.disk.epoch;
        require(knows, Rule::M8, Invariant::S18, || {
            format!("{at} campaigns with {ballot} without knowing the membership after {committed}")
        })
    }

    /// Checks that a leader may propose a new membership now (M4 and M9).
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
                format!("{ballot} proposes in slot {slot} an undescribed membership")
            });
        };

        let old = newest.membership.epoch;
        let new = next.epoch;
        let follows = slot >= newest.from && next.follows(&newest.membership);
        require(follows, Rule::M4, Invariant::S18, || {
            let from = newest.from;
            format!("{ballot} proposes epoch {new} in slot {slot}; {old} takes effect at {from}")
        })?;

        let is_change = |value: Value| value.kind == Kind::Membership;
        let mut open = campaign.proposals.range(committed + 1..);
        let other = open.find(|(at, proposal)| *at != slot && is_change(proposal.value));
        require(other.is_none(), Rule::M4, Invariant::S18, || {
            format!("{ballot} proposes epoch {new} in slot {slot} while {other:?} is in flight")
        })?;
        require(self.is_settled(newest), Rule::M4, Invariant::S10, || {
            format!("{ballot} proposes epoch {new} while epochs before {old} are needed")
        })?;

        let known = own.disk.committed;
        for joiner in next.quorums.voters().without(newest.membership.quorums.voters()) {
            let disk = self.replicas.get(joiner).map_or(0, |of| of.disk.on_record());
            let observes = newest.membership.contains(joiner);
            let near = disk.saturating_add(next.window) >= known;
            require(observes && near, Rule::M9, Invariant::S10, || {
                format!("{ballot} makes {joiner} a voter, whose disk has {disk} of {known}")
            })?;
        }
        Ok(())
    }

    /// Checks a durable record of the slot at which a membership takes effect against the log.
    pub(super) fn governs_durable(&mut self, at: Acceptor, from: u64, digest: u128) -> StepResult {
        if !self.replica(at).is_voter() {
            return Ok(());
        }

        let mut all = self.memberships.spans.iter();
        let holds = all.any(|of| of.from == from && of.membership.digest == digest);
        require(holds, Rule::M1, Invariant::S18, || {
            format!("{at} records that {digest:x} takes effect at slot {from}")
        })?;
        self.replica(at).disk.governs.insert(digest);
        Ok(())
    }

    /// Checks that a disk whose prefix grows from `before` to `through` has recorded the
    /// memberships chosen in between (M7).
    pub(super) fn knows_memberships(&self, at: Acceptor, before: u64, through: u64) -> StepResult {
        let Some(own) = self.replicas.get(at) else { return Ok(()) };
        let all = &self.memberships.spans;
        for (place, span) in all.iter().enumerate().skip(1) {
            let MembershipSpan { chosen_in, from, membership } = span;
            let is_new = (before + 1..=through).contains(chosen_in);
            // It need not record memberships older than the one it was formatted with, or than
            // those in its snapshot.
            let is_over = membership.epoch < own.disk.epoch
                || all.get(place + 1).is_some_and(|next| next.from <= own.disk.snapshot + 1);
            let held = own.disk.governs.contains(&membership.digest);
            require(!is_new || is_over || held, Rule::M7, Invariant::S18, || {
                let epoch = membership.epoch;
                format!(
                    "{at} has prefix {through} but no record that {epoch} takes effect at {from}"
                )
            })?;
        }
        Ok(())
    }

    /// Checks that a removal notice goes only to a replica that is no longer needed (M6).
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
            format!(
                "{at} claims that epoch {epoch} takes effect at {from}; its prefix is {committed}"
            )
        })?;

        let last = all.iter().rposition(|of| to.is_some_and(|to| of.membership.contains(to)));
        let over = last.zip(named).is_some_and(|(last, named)| {
            last < named && all.get(last + 1).is_some_and(|next| self.is_settled(next))
        });
        require(over, Rule::M6, Invariant::S10, || {
            format!("{at} tells {to:?} that epoch {epoch} removed it, but it is still needed")
        })
    }
}
