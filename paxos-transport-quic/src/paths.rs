//! What a connection runs on, and which of those paths a port is meant to use.
//!
//! A port's *own* paths are those of its configuration. While a cluster switches its transport, the
//! port may also listen on a *spare* path, and dial TCP as a fallback.

use core::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::bind::is_made_up;
use crate::carrier::Carrier;
use crate::connection::Connection;
use crate::tcp::NO_ADDRESS;

/// What a connection runs on: `quic`, `tcp` or `carrier` as text.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum LinkPath {
    /// QUIC over UDP.
    Quic,
    /// TCP, with or without TLS.
    Tcp,
    /// A [`crate::StreamCarrier`] or a [`crate::MessageCarrier`].
    Carrier,
}

impl fmt::Display for LinkPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quic => "quic",
            Self::Tcp => "tcp",
            Self::Carrier => "carrier",
        })
    }
}

pub(crate) struct Paths {
    pub(crate) own: Vec<LinkPath>,
    pub(crate) spare: Option<LinkPath>,
    /// The path of the sockets that have no IP address.
    streams: LinkPath,
    /// Whether the spare path is dialled only after the others have failed.
    is_spare_last: AtomicBool,
}

impl Paths {
    /// `streams` is what [`Carrier::Tcp`] stands for.
    pub(crate) fn new(carriers: &[Carrier], spare: Option<Carrier>, streams: LinkPath) -> Self {
        let path = |carrier| if carrier == Carrier::Quic { LinkPath::Quic } else { streams };
        let own = carriers.iter().copied().filter(|carrier| Some(*carrier) != spare);
        Self {
            own: own.map(path).collect(),
            spare: spare.map(path),
            streams,
            is_spare_last: AtomicBool::new(false),
        }
    }

    pub(crate) fn of_connection(&self, connection: &Connection) -> LinkPath {
        match connection {
            Connection::Quic(quic) if is_made_up(quic.remote_address()) => LinkPath::Carrier,
            Connection::Quic(_) => LinkPath::Quic,
            Connection::Tcp(connection) => self.of_socket(connection.remote_address()),
        }
    }

    pub(crate) fn of_socket(&self, remote: SocketAddr) -> LinkPath {
        if remote == NO_ADDRESS { self.streams } else { LinkPath::Tcp }
    }

    /// Returns whether `connection` runs on one of the port's own paths.
    pub(crate) fn is_own(&self, connection: &Connection) -> bool {
        self.own.contains(&self.of_connection(connection))
    }

    pub(crate) fn put_spare_last(&self) {
        self.is_spare_last.store(true, Ordering::Relaxed);
    }

    /// Returns whether a dial over `path` has to wait until the others have failed.
    pub(crate) fn comes_last(&self, path: LinkPath) -> bool {
        self.is_spare_last.load(Ordering::Relaxed) && Some(path) == self.spare
    }
}
