//! The traits of your own transport. [`Settings`](crate::Settings) has a method for each.
//!
//! Nodes use QUIC by default, and TCP is a setting. The crate `paxos-carriers` has gRPC and
//! WebSocket. For anything else, implement one of these:
//!
//! - [`MessageCarrier`], if you can send bytes to an address: unary RPC, a bus or datagrams.
//! - [`StreamCarrier`], if you have byte streams: Unix sockets or a tunnel.
//! - [`Transport`], only to take over the frames between replicas. Founding, joining and remote
//!   clients then still need the built-in port, or a carrier.
//!
//! A carrier takes all traffic, under the library's mutual TLS. docs/transports.md has the table to
//! choose from, and docs/adapters.md has the contracts and the conformance suites.

#![cfg_attr(
    not(feature = "service"),
    allow(rustdoc::broken_intra_doc_links, reason = "most names on this page need the feature")
)]

#[doc(inline)]
pub use paxos_core::port::{
    Channel, CoalesceKey, Format, Frame, Lane, Released, Sent, Transport, TransportCounters,
    TransportEvent,
};
#[cfg(feature = "quic")]
#[doc(inline)]
pub use paxos_transport_quic::{
    Carrier, ChannelCarrier, Identity, MessageCarrier, MessageInbox, Resolver, StreamCarrier,
    SyncStream,
};
