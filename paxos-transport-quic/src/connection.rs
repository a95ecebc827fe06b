//! A connection between two replicas, over either QUIC or TCP.
//!
//! # Invariants
//!
//! - Each stream is ordered, and a blocked stream does not delay the others.
//! - A close sends a code and a reason to the other side.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::Lane;
use quinn::crypto::rustls::HandshakeData;
use quinn::{ReadError, ReadExactError};
use rustls::pki_types::CertificateDer;

use crate::bind::unmapped;
use crate::close::Close;
use crate::endpoint::Purpose;
use crate::frames::Assembler;
use crate::pin::pin_of_proven;
use crate::queue::Chunks;
use crate::tcp;
use crate::tls::ALPN_BULK;
use crate::wire::Code;

/// The most chunks read at once. A chunk is about one packet.
const READ_CHUNKS: usize = 64;

#[derive(Clone, Debug)]
pub(crate) enum Connection {
    Quic(quinn::Connection),
    Tcp(Arc<tcp::Connection>),
}

#[derive(Debug)]
pub(crate) enum SendStream {
    /// Includes the connection, which has the close reason.
    Quic(quinn::SendStream, quinn::Connection),
    Tcp(tcp::SendStream),
}

#[derive(Debug)]
pub(crate) enum RecvStream {
    /// Includes a reusable buffer for chunks.
    Quic(quinn::RecvStream, Vec<Bytes>),
    Tcp(Box<tcp::RecvStream>),
}

/// Returns a lane's send priority. Higher goes first.
const fn priority(lane: Lane) -> i32 {
    match lane {
        Lane::Control => 10,
        Lane::Log => 0,
        Lane::Bulk => -10,
    }
}

impl Connection {
    /// Opens the stream of a lane. Each is opened once, control before log.
    pub(crate) async fn open(&self, lane: Lane) -> Result<SendStream, Close> {
        match self {
            Self::Quic(connection) => {
                let stream = connection.open_uni().await?;
                let prioritised = stream.set_priority(priority(lane));
                prioritised.map_err(|_| Close::lost("the stream is closed"))?;
                Ok(SendStream::Quic(stream, connection.clone()))
            }
            Self::Tcp(connection) => Ok(SendStream::Tcp(connection.open(lane))),
        }
    }

    /// Accepts the next stream that the other side opened.
    pub(crate) async fn accept(&self) -> Result<RecvStream, Close> {
        match self {
            Self::Quic(connection) => {
                Ok(RecvStream::Quic(connection.accept_uni().await?, Vec::new()))
            }
            Self::Tcp(connection) => Ok(RecvStream::Tcp(Box::new(connection.accept().await?))),
        }
    }

    /// Closes the connection with a reason. Unsent data may be lost.
    pub(crate) fn close(&self, code: Code, text: &str) {
        match self {
            Self::Quic(connection) => connection.close(code.number(), text.as_bytes()),
            Self::Tcp(connection) => connection.close(code, text),
        }
    }

    /// Waits until either side closes the connection. Cancel safe.
    pub(crate) async fn closed(&self) -> Close {
        match self {
            Self::Quic(connection) => connection.closed().await.into(),
            Self::Tcp(connection) => connection.closed().await,
        }
    }

