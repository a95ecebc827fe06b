//! What the links between replicas go over.
//!
//! Owns: [`Carrier`]. Everything above it is the same for each: lanes, Hello, queues, who stays linked.

use core::fmt;
use core::str::FromStr;

/// What carries the links of a [`crate::QuicTransport`]; `quic`, `tcp` and `tcp-plain` as a text. All replicas of a cluster have the same one, or
/// listen on what the others dial ([`crate::QuicOptions::also_listen`]).
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Carrier {
    /// QUIC over UDP: a lost packet delays no other lane, and every connection shares one port.
    #[default]
    Quic,
    /// TCP with TLS 1.3 and the same keys: for networks that let no UDP through, or are slow at it.
    #[cfg(feature = "tcp")]
    Tcp,
    /// TCP without TLS, for a network where everybody is trusted: whoever reaches the port can read
    /// everything, and speak in the name of any replica. A warning says so at the start.
    #[cfg(feature = "tcp")]
    TcpPlain,
}

impl fmt::Display for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quic => "quic",
            #[cfg(feature = "tcp")]
            Self::Tcp => "tcp",
            #[cfg(feature = "tcp")]
            Self::TcpPlain => "tcp-plain",
        })
    }
}

/// A text that names no carrier, or one of a feature that is off.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown transport {0:?}")]
pub struct UnknownCarrier(String);

impl FromStr for Carrier {
    type Err = UnknownCarrier;

    fn from_str(text: &str) -> Result<Self, UnknownCarrier> {
        let all = [
            Self::Quic,
            #[cfg(feature = "tcp")]
            Self::Tcp,
            #[cfg(feature = "tcp")]
            Self::TcpPlain,
        ];
        let named = all.into_iter().find(|carrier| carrier.to_string() == text);
        named.ok_or_else(|| UnknownCarrier(text.to_owned()))
    }
}
