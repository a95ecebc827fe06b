//! Tests of the `chaos` checker, faults, proxy and clean-up.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod anomalies;
// The clean-up process finds servers through /proc.
#[cfg(target_os = "linux")]
mod cleanup;
mod faults;
mod program;
