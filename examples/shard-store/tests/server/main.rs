//! Tests of the `shard-store` program, as processes on loopback.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod cluster;
mod commands;
mod process;
#[path = "../../../../tests/kv/recordings.rs"]
mod recordings;
mod released_data;
mod scans;
mod transactions;
