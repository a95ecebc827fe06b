//! Name resolution, and the machine's identity.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// How glibc, musl and macOS say that a name does not exist, or has no address. The standard library
/// keeps only the text of such an error.
const DENIALS: [&str; 5] = [
    "Name or service not known",
    "No address associated with",
    "Name does not resolve",
    "Name has no usable address",
    "nodename nor servname provided",
];
/// `WSAHOST_NOT_FOUND` and `WSANO_DATA`.
const WINDOWS_DENIALS: [i32; 2] = [11001, 11004];

/// Looks up `host:port`. Blocks, unless the process is simulated.
///
/// Fails with [`io::ErrorKind::NotFound`] if the name has no address, and with another kind if the
/// name servers are silent or fail.
pub fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return process.resolve(name);
    }

    Ok(name.to_socket_addrs().map_err(classify)?.collect())
}

fn classify(error: io::Error) -> io::Error {
    let text = error.to_string();
    let is_denial = match error.raw_os_error() {
        Some(code) => WINDOWS_DENIALS.contains(&code),
        None => DENIALS.iter().any(|denial| text.contains(denial)),
    };

    if is_denial {
        io::Error::new(io::ErrorKind::NotFound, text)
    } else if error.kind() == io::ErrorKind::NotFound {
        // The resolver misses a file, which says nothing about the name.
        io::Error::other(text)
    } else {
        error
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_denial_is_not_found() {
        let is_denial = |error| classify(error).kind() == io::ErrorKind::NotFound;
        let failed = |why| io::Error::other(format!("failed to lookup address information: {why}"));

        assert!(is_denial(failed("Name or service not known")));
        assert!(!is_denial(failed("Temporary failure in name resolution")));
        assert!(!is_denial(io::ErrorKind::NotFound.into()));
    }
}
