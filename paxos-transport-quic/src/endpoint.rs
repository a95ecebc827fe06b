//! Configures quinn's endpoints and connections.
//!
//! # Invariants
//!
//! - Send fairness stays on. Without it, quinn finishes a partly written stream regardless of
//!   priorities.
//! - Every flow control window is limited.
//! - Connection migration is off, as replicas keep their addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use quinn::{
    AckFrequencyConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, Runtime, ServerConfig,
    TransportConfig, VarInt,
};
use socket2::SockRef;

use crate::bind::is_made_up;
use crate::congestion::ShortQueues;
use crate::error::QuicError;
use crate::limits::Limits;

/// The flow control window of a client's link, in each direction.
const CLIENT_WINDOW: u32 = 256 << 10;
/// The largest datagram, on a path that has proved to carry it. Quinn passes ten to the kernel at
/// once, which refuses more than 64 KiB.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6500;

/// Creates an endpoint that can dial. It accepts connections once it has a server configuration.
pub(crate) fn endpoint(
    socket: UdpSocket,
    limits: &Limits,
    runtime: Option<Arc<dyn Runtime>>,
) -> Result<Endpoint, QuicError> {
    let name = match socket.local_addr() {
        Ok(address) => address.to_string(),
        Err(_) => "of the given socket".to_owned(),
    };

    let buffers = SockRef::from(&socket);
    let grown = buffers
        .set_recv_buffer_size(limits.socket_buffer_bytes)
        .and_then(|()| buffers.set_send_buffer_size(limits.socket_buffer_bytes));
    if let Err(error) = grown {
        // The default size works too, but drops more packets in bursts.
        tracing::debug!(address = %name, %error, "cannot resize the socket buffers");
    }

    let runtime = runtime.or_else(quinn::default_runtime).ok_or(QuicError::NoRuntime)?;
    Endpoint::new(endpoint_config(), None, socket, runtime)
        .map_err(|source| QuicError::Socket { address: name, source })
}

pub(crate) fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("QUIC allows this size");
    config
}

/// Picks the endpoint to dial `remote` from: the one at the system's preferred source address, else
/// one of the same family, else a dual-stack one.
pub(crate) fn choose(endpoints: &[Endpoint], remote: SocketAddr) -> Option<&Endpoint> {
    let local = |endpoint: &Endpoint| {
        endpoint.local_addr().ok().filter(|at| is_made_up(*at) == is_made_up(remote))
    };
    let of_family =
        |endpoint: &&Endpoint| local(endpoint).is_some_and(|at| at.is_ipv4() == remote.is_ipv4());
    let several = endpoints.iter().filter(of_family).count() > 1;
    let source = if several { source_of(remote) } else { None };
    endpoints
        .iter()
        .find(|endpoint| source.is_some() && local(endpoint).map(|at| at.ip()) == source)
        .or_else(|| endpoints.iter().find(of_family))
        .or_else(|| {
            endpoints.iter().find(|endpoint| {
                local(endpoint).is_some_and(|local| local.is_ipv6() && local.ip().is_unspecified())
            })
        })
}

/// Returns the source address that the system would use for `remote`. Sends no packets.
fn source_of(remote: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(remote).ok()?;
    socket.local_addr().ok().map(|local| local.ip())
}

/// The role of a connection: a peer's main or bulk connection, or a client's.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Purpose {
    Main,
    Bulk,
    Client,
}

/// Returns the QUIC parameters for a connection.
pub(crate) fn transport_config(limits: &Limits, purpose: Purpose) -> Arc<TransportConfig> {
    Arc::new(parameters(limits, purpose))
}

/// Returns them in a form that can still be changed.
pub(crate) fn parameters(limits: &Limits, purpose: Purpose) -> TransportConfig {
    let mut ack = AckFrequencyConfig::default();
    ack.max_ack_delay(Some(limits.ack_delay_max)).ack_eliciting_threshold(VarInt::from_u32(2));
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(DATAGRAM_BYTES_MAX);
    let idle =
        limits.idle_timeout.try_into().expect("the timeout was checked to be at most an hour");
    // A full log lane must leave credit for heartbeats, and quinn returns credit in eighths.
    let stream_window = limits.stream_window.min(limits.connection_window / 4 * 3);

    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(4))
        .congestion_controller_factory(Arc::new(ShortQueues))
        .stream_receive_window(VarInt::from_u32(stream_window))
        .receive_window(VarInt::from_u32(limits.connection_window))
        .send_window(u64::from(limits.connection_window))
        .send_fairness(true)
        .initial_rtt(limits.initial_rtt)
        .ack_frequency_config(Some(ack))
        .mtu_discovery_config(Some(discovery))
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(limits.keep_alive))
        .datagram_receive_buffer_size(None)
        .enable_segmentation_offload(limits.segmentation_offload);
    if purpose == Purpose::Client {
        // The client opens one bidirectional stream.
        let window = limits.stream_window.min(CLIENT_WINDOW);
        config
            .max_concurrent_bidi_streams(VarInt::from_u32(1))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .stream_receive_window(VarInt::from_u32(window))
            .receive_window(VarInt::from_u32(window))
            .send_window(u64::from(window));
    }
    if purpose == Purpose::Bulk {
        // A small window limits the queueing delay that a transfer causes for other traffic.
        let window = limits.stream_window.min(1 << 20);
        config
            .stream_receive_window(VarInt::from_u32(window))
            .receive_window(VarInt::from_u32(window))
            .send_window(u64::from(window));
    }
    config
}

/// Returns the configuration for incoming connections.
pub(crate) fn server_config(
    crypto: quinn::crypto::rustls::QuicServerConfig,
    limits: &Limits,
    purpose: Purpose,
) -> ServerConfig {
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config
        .transport_config(transport_config(limits, purpose))
        .migration(false)
        .max_incoming(limits.handshakes_max)
        .incoming_buffer_size(64 << 10);
    config
}

// Other systems have only one loopback address.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use super::*;

    /// A replica on two networks must not dial both from its first address.
    #[tokio::test]
    async fn dials_from_the_address_that_routes_to_the_peer() {
        let bound = |address| {
            let socket = UdpSocket::bind((address, 0)).unwrap();
            endpoint(socket, &Limits::default(), None).unwrap()
        };
        let endpoints = ["127.0.0.2", "127.0.0.1"].map(bound);
        let chosen = |remote: &str| choose(&endpoints, remote.parse().unwrap());
        let from = chosen("127.0.0.1:9").unwrap().local_addr().unwrap();
        assert_eq!(from.ip(), Ipv4Addr::LOCALHOST);
        assert!(chosen("[::1]:9").is_none());
    }
}
