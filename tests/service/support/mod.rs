//! Fixtures that the tests share.
//!
//! Each type of state machine adds seconds to the build, so prefer `Counter` or `Chores` to a new one.

pub(crate) mod chores;
pub(crate) mod counters;
pub(crate) mod hosts;
pub(crate) mod operator;
