//! Runs the tests over TCP with TLS.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "a test picks the events that it waits for")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod algorithms;
mod attack;
mod certificates;
mod hostile;
mod keys;
mod lanes;
mod links;
#[cfg(target_os = "linux")]
mod networks;
mod pki;
mod raw_keys;
mod refusals;
mod sockets;
mod support;

const CARRIER: paxos_transport_quic::Carrier = paxos_transport_quic::Carrier::Tcp;
