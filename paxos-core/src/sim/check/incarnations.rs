//! Checks that a peer's incarnation is durable before it is answered, and that a refused
//! incarnation sends nothing more (protocol.md D5 and §11).

use super::{Check, Invariant};
use crate::ids::{Incarnation, ReplicaId};
use crate::message::{Origin, Refused};

impl Check {
    /// Checks that a replica has durably recorded the peer incarnation that it answers (rule D5).
    pub fn answers(&mut self, by: ReplicaId, peer: ReplicaId, incarnation: Incarnation) {
        let known = self.replica(by).held.incarnation_of(peer);
        let holds = known.is_some_and(|known| known == incarnation || known.succeeds(incarnation));
        self.require(holds, Invariant::DurableBeforeSent, || {
            format!("{by} answers incarnation {incarnation} of {peer}; its disk has {known:?}")
        });
    }

    /// Records a refusal. The receiver is certain to obey it only if it comes from the recorded
    /// incarnation of another initial member.
    pub(super) fn heard_refusal(&mut self, by: ReplicaId, from: Origin, refused: Refused) {
        let is_heard = self.governs.len() == 1
            && self.remembers(by, from.replica)
            && self.replica(from.replica).incarnation == Some(from.incarnation);
        let replica = self.replica(by);
        replica.is_refused |= is_heard && replica.incarnation == Some(refused.refused);
    }

    /// Checks that the sender of a message has not been refused.
    pub(super) fn check_not_refused(&mut self, by: ReplicaId) {
        let is_refused = self.replica(by).is_refused;
        self.require(!is_refused, Invariant::RefusedStops, || {
            format!("{by} sends after being refused")
        });
    }
}
