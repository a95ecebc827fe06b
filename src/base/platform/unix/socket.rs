//! Accepts connections on a private socket.

use std::io;
use std::path::Path;

use paxos_env::platform::socket::{self, ShortPath};
use tokio::net::UnixListener;

pub(crate) use tokio::net::UnixStream as Stream;

#[derive(Debug)]
pub(crate) struct Listener(UnixListener);

impl Listener {
    pub(crate) fn new(bound: socket::Listener) -> io::Result<Self> {
        bound.set_nonblocking(true)?;
        UnixListener::from_std(bound).map(Self)
    }

    /// Cancel safe.
    pub(crate) async fn accept(&mut self) -> io::Result<Stream> {
        Ok(self.0.accept().await?.0)
    }
}

/// Returns whether a socket certainly has no listener.
pub(crate) async fn is_abandoned(path: &Path) -> bool {
    let Ok(path) = ShortPath::to(path) else { return false };
    let connected = Stream::connect(&path).await;
    // Any other error may come from a listener that is not accepting right now.
    connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}
