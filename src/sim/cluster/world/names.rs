//! The DNS table. A record changes only when it is set, so it can be stale.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub(super) struct Names(BTreeMap<String, Vec<IpAddr>>);

impl Default for Names {
    fn default() -> Self {
        Self([("localhost".to_owned(), vec![Ipv4Addr::LOCALHOST.into()])].into())
    }
}

impl Names {
    pub(super) fn set(&mut self, name: &str, addresses: &[IpAddr]) {
        self.0.insert(name.to_ascii_lowercase(), addresses.to_vec());
    }

    /// Looks up `host:port`.
    pub(super) fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }

        let (host, port) = name.rsplit_once(':').ok_or(ErrorKind::InvalidInput)?;
        let port = port.parse().map_err(|_| ErrorKind::InvalidInput)?;
        let records = self.0.get(&host.to_ascii_lowercase()).filter(|records| !records.is_empty());
        let records = records.ok_or_else(|| io::Error::other("name or service not known"))?;
        Ok(records.iter().map(|address| SocketAddr::new(*address, port)).collect())
    }
}
