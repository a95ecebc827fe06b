//! Tests of the `shard-store` program, as processes on loopback.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod backups;
mod cluster;
mod commands;
#[cfg(target_os = "linux")]
mod memory;
mod process;
mod queues;
mod recovery;
mod released_data;
mod scans;
mod shards;
mod status_page;
mod transactions;
