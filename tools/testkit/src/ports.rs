//! Loopback ports that stay free while a test's server is down.
//!
//! A process claims a block of ports by listening on the block's first port until it exits.
//!
//! # Invariants
//!
//! - No port is given out twice, by one process or by several that run at the same time.
//! - Every port of a block was free for both TCP and UDP when the block was claimed.
//! - All ports are below the ephemeral ranges of Linux and macOS, so no client socket takes one.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::process;
use std::sync::{Mutex, PoisonError};

/// The distance from a client port to its peer port in `kv` and `consistent-core`.
pub const PEER_PORT_OFFSET: u16 = 100;

/// The nodes of the released fixtures ask their recorded addresses whether they are a copy. Those are
/// just above a multiple of 100, where no block's first ports may therefore lie.
const FIRST_PORT: u16 = 10_050;
const BLOCK_PORTS: u16 = 2 * PEER_PORT_OFFSET;
const BLOCKS: u16 = 110;

struct Block {
    /// The ports of the lower half that have not been given out.
    unused: Range<u16>,
    _claim: TcpListener,
}

impl Block {
    fn claim(first: u16) -> Option<Self> {
        let claim = TcpListener::bind(loopback(first)).ok()?;
        let is_free =
            |address| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();

        let are_free = (first + 1..first + BLOCK_PORTS).map(loopback).all(is_free);
        are_free.then_some(Self { unused: first + 1..first + PEER_PORT_OFFSET, _claim: claim })
    }

    fn claim_any() -> Self {
        // Successive processes start at different blocks, away from each other's late packets.
        let start = (process::id() % u32::from(BLOCKS)) as u16;
        (start..start + BLOCKS)
            .find_map(|index| Self::claim(FIRST_PORT + index % BLOCKS * BLOCK_PORTS))
            .expect("no block of ports is free: run fewer tests at once")
    }

    fn take(&mut self, count: u16) -> Option<u16> {
        let first = self.unused.start;
        if first + count > self.unused.end {
            return None;
        }

        self.unused.start += count;
        Some(first)
    }
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Reserves `count` consecutive ports, and those [`PEER_PORT_OFFSET`] above them, until this
/// process exits. Returns the first.
pub fn free_ports(count: u16) -> u16 {
    static CLAIMED: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    assert!((1..PEER_PORT_OFFSET).contains(&count), "cannot reserve {count} consecutive ports");

    let mut blocks = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(first) = blocks.iter_mut().find_map(|block| block.take(count)) {
        return first;
    }

    // macOS starts with 256 open files, too few for several clusters in one process.
    let _limit = rlimit::increase_nofile_limit(4096);

    let mut block = Block::claim_any();
    let first = block.take(count).expect("a new block has enough ports");
    blocks.push(block);
    first
}

/// Reserves one port of 127.0.0.1 until this process exits.
pub fn free_address() -> SocketAddr {
    loopback(free_ports(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::programs::in_child_process;

    #[test]
    fn no_port_is_given_out_twice() {
        let mut seen = BTreeSet::new();
        for count in [1, 99, 10, 60, 60, 24, 1] {
            let first = free_ports(count);
            for port in first..first + count {
                assert!(seen.insert(port) && seen.insert(port + PEER_PORT_OFFSET), "{port}");
            }
        }
    }

    #[test]
    fn block_is_refused_while_it_is_claimed_or_a_port_is_in_use() {
        // A child that another test is starting would briefly keep closed sockets open.
        if !in_child_process(&[]) {
            return;
        }
        let block = Block::claim_any();
        let first = block.unused.start - 1;
        let last = loopback(first + BLOCK_PORTS - 1);
        assert!(Block::claim(first).is_none());

        let udp = UdpSocket::bind(last).expect("the port is free");
        drop(block);
        assert!(Block::claim(first).is_none());

        let _tcp = TcpListener::bind(last).expect("the port is free");
        drop(udp);
        assert!(Block::claim(first).is_none());
    }
}
