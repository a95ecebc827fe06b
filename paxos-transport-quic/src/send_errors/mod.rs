//! Reports datagrams that the local kernel refuses to send.
//!
//! Quinn treats such an error as packet loss, so a missing route or a local firewall rule looks
//! like a peer that does not answer. [`SendErrors`] is quinn's tokio runtime with sockets that also
//! log the error and pass it to the dialer.
//!
//! Where the system refuses quinn's socket options, the sockets use [`plain_udp`] instead.

use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use paxos_core::pacing::Throttle;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};

use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::broadcast;

use crate::bind::unmapped;
use crate::endpoint::DATAGRAM_BYTES_MAX;
use crate::plain_udp;
use crate::priority::prioritized;

/// Every path carries this much (RFC 9000 §14). Larger datagrams may be MTU probes, which are
/// expected to fail.
const DATAGRAM_BYTES_MIN: usize = 1200;
/// Quinn's receive buffers hold this many of the largest datagrams. The kernel joins at most 64 KiB.
const RECEIVE_SEGMENTS_MAX: usize = (u16::MAX / DATAGRAM_BYTES_MAX) as usize + 1;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Errors kept for a dialer that has not looked yet.
const BACKLOG: usize = 64;

/// The send errors of the sockets opened through [`SendErrors::runtime`].
#[derive(Clone, Debug)]
pub(crate) struct SendErrors(broadcast::Sender<(SocketAddr, String)>);

impl SendErrors {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(BACKLOG))
    }

    pub(crate) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(self.clone())
    }

    /// Wraps `socket`. `state` is the outcome of setting quinn's options on it.
    pub(crate) fn wrap(
        &self,
        socket: std::net::UdpSocket,
        state: io::Result<UdpSocketState>,
    ) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        // Systems differ in the error for a missing option. A broken socket also fails below.
        if let Err(refusal) = &state {
            plain_udp::prepare(&socket, refusal)?;
        }

        Ok(Arc::new(Socket {
            state: state.ok(),
            local: socket.local_addr()?,
            io: UdpSocket::from_std(socket)?,
            errors: self.clone(),
            warnings: Mutex::default(),
        }))
    }

    /// Tells the dials of `remote` that a packet was not sent.
    pub(crate) fn report(&self, remote: SocketAddr, error: String) {
        // The send fails only if no task is dialling, and then the error is not needed.
        let _ = self.0.send((remote, error));
    }

    /// Resolves to the first error after this call in sending to `remote`.
    pub(crate) fn next(&self, remote: SocketAddr) -> impl Future<Output = String> {
        let mut errors = self.0.subscribe();
        async move {
            loop {
                // `self` keeps the channel open, so an error only means that some were skipped.
                if let Ok((to, error)) = errors.recv().await
                    && to == unmapped(remote)
                {
                    return error;
                }
            }
        }
    }
}

impl Runtime for SendErrors {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(prioritized(task));
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let state = UdpSocketState::new((&socket).into());
        self.wrap(socket, state)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Socket {
    io: UdpSocket,
    /// `None` for a plain socket.
    state: Option<UdpSocketState>,
    local: SocketAddr,
    errors: SendErrors,
    warnings: Mutex<Throttle<Instant>>,
}

impl Socket {
    fn report(&self, remote: SocketAddr, error: &io::Error) {
        let local = self.local;
        let remote = unmapped(remote);
        self.errors.report(remote, format!("this machine cannot send from {local}: {error}"));
        let mut warnings = self.warnings.lock();
        if warnings.admit(paxos_env::time::now(), LOG_INTERVAL) {
            tracing::warn!(%local, %remote, %error, "the kernel refused to send a packet");
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = match &self.state {
            Some(state) => {
                self.io.try_io(Interest::WRITABLE, || state.try_send((&self.io).into(), transmit))
            }
            None => plain_udp::send(&self.io, transmit),
        };
        match sent {
            // Quinn would end the connection on any error but this one.
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                if transmit.segment_size.unwrap_or(transmit.contents.len()) <= DATAGRAM_BYTES_MIN {
                    self.report(transmit.destination, &error);
                }
                Ok(())
            }
            result => result,
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.io.poll_recv_ready(cx))?;
            let received = match &self.state {
                Some(state) => {
                    let receive = || state.recv((&self.io).into(), buffers, meta);
                    self.io.try_io(Interest::READABLE, receive)
                }
                None => plain_udp::receive(&self.io, &mut buffers[0], &mut meta[0]).map(|()| 1),
            };
            // As in quinn, an error belongs to one datagram and does not end the endpoint. Windows
            // reports one for a datagram that is too large, and for one sent to a closed port.
            if let Ok(count) = received {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.as_ref().map_or(1, UdpSocketState::max_gso_segments)
    }

    fn max_receive_segments(&self) -> usize {
        self.state.as_ref().map_or(1, UdpSocketState::gro_segments).min(RECEIVE_SEGMENTS_MAX)
    }

    fn may_fragment(&self) -> bool {
        self.state.as_ref().is_none_or(UdpSocketState::may_fragment)
    }
}

type Writable = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Each connection waits with its own future, because `poll_send_ready` wakes only one task.
struct Poller {
    socket: Arc<Socket>,
    writable: Option<Writable>,
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, writable } = self.get_mut();
        // Quinn asks before every send, so the usual case must not allocate.
        if socket.io.try_io(Interest::WRITABLE, || Ok(())).is_ok() {
            *writable = None;
            return Poll::Ready(Ok(()));
        }

        let waiting = writable.get_or_insert_with(|| {
            let socket = Arc::clone(socket);
            Box::pin(async move { socket.io.writable().await })
        });
        let result = ready!(waiting.as_mut().poll(cx));
        *writable = None;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests;
