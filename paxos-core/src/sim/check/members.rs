//! Tracks which membership is in effect for each slot.
//!
//! This is an independent implementation of protocol.md §4 (M1, M6, M7) that uses only the chosen
//! values.

use std::sync::Arc;

use super::{Check, Invariant, index_of};
use crate::ids::{Epoch, ReplicaId, Slot};
use crate::membership::Membership;
use crate::quorum::VoterSet;
use crate::snapshot::EffectiveMembership;
use crate::value::Value;

impl Check {
    /// Returns the window α, which never changes.
    pub fn window(&self) -> u64 {
        self.window
    }

    /// Returns the membership in effect for `slot`, given the values chosen so far.
    pub fn governing(&self, slot: Slot) -> &Arc<Membership> {
        &self.span_of(slot).1
    }

    /// Returns the membership in effect for `slot`, with the first slot it applies to.
    pub(super) fn span_of(&self, slot: Slot) -> &(Slot, Arc<Membership>) {
        self.governs.iter().rev().find(|(from, _)| *from <= slot).unwrap_or(&self.governs[0])
    }

    /// Returns the newest membership that takes effect at some slot.
    pub fn newest(&self) -> &Arc<Membership> {
        &self.governs[self.governs.len() - 1].1
    }

    /// Returns the memberships in effect above `slot`, as determined by the log up to `slot`.
    pub(super) fn governs_above(&self, slot: Slot) -> Vec<EffectiveMembership> {
        let here = self.governs.iter().rposition(|(from, _)| *from <= slot.next());
        let end = slot.plus(self.window());
        let above = self.governs[here.unwrap_or_default()..].iter();
        let above = above.filter(|(from, _)| *from <= end);
        let says = |(from, membership): &(Slot, Arc<Membership>)| EffectiveMembership {
            from: *from,
            membership: (**membership).clone(),
        };
        above.map(says).collect()
    }

    /// Returns the number of chosen membership changes that take effect, and the number that are
    /// void.
    pub fn memberships(&self) -> (u64, u64) {
        (self.governs.len() as u64 - 1, self.voids)
    }

    /// Returns whether the replicas with these indices form an accept quorum for `slot`.
    pub(super) fn is_accept_quorum(&self, slot: Slot, places: VoterSet) -> bool {
        let membership = self.governing(slot);
        let voters = membership.voters_where(|id| places.contains(index_of(id)));
        membership.quorums().is_accept_quorum(voters)
    }

    /// Applies rule M1 to the slot that just joined the chosen prefix.
    pub(super) fn extend_governs(&mut self) {
        let slot = self.chosen_prefix;
        let Some(Value::Membership(next)) = self.chosen(slot) else {
            return;
        };

        let next = next.clone();
        let (from, newest) = &self.governs[self.governs.len() - 1];
        let follows = next.epoch() == newest.epoch().next() && next.window() == newest.window();
        if !follows || slot < *from {
            self.voids += 1;
            return;
        }

        let from = slot.plus(self.window());
        let early = self.slots.range(from..).next().map(|(slot, _)| *slot);
        self.require(early.is_none(), Invariant::WindowBound, || {
            format!("{early:?} is used before its membership is known")
        });
        self.governs.push((from, next));
    }

    /// Checks a replica's record of the slot at which a membership takes effect.
    pub(super) fn check_governs(&mut self, by: ReplicaId, from: Slot, membership: &Membership) {
        let known = self.governs.iter().any(|(at, known)| *at == from && **known == *membership);
        self.require(known, Invariant::CommittedPrefix, || {
            format!("{by} records that {} takes effect at {from}", membership.epoch())
        });
    }

    /// Returns whether an accept quorum of the membership at `index` has ever durably recorded all
    /// earlier slots. Disks wiped since then still count, because every prepare quorum includes one
    /// of the others.
    fn is_held(&self, index: usize) -> bool {
        let (from, membership) = &self.governs[index];
        let had = |id| self.replicas[index_of(id)].told() >= from.previous();
        membership.quorums().is_accept_quorum(membership.voters_where(had))
    }

    /// Checks that a replica may stop because the membership of `epoch` removed it (rule M6).
    pub fn removed(&mut self, id: ReplicaId, epoch: Epoch) {
        let index = self.governs.iter().position(|(_, membership)| membership.epoch() == epoch);
        let fits =
            index.is_some_and(|index| !self.governs[index].1.contains(id) && self.is_held(index));
        self.require(fits, Invariant::NoHalt, || {
            format!("{id} stops as removed by {epoch}, but is still needed")
        });
    }

    /// Returns the memberships whose quorums are needed for progress: each one whose slots the next
    /// membership's voters do not hold yet, and each proposed one that may still be chosen.
    pub fn needed(&self) -> Vec<Arc<Membership>> {
        let last = self.governs.len() - 1;
        let held = (0..=last).rev().find(|index| self.is_held(*index));
        let known = self.governs[held.unwrap_or_default()..].iter();
        let mut needed: Vec<_> = known.map(|(_, membership)| membership.clone()).collect();
        let newest = self.newest().epoch();
        for (_, history) in self.slots.range(self.chosen_prefix.next()..) {
            for (_, value) in &history.proposed {
                if let Value::Membership(membership) = value
                    && membership.epoch() > newest
                    && !needed.contains(membership)
                {
                    needed.push(membership.clone());
                }
            }
        }
        needed
    }
}
