//! Resolves listen addresses and binds them.
//!
//! # Invariants
//!
//! - An IP address or `localhost` is bound as given. `[::]` serves both address families, and
//!   becomes `0.0.0.0` where IPv6 is unavailable.
//! - Only the replica's own host name is ever widened to all interfaces ([`reachable`]).

use core::time::Duration;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::mpsc;

use paxos_core::ids::ReplicaId;
use socket2::{Domain, Protocol, Socket, Type};

use crate::error::QuicError;

/// How long the lookups of the peers may delay the choice of a listen address.
const PEERS_PATIENCE: Duration = Duration::from_secs(1);
/// The first 64 bits of `100::/64`.
const MADE_UP_PREFIX: u128 = 0x0100 << 48;

/// The addresses of each member.
pub(crate) type Addresses = BTreeMap<ReplicaId, Vec<String>>;

/// Returns the address that covers every way in which peers may reach `address` (`host:port`).
///
/// An IP address or `localhost` is returned unchanged. Any other name may resolve differently on
/// its own machine, so the result is all interfaces of both address families.
///
/// ```
/// use paxos_transport_quic::listen_address;
///
/// assert_eq!(listen_address("db1.example.com:7101"), "[::]:7101");
/// assert_eq!(listen_address("10.0.0.1:7101"), "10.0.0.1:7101");
/// assert_eq!(listen_address("localhost:7101"), "localhost:7101");
/// ```
#[doc(hidden)]
pub fn listen_address(address: &str) -> String {
    let host = host_of(address);
    let is_explicit = address.parse::<SocketAddr>().is_ok() || host.parse::<IpAddr>().is_ok();
    match address.rsplit_once(':') {
        Some((_, port)) if !is_explicit && !is_localhost(&host) => format!("[::]:{port}"),
        _ => address.to_owned(),
    }
}

/// Returns the host of `host:port` in canonical form, for comparisons.
pub(crate) fn host_of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).trim_end_matches('.');
    host.parse::<IpAddr>()
        .map_or_else(|_| host.to_ascii_lowercase(), |ip| ip.to_canonical().to_string())
}

/// The names of RFC 6761 §6.3, and their aliases in common `/etc/hosts` files.
fn is_localhost(host: &str) -> bool {
    let first_label = host.split('.').next().unwrap_or(host);
    host.ends_with(".localhost")
        || matches!(
            first_label,
            "localhost" | "localhost4" | "localhost6" | "ip6-localhost" | "ip6-loopback"
        )
}

/// Returns the address to bind for `address`, so that other machines can reach it.
///
/// Debian and others map a machine's own name to 127.0.1.1, while everyone else resolves it to a
/// real interface. If `address` has the replica's own host name and that resolves to loopback, all
/// interfaces are used, unless the peers are all on loopback too.
pub(crate) fn reachable(address: &str, replica: ReplicaId, members: &Addresses) -> String {
    let all_interfaces = listen_address(address);
    let mut own = members.get(&replica).into_iter().flatten();
    if all_interfaces == address
        || !own.any(|own| host_of(own) == host_of(address))
        || !resolves_to_loopback(address)
    {
        return address.to_owned();
    }

    let peers = members.iter().filter(|(id, _)| **id != replica);
    let peers: Vec<_> = peers.flat_map(|(_, addresses)| addresses).collect();
    if !peers.is_empty() && all_resolve_to_loopback(&peers) {
        return address.to_owned();
    }

    tracing::info!(
        replica = replica.number(),
        address,
        "own host name resolves to loopback; listening on all interfaces"
    );
    all_interfaces
}

/// A name that gets no answer in time may lead to another machine.
fn all_resolve_to_loopback(addresses: &[&String]) -> bool {
    let (sender, answers) = mpsc::channel();
    for address in addresses {
        let address = String::clone(address);
        let sender = sender.clone();
        let look_up = move || sender.send(resolves_to_loopback(&address));
        drop(paxos_env::thread::spawn("paxos-resolve", look_up));
    }
    drop(sender);

    addresses.iter().all(|_| answers.recv_timeout(PEERS_PATIENCE) == Ok(true))
}

fn resolves_to_loopback(address: &str) -> bool {
    let resolved = paxos_env::names::resolve(address);
    resolved.is_ok_and(|all| all.iter().any(|at| at.ip().to_canonical().is_loopback()))
}

/// Binds a UDP socket to every address of `name`.
pub(crate) fn udp(name: &str) -> Result<Vec<UdpSocket>, QuicError> {
    each(name, udp_socket)
}

/// Binds every address of `name` with `bind`. An address that this machine lacks, such as `::1`
/// where IPv6 is off, is skipped if another one works.
pub(crate) fn each<S>(
    name: &str,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
) -> Result<Vec<S>, QuicError> {
    let unresolved = |source| QuicError::Address { address: name.to_owned(), source };
    let mut addresses = paxos_env::names::resolve(name).map_err(unresolved)?;
    addresses.sort_unstable();
    addresses.dedup();

    let mut bound = Vec::new();
    let mut skipped = Vec::new();
    for address in addresses {
        match bind(address) {
            Ok(socket) => bound.push(socket),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                return Err(failure(address, error));
            }
            Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED => {
                let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
                bound.push(bind(ipv4).map_err(|error| failure(ipv4, error))?);
                tracing::info!(%address, %error, "IPv6 is unavailable; using IPv4 only");
            }
            Err(error) => skipped.push(failure(address, error)),
        }
    }

    if bound.is_empty() && !skipped.is_empty() {
        return Err(skipped.remove(0));
    }

    for error in skipped {
        tracing::warn!(name, %error, "skipping one of the name's addresses");
    }
    Ok(bound)
}

fn failure(address: SocketAddr, source: io::Error) -> QuicError {
    if source.kind() == io::ErrorKind::AddrInUse {
        QuicError::InUse { address }
    } else {
        QuicError::Socket { address: address.to_string(), source }
    }
}

fn udp_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // The unspecified address serves both families; a given one serves its own.
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Returns an address for quinn that stands for something on a carrier of messages. No packet is
/// routed to or from its prefix (RFC 6666), so no UDP peer has it.
pub(crate) fn made_up(number: u64, port: u16) -> SocketAddr {
    (Ipv6Addr::from_bits(MADE_UP_PREFIX << 64 | u128::from(number)), port).into()
}

pub(crate) fn is_made_up(address: SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V6(ip) if ip.to_bits() >> 64 == MADE_UP_PREFIX)
}

/// Undoes the mapping of IPv4 addresses into IPv6 that a dual-stack socket applies.
pub(crate) fn unmapped(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn without_ipv6_only_the_wildcard_falls_back_to_ipv4() {
        let ipv4_only = |at: SocketAddr| {
            if at.is_ipv4() { Ok(at.to_string()) } else { Err(io::ErrorKind::Unsupported.into()) }
        };
        assert_eq!(each("[::]:7101", ipv4_only).unwrap(), ["0.0.0.0:7101"]);
        let error = each("[::1]:7101", ipv4_only).unwrap_err();
        assert_eq!(error.to_string(), "cannot listen on address [::1]:7101: unsupported");
    }
}
