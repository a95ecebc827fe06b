//! The private parts that every other layer may use: threads, timers, delays, problems and the rules of audits.

#[cfg_attr(not(feature = "service"), allow(dead_code, unused_imports, reason = "only for apps"))]
pub(crate) mod audit;
#[cfg_attr(not(feature = "service"), allow(dead_code, reason = "only for apps"))]
pub(crate) mod audit_dir;
pub(crate) mod blocking;
pub(crate) mod clock;
pub(crate) mod delay;
pub(crate) mod home;
pub(crate) mod links;
pub(crate) mod migration_step;
#[cfg(feature = "ctl")]
pub(crate) mod platform;
pub(crate) mod priority;
pub(crate) mod problem;
#[cfg_attr(not(feature = "tables"), allow(dead_code, reason = "only for tables"))]
pub(crate) mod skips;
