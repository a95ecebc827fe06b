//! Forwarders for renamed methods.

use super::Replica;
use crate::ids::{ReplicaId, Slot};
use crate::membership::FormerMember;
use crate::message::Message;
use crate::output::StatusSummary;
use crate::snapshot::EffectiveMembership;

impl Replica {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `summary`")]
    pub fn glance(&self) -> StatusSummary {
        self.summary()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `transfer_candidates`")]
    pub fn heirs(&self) -> Vec<ReplicaId> {
        self.transfer_candidates()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `durable_committed`")]
    pub fn held(&self) -> Slot {
        self.durable_committed()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `persist_committed`")]
    pub fn record(&mut self) -> Slot {
        self.persist_committed()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `removal_notice`")]
    pub fn farewell(&self) -> Option<(&[FormerMember], Message)> {
        self.removal_notice()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `memberships_above`")]
    pub fn governs_above(&self, slot: Slot) -> Option<Vec<EffectiveMembership>> {
        self.memberships_above(slot)
    }
}
