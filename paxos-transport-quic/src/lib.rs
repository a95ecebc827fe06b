//! An authenticated QUIC transport between replicas, implementing the transport port of
//! `paxos-core`.
//!
//! [`QuicTransport`] keeps one connection to each peer, with one long-lived stream per lane, and
//! opens a second connection for bulk transfers. Each side authenticates with a key that the
//! membership pins for its replica id, or with a certificate from an [`Authority`]. A link is up
//! once both sides have also exchanged and accepted their cluster, id, version and incarnation.
//!
//! [`QuicOptions::carrier`] can run the same links over TCP.
//!
//! Remote clients use a [`QuicConnector`] to reach a [`QuicListener`] on a separate port. These
//! implement the client ports of `paxos-core`.
//!
//! A [`ControlEndpoint`] opens streams on the replicas' port between processes that share a secret
//! or an authority, so that a host can found or join a cluster without exchanging pins by hand.
//! It runs over QUIC, TCP, or a [`StreamCarrier`] or a [`MessageCarrier`] of your own.
//!
//! Frames are opaque to this crate. The wire formats are in docs/formats/quic.md and
//! docs/formats/tcp.md.
//!
//! ```no_run
//! use paxos_core::port::{Format, Transport as _};
//! use paxos_transport_quic::{Identity, QuicOptions, QuicTransport};
//!
//! # fn run(format: Format, incarnation: paxos_core::ids::Incarnation)
//! # -> Result<(), Box<dyn std::error::Error>> {
//! let identity = Identity::load_or_generate("replica-1.key.pem")?;
//! let options = QuicOptions::new(&format, identity).listen("[::]:7101");
//! let mut transport = QuicTransport::new(options)?;
//! transport.start(incarnation);
//! # Ok(()) }
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files and clocks"))]

mod admission;
mod authority;
mod bind;
mod bulk;
mod carrier;
mod certificate;
mod client;
mod clock;
mod closable;
mod close;
mod congestion;
mod connection;
mod control;
mod credentials;
mod dial;
mod dial_peer;
mod dialler;
mod ed25519;
mod endpoint;
mod error;
mod expiry;
mod frames;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod handshakes;
mod hello;
mod identity;
mod inbox;
mod lanes;
mod limits;
mod listen;
mod listener;
mod messages;
mod moving;
mod names;
mod options;
mod paths;
mod peer;
mod pem_text;
mod pin;
mod plain_udp;
mod port;
mod port_links;
mod priority;
mod private_key;
mod provider;
mod queue;
mod redial;
mod resolve;
pub mod runtime;
mod send_errors;
mod shared;
#[cfg(feature = "sim")]
mod simulated;
mod stream_carrier;
mod sync_stream;
mod tcp;
mod tls;
mod transport;
mod wire;

pub use admission::ClientKeys;
pub use authority::Authority;
pub use bind::listen_address;
pub use carrier::{Carrier, UnknownCarrier};
pub use client::QuicConnector;
pub use control::{
    Caller, ControlEndpoint, ControlListener, ControlOptions, ControlStream, DialError, SecretInUse,
};
pub use credentials::{ClusterCredentials, Holder, NamedSecretError, NotANode, Rights};
pub use error::{CryptoError, IdentityError, QuicError, RosterError};
pub use identity::Identity;
pub use limits::Limits;
pub use listener::{ListenOptions, ListenerHandle, QuicListener};
pub use messages::{ChannelCarrier, ChannelEndpoint, MessageCarrier, MessageInbox};
pub use options::QuicOptions;
pub use paths::LinkPath;
pub use resolve::Resolver;
pub use stream_carrier::{CustomCarrier, StreamCarrier};
pub use sync_stream::SyncStream;
pub use transport::{LinkStatus, QuicHandle, QuicTransport};
