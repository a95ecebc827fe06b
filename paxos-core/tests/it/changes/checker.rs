//! An independent checker that derives the chosen values and each slot's membership from durable
//! writes only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::durable::Write;
use paxos_core::ids::{Epoch, ReplicaId, Slot};
use paxos_core::membership::Membership;
use paxos_core::message::{Accept, Body};
use paxos_core::value::Value;

type Votes = BTreeMap<Ballot, (Value, BTreeSet<ReplicaId>)>;

/// The durable votes and promises of all replicas, and the log that they imply.
pub(super) struct Checker {
    /// Each membership with the first slot for which it is in effect.
    governs: Vec<(Slot, Arc<Membership>)>,
    votes: BTreeMap<Slot, Votes>,
    promised: BTreeMap<ReplicaId, Ballot>,
    pub(super) chosen: BTreeMap<Slot, Value>,
    pub(super) prefix: Slot,
    /// The longest committed prefix that any replica has reported.
    pub(super) known: Slot,
    /// Slots chosen since this list was last taken, each with the ballot that first chose it.
    pub(super) fresh: Vec<(Slot, Ballot)>,
}

impl Checker {
    pub(super) fn new(first: Membership) -> Self {
        Self {
            governs: vec![(slot(1), Arc::new(first))],
            votes: BTreeMap::new(),
            promised: BTreeMap::new(),
            chosen: BTreeMap::new(),
            prefix: Slot::ZERO,
            known: Slot::ZERO,
            fresh: Vec::new(),
        }
    }

    pub(super) fn newest(&self) -> &Membership {
        &self.governs.last().unwrap().1
    }

    /// Returns every replica that has ever been a member.
    pub(super) fn ever(&self) -> BTreeSet<ReplicaId> {
        self.governs.iter().flat_map(|(_, m)| m.members()).map(|member| member.id).collect()
    }

    fn governing(&self, at: Slot) -> Arc<Membership> {
        self.governs.iter().rev().find(|(from, _)| *from <= at).unwrap().1.clone()
    }

    /// Records that `write` is durable on replica `by`.
    pub(super) fn durable(&mut self, by: ReplicaId, write: &Write) {
        match write {
            Write::Promised(ballot) => self.promise(by, *ballot),
            Write::Accepted { slot, ballot, value } => {
                self.promise(by, *ballot);
                let votes = self.votes.entry(*slot).or_default();
                let vote = votes.entry(*ballot).or_insert((value.clone(), BTreeSet::new()));
                assert_eq!(vote.0, *value, "two values at {ballot} in {slot}");
                vote.1.insert(by);
                self.count(*slot);
            }
            Write::Chosen { slot, value } => {
                assert_eq!(
                    self.chosen.get(slot),
                    Some(value),
                    "{by} wrongly treats {slot} as chosen"
                );
            }
            Write::Committed(through) => assert!(*through <= self.prefix, "{by} records {through}"),
            Write::Governs { from, membership } => {
                let held = self.governs.iter().any(|known| known == &(*from, membership.clone()));
                assert!(
                    held,
                    "{by} wrongly records {} as in effect from {from}",
                    membership.epoch()
                );
            }
            Write::Trimmed(_) | Write::Refused { .. } | Write::Peer { .. } => {}
        }
    }

    fn promise(&mut self, by: ReplicaId, ballot: Ballot) {
        let promised = self.promised.entry(by).or_insert(ballot);
        *promised = (*promised).max(ballot);
    }

    /// Checks whether an accept quorum of the slot's membership has chosen a value.
    fn count(&mut self, at: Slot) {
        let membership = self.governing(at);
        let window = u64::from(membership.window());
        assert!(at.distance_from(self.prefix) <= 2 * window, "vote in {at} is beyond the window");
        for (ballot, (value, voters)) in &self.votes[&at] {
            let set = membership.voters_where(|id| voters.contains(&id));
            if membership.quorums().is_accept_quorum(set) {
                let fresh = &mut self.fresh;
                let chosen = self.chosen.entry(at).or_insert_with(|| {
                    fresh.push((at, *ballot));
                    value.clone()
                });
                assert_eq!(chosen, value, "two values chosen in {at}, at {ballot}");
            }
        }
        self.extend();
    }

    fn extend(&mut self) {
        while let Some(value) = self.chosen.get(&self.prefix.next()) {
            self.prefix = self.prefix.next();
            let Value::Membership(next) = value else { continue };
            let (from, newest) = self.governs.last().unwrap();
            let follows = next.epoch().number() == newest.epoch().number() + 1;
            if follows && self.prefix >= *from && next.window() == newest.window() {
                let from = self.prefix.plus(u64::from(next.window()));
                self.governs.push((from, next.clone()));
                assert!(
                    self.votes.range(from..).next().is_none(),
                    "a slot of the new membership has votes"
                );
            }
        }
    }

    /// Checks that every value in an outgoing Accept is safe, given the disks of its slot's voters.
    pub(super) fn sent(&self, by: ReplicaId, committed: Slot, body: &Body) {
        let Body::Accept(Accept { ballot, first, values, .. }) = body else { return };
        for (offset, value) in values.iter().enumerate() {
            let at = first.plus(offset as u64);
            let membership = self.governing(at);
            let limit = u64::from(membership.window());
            assert!(at.distance_from(committed) <= limit, "{by} proposes {at} too early");
            self.require_safe(at, *ballot, value, &membership);
        }
    }

    /// Asserts that some prepare quorum has promised at least `ballot`, and that its highest vote
    /// below `ballot`, if any, is for `value`.
    fn require_safe(&self, at: Slot, ballot: Ballot, value: &Value, membership: &Membership) {
        if self.chosen.get(&at) == Some(value) {
            return;
        }
        let votes = || self.votes.get(&at).into_iter().flatten().filter(|(b, _)| **b < ballot);
        let permits = |limit: Option<Ballot>| {
            let set = membership.voters_where(|id| {
                let highest = votes().filter(|(_, v)| v.1.contains(&id)).map(|(b, _)| *b).max();
                self.promised.get(&id) >= Some(&ballot) && highest <= limit
            });
            membership.quorums().is_prepare_quorum(set)
        };
        let safe = permits(None) || votes().any(|(b, v)| v.0 == *value && permits(Some(*b)));
        assert!(safe, "{ballot} proposes in {at} a value that no prepare quorum permits");
    }

    /// Asserts that replica `id`, which halted as removed in `epoch`, is no longer needed.
    pub(super) fn may_stop(&self, id: ReplicaId, epoch: Epoch) {
        let membership = self.governs.iter().find(|(_, m)| m.epoch() == epoch);
        let (from, membership) = membership.expect("the epoch was never in effect");
        assert!(!membership.contains(id), "{id} is a member of {epoch}");
        assert!(self.prefix >= from.previous(), "slots before {epoch} are not all chosen");
    }
}

pub(super) fn slot(number: u64) -> Slot {
    Slot::new(number)
}
