//! The data that nodes tell each other and keep about each other (docs/protocol.md §20).
//!
//! It does no I/O, and holds no state of a node.

pub(super) mod addresses;
pub(super) mod description;
pub(super) mod gossip_table;
pub(super) mod message;
pub(super) mod orders;
pub(super) mod own_report;
pub(super) mod presence;
pub(super) mod profile;
pub(super) mod transports;
mod version_vector;
pub(super) mod waiting;
