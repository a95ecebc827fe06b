//! Reads a replica's `INFO` output.

use std::net::SocketAddr;
use std::time::Duration;

use resp_client::{Client, Reply};

/// One section of a replica's `INFO` output.
#[derive(Clone, Debug)]
pub(crate) struct Info(String);

impl Info {
    /// Fetches `INFO section`. Returns `None` if the replica does not answer with text.
    pub(crate) fn fetch(section: &str, address: SocketAddr, timeout: Duration) -> Option<Self> {
        let mut client = Client::connect(address, timeout).ok()?;
        let Reply::Bulk(text) = client.call(&["INFO", section]).ok()? else { return None };
        String::from_utf8(text).ok().map(Self)
    }

    /// Returns the value of the field `name`.
    pub(crate) fn line(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }
}
