//! Carriers that run a cluster of `multi-paxos` on the port that your service already has.
//!
//! | Feature | Type | Add it to |
//! |---|---|---|
//! | `grpc` | [`GrpcCarrier`] | a tonic server, as a service |
//! | `websocket` | [`WebSockets`] | axum or another server on hyper, as a route |
//!
//! Give each node a carrier of its own, and pass a clone to `settings.carrier`. A remote client
//! needs only that call. The library's mutual TLS runs inside each connection, so the carriers
//! check no credentials, and a proxy cannot read what it forwards.
//!
//! docs/transports.md has the steps, and the settings of a proxy.

#![cfg(any(feature = "grpc", feature = "websocket"))]
#![cfg_attr(
    not(all(feature = "grpc", feature = "websocket")),
    allow(rustdoc::broken_intra_doc_links, reason = "each name on this page needs its feature")
)]

#[cfg(feature = "grpc")]
mod grpc;
mod shared_port;
#[cfg(test)]
mod tests;
#[cfg(feature = "websocket")]
mod websocket;

#[cfg(feature = "grpc")]
pub use crate::grpc::GrpcCarrier;
#[cfg(feature = "websocket")]
pub use crate::websocket::WebSockets;
