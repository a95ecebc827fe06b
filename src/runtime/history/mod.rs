//! Detects replicas that committed different values in the same slot.
//!
//! Paxos rules this out unless a disk forgets writes that it acknowledged, as when a virtual machine
//! is restored from a snapshot. Each node keeps a running digest of its committed values and compares
//! it with its peers before it serves clients. See "Equal histories" in docs/protocol.md.

mod chain;
mod check;
mod checkpoint;
mod frame;

pub(crate) use self::check::HistoryCheck;
pub use self::check::HistoryConflict;
pub(crate) use self::checkpoint::{Checkpoints, InterimSlots, PastSlots};
pub(crate) use self::frame::HistoryFrame;
