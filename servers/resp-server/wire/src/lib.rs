//! The Redis protocol and its limits. The tests of `kv` cover this package.

pub mod limits;
pub mod resp;
