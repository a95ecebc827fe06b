//! The low-level API: a [`Node`] on a storage and a transport of your choice.
//!
//! A [`Builder`] starts the node, a [`Client`] sends it commands and queries, and a
//! [`CommandStream`] yields what it applies. These are handles: the driver task, the apply task and
//! the storage threads do the work.

#[cfg(feature = "service")]
pub(crate) mod access;
pub(crate) mod applied_stream;
pub(crate) mod builder;
pub(crate) mod client;
pub(crate) mod command_stream;
pub(crate) mod control;
mod feed_position;
mod incomplete;
pub(crate) mod machine_checks;
mod raise;
pub(crate) mod retry;
pub(crate) mod setup;

use core::fmt;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use paxos_core::membership::{Change, Membership};
use paxos_core::value::Level;
use tokio::sync::watch;

use crate::base::problem::Problems;
use crate::low_level::node::control::{reconfigure, transfer};
use crate::runtime::mailbox::{Control, RequestSender};
use crate::runtime::shared::{Closing, Shared};
use crate::runtime::snapshot::status::SnapshotInfo;
use crate::runtime::status::{Changed, Leadership, NodeEventState, NodeStatus};
use crate::types::capacity::{MemoryUsage, Shortage};
use crate::types::codec::CommandCodec;
use crate::types::error::{
    MakeSnapshotError, RaiseError, ReconfigureError, StopReason, TransferError, TrimLogError,
};
use crate::types::machine::StateMachine;
use crate::types::metrics::Metrics;

pub use crate::low_level::node::applied_stream::{AppliedSlot, AppliedStream};
pub use crate::low_level::node::builder::Builder;
pub use crate::low_level::node::client::Client;
pub use crate::low_level::node::command_stream::{AppliedCommand, CommandStream};
pub use crate::low_level::node::feed_position::FeedPosition;
pub use crate::types::options::NodeOptions;
pub use crate::types::options::trace::{TraceFile, TraceSink};
pub use paxos_core::config::Config;
pub use paxos_core::port::Format;

/// The identity of the replica that a node runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
}

impl NodeIdentity {
    pub(crate) fn of(format: &Format) -> Self {
        Self { cluster: format.cluster, group: format.group, replica: format.replica }
    }
}

/// A running member of a cluster.
///
/// Dropping it stops it immediately, like a crash; [`Node::shutdown`] first finishes pending
/// requests. After either, the node can be restarted from its storage.
///
/// # Example
///
/// ```
/// # use paxos::StateMachine;
/// # use paxos::low_level::node::Node;
/// # async fn run<M: StateMachine>(node: Node<M>, command: M::Command) -> Result<(), paxos::ClientError> {
/// let reply = node.client().execute(command).await?;
/// println!("applied through {}", node.status().replica.applied);
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// The [crate documentation](crate) shows how to start one.
pub struct Node<M: StateMachine> {
    pub(crate) identity: NodeIdentity,
    shared: Arc<Shared>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    requests: RequestSender,
}

impl<M: StateMachine> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Node<M> {
    /// Returns a builder for a node.
    pub fn builder() -> Builder<M> {
        Builder::new()
    }

    pub(crate) fn new(
        identity: NodeIdentity,
        shared: Arc<Shared>,
        codec: Arc<dyn CommandCodec<M::Command>>,
        requests: RequestSender,
    ) -> Self {
        Self { identity, shared, codec, requests }
    }

    /// Returns a new client, which gets its own fair share of the node. After the node stops, its
    /// requests fail with `Rejected(Stopped)`.
    pub fn client(&self) -> Client<M> {
        let shared = Arc::clone(&self.shared);
        let codec = Arc::clone(&self.codec);
        Client::new(shared, codec, self.requests.clone())
    }

    pub(crate) fn codec(&self) -> Arc<dyn CommandCodec<M::Command>> {
        Arc::clone(&self.codec)
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Returns the node's status. Cheap: it copies what the driver published at the last heartbeat
    /// or leader change. Only `applied` is current.
    pub fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    /// Returns the node's counters since it started. Cheap. The values are not one consistent
    /// snapshot, and those of the replica and the transport are up to one heartbeat old.
    pub fn metrics(&self) -> Metrics {
        self.shared.metrics()
    }

    /// Returns why this node rejects commands that [add data](StateMachine::adds_data), if it does.
    pub fn shortage(&self) -> Option<Shortage> {
        self.shared.shortage()
    }

    /// Returns the memory that the states take, and its limits.
    pub fn memory_usage(&self) -> MemoryUsage {
        self.shared.meters.memory.usage()
    }

    /// Returns whether this node's disk has little space left for a larger state.
    pub fn is_disk_low(&self) -> bool {
        self.shared.is_disk_low()
    }

    /// Returns the list in which the application reports problems of this replica.
    pub fn problems(&self) -> &Problems {
        &self.shared.problems
    }

    /// Returns the newest membership that this node knows, up to one heartbeat old.
    pub fn membership(&self) -> Membership {
        self.shared.membership()
    }

    /// Watches the leader and the applied slot. A slow reader sees only the latest state.
    pub fn watch(&self) -> watch::Receiver<NodeEventState> {
        self.shared.watch_events()
    }

    /// Watches the leader and its ballot. A slow reader sees only the latest state, but the ballot
    /// tells two terms of office apart. See [`Leadership`] before relying on it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.watch_leadership()
    }

    /// Streams every applied slot from `slot` on: first past slots from memory or the log, then new
    /// ones as they are applied. Ends with [`crate::StreamEnd::Trimmed`] if the log no longer has a
    /// slot. A retried command may appear twice; [`Node::commands_from`] yields each once.
    pub fn applied_from(&self, slot: Slot) -> AppliedStream<M::Command> {
        AppliedStream::new(Arc::clone(&self.shared), Arc::clone(&self.codec), slot)
    }

