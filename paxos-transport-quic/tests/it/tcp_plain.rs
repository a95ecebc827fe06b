//! Runs the tests over plain TCP. It does not authenticate peers, so those of keys do not apply.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "a test picks the events that it waits for")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

mod attack;
mod hostile;
mod lanes;
mod links;
mod refusals;
mod sockets;
mod support;

const CARRIER: paxos_transport_quic::Carrier = paxos_transport_quic::Carrier::TcpPlain;
