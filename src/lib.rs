//! Multi-Paxos consensus as a library: replicate a state machine across machines.
//!
//! Commands sent to any node are applied in the same order on all replicas, as long as a majority is
//! up and connected. An acknowledged command survives the loss of any minority of replicas, disks
//! included.
//!
#![cfg_attr(feature = "service", doc = include_str!("service/overview.md"))]
//!
//! This page lists the entry points, and the modules document the rest. Their common types, such as
//! [`ReplicaId`] and [`Rejection`], can also be imported from the crate's root.
//!
//! # The low-level API
//!
//! You implement [`StateMachine`]. Each replica runs a [`Node`] with its own copy of it, on a storage
//! and a transport of your choice, and takes commands through a [`Client`].
//!
//! A replicated counter with three replicas in one process, using the in-memory transport and
//! storage. A real deployment runs one node per process and passes the builder a write-ahead log
//! and a QUIC transport (features `wal` and `quic`).
//!
//! ```
//! # #[cfg(feature = "wal")]
//! # fn main() {
//! use paxos::storage::MemoryStorage;
//! use paxos::{
//!     Batch, ClientError, ClusterId, Format, GroupId, Leadership, MemoryNetwork, Membership, Node,
//!     ReplicaId, Slot, StateMachine, async_trait,
//! };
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
//! # Testing
//!
//! The `sim` module (feature `sim`) runs whole clusters with your state machine in one thread, from
//! one seed. It injects network faults, disk failures, crashes and pauses, and checks the clients'
//! histories. See the `deterministic_test` example.
//!
//! # The path of a command
//!
//! [`Client::execute`] encodes the command on the caller's task. The node's driver task, which owns
//! the protocol state, batches all pending commands and proposes them, or forwards them to the
//! leader. The leader sends Accept messages while its journal thread fsyncs the log. Chosen slots
//! go in order to the apply task, which calls the state machine once per batch and replies to the
//! callers.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files and clocks"))]

#[cfg(all(unix, feature = "ctl"))]
pub mod admin;
#[cfg(feature = "service")]
pub mod app;
#[cfg(feature = "service")]
pub mod archive;
pub mod backup;
#[cfg(feature = "service")]
pub mod bench;
pub mod capacity;
pub mod cluster;
pub mod codec;
pub mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod host;
pub mod machine;
pub mod memory;
pub mod metrics;
pub mod node;
#[cfg(feature = "service")]
pub mod placement;
#[cfg(feature = "process")]
pub mod process;
pub mod remote;
pub mod request;
#[cfg(feature = "service")]
pub mod service;
#[cfg(feature = "service")]
pub mod settings;
#[cfg(feature = "sim")]
pub mod sim;
pub mod status;
#[cfg(feature = "tables")]
pub mod tables;
pub mod time;

#[cfg_attr(not(feature = "service"), allow(dead_code, unused_imports, reason = "only for apps"))]
mod audit;
mod blocking;
mod clock;
mod compat;
mod driver;
mod history;
mod mailbox;
mod options;
mod pipeline;
mod priority;
mod problem;
mod shared;
mod snapshot;
mod switch;
mod wire;
mod worker;

#[cfg(all(doctest, feature = "service"))]
mod manual;

pub use async_trait::async_trait;
pub use paxos_core as core;
#[cfg(feature = "wal")]
pub use paxos_storage as storage;
#[cfg(feature = "quic")]
pub use paxos_transport_quic as quic;

#[doc(no_inline)]
pub use bytes::Bytes;

#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::app::{App, Context};
#[doc(inline)]
pub use crate::error::ClientError;
#[doc(inline)]
pub use crate::machine::StateMachine;
#[doc(inline)]
pub use crate::node::{Client, Node};
#[doc(inline)]
pub use crate::request::Consistency;
#[cfg(all(feature = "service", feature = "sim"))]
#[doc(inline)]
pub use crate::service::TestCluster;
#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::service::{
    AppClient, AppNode, Group, HostService, Kinds, Opener, Service, ServiceError, SessionToken,
    StateDir, connect, connect_host, open,
};
#[cfg(feature = "service")]
#[doc(inline)]
pub use crate::settings::Settings;
#[cfg(feature = "tables")]
#[doc(inline)]
pub use crate::tables::{TableApp, open_tables};

// These paths are part of the API too. Rustdoc shows the items in their modules instead.
#[doc(hidden)]
pub use crate::{
    cluster::{
        Ballot, Change, ClusterId, Epoch, GroupId, Incarnation, KeyPin, Level, LogClock, Member,
        Membership, ParseError, Priority, QuorumRule, ReplicaId, Slot, format_pin, parse_pin,
    },
    codec::{CodecError, CommandCodec, Encoded, LimitedPostcard, Postcard},
    error::{
        Halt, MakeSnapshotError, RaiseError, ReconfigureError, RecoverError, Rejection, StartError,
        StopReason, StorageError, StreamEnd, TokenError, TransferError, TrimLogError, Uncertainty,
    },
    machine::files::{DamagedPart, RepairStep, Scrubbed, StateFiles},
    machine::{Batch, SnapshotError, SnapshotStream, StateDigest},
    memory::{MemoryFaults, MemoryNetwork, MemoryTransport},
    metrics::{Distribution, Metrics},
    node::{
        AppliedCommand, AppliedSlot, AppliedStream, Builder, CommandStream, Config, Format,
        NodeOptions, TraceFile, TraceSink,
    },
    remote::{ConnectError, RemoteClient, RemoteOptions, ServeOptions, Serving, ServingStatus},
    request::{Applied, Delivery, RequestNumber, SessionId, SessionRequest},
    status::{
        Changed, ClockStatus, ComparisonStatus, Connectivity, Difference, DiskSpace,
        HistoryConflict, ImageDigest, Leadership, Mismatch, NodeEventState, NodeStatus, Problem,
        Problems, Receiving, Role, Sending, Severity, SnapshotInfo, SnapshotStatus, Status,
    },
};
#[cfg(feature = "service")]
#[doc(hidden)]
pub use crate::{
    codec::Cbor,
    service::{
        AppGroup, CALL_BYTES_MAX, CallError, Changes, GroupError, Health, HostClient, HostInfo,
        LOAD_BYTES_MAX, Placement,
    },
    settings::{Credentials, Secret, SettingsError},
};
#[doc(hidden)]
pub use paxos_core::port::Room;

#[cfg(feature = "service")]
#[doc(hidden)]
#[allow(deprecated, reason = "released names")]
pub use crate::service::{open_host, open_on_disk, open_with};
