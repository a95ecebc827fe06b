//! A client's socket, with or without TLS, in two halves.

use std::net::SocketAddr;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::process::tls::Tls;

/// The receiving half of a connection.
#[doc(hidden)]
pub type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;
/// The sending half of a connection.
#[doc(hidden)]
pub type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// The two directions of a connection.
#[doc(hidden)]
pub struct Socket {
    /// The client's bytes.
    pub reader: Reader,
    /// The server's bytes, which must be flushed.
    pub writer: Writer,
    /// The client's address.
    pub peer: Option<SocketAddr>,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl Socket {
    /// Completes the handshake, if there is one.
    pub async fn accept(stream: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr().ok();
        let Some(tls) = tls else {
            let (reader, writer) = stream.into_split();
            return Ok(Self { reader: Box::new(reader), writer: Box::new(writer), peer });
        };

        let (reader, writer) = tokio::io::split(Box::pin(tls.accept(stream, peer)).await?);
        Ok(Self { reader: Box::new(reader), writer: Box::new(writer), peer })
    }
}
