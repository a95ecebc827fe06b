//! A running node, as its program sees it.
//!
//! Owns: [`Node`], the handle. The work is done by the driver's task, the applier's task and the
//! journal's thread.

pub(crate) mod applied_stream;
pub(crate) mod builder;
pub(crate) mod client;
pub(crate) mod control;
pub(crate) mod machine_checks;
mod raise;

use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ClusterId, GroupId, ReplicaId, Slot};
use paxos_core::membership::{Change, Membership};
use paxos_core::port::Format;
use paxos_core::value::Level;
use tokio::sync::{mpsc, watch};

use crate::codec::CommandCodec;
use crate::error::{
    MakeSnapshotError, RaiseError, ReconfigureError, StopReason, TransferError, TrimLogError,
};
use crate::machine::StateMachine;
use crate::metrics::Metrics;
use crate::node::applied_stream::AppliedStream;
use crate::node::builder::Builder;
use crate::node::client::Client;
use crate::node::control::{reconfigure, transfer};
use crate::pipeline::queue::Request;
use crate::shared::{Closing, Shared};
use crate::snapshot::status::SnapshotInfo;
use crate::status::{Changed, Leadership, NodeEventState, NodeStatus};
use crate::worker::apply::ReplyTo;

/// Which replica of which group a node runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) cluster: ClusterId,
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
}

impl Place {
    pub(crate) fn of(format: &Format) -> Self {
        Self { cluster: format.cluster, group: format.group, replica: format.replica }
    }
}

/// One member of a cluster, running.
///
/// Dropping it stops it where it stands, as a crash would; [`Node::shutdown`] first finishes what
/// was asked for. Both leave a state from which it can be started again.
pub struct Node<M: StateMachine> {
    pub(crate) place: Place,
    shared: Arc<Shared>,
    codec: Arc<dyn CommandCodec<M::Command>>,
    requests: mpsc::UnboundedSender<Request<ReplyTo<M>>>,
    timeout: Duration,
}

impl<M: StateMachine> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Node<M> {
    /// Begins to put a node together.
    pub fn builder() -> Builder<M> {
        Builder::new()
    }

    /// The handle of the node that this task runs.
    pub(crate) fn new(
        place: Place,
        shared: Arc<Shared>,
        timeout: Duration,
        codec: Arc<dyn CommandCodec<M::Command>>,
        requests: mpsc::UnboundedSender<Request<ReplyTo<M>>>,
    ) -> Self {
        Self { place, shared, codec, requests, timeout }
    }

    /// A client of this node, which takes turns with its others. It outlives the node, and then
    /// answers `Rejected(Stopped)`.
    pub fn client(&self) -> Client<M> {
        let shared = Arc::clone(&self.shared);
        let codec = Arc::clone(&self.codec);
        Client::new(shared, codec, self.requests.clone(), self.timeout)
    }

    pub(crate) fn codec(&self) -> Arc<dyn CommandCodec<M::Command>> {
        Arc::clone(&self.codec)
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// What can be seen of the node. Cheap: a copy of what its task wrote down last, with each
    /// heartbeat and change of leadership; `applied` is that of this moment.
    pub fn status(&self) -> NodeStatus {
        self.shared.status()
    }

    /// What the node counted since it started. Cheap, and consistent in each number only; those of
    /// the replica and the transport are up to one heartbeat old.
    pub fn metrics(&self) -> Metrics {
        self.shared.metrics()
    }

    /// Who the members are, and how many of them are enough, as this node knows it: a copy, up to one
    /// heartbeat old.
    pub fn membership(&self) -> Membership {
        self.shared.membership()
    }

    /// Changes of leadership and of the applied slot (the book's State Watch). A slow reader sees
    /// the newest state and misses those between.
    pub fn watch(&self) -> watch::Receiver<NodeEventState> {
        self.shared.events.subscribe()
    }

    /// Who leads, as far as this node knows, and under which ballot: each change. A slow reader sees the
    /// newest state and misses those between, but never takes one reign for another. Read what
    /// [`Leadership`] says before you rely on it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.subscribe()
    }

    /// Every slot that this node applies from this one on, in order: first what was applied before, from
    /// memory or the log, then what follows as it is applied. Ends with
    /// [`crate::StreamEnd::Trimmed`] where the log no longer has a slot.
    pub fn applied_from(&self, slot: Slot) -> AppliedStream<M::Command> {
        AppliedStream::new(Arc::clone(&self.shared), Arc::clone(&self.codec), slot)
    }

