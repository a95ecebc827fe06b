//! Tests of the `kv` example: its components over an unreplicated map, and the program itself as
//! processes that are killed, paused and misconfigured.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an unexpected reply is a failed test, whatever its kind"
)]
#![allow(clippy::print_stdout, reason = "a failed test shows what its processes printed")]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "some helpers serve tests for Linux")
)]

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod clocks;
mod commands;
mod connection_limit;
mod console;
mod damage;
#[cfg(target_os = "linux")]
mod descriptors;
mod disaster;
mod expiry;
mod failover;
mod faults;
mod glob;
mod handover;
#[cfg(target_os = "linux")]
mod hostile;
mod hosts;
mod identity;
mod lockout;
mod logging;
#[cfg(target_os = "linux")]
mod machines;
mod membership;
mod mistakes;
mod options;
mod parsing;
mod paxosctl;
mod protections;
mod redis_clients;
mod released_data;
mod remote_admin;
mod resp3;
mod rollback;
mod run;
mod scheduled_backups;
mod scripts;
mod snapshots;
mod stalled_output;
mod support;
mod sustained;
mod transactions;
mod transports;
mod volumes;
mod wire;

/// The server's allocator, because one test measures the store in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
