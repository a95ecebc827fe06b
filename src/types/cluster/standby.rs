//! The marker of a *standby*: an observer that the leader may promote (docs/protocol.md §20).
//!
//! It is among the member's keys, so that it survives leader changes and earlier releases.

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{KeyPin, Member};

/// Returns the marker of a standby. It is mostly zeros, so no key has it as its hash.
pub(crate) fn marker(id: ReplicaId) -> KeyPin {
    let mut pin = KeyPin::default();
    pin[..2].copy_from_slice(&id.number().to_le_bytes());
    pin
}

pub(crate) fn is_standby(member: &Member) -> bool {
    member.keys.contains(&marker(member.id))
}
