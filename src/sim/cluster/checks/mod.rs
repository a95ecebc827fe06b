//! The invariants. Unlike the operator, these checks may look into every process and disk.

pub(super) mod copies;
pub(super) mod history;
pub(super) mod lineage;
pub(super) mod quorums;
pub(crate) mod recorder;
pub(super) mod speed;
pub(super) mod timers;
