//! End-to-end tests of `consistent-core run`, `restore` and `import`, with real processes and
//! mutual TLS. Most need `etcdctl`, so `./gate full external` runs them.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod access;
mod backup;
mod cluster;
mod kubernetes;
mod lifetime;
mod members;
mod pki;
mod plain;
mod process;
mod released_data;
mod services;
