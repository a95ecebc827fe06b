//! The protocols that keep the replicas' states equal: audits, skips of commands that panic, and
//! the steps of migrations. docs/equal-states.md explains them.

pub(crate) mod agreed;
pub(crate) mod agreement;
#[cfg_attr(not(feature = "service"), allow(dead_code, unused_imports, reason = "only for apps"))]
pub(crate) mod audit;
#[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only for apps"))]
pub(crate) mod audit_dir;
pub(crate) mod copies;
pub(crate) mod ids;
pub(crate) mod migration_step;
#[cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only for tables"))]
pub(crate) mod skips;
