//! Validates `HOST:PORT` addresses, without resolving them.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use paxos_core::quorum::VOTERS_MAX;

use super::error::quoted;

/// The longest DNS name, with its trailing dot.
const HOST_BYTES_MAX: usize = 254;

/// Checks a list of peers: valid addresses, no duplicates, and no more than a cluster's voters.
pub(super) fn check_peers(peers: &[String]) -> Result<(), String> {
    if peers.len() > VOTERS_MAX {
        let count = peers.len();
        return Err(format!("{count} addresses are listed, but the limit is {VOTERS_MAX}"));
    }

    let mut seen = Vec::new();
    for (index, peer) in peers.iter().enumerate() {
        let address = reachable(peer).map_err(|why| format!("address {}: {why}", index + 1))?;
        if seen.contains(&address) {
            return Err(format!("{peer} is listed twice"));
        }
        seen.push(address);
    }
    Ok(())
}

/// Checks a list of the names that certificates may have.
pub(super) fn check_names(names: &[String]) -> Result<(), String> {
    let is_valid = |name: &str| {
        let host = name.strip_prefix("*.").unwrap_or(name);
        name.parse::<IpAddr>().is_ok()
            || (!host.contains(':') && parse(&format!("{host}:1")).is_ok())
    };
    names.iter().find(|name| !is_valid(name)).map_or(Ok(()), |name| {
        Err(format!("{} is not a DNS name, an IP address or *.DOMAIN", quoted(name)))
    })
}

/// Parses an address that others can dial.
pub(super) fn reachable(address: &str) -> Result<(String, u16), String> {
    let (host, port) = parse(address)?;
    if port == 0 {
        return Err(format!("{address} has port 0, which other nodes cannot dial"));
    }

    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(format!("{address} names no host; it is valid only for `listen`"));
    }
    Ok((host, port))
}

/// Returns an address's host, in canonical form, and its port.
pub(super) fn parse(address: &str) -> Result<(String, u16), String> {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return Ok((address.ip().to_canonical().to_string(), address.port()));
    }

    let invalid = |why: &str| format!("{} is not HOST:PORT: {why}", quoted(address));
    if address.contains("://") {
        return Err(invalid("remove the scheme, such as http://"));
    }

    if address.contains(|c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\'')) {
        return Err(invalid("it contains a space, a quote or a separator; lists use commas"));
    }
    if address.trim_start_matches(':').parse::<u16>().is_ok() && !address.starts_with("::") {
        return Err(invalid("the host is missing; to listen on all interfaces, use [::]"));
    }

    let unbracketed = address.matches(':').count() > 1 && !address.starts_with('[');
    if unbracketed || address.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok() {
        return Err(invalid("write an IPv6 address as [::1]:7101"));
    }

    let (host, port) = address.rsplit_once(':').ok_or_else(|| invalid("the port is missing"))?;
    let port = port.parse().ok().filter(|_| !port.starts_with('+'));
    let port = port.ok_or_else(|| invalid("the port must be a number up to 65535"))?;
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if host.len() > HOST_BYTES_MAX || is_numeric || !name.split('.').all(is_label) {
        return Err(invalid("the host is neither a DNS name nor an IP address"));
    }
    Ok((name.to_ascii_lowercase(), port))
}
