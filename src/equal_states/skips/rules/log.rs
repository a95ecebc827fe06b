//! The build lists and skips that a replica has read, for the slots that it has yet to apply.
//!
//! # Invariants
//!
//! - Whether a skip is valid depends only on the log between its command and itself.

use std::collections::BTreeMap;

use paxos_core::ids::Slot;

use super::{Entry, Instance};

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(super) struct Log {
    /// The last slot that was read.
    pub(super) read: Slot,
    lists: BTreeMap<Slot, Vec<Instance>>,
    /// The positions of each round.
    skips: BTreeMap<Slot, Vec<Vec<u32>>>,
}

impl Log {
    /// Moves past slots that this replica will never read, and which may have had a build list.
    pub(super) fn jump_to(&mut self, slot: Slot) {
        if slot > self.read {
            *self = Self { read: slot, ..Self::default() };
        }
    }

    /// Returns the skipped slot, if the entry is a new and valid skip.
    pub(super) fn push(&mut self, at: Slot, entry: Option<Entry>) -> Option<Slot> {
        if at <= self.read {
            return None;
        }
        self.jump_to(Slot::new(at.number() - 1));
        self.read = at;

        match entry {
            Some(Entry::Builds(listed)) => drop(self.lists.insert(at, listed)),
            Some(Entry::Skip { slot, round, read, positions })
                if round == self.round(slot) && self.newest().0 <= read =>
            {
                self.skips.entry(slot).or_default().push(positions);
                return Some(slot);
            }
            Some(Entry::Skip { .. }) | None => {}
        }
        None
    }

    pub(super) fn forget_through(&mut self, applied: Slot) {
        self.skips.retain(|slot, _| *slot > applied);
        while self.lists.keys().nth(1).is_some_and(|next| *next <= applied) {
            self.lists.pop_first();
        }
    }

    /// Returns the number of valid skips for a slot.
    pub(super) fn round(&self, slot: Slot) -> u32 {
        self.skips.get(&slot).map_or(0, |rounds| rounds.len() as u32)
    }

    pub(super) fn skipped(&self, slot: Slot) -> Vec<u32> {
        self.skips.get(&slot).map_or_default(|rounds| rounds.concat())
    }

    /// Returns the last build list and its slot, or an empty one.
    pub(super) fn newest(&self) -> (Slot, &[Instance]) {
        self.lists.last_key_value().map_or((Slot::ZERO, &[]), |(slot, listed)| (*slot, listed))
    }

    /// Returns the last build list before a slot, if this replica has read it.
    pub(super) fn list_before(&self, slot: Slot) -> Option<&[Instance]> {
        self.lists.range(..slot).next_back().map(|(_, listed)| &listed[..])
    }

    /// Returns the instances of the lists after a slot, each with the slot of its list.
    pub(super) fn listed_after(&self, slot: Slot) -> impl Iterator<Item = (Slot, Instance)> {
        self.lists.range(slot..).flat_map(|(at, listed)| listed.iter().map(|one| (*at, *one)))
    }

    /// Returns the instances that are known to be allowed to apply a slot.
    pub(super) fn listed_for(&self, slot: Slot) -> impl Iterator<Item = Instance> {
        let before = self.list_before(slot).unwrap_or_default().iter().copied();
        before.chain(self.listed_after(slot).map(|(_, one)| one))
    }
}
