//! A user's own kind of byte stream, in the place of TCP.

use core::any::Any;
use core::fmt;
use core::panic::AssertUnwindSafe;
use core::pin::Pin;
use core::time::Duration;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::messages::{ErasedMessageCarrier, MessageCarrier};

/// The delay after a failed accept, for example for lack of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A socket of any kind, with or without TLS.
pub(crate) type Socket = Box<dyn Duplex>;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Any + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Any + Send + Sync + Unpin> Duplex for T {}

/// Opens and accepts reliable, ordered byte streams, such as Unix sockets or those of a tunnel.
///
/// The library adds TLS, framing, time limits and reconnection. It passes addresses exactly as they
/// were configured: `NAME:NUMBER`, unresolved. They may come from other
/// nodes, so check one before using it as a path. See `examples/unix_sockets.rs`.
pub trait StreamCarrier: Send + Sync + 'static {
    /// A connection. Dropping it closes it, and reading must end once the other side is gone.
    /// Wrap one that is not `Sync` in [`crate::SyncStream`].
    type Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static;
    /// The source of incoming connections. Dropping it releases its address.
    type Listener: Send + 'static;

    /// Starts listening at this node's address. Called within the tokio runtime.
    fn listen(&self, address: &str) -> io::Result<Self::Listener>;

    /// Waits for the next connection. An error is logged, and the call repeated after a pause.
    fn accept(
        &self,
        listener: &mut Self::Listener,
    ) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Connects to the node at `address`, which may be this one. The future may be dropped.
    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Returns whether a member that listens at an IP address may dial `address` over TCP when this
    /// carrier cannot reach it. That links it to members without the carrier while a cluster
    /// switches.
    ///
    /// The default allows only an IP address, because DNS may give a carrier's name to another host.
    /// Return `true` if your names are in DNS, or `false` to send nothing outside the carrier.
    fn allows_tcp_fallback(&self, address: &str) -> bool {
        address.parse::<SocketAddr>().is_ok()
    }
}

/// A [`StreamCarrier`] or a [`MessageCarrier`] of any type. Cheap to clone.
#[doc(hidden)]
pub struct CustomCarrier {
    carrier: AssertUnwindSafe<Kind>,
    written: Arc<[String]>,
}

#[derive(Clone)]
enum Kind {
    Streams(Arc<dyn ErasedCarrier>),
    Messages(Arc<dyn ErasedMessageCarrier>),
}

impl CustomCarrier {
    /// Wraps `carrier`.
    pub fn new(carrier: impl StreamCarrier) -> Self {
        Self::of_kind(Kind::Streams(Arc::new(carrier)))
    }

    /// Wraps a carrier of messages.
    pub fn of_messages(carrier: impl MessageCarrier) -> Self {
        Self::of_kind(Kind::Messages(Arc::new(carrier)))
    }

    fn of_kind(kind: Kind) -> Self {
        Self { carrier: AssertUnwindSafe(kind), written: Arc::default() }
    }

    pub(crate) fn messages(&self) -> Option<Arc<dyn ErasedMessageCarrier>> {
        match &*self.carrier {
            Kind::Streams(_) => None,
            Kind::Messages(carrier) => Some(Arc::clone(carrier)),
        }
    }

    fn streams(&self) -> io::Result<&Arc<dyn ErasedCarrier>> {
        match &*self.carrier {
            Kind::Streams(carrier) => Ok(carrier),
            Kind::Messages(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Returns whether it has the streams of a simulated process, which stand for TCP.
    pub(crate) fn stands_for_tcp(&self) -> bool {
        paxos_env::is_simulated() && matches!(*self.carrier, Kind::Streams(_))
    }

    /// Gives the carrier these addresses as they are `written`, even if a caller has them in another
    /// case. A stored membership may have them in lower case.
    #[doc(hidden)]
    #[must_use]
    pub fn with_spelling(self, written: &[String]) -> Self {
        Self { written: written.into(), ..self }
    }

    pub(crate) fn spell<'a>(&'a self, address: &'a str) -> &'a str {
        let mut written = self.written.iter();
        written
            .find(|written| written.eq_ignore_ascii_case(address))
            .map_or(address, String::as_str)
    }

    /// Listens at `address`. The future passes each socket to `deliver`, and never ends.
    pub(crate) fn serve(
        &self,
        address: &str,
        deliver: Deliver,
    ) -> io::Result<BoxFuture<'static, ()>> {
        Arc::clone(self.streams()?).serve(address, deliver)
    }

    pub(crate) async fn connect(&self, address: &str) -> io::Result<Socket> {
        self.streams()?.open(self.spell(address)).await
    }

    pub(crate) fn allows_tcp_fallback(&self, address: &str) -> bool {
        match &*self.carrier {
            Kind::Streams(carrier) => carrier.may_fall_back(self.spell(address)),
            Kind::Messages(carrier) => carrier.may_fall_back(self.spell(address)),
        }
    }
}

impl Clone for CustomCarrier {
    fn clone(&self) -> Self {
        Self {
            carrier: AssertUnwindSafe(self.carrier.0.clone()),
            written: Arc::clone(&self.written),
        }
    }
}

impl fmt::Debug for CustomCarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CustomCarrier").finish_non_exhaustive()
    }
}

type Deliver = Box<dyn Fn(Socket) + Send>;

trait ErasedCarrier: Send + Sync {
    fn serve(
        self: Arc<Self>,
        address: &str,
        deliver: Deliver,
    ) -> io::Result<BoxFuture<'static, ()>>;

    fn open<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Socket>>;

    fn may_fall_back(&self, address: &str) -> bool;
}

impl<C: StreamCarrier> ErasedCarrier for C {
    fn serve(
        self: Arc<Self>,
        address: &str,
        deliver: Deliver,
    ) -> io::Result<BoxFuture<'static, ()>> {
        let mut listener = self.listen(address)?;
        Ok(Box::pin(async move {
            loop {
                match self.accept(&mut listener).await {
                    Ok(stream) => deliver(Box::new(stream)),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        }))
    }

    fn open<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Socket>> {
        Box::pin(async move { Ok(Box::new(self.connect(address).await?) as Socket) })
    }

    fn may_fall_back(&self, address: &str) -> bool {
        self.allows_tcp_fallback(address)
    }
}
