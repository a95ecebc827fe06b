//! The private parts that every other layer may use: threads, timers, delays, problems and the rules of audits.

#[cfg_attr(not(feature = "service"), allow(dead_code, unused_imports, reason = "only for apps"))]
pub(crate) mod audit;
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
