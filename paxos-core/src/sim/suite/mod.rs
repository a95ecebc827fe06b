//! Suites that adapters of the ports run, ours and strangers'.
//!
//! Owns: nothing; each module beneath is the suite of one port.

pub(super) mod batches;
pub mod storage;
