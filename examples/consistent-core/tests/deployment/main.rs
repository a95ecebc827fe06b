//! End-to-end tests of `consistent-core run`, `restore` and `import`, with real processes and
//! mutual TLS. They need `etcdctl`, so `tools/external-tests` runs them.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::print_stderr, reason = "prints logs after a failure")]

mod backup;
mod cluster;
mod kubernetes;
mod members;
mod pki;
#[path = "../ports/mod.rs"]
mod ports;
mod process;
