//! End-to-end tests of `consistent-core run`, `restore` and `import`, with real processes and
//! mutual TLS. A test skips with a message if a program that it needs is missing.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stderr, reason = "reports skipped checks, and logs after a failure")]

mod backup;
mod cluster;
mod kubernetes;
mod members;
mod pki;
#[path = "../ports/mod.rs"]
mod ports;
mod process;
