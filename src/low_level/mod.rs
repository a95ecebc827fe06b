//! Nodes and hosts that you assemble yourself, with your own ids, storage and transport.
//!
//! Most programs call `paxos::open` instead, which does that for them.
//!
//! You implement [`StateMachine`](crate::StateMachine). Each replica runs a [`Node`](crate::Node) with its own copy of it, on a storage
//! and a transport of your choice, and takes commands through a [`Client`](crate::Client).
//!
//! A replicated counter with three replicas in one process, using the in-memory transport and
//! storage. A real deployment runs one node per process and passes the builder a write-ahead log
//! and a QUIC transport (features `wal` and `quic`).
//!
//! ```
//! # #[cfg(feature = "wal")]
//! # fn main() {
//! use paxos::low_level::memory_transport::MemoryNetwork;
//! use paxos::low_level::node::{Format, Node};
//! use paxos::operations::status::Leadership;
//! use paxos::storage::MemoryStorage;
//! use paxos::types::cluster::{ClusterId, GroupId, Membership, ReplicaId, Slot};
//! use paxos::types::machine::Batch;
//! use paxos::{ClientError, StateMachine, async_trait};
//!
//! // 1. The replicated state. `apply` must be deterministic.
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! #[async_trait]
//! impl StateMachine for Counter {
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     async fn apply(&mut self, batch: Batch<u64>) -> Vec<u64> {
//!         let mut add = |more| {
//!             self.0 = self.0.wrapping_add(more);
//!             self.0
//!         };
//!         batch.commands.into_iter().map(&mut add).collect()
//!     }
//!
//!     async fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! // 2. The voters.
//! let ids = [1, 2, 3].map(ReplicaId::new);
//! let membership = Membership::voters_only(ids)?;
//! let network = MemoryNetwork::new();
//! let mut nodes = Vec::new();
//! for replica in ids {
//!     // 3. Format each replica's storage once.
//!     let storage = MemoryStorage::formatted(Format {
//!         cluster: ClusterId::new(7),
//!         group: GroupId::default(),
//!         replica,
//!         membership: membership.clone(),
//!     });
//!     // 4. A node: storage, transport, state machine.
//!     let node = Node::builder()
//!         .storage(storage)
//!         .transport(network.transport(replica))
//!         .start(Counter::default())
//!         .await?;
//!     nodes.push(node);
//! }
//!
//! // 5. Any node accepts commands, and its queries see all earlier ones.
//! assert_eq!(nodes[0].client().execute(5).await, Ok(5));
//! assert_eq!(nodes[1].client().execute(2).await, Ok(7));
//! assert_eq!(nodes[2].client().query(()).await, Ok(7));
//!
//! // 6. Leadership can be transferred, and applied slots can be streamed.
//! for (node, next) in nodes.iter().zip([ids[1], ids[2], ids[0]]) {
//!     if let Leadership::Leads(ballot) = *node.leadership().borrow() {
//!         println!("leader at {ballot}");
//!     } else {
//!         continue;
//!     }
//!     match node.transfer(next).await {
//!         Ok(ballot) => println!("{} is leader at {ballot}", ballot.leader()),
//!         Err(why) => println!("the transfer failed: {why}"),
//!     }
//!     break;
//! }
//! println!("the first slot: {:?}", nodes[0].applied_from(Slot::FIRST).next().await?);
//!
//! // 7. An error says whether the command may have been applied.
//! let client = nodes[0].client();
//! for node in nodes {
//!     println!("{}", node.shutdown().await);
//! }
//! match client.execute(1).await {
//!     Ok(total) => println!("{total}"),
//!     Err(ClientError::Rejected(why)) => println!("safe to retry: {why}"),
//!     Err(ClientError::Unknown(why)) => println!("check the state before retrying: {why}"),
//!     Err(other) => println!("{other}"),
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! # }
//! # #[cfg(not(feature = "wal"))]
//! # fn main() {}
//! ```
//!
//! # The path of a command
//!
//! [`Client::execute`](crate::Client::execute) encodes the command on the caller's task. The node's driver task, which owns
//! the protocol state, batches all pending commands and proposes them, or forwards them to the
//! leader. The leader sends Accept messages while its journal thread fsyncs the log. Chosen slots
//! go in order to the apply task, which calls the state machine once per batch and replies to the
//! callers.

pub mod host;
pub mod memory_transport;
pub mod node;
pub mod remote;
