//! Text and JSON reports on a stopped replica's directory.
//!
//! These are the outputs of `paxos-wal` and `paxosctl log inspect`. Nothing here changes the
//! directory. Requires the `ctl` feature.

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
