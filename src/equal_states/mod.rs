//! The protocols that keep the replicas' states equal: audits, skips of commands that panic, the
//! steps of migrations, and the rule on showing state. docs/equal-states.md explains them.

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
pub(crate) mod visibility;
