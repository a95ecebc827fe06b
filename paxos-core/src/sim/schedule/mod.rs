//! Random runs: drawing a cluster and a fault plan from a seed, and executing the plan.

pub(super) mod directed;
pub(super) mod downtime;
pub(super) mod groups;
pub(super) mod liveness;
pub(super) mod plan;
pub(super) mod portfolio;
pub(super) mod preset;
pub(super) mod run;
pub(super) mod settings;
pub(super) mod storm;
