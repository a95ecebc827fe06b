//! The simulated environment: network, disks and randomness.

pub(super) mod disk;
pub(super) mod kind;
pub(super) mod network;
pub(super) mod rng;
pub(super) mod snapshot_store;
