//! Fixtures that the tests share.

pub(crate) mod harness;
pub(crate) mod samples;
