//! What a stopped replica's directory says, for people and for programs: in words, in tables, as JSON.
//!
//! Owns: the texts that `paxos-wal` and `paxosctl log inspect` print, and the search for every damaged place.
//! Changes nothing in a directory. Behind the feature `ctl`, as no replica needs it.
//! Source: docs/formats/log.md, section "Disk"; fsck and etcd-dump-logs, for what is asked at night.

pub mod directory;
mod inspection;
mod listing;
mod segments;
mod table;
mod verification;
mod walk;

pub use inspection::{inspection, inspection_json};
pub use listing::{Entry, Listing, list, list_on};
pub use table::Table;
pub use verification::{Verification, verify, verify_on};

pub use crate::damage::{Damage, Loss, WrongBit};
