//! QUIC inside the messages of a user's carrier (docs/formats/messages.md).
//!
//! Quinn supplies the reliability and the TLS. It runs on a socket whose datagrams travel in the
//! carrier's messages, and whose addresses are made up: each stands for a *conversation* between
//! the process that dialled an address, and the node that is there.
//!
//! A client may have no address, so a node never opens a conversation to answer one. Over a one-way
//! layer, it sends its answers to where the messages came from. Over calls, it puts them into the
//! responses. A node may have something to say when it has not been asked, so it holds a few calls
//! until then, and the dialling side replaces those that return.
//!
//! # Invariants
//!
//! - No task of the node runs the user's `send`, or waits for it.
//! - Nothing inside a message decides where anything is sent.
//! - Every queue is bounded. A full one drops packets, as a UDP socket does.

mod carrier;
mod channel;
mod conversation;
mod format;
mod hub;
mod inbox;
mod job;
mod sends;
mod socket;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quinn::{
    ClientConfig, Connection, Endpoint, MtuDiscoveryConfig, ServerConfig, TransportConfig,
};

pub(crate) use self::carrier::ErasedMessageCarrier;
pub use self::carrier::MessageCarrier;
pub use self::channel::{ChannelCarrier, ChannelEndpoint};
use self::hub::Hub;
pub use self::inbox::MessageInbox;
use self::socket::Socket;
use crate::closable::Sockets;
use crate::close::Close;
use crate::endpoint::{self, Purpose};
use crate::error::QuicError;
use crate::limits::Limits;
use crate::send_errors::SendErrors;
use crate::{bind, dial};

/// A packet counts as lost once this many later ones have arrived. QUIC's usual 3 would take every
/// pair of calls that overtake each other for congestion, since a message holds many packets.
const REORDERED_PACKETS: u32 = 1024;
/// Or once a later one has arrived, and it is this many round trips old. QUIC's usual is 9/8.
const REORDERED_ROUND_TRIPS: f32 = 3.0;

/// A port's QUIC endpoint on a carrier of messages.
pub(crate) struct Messages {
    pub(crate) endpoint: Endpoint,
    hub: Arc<Hub>,
}

impl Messages {
    /// Opens the carrier, at `address` unless this process only dials. It closes with `sockets`.
    pub(crate) fn open(
        carrier: Arc<dyn ErasedMessageCarrier>,
        address: Option<&str>,
        limits: &Limits,
        sockets: &Sockets,
        errors: &SendErrors,
    ) -> Result<Self, QuicError> {
        let failed = |source| {
            let address = address.unwrap_or("of the carrier").to_owned();
            QuicError::Socket { address, source }
        };
        let sizes = format::Sizes::within(carrier.bytes_max())?;
        let hub = Hub::new(sizes, limits, errors.clone());
        let socket = Arc::new(Socket::start(&hub));
        hub.send_with(carrier.start(address, MessageInbox::new(&hub)).map_err(failed)?);

        let mut config = endpoint::endpoint_config();
        config.max_udp_payload_size(format::PACKET_BYTES_MAX).expect("QUIC allows this size");
        let socket = sockets.adopt(socket).map_err(failed)?;
        let endpoint = Endpoint::new_with_abstract_socket(config, None, socket, sockets.runtime());
        Ok(Self { endpoint: endpoint.map_err(failed)?, hub })
    }

    /// Dials the node at `address`. `limits` are those for this connection.
    pub(crate) async fn connect(
        &self,
        address: &str,
        mut config: ClientConfig,
        limits: &Limits,
        purpose: Purpose,
    ) -> Result<Connection, Close> {
        let hub = &self.hub;
        let remote = hub.dial(address).ok_or_else(|| Close::lost("the carrier is closed"))?;
        config.transport_config(self.transport_config(limits, purpose));

        let endpoints = core::slice::from_ref(&self.endpoint);
        let dialled = dial::connect_to(endpoints, &hub.errors, &hub.limits, config, remote).await;
        dialled.map_err(|close| match hub.fault(address) {
            Some(fault) if close.code.is_none() && !close.by_peer => Close::lost(fault),
            Some(_) | None => close,
        })
    }

    /// Adapts the configuration with which `endpoint` accepts connections, if it is this one.
    pub(crate) fn adapt(&self, endpoint: &Endpoint, server: &mut ServerConfig) {
        if endpoint.local_addr().is_ok_and(bind::is_made_up) {
            server.transport_config(self.transport_config(&self.hub.limits, Purpose::Main));
        }
    }

    /// Returns what is wrong with the user's `send` to `address`, if that was dialled lately.
    pub(crate) fn fault(&self, address: &str) -> Option<String> {
        self.hub.fault(address)
    }

    fn transport_config(&self, limits: &Limits, purpose: Purpose) -> Arc<TransportConfig> {
        // The carrier has declared its size, so no probes are needed. Discovery stays on, because
        // quinn falls back to small packets after heavy loss, and only discovery ends that.
        let packet_bytes = self.hub.sizes.packet;
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(packet_bytes);

        let mut config = endpoint::parameters(limits, purpose);
        config
            .initial_mtu(packet_bytes)
            .mtu_discovery_config(Some(discovery))
            .packet_threshold(REORDERED_PACKETS)
            .time_threshold(REORDERED_ROUND_TRIPS);
        Arc::new(config)
    }
}
