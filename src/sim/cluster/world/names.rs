//! The DNS table. A record changes only when it is set, so it can be stale.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// How long a resolver with two servers and a search domain waits for a silent name.
const SILENCE: Duration = Duration::from_secs(40);

pub(super) struct Names {
    records: BTreeMap<String, Vec<IpAddr>>,
    /// The hosts whose name servers do not answer.
    pub(super) silent: BTreeSet<String>,
}

impl Default for Names {
    fn default() -> Self {
        let records = [("localhost".to_owned(), vec![Ipv4Addr::LOCALHOST.into()])].into();
        Self { records, silent: BTreeSet::new() }
    }
}

impl Names {
    pub(super) fn set(&mut self, name: &str, addresses: &[IpAddr]) {
        self.records.insert(name.to_ascii_lowercase(), addresses.to_vec());
    }

    /// Returns how long a lookup of `host:port` takes, if it gets no answer.
    pub(super) fn silence(&self, name: &str) -> Option<Duration> {
        let (host, _) = name.rsplit_once(':')?;
        self.silent.contains(&host.to_ascii_lowercase()).then_some(SILENCE)
    }

    /// Looks up `host:port`.
    pub(super) fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let (host, port) = name.rsplit_once(':').ok_or(ErrorKind::InvalidInput)?;
        let port = port.parse().map_err(|_| ErrorKind::InvalidInput)?;
        let records =
            self.records.get(&host.to_ascii_lowercase()).filter(|records| !records.is_empty());
        let records = records
            .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "name or service not known"))?;
        Ok(records.iter().map(|address| SocketAddr::new(*address, port)).collect())
    }
}