    /// Asks this node, which must lead, to make way for the node of another voter, and returns the
    /// ballot under which that one leads.
    ///
    /// Commands wait meanwhile, at this node and at those that forward to it, for an election timeout at
    /// most; nobody is refused because of it. After that time this node leads on, and says
    /// [`TransferError::GivenUp`].
    ///
    /// # Errors
    ///
    /// Where this node does not lead, where the other one is not connected or is more than a window
    /// behind, or where it did not take over.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: the other node may take over all the same.
    pub async fn transfer(&self, to: ReplicaId) -> Result<Ballot, TransferError> {
        transfer(&self.shared, Some(to)).await
    }

    /// As [`Node::transfer`], to whichever voter is the best: of the highest priority, and of these the
    /// one that has committed most.
    ///
    /// # Errors
    ///
    /// As [`Node::transfer`], and [`TransferError::NoHeir`] where no voter could take over.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: another node may take over all the same.
    pub async fn make_way(&self) -> Result<Ballot, TransferError> {
        transfer(&self.shared, None).await
    }

    /// Changes who votes, who observes, where they are or by which quorums, and waits until the new membership
    /// governs and no earlier one is needed any more: whoever was a member of those alone may be switched off.
    /// The node must lead. A node that joins is to be formatted with the new membership.
    ///
    /// Who is to vote observes first ([`Change::AddVoter`], [`Change::Replace`]): what is waited for here
    /// is that it observes. The leader makes it a voter, by a change of its own, once it has caught up; the
    /// status tells how far it is. A leader that is removed makes way, and its node stops.
    ///
    /// # Errors
    ///
    /// Where this node does not lead, another change is under way, or what the change gives could not serve:
    /// the voters that are connected and keep a valid key must be a quorum. The id of a removed replica cannot be
    /// added again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: the change may be made all the same.
    pub async fn reconfigure(&self, change: Change) -> Result<Changed, ReconfigureError> {
        reconfigure(&self.shared, change).await
    }

    /// The memberships that are needed, oldest first, each with the first slot that it governs: one, and more
    /// while a change is under way. A node that joins does not know that slot yet. A copy, up to one
    /// heartbeat old.
    pub fn memberships(&self) -> Vec<(Option<Slot>, Arc<Membership>)> {
        self.shared.memberships()
    }

    /// Makes a snapshot of a state that includes everything that this node had applied, and waits until it
    /// is durable. If that is the newest one already, it is told of that one. The node goes on meanwhile.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: the snapshot is made all the same.
    pub async fn snapshot(&self) -> Result<SnapshotInfo, MakeSnapshotError> {
        control::make(&self.shared).await
    }

    /// Trims the log up to this slot, or as far as the newest snapshot goes, and says where it begins after:
    /// at a later slot where it was trimmed further before. By itself a node keeps a tail, for peers that are
    /// a little behind; those are sent a snapshot instead.
    ///
    /// # Errors
    ///
    /// Where no durable snapshot includes that slot: see [`Node::snapshot`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: the log is trimmed all the same.
    pub async fn trim(&self, through: Option<Slot>) -> Result<Slot, TrimLogError> {
        control::trim(&self.shared, through).await
    }

    /// Raises the log to this level of the state machine's commands, and to what all members know of the library's
    /// own; from then on, commands of that level are taken. Returns what the log was raised to; one that was
    /// raised as high before stays as it is. There is no way back: releases that do not know the level do not
    /// start any more.
    ///
    /// # Errors
    ///
    /// Nothing is raised while a member has not said that it knows the level, those that are down among them;
    /// or where this node's own state machine does not.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws nothing: the log may be raised all the same.
    pub async fn raise(&self, level: u32) -> Result<Level, RaiseError> {
        self.client().raise(level).await
    }

    /// Stops the node in an orderly way: refuses new requests; where it leads and another voter can, makes
    /// way for that one first, for an election timeout at most; waits up to
    /// [`crate::NodeOptions::shutdown_timeout`] for the requests that were taken, which the next leader
    /// may carry out; and ends the tasks and the thread. Returns why the node stopped, which is another
    /// reason if it had stopped before.
    ///
    /// When it returns, the ports of the transport and of [`Node::serve`] can be bound again, the
    /// storage and the state machine are dropped, and the process can exit. A snapshot or backup in
    /// progress is abandoned. A storage call or state machine that is stuck is waited for for two
    /// seconds, and then named in a warning.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node at once, as dropping the node does.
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
        let mut stopped = self.shared.stopped.subscribe();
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
