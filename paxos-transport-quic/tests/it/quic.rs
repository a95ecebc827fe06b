//! Tests of the transport's public API over QUIC, on real loopback sockets.
//!
//! Tests wait for an event or a condition with a deadline, not for a fixed time. The transport's
//! guarantees do not depend on the carrier, so `tcp.rs` and `tcp_plain.rs` run the same files.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "a test picks the events that it waits for")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod attack;
mod certificates;
mod client_certificates;
mod clients;
mod hostile;
mod identity;
mod key_files;
mod keys;
mod lanes;
mod links;
#[cfg(target_os = "linux")]
mod networks;
mod pki;
mod raw_keys;
mod refusals;
mod runtime;
mod streams;
mod support;

/// The carrier that these tests use.
const CARRIER: paxos_transport_quic::Carrier = paxos_transport_quic::Carrier::Quic;
