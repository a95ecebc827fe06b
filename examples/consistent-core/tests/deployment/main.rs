//! End-to-end tests of `consistent-core run`, `restore` and `import`, with real processes and
//! mutual TLS. Most need `etcdctl`, so `tools/external-tests` runs them.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod backup;
#[allow(dead_code, reason = "included whole")]
#[path = "../../src/client.rs"]
mod client;
mod cluster;
mod kubernetes;
mod members;
#[allow(dead_code, reason = "included whole")]
#[path = "../../src/api/messages.rs"]
mod messages;
mod pki;
mod process;
mod released_data;
