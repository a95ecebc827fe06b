//! The trait that a user implements.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::inbox::MessageInbox;
use super::sends::SendFn;

/// Sends bytes to an address, and hands over the bytes that arrive: over unary RPC, a message bus
/// or datagrams.
///
/// Messages may be lost, repeated or reordered. The library runs QUIC with mutual TLS inside them.
/// It passes addresses exactly as they were configured: `NAME:NUMBER`, unresolved. Each must lead
/// to one node.
///
/// | Your layer | For each message that arrives | `send` returns | A client's `open` |
/// |---|---|---|---|
/// | Unary RPC | Respond with [`MessageInbox::answer`]. | the response | does nothing |
/// | One-way | Call [`MessageInbox::deliver`]. | an empty vector | receives at any free address |
///
/// ```
/// use std::io;
///
/// use paxos_transport_quic::{MessageCarrier, MessageInbox};
/// # mod rpc {
/// #     pub struct Server;
/// #     pub struct Client;
/// #     pub fn serve<F>(_: &str, _: impl Fn(Vec<u8>) -> F) -> std::io::Result<Server> { Ok(Server) }
/// #     impl Client {
/// #         pub async fn call(&self, _: &str, request: Vec<u8>) -> std::io::Result<Vec<u8>> { Ok(request) }
/// #     }
/// # }
///
/// struct OverRpc(rpc::Client);
///
/// impl MessageCarrier for OverRpc {
///     type Endpoint = Option<rpc::Server>;
///
///     fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<Self::Endpoint> {
///         let handler = move |request: Vec<u8>| {
///             let inbox = inbox.clone();
///             async move { inbox.answer(request).await }
///         };
///         address.map(|address| rpc::serve(address, handler)).transpose()
///     }
///
///     async fn send(&self, _: &Self::Endpoint, to: &str, message: Vec<u8>) -> io::Result<Vec<u8>> {
///         self.0.call(to, message).await
///     }
/// }
/// ```
pub trait MessageCarrier: Send + Sync + 'static {
    /// What one node or client holds while it runs, such as a server or a socket. Dropping it
    /// releases its address.
    type Endpoint: Send + Sync + 'static;

    /// Starts handing the messages that arrive to `inbox`. `address` is a node's setting `listen`,
    /// and `None` for a process that only dials. A node's carrier may be opened that way too, so
    /// such a call must leave the node's inbox in place. Called within the tokio runtime.
    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<Self::Endpoint>;

    /// Sends a message to the node at `to`, which may be this one, or to an address that was passed
    /// to [`MessageInbox::deliver`]. Returns the response of a call, or else an empty vector.
    ///
    /// Several calls to one address run at once, and each may be dropped. They run on the library's
    /// own threads, within the context of the tokio runtime. One that blocks, fails or panics loses
    /// only messages to its address, and the error of the next dial there says so.
    fn send(
        &self,
        from: &Self::Endpoint,
        to: &str,
        message: Vec<u8>,
    ) -> impl Future<Output = io::Result<Vec<u8>>> + Send;

    /// Returns the size of the largest message or response that it carries: at least 1,211 bytes.
    /// Larger ones are faster, up to 1 MiB. The default is 60 KiB.
    fn message_bytes_max(&self) -> usize {
        60 << 10
    }

    /// As [`crate::StreamCarrier::allows_tcp_fallback`].
    fn allows_tcp_fallback(&self, address: &str) -> bool {
        address.parse::<SocketAddr>().is_ok()
    }
}

/// A [`MessageCarrier`] of any type.
pub(crate) trait ErasedMessageCarrier: Send + Sync {
    /// Opens an endpoint, which lasts as long as the result and its futures.
    fn start(self: Arc<Self>, address: Option<&str>, inbox: MessageInbox) -> io::Result<SendFn>;

    fn bytes_max(&self) -> usize;

    fn may_fall_back(&self, address: &str) -> bool;
}

impl<C: MessageCarrier> ErasedMessageCarrier for C {
    fn start(self: Arc<Self>, address: Option<&str>, inbox: MessageInbox) -> io::Result<SendFn> {
        let endpoint = Arc::new(self.open(address, inbox)?);
        Ok(Arc::new(move |to, message| {
            let carrier = Arc::clone(&self);
            let endpoint = Arc::clone(&endpoint);
            // Inside the future, so that a panic before the first await is caught with the others.
            Box::pin(async move { carrier.send(&endpoint, &to, message).await })
        }))
    }

    fn bytes_max(&self) -> usize {
        self.message_bytes_max()
    }

    fn may_fall_back(&self, address: &str) -> bool {
        self.allows_tcp_fallback(address)
    }
}
