//! Tests of the service layer's public API. Those that do not call `simulate` use real directories,
//! and sockets on loopback.
//!
//! They belong to the package `paxosctl`, whose program many of them run.
//!
//! The tests share a process. One that measures it must call `testkit::in_child_process`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod backups;
mod clients;
mod cluster;
mod hosts;
mod leaders;
mod operations;
mod support;
mod tables;
mod upgrades;
