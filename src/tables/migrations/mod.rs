//! Runs migrations in steps, and records which of them the data has had.

pub(crate) mod founding;
pub(crate) mod history;
pub(crate) mod pacing;
pub(crate) mod results;
pub(crate) mod steps;
