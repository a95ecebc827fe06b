//! The link of a remote client, as the limits per client see it.

use core::task::{Context, Poll};
use std::io;

use paxos_core::membership::KeyPin;
use paxos_core::port::ClientLink;
use ring::digest::{SHA256, digest};

/// A link whose key stands for one client: the hash of the proved key and the client's socket.
///
/// All instances of a program usually share a certificate, and must not share one client's limits.
/// With a secret, each client has a key of its own anyway.
pub(crate) struct PerClient {
    link: Box<dyn ClientLink>,
    key: KeyPin,
}

impl PerClient {
    pub(crate) fn new(link: Box<dyn ClientLink>) -> Self {
        let client = [&link.key().unwrap_or_default()[..], link.remote().as_bytes()].concat();
        let key = digest(&SHA256, &client).as_ref().try_into().expect("SHA-256 has 32 bytes");
        Self { link, key }
    }
}

impl ClientLink for PerClient {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        self.link.poll_read(cx, into)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.link.poll_write(cx, bytes)
    }

    fn close(&mut self, reason: &str) {
        self.link.close(reason);
    }

    fn key(&self) -> Option<KeyPin> {
        Some(self.key)
    }

    fn remote(&self) -> String {
        self.link.remote()
    }
}
