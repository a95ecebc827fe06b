//! The model's memberships, and an independent implementation of rule M1 (protocol.md §4).
//!
//! The code under test is never asked which membership is in effect or what a quorum is.

use paxos_core::ids::{Epoch, ReplicaId, Slot};
use paxos_core::membership::{Change, Member, Membership};
use paxos_core::quorum::QuorumRule;

use crate::scope::REPLICAS;

/// A compact description of a membership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Votes {
    pub(crate) voters: &'static [u16],
    pub(crate) observers: &'static [u16],
    /// The sizes of the prepare and accept quorums.
    pub(crate) prepare: u16,
    pub(crate) accept: u16,
}

/// A request to change the membership of `epoch` to `into`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeRequest {
    pub(crate) epoch: u32,
    pub(crate) into: Votes,
}

fn members(ids: &[u16]) -> Vec<Member> {
    ids.iter().map(|id| Member::new(ReplicaId::new(*id))).collect()
}

impl Votes {
    fn rule(self) -> QuorumRule {
        QuorumRule::Counts { prepare: self.prepare, accept: self.accept }
    }

    /// Builds the initial membership.
    pub(crate) fn first(self, window: u32) -> Membership {
        let (voters, observers) = (members(self.voters), members(self.observers));
        let first = Membership::new(Epoch::FIRST, voters, observers, self.rule(), window);
        first.expect("the scope's initial membership is valid")
    }

    /// Builds the change from any membership to this one.
    pub(crate) fn change(self) -> Change {
        let (voters, observers) = (members(self.voters), members(self.observers));
        Change::Set { voters, observers, rule: self.rule() }
    }
}

/// Returns every membership reachable from `first` through the requested changes.
pub(crate) fn reachable(first: &Membership, change_requests: &[ChangeRequest]) -> Vec<Membership> {
    let mut known = vec![first.clone()];
    let mut next = 0;
    while let Some(from) = known.get(next).cloned() {
        let change_requests = change_requests
            .iter()
            .filter(|requested_change| requested_change.epoch == from.epoch().number());
        let made =
            change_requests.map(|requested_change| from.changed(requested_change.into.change()));
        known.extend(made.map(|made| made.expect("the scope's membership changes are valid")));
        next += 1;
    }
    known
}

/// Returns whether the voters whose index satisfies `holds` form an accept quorum.
pub(crate) fn accepts(membership: &Membership, holds: impl Fn(usize) -> bool) -> bool {
    let QuorumRule::Counts { accept, .. } = membership.quorums().rule() else {
        unreachable!("the model uses only counted quorums");
    };
    let places = membership.voters().iter().map(|voter| usize::from(voter.id.number()) - 1);
    let holding = places.filter(|place| *place < REPLICAS && holds(*place)).count();
    holding >= usize::from(*accept)
}

/// The first slot of each membership, and the last slot whose membership is known.
#[derive(Debug)]
pub(crate) struct Spans {
    spans: Vec<(Slot, Membership)>,
    through: Slot,
}

impl Spans {
    pub(crate) fn new(first: &Membership) -> Self {
        let through = Slot::ZERO.plus(u64::from(first.window()));
        Self { spans: vec![(Slot::FIRST, first.clone())], through }
    }

    /// Returns the next slot whose chosen value extends the known range.
    pub(crate) fn next(&self) -> Slot {
        let (_, newest) = self.newest();
        Slot::new(self.through.number() - u64::from(newest.window())).next()
    }

    /// Records the value chosen in [`Spans::next`]. `None` is any value other than a membership.
    pub(crate) fn take(&mut self, chosen: Option<&Membership>) {
        let (slot, end) = (self.next(), self.through.next());
        self.through = end;
        let (from, newest) = self.newest();
        let follows = |next: &&Membership| next.epoch() == newest.epoch().next() && slot >= *from;
        if let Some(next) = chosen.filter(follows).cloned() {
            self.spans.push((end, next));
        }
    }

    /// Returns the membership in effect for `slot`, or `None` if it is not determined yet.
    pub(crate) fn governing(&self, slot: Slot) -> Option<&Membership> {
        if slot > self.through {
            return None;
        }
        let span = self.spans.iter().rev().find(|(from, _)| *from <= slot);
        span.map(|(_, membership)| membership)
    }

    /// Returns the first slot and the membership of `epoch`.
    pub(crate) fn of_epoch(&self, epoch: Epoch) -> Option<&(Slot, Membership)> {
        self.spans.iter().find(|(_, membership)| membership.epoch() == epoch)
    }

    fn newest(&self) -> &(Slot, Membership) {
        self.spans.last().expect("the initial membership is always present")
    }
}
