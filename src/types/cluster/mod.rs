//! Identifiers, positions in the log, and the members of a cluster.
//!
//! A cluster runs one or more groups. Each group has a [`Membership`], which a [`Change`] replaces,
//! and a log whose positions are [`Slot`]s. The protocol core defines these types.

pub(crate) mod replica_ids;
#[cfg(all(test, feature = "service"))]
mod serde_tests;
#[cfg(feature = "ctl")]
pub(crate) mod standby;

pub use paxos_core::ballot::Ballot;
pub use paxos_core::ids::{
    ClusterId, Epoch, GroupId, Incarnation, LogClock, Priority, ReplicaId, Slot,
};
pub use paxos_core::membership::{Change, KeyPin, Member, Membership};
pub use paxos_core::quorum::QuorumRule;
pub use paxos_core::text::{ParseError, format_pin, parse_pin};
pub use paxos_core::value::Level;
