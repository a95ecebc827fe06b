//! A carrier of messages within one process.

use core::future::ready;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::RwLock;

use super::format::MESSAGE_BYTES_MAX;
use super::{MessageCarrier, MessageInbox};

/// Connects the nodes and clients of one process without sockets, for tests and benchmarks. Give
/// each of them a clone.
#[derive(Clone, Debug, Default)]
pub struct ChannelCarrier {
    inboxes: Arc<RwLock<BTreeMap<String, MessageInbox>>>,
}

/// An address on a [`ChannelCarrier`].
#[derive(Debug)]
pub struct ChannelEndpoint {
    carrier: ChannelCarrier,
    address: String,
}

impl MessageCarrier for ChannelCarrier {
    type Endpoint = ChannelEndpoint;

    fn open(&self, address: Option<&str>, inbox: MessageInbox) -> io::Result<ChannelEndpoint> {
        let unused = || format!("client-{:x}", paxos_env::random::next_u64());
        let address = address.map_or_else(unused, str::to_owned);

        let mut inboxes = self.inboxes.write();
        if inboxes.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        inboxes.insert(address.clone(), inbox);
        Ok(ChannelEndpoint { carrier: self.clone(), address })
    }

    fn send(
        &self,
        from: &ChannelEndpoint,
        to: &str,
        message: Vec<u8>,
    ) -> impl Future<Output = io::Result<Vec<u8>>> + Send {
        let inbox = self.inboxes.read().get(to).cloned();
        let delivered = inbox.map(|inbox| inbox.deliver(&from.address, message));
        ready(delivered.map(|()| Vec::new()).ok_or_else(|| io::ErrorKind::ConnectionRefused.into()))
    }

    fn message_bytes_max(&self) -> usize {
        MESSAGE_BYTES_MAX
    }

    fn allows_tcp_fallback(&self, _: &str) -> bool {
        false
    }
}

impl Drop for ChannelEndpoint {
    fn drop(&mut self) {
        self.carrier.inboxes.write().remove(&self.address);
    }
}
