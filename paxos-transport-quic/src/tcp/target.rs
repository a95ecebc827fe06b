//! The ways to get a socket to another process.

use core::time::Duration;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use paxos_core::ids::ReplicaId;
use rustls::ClientConfig;
use tokio::net::TcpStream;

use super::reverse::ReverseSockets;
use crate::close::Close;
use crate::stream_carrier::{CustomCarrier, Socket};
use crate::tls::ALPN_FALLBACK;

/// Stands for the other side of a socket that has no IP address.
pub(crate) const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Tcp(SocketAddr),
    Custom(&'a CustomCarrier, &'a str),
    /// TCP to an address that the custom carrier did not reach.
    Fallback(SocketAddr),
    /// TCP in a simulated process.
    Simulated(&'a CustomCarrier, SocketAddr),
    /// A socket that the member has opened to this process.
    Reverse(&'a ReverseSockets, ReplicaId),
}

impl Target<'_> {
    /// Returns a new socket. The caller limits the time.
    pub(crate) async fn connect(self) -> io::Result<Socket> {
        match self {
            Self::Tcp(remote) | Self::Fallback(remote) => {
                let stream = TcpStream::connect(remote).await?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Self::Custom(carrier, address) => carrier.connect(address).await,
            Self::Simulated(carrier, remote) => carrier.connect(&remote.to_string()).await,
            Self::Reverse(sockets, member) => sockets.take(member).await,
        }
    }

    pub(crate) fn remote(self) -> SocketAddr {
        match self {
            Self::Tcp(remote) | Self::Fallback(remote) | Self::Simulated(_, remote) => remote,
            Self::Custom(..) | Self::Reverse(..) => NO_ADDRESS,
        }
    }

    /// Marks the handshake of a fallback, so that a node with a custom carrier can refuse it.
    pub(crate) fn mark(self, mut config: ClientConfig) -> ClientConfig {
        if matches!(self, Self::Fallback(_)) {
            config.alpn_protocols.push(ALPN_FALLBACK.to_vec());
        }
        config
    }

    /// Returns the failure of an attempt that took longer than `limit`.
    pub(crate) fn timed_out(self, limit: Duration) -> Close {
        match self {
            Self::Tcp(_) | Self::Fallback(_) | Self::Simulated(..) => {
                Close::lost("no answer: is it running, and is TCP open between here and there?")
            }
            Self::Custom(..) => Close::lost(format!(
                "the carrier did not connect within {limit:?}: if that node is running, the carrier \
                 is too slow, so raise `network.handshake_timeout`"
            )),
            Self::Reverse(..) => Close::lost("no answer: is it running?"),
        }
    }
}
