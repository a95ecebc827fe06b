//! Fixtures of the tests.

pub(super) mod groups;
pub(super) mod nodes;
