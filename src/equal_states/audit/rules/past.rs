//! The confirmed states that a state descends from. Rule H19.

use std::collections::BTreeMap;

use paxos_core::ids::{ReplicaId, Slot};
use serde::{Deserialize, Serialize};

/// The most members in a past, so that a report fits in a frame. Those with the lowest ids stay.
const MEMBERS_MAX: usize = 256;

/// A version vector. For each member, it has the slot of the last check at which a majority confirmed
/// that member's state, and that this state descends from.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Past(BTreeMap<u16, u64>);

impl Past {
    /// Notes that the check in `slot` has confirmed a member.
    pub(crate) fn add(&mut self, id: ReplicaId, slot: Slot) {
        let known = self.0.entry(id.number()).or_default();
        *known = slot.number().max(*known);
        if self.0.len() > MEMBERS_MAX {
            self.0.pop_last();
        }
    }

    /// Returns the past of a state that descends from all of these.
    pub(crate) fn union<'a>(pasts: impl Iterator<Item = &'a Self>) -> Self {
        let mut union = Self::default();
        for (id, slot) in pasts.flat_map(|past| &past.0) {
            union.add(ReplicaId::new(*id), Slot::new(*slot));
        }
        union
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|id, _| is_member(ReplicaId::new(*id)));
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(id, slot)| self.0.get(id) >= Some(slot))
    }

    /// Returns the slot of the last confirmation, or zero.
    pub(crate) fn latest(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }
}
