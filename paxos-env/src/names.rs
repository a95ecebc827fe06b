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
/// Fails with [`io::ErrorKind::NotFound`] if the name certainly has no address, and with another kind if
/// the name servers may be silent or failing.
pub fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "sim")]
    if let Some(process) = crate::sim::current() {
        return process.resolve(name);
    }

    let sources = || std::fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default();
    Ok(name.to_socket_addrs().map_err(|error| classify(error, &sources()))?.collect())
}

/// glibc reports the result of its last source. One after DNS thus turns an outage into a denial.
fn hides_outages(nsswitch: &str) -> bool {
    let mut lines = nsswitch.lines().filter_map(|line| line.split('#').next());
    let hosts = lines.find_map(|line| line.trim().strip_prefix("hosts:")).unwrap_or_default();
    hosts.split_whitespace().skip_while(|source| *source != "dns").nth(1).is_some()
}

fn classify(error: io::Error, nsswitch: &str) -> io::Error {
    let text = error.to_string();
    let is_denial = match error.raw_os_error() {
        Some(code) => WINDOWS_DENIALS.contains(&code),
        None => DENIALS.iter().any(|denial| text.contains(denial)),
    };

    if is_denial && !hides_outages(nsswitch) {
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
        let is_denial = |error| classify(error, "").kind() == io::ErrorKind::NotFound;
        let failed = |why| io::Error::other(format!("failed to lookup address information: {why}"));

        assert!(is_denial(failed("Name or service not known")));
        assert!(!is_denial(failed("Temporary failure in name resolution")));
        assert!(!is_denial(io::ErrorKind::NotFound.into()));
    }

    #[test]
    fn denial_counts_only_if_dns_is_the_last_source() {
        for (nsswitch, is_denial) in [
            ("passwd: files\nhosts:   files dns # myhostname\n", true),
            ("#hosts: dns files\nhosts: files myhostname resolve [!UNAVAIL=return] dns", true),
            ("hosts: files", true),
            ("hosts:\tfiles dns myhostname\r\n", false),
        ] {
            let kind = classify(io::Error::other("Name or service not known"), nsswitch).kind();
            assert_eq!(kind == io::ErrorKind::NotFound, is_denial, "{nsswitch}");
        }
    }
}
