//! Host name lookups that do not hold up the end of the process.
//!
//! A lookup cannot be cancelled, and a tokio runtime waits for its blocking pool when it is
//! dropped. Each lookup therefore runs on its own detached thread.

use std::io;
use std::net::SocketAddr;

use tokio::sync::oneshot;

/// Resolves `host:port`. Cancel safe: the thread finishes in the background.
pub(crate) async fn lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }

    let name = name.to_owned();
    let (sender, result) = oneshot::channel();
    paxos_env::thread::spawn("paxos-resolve", move || {
        // The caller may have given up.
        let _ = sender.send(paxos_env::names::resolve(&name));
    })?;
    result.await.map_err(io::Error::other)?
}
