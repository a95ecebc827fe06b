//! Compares the addresses of nodes.

use std::net::SocketAddr;

use paxos_core::membership::Member;

/// Returns the form in which addresses are compared and stored.
pub(crate) fn canonical(address: &str) -> String {
    address
        .parse()
        .map_or_else(|_| address.to_ascii_lowercase(), |socket: SocketAddr| socket.to_string())
}

pub(crate) fn has_address(member: &Member, address: &str) -> bool {
    member.addresses.iter().any(|known| canonical(known) == canonical(address))
}
