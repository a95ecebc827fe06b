//! Tests of the example `chaos`: that its judge rejects what it must, that its faults do what they
//! say, and that it leaves nothing behind.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "../../../tests/programs/examples.rs"]
#[allow(dead_code, reason = "these tests only build programs")]
mod examples;

mod faults;
mod leftovers;
mod program;
mod routes;
mod teeth;
