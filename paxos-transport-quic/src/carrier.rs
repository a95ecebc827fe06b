//! The choice of network protocol for links between replicas.
//!
//! Lanes, the Hello handshake, queues and link selection are the same for every carrier.

use core::fmt;
use core::str::FromStr;

/// The protocol that carries the links of a [`crate::QuicTransport`]: `quic`, `tcp` or `tcp-plain`
/// as text.
///
/// All replicas of a cluster must use the same one, or also listen on the one that the others dial
/// ([`crate::QuicOptions::also_listen`]). Those on a [`crate::ControlEndpoint`] may differ.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Carrier {
    /// QUIC over UDP: a lost packet delays no other lane, and every connection shares one port.
    #[default]
    Quic,
    /// TCP with TLS 1.3 and the same keys, for networks where UDP is blocked or slow.
    Tcp,
    /// TCP without TLS, for fully trusted networks. Anyone who can reach the port can read all
    /// traffic and impersonate any replica. Logs a warning at startup.
    TcpPlain,
}

impl fmt::Display for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quic => "quic",
            Self::Tcp => "tcp",
            Self::TcpPlain => "tcp-plain",
        })
    }
}

/// The error for a carrier name that is unknown.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown transport {0:?}")]
pub struct UnknownCarrier(String);

impl FromStr for Carrier {
    type Err = UnknownCarrier;

    fn from_str(text: &str) -> Result<Self, UnknownCarrier> {
        let all = [Self::Quic, Self::Tcp, Self::TcpPlain];
        let named = all.into_iter().find(|carrier| carrier.to_string() == text);
        named.ok_or_else(|| UnknownCarrier(text.to_owned()))
    }
}
