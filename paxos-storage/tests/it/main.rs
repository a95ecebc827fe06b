//! Tests of the storages' public API, on the simulated and the real file system. Prefixes such as
//! `p20` and `t14` name cases in `tests/docs/coverage.toml` at the repository root.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod repair;
mod suite;
mod support;

mod basics;
mod copies;
mod crashes;
mod damage;
#[cfg(unix)]
mod descriptors;
mod device;
mod directories;
mod errors;
mod faults;
mod golden;
mod groups;
mod guards;
mod incarnations;
mod inspect;
mod lifecycle;
mod many_groups;
mod memory;
mod mounted;
mod ordered;
mod parity;
mod platform;
mod returns;
mod same_round;
mod scripts;
mod shallow;
mod simulated;
mod sizes;
mod snapshot_crashes;
mod snapshot_damage;
mod snapshot_faults;
mod snapshots;
mod space;
mod sweep;
mod trim;
mod verify;
