//! Runs this library's nodes with the in-memory transport and storage.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use paxos::storage::MemoryStorage;
use paxos::{
    Batch, Client, ClusterId, Format, GroupId, Membership, MemoryNetwork, Node, NodeOptions,
    ReplicaId, Slot, SnapshotError, SnapshotStream, StateMachine, async_trait,
};

use super::Nodes;

/// Above the largest load, which would just reach the default limit and get `Busy` errors.
const REQUESTS_MAX: usize = 1 << 18;

/// The snapshot interval and trim reserve: a few thousand commands, like openraft's defaults.
const LOG_BYTES: u64 = 512 << 10;

/// Counts commands.
pub(super) struct Counter(u64);

#[async_trait]
impl StateMachine for Counter {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = u64;

    async fn apply(&mut self, batch: Batch<()>) -> Vec<()> {
        self.0 += batch.commands.len() as u64;
        batch.commands
    }

    async fn query(&self, (): ()) -> u64 {
        self.0
    }

    async fn snapshot(&self) -> Result<SnapshotStream, SnapshotError> {
        let image = Bytes::copy_from_slice(&self.0.to_le_bytes());
        Ok(stream::iter([Ok(image)]).boxed())
    }

    async fn restore(&mut self, _: Slot, mut from: SnapshotStream) -> Result<(), SnapshotError> {
        let mut image = Vec::new();
        while let Some(piece) = from.next().await {
            image.extend_from_slice(&piece.map_err(SnapshotError::Io)?);
        }
        let other = |_| SnapshotError::Io(std::io::ErrorKind::InvalidData.into());
        self.0 = u64::from_le_bytes(image.try_into().map_err(other)?);
        Ok(())
    }
}

pub(super) struct Three {
    nodes: Vec<Node<Counter>>,
    leader: usize,
}

impl Nodes for Three {
    type Client = Client<Counter>;

    async fn start() -> Self {
        let ids = [1, 2, 3].map(ReplicaId::new);
        let membership = Membership::voters_only(ids).expect("three voters");
        let network = MemoryNetwork::new();
        let mut nodes = Vec::new();
        for replica in ids {
            let storage = MemoryStorage::formatted(Format {
                cluster: ClusterId::new(1),
                group: GroupId::default(),
                replica,
                membership: membership.clone(),
            });
            let options = NodeOptions {
                requests_max: REQUESTS_MAX,
                snapshot_log_bytes: LOG_BYTES,
                trim_reserve_bytes: LOG_BYTES,
                ..NodeOptions::default()
            };
            let builder = Node::builder()
                .storage(storage)
                .transport(network.transport(replica))
                .options(options);
            nodes.push(builder.start(Counter(0)).await.expect("a new node starts"));
        }
        loop {
            let leads = |node: &Node<Counter>| node.watch().borrow().is_leader;
            if let Some(leader) = nodes.iter().position(leads) {
                return Self { nodes, leader };
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    fn client(&self) -> Client<Counter> {
        self.nodes[self.leader].client()
    }

    async fn ask(client: &Client<Counter>, commands: usize) {
        if commands == 1 {
            client.execute(()).await.expect("the benchmark has no faults");
            return;
        }
        let replies =
            client.execute_all(vec![(); commands]).await.expect("the benchmark has no faults");
        assert_eq!(replies.len(), commands);
    }

    async fn stop(self) {
        for node in self.nodes {
            node.shutdown().await;
        }
    }
}