    /// Returns whether both handles refer to the same connection.
    pub(crate) fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Quic(one), Self::Quic(other)) => one.stable_id() == other.stable_id(),
            (Self::Tcp(one), Self::Tcp(other)) => Arc::ptr_eq(one, other),
            (Self::Quic(_), Self::Tcp(_)) | (Self::Tcp(_), Self::Quic(_)) => false,
        }
    }

    /// Returns the close reason, if the connection has ended.
    pub(crate) fn close_reason(&self) -> Option<Close> {
        match self {
            Self::Quic(connection) => connection.close_reason().map(Close::from),
            Self::Tcp(connection) => connection.close_reason(),
        }
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        match self {
            Self::Quic(connection) => unmapped(connection.remote_address()),
            Self::Tcp(connection) => connection.remote_address(),
        }
    }

    /// Returns whether the carrier authenticates the other side.
    pub(crate) fn asks_for_keys(&self) -> bool {
        match self {
            Self::Quic(_) => true,
            Self::Tcp(connection) => connection.asks_for_keys(),
        }
    }

    /// Returns the other side's authenticated key.
    pub(crate) fn key(&self) -> Option<KeyPin> {
        match self {
            Self::Quic(connection) => key_of(connection),
            Self::Tcp(connection) => connection.key(),
        }
    }

    /// Returns the replica that the dialer asked for over TCP. Over QUIC, the dialer checks the key
    /// instead.
    pub(crate) fn sought(&self) -> Option<ReplicaId> {
        match self {
            Self::Quic(_) => None,
            Self::Tcp(connection) => Some(connection.sought()),
        }
    }

    /// Returns the purpose that the dialer requested.
    pub(crate) fn purpose(&self) -> Purpose {
        match self {
            Self::Quic(connection) => {
                let data = connection.handshake_data();
                let bulk = data
                    .and_then(|data| data.downcast::<HandshakeData>().ok())
                    .and_then(|data| data.protocol)
                    .is_some_and(|protocol| protocol == ALPN_BULK);
                if bulk { Purpose::Bulk } else { Purpose::Main }
            }
            Self::Tcp(connection) => connection.purpose(),
        }
    }

    /// Returns the round-trip time and the lost packet count, if the carrier reports them.
    pub(crate) fn path(&self) -> (Option<Duration>, Option<u64>) {
        match self {
            Self::Quic(connection) => {
                (Some(connection.rtt()), Some(connection.stats().path.lost_packets))
            }
            Self::Tcp(_) => (None, None),
        }
    }
}

/// Returns the authenticated key of a QUIC connection's other side.
pub(crate) fn key_of(connection: &quinn::Connection) -> Option<KeyPin> {
    pin_of_proven(certificates_of(connection)?.first()?).ok()
}

pub(crate) fn certificates_of(
    connection: &quinn::Connection,
) -> Option<Vec<CertificateDer<'static>>> {
    connection.peer_identity()?.downcast().ok().map(|certificates| *certificates)
}

impl SendStream {
    /// Writes all chunks in order.
    pub(crate) async fn write(&mut self, mut chunks: Chunks) -> Result<(), Close> {
        match self {
            Self::Quic(stream, connection) => {
                let written = stream.write_all_chunks(&mut chunks).await;
                written.map_err(|error| match connection.close_reason() {
                    Some(reason) => reason.into(),
                    None => Close::lost(error.to_string()),
                })
            }
            Self::Tcp(stream) => stream.write(chunks.into_vec()).await,
        }
    }
}

impl RecvStream {
    /// Fills `into`. `what` names the data in the close reason if the stream ends early.
    pub(crate) async fn read_exact(&mut self, into: &mut [u8], what: &str) -> Result<(), Close> {
        match self {
            Self::Quic(stream, _) => stream.read_exact(into).await.map_err(|error| match error {
                ReadExactError::ReadError(ReadError::ConnectionLost(error)) => error.into(),
                ReadExactError::ReadError(_) | ReadExactError::FinishedEarly(_) => {
                    Close::ours(Code::Protocol, format!("incomplete {what}: {error}"))
                }
            }),
            Self::Tcp(stream) => stream.read_exact(into).await,
        }
    }

    /// Waits for data and feeds it to `assembler`. Returns `false` at the end of the stream. An
    /// error is a protocol violation by the other side.
    pub(crate) async fn read(&mut self, assembler: &mut Assembler) -> Result<bool, Close> {
        match self {
            Self::Quic(stream, chunks) => {
                chunks.resize(READ_CHUNKS, Bytes::new());
                let count = match stream.read_chunks(chunks).await {
                    Ok(Some(count)) => count,
                    Ok(None) | Err(ReadError::ConnectionLost(_) | ReadError::Reset(_)) => {
                        return Ok(false);
                    }
                    Err(
                        error @ (ReadError::ClosedStream
                        | ReadError::IllegalOrderedRead
                        | ReadError::ZeroRttRejected),
                    ) => return Err(Close::ours(Code::Protocol, error.to_string())),
                };

                for chunk in &mut chunks[..count] {
                    // Taken out, so that the packet buffer is freed promptly.
                    let chunk = core::mem::take(chunk);
                    assembler
                        .feed(&chunk)
                        .map_err(|error| Close::ours(Code::Protocol, error.to_string()))?;
                }
                Ok(true)
            }
            Self::Tcp(stream) => stream.read(assembler).await,
        }
    }

    /// Stops reading data. Over TCP, keeps watching the socket for the connection's close.
    pub(crate) fn finish(self) {
        match self {
            Self::Quic(..) => {}
            Self::Tcp(stream) => stream.finish(),
        }
    }
}