    /// Transfers leadership from this node to another voter and returns the new leader's ballot.
    ///
    /// Commands wait meanwhile, for at most an election timeout; none is rejected because of the
    /// transfer.
    ///
    /// # Errors
    ///
    /// [`TransferError::Refused`] if this node is not the leader, or the target is disconnected or
    /// more than a window behind. [`TransferError::GivenUp`] if the target does not take over
    /// within an election timeout; this node then stays leader.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the transfer.
    pub async fn transfer(&self, to: ReplicaId) -> Result<Ballot, TransferError> {
        transfer(&self.shared, Some(to)).await
    }

    /// Makes leader balancing rank the voter on `host` first, or with `None` the one that the
    /// group's id selects. Give all replicas the same choice, and repeat it when one restarts.
    ///
    /// A higher priority, draining and a replica's fitness still come first. It has no effect
    /// on a group whose leaders are not balanced, such as a main group.
    pub fn prefer_leader(&self, host: Option<ReplicaId>) {
        self.shared.request(Control::PreferLeader(host));
    }

    /// Like [`Node::transfer`], to the voter with the highest priority and, among those, the most
    /// committed slots.
    ///
    /// # Errors
    ///
    /// As [`Node::transfer`], and [`TransferError::NoHeir`] if no voter can take over.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the transfer.
    pub async fn transfer_to_best(&self) -> Result<Ballot, TransferError> {
        transfer(&self.shared, None).await
    }

    /// Changes the members, their addresses or the quorums. This node must be the leader.
    ///
    /// Returns once the new membership is in effect and no earlier one is needed, so removed
    /// members can be switched off. Format a joining node with the new membership.
    ///
    /// A new voter ([`Change::AddVoter`], [`Change::Replace`]) starts as an observer, and this call
    /// returns at that point. The leader promotes it once it has caught up. A leader that is
    /// removed transfers leadership and stops.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, if another change is in progress, or if the connected
    /// voters that keep a valid key would not form a quorum. The id of a removed replica cannot be
    /// added again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the change.
    pub async fn reconfigure(&self, change: Change) -> Result<Changed, ReconfigureError> {
        reconfigure(&self.shared, change).await
    }

    /// Returns the memberships still in use, oldest first, each with its first slot. There are
    /// several while a change is in progress. A joining node does not know the slot yet. Up to one
    /// heartbeat old.
    pub fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.shared.memberships()
    }

    /// Makes a snapshot that includes everything this node has applied, and waits until it is
    /// durable. Returns the newest snapshot if that is already current. The node keeps serving
    /// meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if snapshots are not supported, nothing has been applied, or the state machine or
    /// storage reports an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the snapshot.
    pub async fn snapshot(&self) -> Result<SnapshotInfo, MakeSnapshotError> {
        control::make_snapshot(&self.shared).await
    }

    /// Trims the log through the given slot, or through the newest snapshot if `None`. Returns the
    /// last trimmed slot, which is higher if the log was already trimmed further.
    ///
    /// This also drops the tail that a node normally keeps, so peers that are slightly behind get a
    /// snapshot instead.
    ///
    /// # Errors
    ///
    /// Fails if no durable snapshot includes the slot: see [`Node::snapshot`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the trim.
    pub async fn trim(&self, through: Option<Slot>) -> Result<Slot, TrimLogError> {
        control::trim(&self.shared, through).await
    }

    /// Raises the log's command level, so that commands of that level are accepted. Also raises the
    /// library's level to what all members support. Returns the resulting level; it never
    /// decreases.
    ///
    /// This cannot be undone: releases that do not support the level no longer start.
    ///
    /// # Errors
    ///
    /// Fails unless this node's state machine supports the level and every member, including those
    /// that are down, has announced that it does.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the change.
    pub async fn raise_level(&self, level: u32) -> Result<Level, RaiseError> {
        self.client().raise(level).await
    }

    /// Stops the node gracefully and returns why it stopped, which is an earlier reason if it had
    /// already stopped.
    ///
    /// The node rejects new requests. A leader first tries to transfer leadership, for at most an
    /// election timeout. Pending requests get up to [`crate::NodeOptions::shutdown_timeout`] to
    /// finish, as do the writes that followers have answered ahead of a node that still leads.
    ///
    /// When it returns, the ports of the transport and of [`Node::serve`] can be bound again, the
    /// storage and the state machine are dropped, and the process can exit. A snapshot or backup in
    /// progress is abandoned. A stuck storage call or state machine gets two seconds, and is then
    /// named in a warning.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node immediately, like dropping the node.
    pub async fn shutdown(self) -> StopReason {
        self.begin_shutdown();
        self.stopped().await
    }

    /// Starts [`Node::shutdown`] and returns at once, for a node that is shared, in an `Arc` for
    /// example. Await [`Node::stopped`] for the end.
    pub fn begin_shutdown(&self) {
        self.shared.close(Closing::Graceful);
    }

    /// Resolves when the node has stopped, whatever the reason, and has released what
    /// [`Node::shutdown`] lists. Works on any executor, also after the node's runtime was dropped.
    /// Cancel safe.
    pub async fn stopped(&self) -> StopReason {
        let mut stopped = self.shared.watch_stop();
        let reason = stopped.wait_for(Option::is_some).await.map(|reason| reason.clone());
        self.shared.ended().await;
        reason.ok().flatten().expect("the sender lives as long as this node")
    }
}

impl<M: StateMachine> Drop for Node<M> {
    fn drop(&mut self) {
        self.shared.close(Closing::AtOnce);
    }
}
