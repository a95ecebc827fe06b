//! Port allocation for tests.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns the first of a range of free ports, below the ephemeral range.
pub(crate) fn free_ports(members: u16) -> u16 {
    static STEP: AtomicU16 = AtomicU16::new(0);
    let begin = (std::process::id() % 100) as u16 * 100;
    loop {
        let first = 12_000 + (begin + STEP.fetch_add(members, Ordering::Relaxed)) % 10_000;
        let free = |port: u16| {
            TcpListener::bind(("127.0.0.1", port)).is_ok()
                && UdpSocket::bind(("127.0.0.1", port + 100)).is_ok()
        };
        if (first..first + members).all(free) {
            return first;
        }
    }
}
