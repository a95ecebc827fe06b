//! The graceful stop of a member's ports.
//!
//! The ports close, clients are told to start no more calls, and streams end. Calls in progress get
//! their replies. The node stops only afterwards, so no applied write is reported as failed.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};

use crate::server::listen::{Backend, Listener};

/// The longest that a closing connection discards input, so that the client receives the last reply.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The ports of one member. Dropping this closes all connections at once.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    tasks: JoinSet<()>,
    stopping: Stopping,
}

/// Whether the member has begun to stop.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stopping(watch::Sender<bool>);

impl Stopping {
    pub(crate) async fn begun(&self) {
        // This cannot fail while `self` holds a sender.
        let _begun = self.0.subscribe().wait_for(|begun| *begun).await.is_ok();
    }
}

impl Ports {
    pub(crate) fn stopping(&self) -> Stopping {
        self.stopping.clone()
    }

    /// Serves a port once `listener` has resolved.
    pub(crate) fn serve(
        &mut self,
        listener: impl Future<Output = Listener> + Send + 'static,
        backend: impl Fn() -> Backend + Send + 'static,
    ) {
        let stopping = self.stopping();
        self.tasks.spawn(async move {
            tokio::select! {
                listener = listener => listener.serve(backend, &stopping).await,
                () = stopping.begun() => {}
            }
        });
    }

    /// Closes the ports, and waits for the connections a little longer than a request can take.
    pub(crate) async fn drain(mut self, request_timeout: Duration) {
        self.stopping.0.send_replace(true);

        let closed = async { while self.tasks.join_next().await.is_some() {} };
        if timeout(request_timeout.saturating_add(2 * LINGER_TIMEOUT), closed).await.is_err() {
            tracing::warn!("closing clients that did not read their replies in time");
        }
        self.tasks.shutdown().await;
    }
}

/// A socket that, during a stop, waits briefly for the client to close first. Otherwise the client's
/// next frame would cause a reset, which discards the replies that it has not read.
pub(crate) struct Lingering {
    socket: TcpStream,
    stopping: Stopping,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Lingering {
    pub(crate) fn new(socket: TcpStream, stopping: Stopping) -> Self {
        Self { socket, stopping, deadline: None }
    }
}

impl AsyncRead for Lingering {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for Lingering {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, stopping, deadline } = self.get_mut();
        if deadline.is_none() {
            ready!(Pin::new(&mut *socket).poll_shutdown(context))?;
        }
        if !*stopping.0.borrow() {
            return Poll::Ready(Ok(()));
        }

        let deadline = deadline.get_or_insert_with(|| Box::pin(sleep(LINGER_TIMEOUT)));
        let mut discarded = [0; 4096];
        while deadline.as_mut().poll(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            ready!(Pin::new(&mut *socket).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
