//! Tests of the transport's public API, over real loopback sockets.
//!
//! Tests wait for an event or a condition with a deadline, not for a fixed time. The transport's
//! guarantees do not depend on the carrier, so the same files run once for each carrier.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::wildcard_enum_match_arm, reason = "a test picks the events that it waits for")]
#![allow(clippy::duplicate_mod, reason = "each carrier has the tests of its own")]
#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]

#[path = "."]
mod quic {
    /// The carrier that these tests use.
    const CARRIER: paxos_transport_quic::Carrier = paxos_transport_quic::Carrier::Quic;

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
}

#[path = "."]
mod tcp {
    const CARRIER: paxos_transport_quic::Carrier = paxos_transport_quic::Carrier::Tcp;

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
}

/// Plain TCP does not authenticate peers, so the `keys` tests do not apply.
#[path = "."]
mod tcp_plain {
    const CARRIER: paxos_transport_quic::Carrier = paxos_transport_quic::Carrier::TcpPlain;

    mod attack;
    mod hostile;
    mod lanes;
    mod links;
    mod refusals;
    mod sockets;
    mod support;
}
