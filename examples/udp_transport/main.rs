//! A replicated counter over a custom transport, which is implemented in `transport.rs`.
//! [docs/adapters.md](../../docs/adapters.md) describes what a transport must do.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{collections::BTreeMap, error::Error, net::SocketAddr, net::UdpSocket};

use paxos::storage::MemoryStorage;
use paxos::{Batch, ClusterId, Config, Format, GroupId, Membership, Node, ReplicaId, StateMachine};

mod transport;

use transport::{FRAME_BYTES_MAX, UdpTransport};

struct Counter(u64);

#[paxos::async_trait]
impl StateMachine for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
        let add = |amount| {
            self.0 = self.0.wrapping_add(amount);
            self.0
        };
        batch.commands.into_iter().map(add).collect()
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let ids = [1, 2, 3].map(ReplicaId::new);
    let mut addresses: BTreeMap<ReplicaId, SocketAddr> = BTreeMap::new();
    for id in ids {
        addresses.insert(id, UdpSocket::bind("127.0.0.1:0")?.local_addr()?);
    }
    // Every message must fit in a datagram.
    let bytes = FRAME_BYTES_MAX / 2;
    let config = Config { batch_bytes_max: bytes, page_bytes_max: bytes, ..Config::default() };
    let mut nodes = Vec::new();
    for replica in ids {
        let (cluster, group) = (ClusterId::new(7), GroupId::default());
        let membership = Membership::voters_only(ids)?;
        let format = Format { cluster, group, replica, membership };
        let node = Node::builder()
            .storage(MemoryStorage::formatted(format))
            .transport(UdpTransport::new(replica, addresses.clone()).await?)
            .config(config.clone());
        nodes.push(node.start(Counter(0)).await?);
    }
    for (id, node) in ids.iter().zip(&nodes) {
        println!("{id} made it {}", node.client().execute(1).await?);
    }
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
