//! The dialling side of remote client connections, and the QUIC stream that both sides use.
//!
//! # Invariants
//!
//! - A connection succeeds only if the node authenticates as the requested replica.
//! - Bytes written before a close get a grace period to arrive.

use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use std::io;
use std::sync::Arc;

use paxos_core::ids::ReplicaId;
use paxos_core::membership::{KeyPin, Member};
use paxos_core::port::{ClientConnector, ClientLink, Connecting};
use quinn::{Connection, ConnectionError, Endpoint, ReadError, RecvStream, SendStream, WriteError};
use tokio::time::timeout;

use crate::admission::ConnectionGuard;
use crate::authority::Authority;
use crate::close::{Close, KeyFault};
use crate::endpoint::Purpose;
use crate::error::QuicError;
use crate::expiry::ExpiryWatch;
use crate::identity::{Form, Identity};
use crate::limits::Limits;
use crate::resolve::Resolver;
use crate::send_errors::SendErrors;
use crate::tcp;
use crate::tls::{Roster, SharedRoster};
use crate::wire::Code;
use crate::{bind, connection, dial, endpoint};

/// The time allowed for the last bytes to arrive before the connection is closed.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// Connects a remote client to the client ports of a cluster's nodes.
pub struct QuicConnector {
    state: Arc<ConnectorState>,
    order: Vec<ReplicaId>,
    _expiry: ExpiryWatch,
}

struct ConnectorState {
    identity: Identity,
    roster: SharedRoster,
    limits: Limits,
    /// The QUIC endpoints. Empty if the nodes are dialled over TCP.
    endpoints: Vec<Endpoint>,
    send_errors: SendErrors,
    resolver: Resolver,
}

impl fmt::Debug for QuicConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicConnector").field("replicas", &self.order).finish_non_exhaustive()
    }
}

impl QuicConnector {
    /// Creates a connector that authenticates with the client's `identity`.
    ///
    /// Each of `nodes` gives a replica's id, its client addresses (`host:port`, resolved on every
    /// attempt) and its key pins from the membership.
    ///
    /// Call it within a tokio runtime with the time and I/O drivers enabled, and keep that runtime
    /// alive.
    pub fn new(nodes: &[Member], identity: Identity) -> Result<Self, QuicError> {
        Self::with_limits(nodes, identity, Limits::default())
    }

    /// Like [`QuicConnector::new`], with custom limits. Only the timeout, window and socket limits
    /// apply.
    pub fn with_limits(
        nodes: &[Member],
        identity: Identity,
        limits: Limits,
    ) -> Result<Self, QuicError> {
        Self::check(&limits)?;
        let endpoints = Self::endpoints(&limits)?;
        Self::by(nodes, identity, None, limits, endpoints)
    }

    /// Like [`QuicConnector::with_limits`], but a node may also authenticate with a certificate
    /// from `authority`, so `nodes` need no pins. Host names are those of the addresses in `nodes`.
    pub fn with_authority(
        nodes: &[Member],
        identity: Identity,
        authority: &Authority,
        limits: Limits,
    ) -> Result<Self, QuicError> {
        Self::check(&limits)?;
        let endpoints = Self::endpoints(&limits)?;
        Self::by(nodes, identity, Some(authority), limits, endpoints)
    }

    /// Connects over TCP with TLS 1.3, for clients that cannot use UDP. The addresses must be those
    /// of [`crate::ListenOptions::listen_tcp`].
    pub fn over_tcp(
        nodes: &[Member],
        identity: Identity,
        limits: Limits,
    ) -> Result<Self, QuicError> {
        Self::check(&limits)?;
        Self::by(nodes, identity, None, limits, (Vec::new(), SendErrors::new()))
    }

    /// Like [`QuicConnector::with_authority`], over TCP.
    pub fn over_tcp_with_authority(
        nodes: &[Member],
        identity: Identity,
        authority: &Authority,
        limits: Limits,
    ) -> Result<Self, QuicError> {
        Self::check(&limits)?;
        Self::by(nodes, identity, Some(authority), limits, (Vec::new(), SendErrors::new()))
    }

    /// One dual-stack socket, or an IPv4 socket where IPv6 is off.
    fn endpoints(limits: &Limits) -> Result<(Vec<Endpoint>, SendErrors), QuicError> {
        let errors = SendErrors::new();
        let sockets = bind::udp("[::]:0")?.into_iter();
        let open = |socket| endpoint::endpoint(socket, limits, Some(errors.runtime()));
        Ok((sockets.map(open).collect::<Result<_, _>>()?, errors))
    }

    fn check(limits: &Limits) -> Result<(), QuicError> {
        limits.check()?;
        tokio::runtime::Handle::try_current().map_err(|_| QuicError::NoRuntime)?;
        Ok(())
    }

    fn by(
        nodes: &[Member],
        identity: Identity,
        authority: Option<&Authority>,
        limits: Limits,
        (endpoints, send_errors): (Vec<Endpoint>, SendErrors),
    ) -> Result<Self, QuicError> {
        let roster = Roster::of(nodes, authority).map_err(QuicError::Roster)?;
        let roster = SharedRoster::new(roster, Form::Certificate);
        let order = nodes.iter().map(|node| node.id).collect();
        let expiry = ExpiryWatch::start(&identity, "client".into());
        let resolver = Resolver::default();
        let state =
            Arc::new(ConnectorState { identity, roster, limits, endpoints, send_errors, resolver });
        Ok(Self { state, order, _expiry: expiry })
    }
}

