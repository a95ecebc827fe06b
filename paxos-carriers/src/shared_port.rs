//! What the carriers have in common, because a program's server owns their port.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::{self, OwnedPermit, Receiver, Sender};

/// The most connections that wait for the node to accept them. Further ones are refused.
pub(crate) const BACKLOG: usize = 128;
/// The most bytes in a message. The other side ends a connection that brings more, so a larger
/// value would cut the links to running nodes.
pub(crate) const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// Proxies close idle connections, nginx after 60 s, and a client's link may be idle for longer.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The other side counts as gone after this long without a message.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(45);
/// The reason that the other side gets if [`Backlog::reserve`] fails.
pub(crate) const REFUSAL: &str = "the node is stopped or busy";

pub(crate) type Listener = Receiver<DuplexStream>;

/// Passes connections from the server to the node, which may restart while the server runs.
#[derive(Clone, Default)]
pub(crate) struct Backlog {
    /// Leads to the node's listener, and is closed once that is dropped.
    sender: Arc<Mutex<Option<Sender<DuplexStream>>>>,
}

impl Backlog {
    /// Binds nothing. Fails if another node has this backlog, and would get its connections.
    pub(crate) fn listen(&self) -> io::Result<Listener> {
        let mut own = self.sender.lock();
        if own.as_ref().is_some_and(|sender| !sender.is_closed()) {
            let reason = "another node listens on this carrier: give each node its own";
            return Err(io::Error::new(ErrorKind::AddrInUse, reason));
        }

        let (sender, listener) = mpsc::channel(BACKLOG);
        *own = Some(sender);
        Ok(listener)
    }

    /// Takes a place for one connection, if the node listens and has room.
    pub(crate) fn reserve(&self) -> Option<OwnedPermit<DuplexStream>> {
        self.sender.lock().clone()?.try_reserve_owned().ok()
    }
}

pub(crate) async fn accept(listener: &mut Listener) -> io::Result<DuplexStream> {
    listener.recv().await.ok_or_else(|| ErrorKind::NotConnected.into())
}

/// Checks an address before it goes into a URL. It may come from another node, and must not choose
/// the path.
pub(crate) fn authority(address: &str) -> io::Result<Authority> {
    address.parse().map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
}
