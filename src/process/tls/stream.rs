//! A TLS stream that ends when its client's certificate is no longer accepted.

use core::pin::Pin;
use core::task::{Context, Poll};
use std::io::{self, IoSlice};

use futures::FutureExt as _;
use futures::future::{BoxFuture, FusedFuture as _, Shared};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::server;

/// An established connection. Reads and writes fail once changed files refuse its client.
#[derive(Debug)]
pub struct TlsStream<S> {
    stream: server::TlsStream<BufReader<S>>,
    // Each direction has its own copy, because different tasks may wait for them.
    reading: Revocation,
    writing: Revocation,
}

impl<S> TlsStream<S> {
    pub(super) fn new(
        stream: server::TlsStream<BufReader<S>>,
        revoked: Option<BoxFuture<'static, ()>>,
    ) -> Self {
        let revocation = Revocation(revoked.map(BoxFuture::shared));
        Self { stream, reading: revocation.clone(), writing: revocation }
    }
}

/// Empty for a client without a certificate.
#[derive(Clone, Debug)]
struct Revocation(Option<Shared<BoxFuture<'static, ()>>>);

impl Revocation {
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(revoked) = &mut self.0
            && (revoked.is_terminated() || revoked.poll_unpin(context).is_ready())
        {
            return Err(io::Error::other("the client's certificate is no longer accepted"));
        }
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.reading.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writing.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writing.check(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
