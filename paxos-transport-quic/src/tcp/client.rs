//! A remote client's link over TCP: one TLS socket, with the same records as replicas use.
//!
//! # Invariants
//!
//! - The node sends first, once the client's key is accepted, so a refusal is a connect error
//!   rather than a dropped link.
//! - The closing side sends its reason in a final record.
//! - TCP keepalive detects a dead peer.

use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::{Buf as _, Bytes, BytesMut};
use parking_lot::Mutex;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::KeyPin;
use paxos_core::port::ClientLink;
use socket2::TcpKeepalive;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::record::{self, BODY_MAX, Kind};
use super::{Socket, Target, connect};
use crate::admission::{ConnectionGuard, Credentials, SharedClients};
use crate::bind;
use crate::close::{Close, GONE, KeyFault};
use crate::error::QuicError;
use crate::identity::Identity;
use crate::limits::Limits;
use crate::tls::{self, SharedRoster, Trust};
use crate::wire::Code;

/// The node's first bytes.
pub(crate) const WELCOME: [u8; 4] = *b"PXC\x01";
/// The time allowed for the last bytes to arrive.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One end of a link.
pub(crate) struct Stream {
    line: Arc<Mutex<LinkState>>,
    key: KeyPin,
    pub(crate) remote: String,
}

/// Closes a link from outside, even while its owner is busy.
#[derive(Debug)]
pub(crate) struct CloseHandle(Weak<Mutex<LinkState>>);

/// A link's socket and buffers.
struct LinkState {
    /// `None` once closed.
    socket: Option<Socket>,
    /// Records not yet written to the socket.
    out: Bytes,
    /// Whether the TLS layer may hold unwritten bytes.
    unflushed: bool,
    /// Received bytes that are not yet parsed.
    received: BytesMut,
    /// Parsed data that is not yet read.
    body: Bytes,
    /// The close reason.
    ended: Option<String>,
    /// Wakes the task that owns the link.
    holder: Option<Waker>,
    /// Needed because the link may be closed from outside the runtime.
    runtime: Handle,
    /// Counts against the listener's limit until the socket is closed.
    guard: Option<ConnectionGuard>,
    /// Dropped when the link is closed.
    observer: Option<oneshot::Sender<()>>,
}

/// Connects to the node of a replica at one of its addresses.
pub(crate) async fn dial(
    identity: &Identity,
    roster: &SharedRoster,
    limits: &Limits,
    replica: ReplicaId,
    remote: SocketAddr,
) -> Result<Stream, Close> {
    let config = tls::client_tls(identity, roster, replica, tls::ALPN_TCP_CLIENT);
    let config = config.map_err(|error| Close::lost(error.to_string()))?;
    let dialling = async {
        let stream = Target::Tcp(remote).connect().await?;
        watch(&stream, limits);
        let (mut socket, certificates) = connect::secure(stream, config).await?;
        let mut welcome = [0; WELCOME.len()];
        socket.read_exact(&mut welcome).await?;
        Ok((socket, certificates, welcome))
    };

    let late = |_| Target::Tcp(remote).timed_out(limits.handshake_timeout);
    let dialled = timeout(limits.handshake_timeout, dialling).await.map_err(late)?;
    let (socket, certificates, welcome) = dialled.map_err(|error: io::Error| refused(&error))?;
    if welcome != WELCOME {
        return Err(Close::ours(Code::Version, "the node speaks another version of this protocol"));
    }
    Ok(Stream::new(socket, connect::key_of(Some(&certificates))?, remote.to_string(), None))
}

/// Converts a dial error. An alert that names no certificate problem means an unknown key.
fn refused(error: &io::Error) -> Close {
    let close = Close::of_socket(error);
    let unknown = close.by_peer
        && close.code == Some(Code::Key)
        && close.key_fault != Some(KeyFault::Certificate);
    let text = "its key is not an allowed client key".into();
    if unknown { Close { text, ..close } } else { close }
}

/// A TCP listener for clients.
pub(crate) struct Acceptor {
    listener: TcpListener,
    tls: TlsAcceptor,
}

impl Acceptor {
    /// Listens on every address of `name`.
    pub(crate) fn open(
        name: &str,
        identity: &Identity,
        clients: &SharedClients,
        limits: &Limits,
    ) -> Result<Vec<Self>, QuicError> {
        let trust = Trust::Clients(clients.clone());
        let config = tls::server_tls(identity, trust, &[tls::ALPN_TCP_CLIENT]);
        let tls = TlsAcceptor::from(Arc::new(config.map_err(QuicError::tls)?));
        let listeners = bind::each(name, |at| connect::listen(at, limits))?;
        let open = |listener| Ok(Self { listener: connect::adopt(listener)?, tls: tls.clone() });
        listeners.into_iter().map(open).collect()
    }

