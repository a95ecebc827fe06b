//! The directories of replicas that have explicit ids and keys.

pub(crate) mod config;
pub(crate) mod join;
pub(crate) mod setup;
