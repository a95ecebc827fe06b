//! Tests of the `chaos` checker, faults, proxy and clean-up.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "../../../tests/programs/examples.rs"]
#[allow(dead_code, reason = "these tests only build programs")]
mod examples;

mod anomalies;
mod cleanup;
mod faults;
mod packets;
mod program;
