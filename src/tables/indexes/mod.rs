//! Builds and updates indexes, and enforces the unique ones.

pub(crate) mod build;
pub(crate) mod duplicates;
pub(crate) mod outlook;
pub(crate) mod unique;
pub(crate) mod update;
