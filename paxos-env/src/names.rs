//! Name resolution, and the machine's identity.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// Looks up `host:port`. Blocks, unless the process is simulated.
///
/// A failure does not show that the name is deleted: resolvers report some outages in the same words.
pub fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return process.resolve(name);
    }

    Ok(name.to_socket_addrs()?.collect())
}

/// Like [`simulated_delay_of`], for a name that has no delay of its own.
pub fn simulated_delay() -> Option<Duration> {
    simulated_delay_of("")
}

/// Returns how long a lookup of `name` takes, if the process is simulated and that is any time at all.
pub fn simulated_delay_of(name: &str) -> Option<Duration> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return Some(process.lookup_delay_of(name)).filter(|delay| !delay.is_zero());
    }

    let _ = name;
    None
}

/// Returns a text that identifies the machine and its current boot. Fails outside Linux.
pub fn boot_id() -> io::Result<String> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return Ok(process.boot_id());
    }

    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
}