impl ClientConnector for QuicConnector {
    fn replicas(&self) -> Vec<ReplicaId> {
        self.order.clone()
    }

    fn connect(&self, to: ReplicaId) -> Connecting {
        let state = Arc::clone(&self.state);
        Box::pin(async move {
            let linked = state.link(to).await;
            linked
                .map_err(|close| io::Error::new(io::ErrorKind::ConnectionRefused, describe(close)))
        })
    }
}

impl ConnectorState {
    async fn link(&self, to: ReplicaId) -> Result<Box<dyn ClientLink>, Close> {
        let Self { identity, roster, limits, endpoints, send_errors, resolver } = self;
        if endpoints.is_empty() {
            let dial = |remote| tcp::client::dial(identity, roster, limits, to, remote);
            let link = dial::first_that_answers(resolver, roster, to, dial).await?;
            return Ok(Box::new(link));
        }

        let config = dial::quic_config(identity, roster, limits, to, Purpose::Client)?;
        let dial =
            |remote| dial::connect_to(endpoints, send_errors, limits, config.clone(), remote);
        let connection = dial::first_that_answers(resolver, roster, to, dial).await?;
        let streams = timeout(limits.handshake_timeout, connection.open_bi()).await;
        let streams =
            streams.map_err(|_| Close::lost("timed out opening a stream to the node"))??;
        let key = connection::key_of(&connection);
        Ok(Box::new(Stream::new(connection, streams, key, None)))
    }
}

/// One end of a client's link.
pub(crate) struct Stream {
    connection: Connection,
    /// `None` once closed.
    send: Option<SendStream>,
    receive: RecvStream,
    key: Option<KeyPin>,
    /// Counts against the listener's limit until the connection is closed.
    guard: Option<ConnectionGuard>,
    /// Waits for the close reason after the other end has finished its stream.
    ending: Option<Ending>,
}

/// Yields the other end's close reason, or `None` on a timeout.
type Ending = Pin<Box<dyn Future<Output = Option<ConnectionError>> + Send>>;

impl Stream {
    pub(crate) fn new(
        connection: Connection,
        (send, receive): (SendStream, RecvStream),
        key: Option<KeyPin>,
        guard: Option<ConnectionGuard>,
    ) -> Self {
        Self { connection, send: Some(send), receive, key, guard, ending: None }
    }

    /// Waits for the close reason that follows the end of the stream.
    fn poll_ending(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let connection = self.connection.clone();
        let ending = self.ending.get_or_insert_with(|| {
            Box::pin(async move { timeout(2 * CLOSE_GRACE, connection.closed()).await.ok() })
        });
        let closed = ready!(ending.as_mut().poll(cx));
        self.ending = None;
        Poll::Ready(match closed {
            Some(error) => Err(aborted(describe(error.into()))),
            None => Ok(0),
        })
    }

    fn close_with(&mut self, code: Code, reason: &str) {
        let Some(mut send) = self.send.take() else { return };
        let connection = self.connection.clone();
        let guard = self.guard.take();
        let reason = reason.to_owned();
        let closing = async move {
            if send.finish().is_ok() {
                let _ = timeout(CLOSE_GRACE, send.stopped()).await;
            }
            connection.close(code.number(), reason.as_bytes());
            drop(guard);
        };

        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(closing)),
            // Without a runtime, the connection closes without a reason.
            Err(_) => drop(closing),
        }
    }

    fn fallen(&self, words: &dyn fmt::Display) -> io::Error {
        let text = match self.connection.close_reason() {
            Some(reason) => describe(reason.into()),
            None => words.to_string(),
        };
        aborted(text)
    }
}

/// Names the client as the refused side, as both ends present a certificate.
fn describe(close: Close) -> String {
    if close.by_peer && close.key_fault == Some(KeyFault::Certificate) {
        format!("the node refused this client: {}", close.text)
    } else {
        close.text
    }
}

fn aborted(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, text)
}

impl ClientLink for Stream {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        if self.ending.is_some() {
            return self.poll_ending(cx);
        }

        match self.receive.poll_read(cx, into) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(0)) => self.poll_ending(cx),
            Poll::Ready(Ok(count)) => Poll::Ready(Ok(count)),
            Poll::Ready(Err(ReadError::ConnectionLost(error))) => {
                Poll::Ready(Err(aborted(describe(error.into()))))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(self.fallen(&error))),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Some(send) = &mut self.send else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };

        match Pin::new(send).poll_write(cx, bytes) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(count)) => Poll::Ready(Ok(count)),
            // The other end has dropped its link, and its reason follows.
            Poll::Ready(Err(error @ WriteError::Stopped(_))) => {
                self.poll_ending(cx).map(|ended| ended.and_then(|_| Err(self.fallen(&error))))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(self.fallen(&error))),
        }
    }

    fn close(&mut self, reason: &str) {
        self.close_with(Code::Protocol, reason);
    }

    fn key(&self) -> Option<KeyPin> {
        self.key
    }

    fn remote(&self) -> String {
        bind::unmapped(self.connection.remote_address()).to_string()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close_with(Code::Shutdown, "the other end disconnected");
    }
}
