//! A replicated counter over a custom transport, which is implemented in `transport.rs`.
//! [docs/adapters.md](../../docs/adapters.md) describes what a transport must do.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::error::Error;

use adapter_kit::scenario;
use paxos::StateMachine;
use paxos::core::membership::Member;
use paxos::low_level::node::{Config, Format, Node};
use paxos::storage::MemoryStorage;
use paxos::transport::Carrier;
use paxos::types::cluster::{ClusterId, GroupId, Membership, ReplicaId};
use paxos::types::machine::Batch;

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
    let addresses: [String; 3] = scenario::free_addresses()?;
    let member = |(id, address)| Member { addresses: vec![address], ..Member::new(id) };
    let members: Vec<_> = ids.into_iter().zip(addresses).map(member).collect();
    // Every message must fit in a datagram.
    let bytes = FRAME_BYTES_MAX / 2;
    let config = Config { batch_bytes_max: bytes, page_bytes_max: bytes, ..Config::default() };
    let mut nodes = Vec::new();
    for replica in ids {
        let (cluster, group) = (ClusterId::new(7), GroupId::default());
        let membership = Membership::majority(members.clone())?;
        let format = Format { cluster, group, replica, membership };
        let node = Node::builder()
            .storage(MemoryStorage::formatted(format.clone()))
            .transport(UdpTransport::open(format).await?)
            .config(config.clone());
        nodes.push(node.start(Counter(0)).await?);
    }
    for (id, node) in ids.iter().zip(&nodes) {
        println!("{id} made it {}", node.client().execute(1).await?);
    }
    for node in nodes {
        node.shutdown().await;
    }

    // Under `paxos::open`, founding and joining use TCP, which leaves the UDP port to the adapter.
    let run = scenario::run(scenario::free_addresses()?, |_, mut settings| {
        settings.config.batch_bytes_max = bytes;
        settings.config.page_bytes_max = bytes;
        settings.transport([Carrier::Tcp]).transport_adapter(|format, _| UdpTransport::open(format))
    });
    run.await
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic fails the test")]
mod tests {
    use paxos::sim::suite;

    use super::*;

    #[tokio::test]
    async fn documented_transport_passes_basic_suite() {
        let addresses = [(); 4].map(|()| testkit::free_address().to_string());
        let open = async |format, _| UdpTransport::open(format).await;
        let report = suite::transport_adapter(addresses.each_ref().map(String::as_str), open).await;
        assert!(!report.to_string().contains("removals"), "{report}");

        let members = [1, 2].map(|id| Member {
            addresses: vec![testkit::free_address().to_string()],
            ..Member::new(ReplicaId::new(id))
        });
        let make = async |replica| {
            let format = Format {
                cluster: ClusterId::new(7),
                group: GroupId::default(),
                replica,
                membership: Membership::majority(members.to_vec()).unwrap(),
            };
            UdpTransport::open(format).await.unwrap()
        };
        // This transport sends nothing unless polled, and the suite does not poll a silenced end.
        suite::half_open(make, |_| {}).await;
    }
}