    pub(crate) fn local_addr(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Accepts the next socket.
    pub(crate) async fn next(&self) -> Accepted {
        let (stream, remote) = connect::next(&self.listener).await;
        Accepted { stream, remote, tls: self.tls.clone() }
    }
}

/// An accepted socket, before the TLS handshake.
pub(crate) struct Accepted {
    stream: tokio::net::TcpStream,
    pub(crate) remote: SocketAddr,
    tls: TlsAcceptor,
}

impl Accepted {
    /// Waits for the client's first byte, or the socket's end.
    pub(crate) async fn spoken(&self) -> io::Result<usize> {
        self.stream.peek(&mut [0]).await
    }

    /// Runs the TLS handshake.
    pub(crate) async fn secure(self, limits: &Limits) -> Result<Authenticated, Close> {
        let socket: Socket = Box::new(self.stream);
        watch(&socket, limits);
        let secured = self.tls.accept(socket).await;
        let stream = secured.map_err(|error| Close::of_socket(&error))?;
        let credentials = Credentials::of(stream.get_ref().1.peer_certificates())?;
        Ok(Authenticated { socket: Box::new(stream), remote: self.remote, credentials })
    }
}

/// A client that has completed the TLS handshake.
pub(crate) struct Authenticated {
    socket: Socket,
    remote: SocketAddr,
    pub(crate) credentials: Credentials,
}

impl Authenticated {
    /// Passes `admit` a handle that closes the link and, if it succeeds, sends the welcome.
    pub(crate) async fn welcome(
        mut self,
        admit: impl FnOnce(CloseHandle) -> Result<ConnectionGuard, Close>,
    ) -> Result<Stream, Close> {
        let lost = |error: io::Error| Close::of_socket(&error);
        let line = Arc::new(Mutex::new(LinkState::new()));
        let guard = admit(CloseHandle(Arc::downgrade(&line)))?;
        self.socket.write_all(&WELCOME).await.map_err(lost)?;
        self.socket.flush().await.map_err(lost)?;

        let stream = Stream { line, key: self.credentials.pin, remote: self.remote.to_string() };
        stream.begin(self.socket, Some(guard))?;
        Ok(stream)
    }
}

/// The kernel drops a client that does not read after this multiple of the idle timeout.
#[cfg(any(target_os = "android", target_os = "linux"))]
const UNREAD_TIMES: u32 = 4;

/// Enables TCP keepalive and timeouts, so that the kernel closes a dead connection.
pub(crate) fn watch(socket: &Socket, limits: &Limits) {
    let Some(socket) = connect::options_of(socket) else { return };
    let whole_seconds = |time: Duration| Duration::from_secs(time.as_secs().max(1));
    let asking = TcpKeepalive::new()
        .with_time(whole_seconds(limits.keep_alive))
        .with_interval(whole_seconds(limits.keep_alive));
    let tuned = socket.set_tcp_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&asking));
    // Without this, unacknowledged data is retransmitted for about 15 minutes. It also drops a live
    // peer that reads nothing, for which the server has a separate limit.
    #[cfg(any(target_os = "android", target_os = "linux"))]
    let tuned = tuned.and_then(|()| {
        socket.set_tcp_user_timeout(Some(limits.idle_timeout.saturating_mul(UNREAD_TIMES)))
    });
    if let Err(error) = tuned {
        tracing::debug!(%error, "cannot set socket options");
    }
}

fn aborted(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, text.into())
}

impl CloseHandle {
    pub(crate) fn cut(self, code: Code, reason: &str) {
        if let Some(line) = self.0.upgrade() {
            line.lock().close(code, reason);
        }
    }
}

impl LinkState {
    /// Creates the state before the socket is attached.
    fn new() -> Self {
        Self {
            socket: None,
            out: Bytes::new(),
            unflushed: false,
            received: BytesMut::new(),
            body: Bytes::new(),
            ended: None,
            holder: None,
            runtime: Handle::current(),
            guard: None,
            observer: None,
        }
    }

    /// Returns the socket, or an error if it is closed.
    fn socket(&mut self) -> io::Result<&mut Socket> {
        let closed = self.ended.as_deref().unwrap_or("closed by this side");
        self.socket.as_mut().ok_or_else(|| aborted(closed))
    }

