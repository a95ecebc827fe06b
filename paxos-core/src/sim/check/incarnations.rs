//! What the observer makes of lives: is one remembered before it is answered, and silent once it is refused?
//!
//! Source: protocol.md D5 and §11.

use super::{Check, Invariant};
use crate::ids::{Incarnation, ReplicaId};
use crate::message::{Origin, Refused};

impl Check {
    /// An answer to this life of a peer left a replica. Rule D5.
    pub fn answers(&mut self, by: ReplicaId, peer: ReplicaId, incarnation: Incarnation) {
        let known = self.replica(by).held.incarnation_of(peer);
        let holds = known.is_some_and(|known| known == incarnation || known.succeeds(incarnation));
        self.require(holds, Invariant::DurableBeforeSent, || {
            format!("{by} answers life {incarnation} of {peer}; its disk remembers {known:?}")
        });
    }

    /// A refusal binds its receiver for certain if it comes from the remembered life of a fellow founder.
    pub(super) fn heard_refusal(&mut self, by: ReplicaId, from: Origin, refused: Refused) {
        let is_heard = self.governs.len() == 1
            && self.remembers(by, from.replica)
            && self.replica(from.replica).incarnation == Some(from.incarnation);
        let replica = self.replica(by);
        replica.is_refused |= is_heard && replica.incarnation == Some(refused.refused);
    }

    /// Something left a replica.
    pub(super) fn check_not_refused(&mut self, by: ReplicaId) {
        let is_refused = self.replica(by).is_refused;
        self.require(!is_refused, Invariant::RefusedStops, || format!("{by} goes on speaking"));
    }
}