    /// Writes and flushes the pending records.
    fn poll_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let out = self.out.clone();
            let count = ready!(Pin::new(self.socket()?).poll_write(cx, &out))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(count);
            self.unflushed = true;
        }

        if self.unflushed {
            ready!(Pin::new(self.socket()?).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        self.holder = Some(cx.waker().clone());

        // Keep flushing while the owner only reads. A write error surfaces below, after the
        // received data.
        let _ = self.poll_out(cx);
        loop {
            if !self.body.is_empty() {
                let count = into.len().min(self.body.len());
                self.body.copy_to_slice(&mut into[..count]);
                return Poll::Ready(Ok(count));
            }

            if let Some(text) = &self.ended {
                return Poll::Ready(Err(aborted(text)));
            }
            if self.unpack()? {
                continue;
            }

            self.received.reserve(BODY_MAX);
            let mut received = core::mem::take(&mut self.received);
            let read = pin!(self.socket()?.read_buf(&mut received)).poll(cx);
            self.received = received;
            self.ended = match ready!(read) {
                Ok(0) => Some(GONE.into()),
                Ok(_) => None,
                Err(error) => Some(Close::of_socket(&error).text),
            };
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.holder = Some(cx.waker().clone());
        ready!(self.poll_out(cx))?;
        self.socket()?;

        let count = bytes.len().min(BODY_MAX);
        self.out = record::data(&bytes[..count]).into();
        match self.poll_out(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(count)),
        }
    }

    /// Parses the next record. Returns `false` if it is incomplete.
    fn unpack(&mut self) -> io::Result<bool> {
        let parsed = record::parse(&self.received).map_err(|error| aborted(error.to_string()))?;
        let Some((kind, body)) = parsed else { return Ok(false) };
        let body = self.received.split_to(body.end).freeze().slice(body);
        match kind {
            Kind::Data => self.body = body,
            Kind::Alive => {}
            Kind::Close => self.ended = Some(record::parse_close(&body).text),
        }
        Ok(true)
    }

    /// Sends the pending records and the close reason in the background.
    fn close(&mut self, code: Code, reason: &str) {
        self.ended.get_or_insert_with(|| reason.to_owned());
        self.observer = None;
        let Some(mut socket) = self.socket.take() else { return };

        let out = core::mem::take(&mut self.out);
        let last = record::close(code, reason);
        let guard = self.guard.take();
        self.runtime.spawn(async move {
            let said = async {
                socket.write_all(&out).await?;
                socket.write_all(&last).await?;
                socket.shutdown().await?;
                // Closing with unread bytes would reset the connection and could discard the
                // reason.
                let mut rest = [0; 1024];
                while socket.read(&mut rest).await? > 0 {}
                io::Result::Ok(())
            };

            // Best effort: the other end may be gone.
            let _ = timeout(CLOSE_TIMEOUT, said).await;
            drop(guard);
        });

        if let Some(holder) = self.holder.take() {
            holder.wake();
        }
    }
}

impl Stream {
    pub(crate) fn new(
        socket: Socket,
        key: KeyPin,
        remote: String,
        guard: Option<ConnectionGuard>,
    ) -> Self {
        let state = LinkState { socket: Some(socket), guard, ..LinkState::new() };
        Self { line: Arc::new(Mutex::new(state)), key, remote }
    }

    /// Returns a handle that closes the link, and a channel that ends when it is closed.
    pub(crate) fn observe(&self) -> (CloseHandle, oneshot::Receiver<()>) {
        let (observer, closed) = oneshot::channel();
        self.line.lock().observer = Some(observer);
        (CloseHandle(Arc::downgrade(&self.line)), closed)
    }

    /// Attaches the socket, unless the link was already closed.
    fn begin(&self, socket: Socket, guard: Option<ConnectionGuard>) -> Result<(), Close> {
        let mut line = self.line.lock();
        if let Some(reason) = &line.ended {
            return Err(Close::ours(Code::Key, reason));
        }
        line.socket = Some(socket);
        line.guard = guard;
        Ok(())
    }
}

impl ClientLink for Stream {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        self.line.lock().poll_read(cx, into)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.line.lock().poll_write(cx, bytes)
    }

    fn close(&mut self, reason: &str) {
        self.line.lock().close(Code::Protocol, reason);
    }

    fn key(&self) -> Option<KeyPin> {
        Some(self.key)
    }

    fn remote(&self) -> String {
        self.remote.clone()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.line.lock().close(Code::Shutdown, "the other end disconnected");
    }
}
