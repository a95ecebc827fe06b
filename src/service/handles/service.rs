//! The [`Service`] handle.

use core::fmt;
use core::marker::PhantomData;
use std::sync::Arc;

use paxos_core::ballot::Ballot;
use paxos_core::ids::{ClusterId, GroupId, ReplicaId};
use paxos_core::membership::{Change, Membership};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::app::feed::Selection;
use crate::base::problem::Problems;
use crate::low_level::node::Node;
use crate::low_level::node::client::Client;
use crate::operations::admin::Probes;
use crate::runtime::status::{Changed, NodeStatus};
use crate::service::error::{OperationError, ServiceError};
use crate::service::handles::host_service::HostService;
use crate::service::leading::{self, LeaderTask, Leading};
use crate::service::lifecycle::runner::AbortOnDrop;
use crate::service::membership::forward;
use crate::service::routing::{Group, Machine, gateway};
use crate::service::server::Parts;
use crate::service::state::health::Health;
use crate::types::error::{ClientError, Rejection};
use crate::types::machine::StateMachine;

/// A node started by [`crate::Opener::machine`], or behind an [`crate::AppNode`]. Cheap to clone.
///
/// It exists before its replica does, so probes work while the node waits for its peers. Dropping
/// the last clone stops the node immediately, like a crash; prefer [`Service::shutdown`].
pub struct Service<M: StateMachine> {
    pub(crate) parts: Arc<Parts>,
    runner: Arc<AbortOnDrop>,
    machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine> Clone for Service<M> {
    fn clone(&self) -> Self {
        Self {
            parts: Arc::clone(&self.parts),
            runner: Arc::clone(&self.runner),
            machine: PhantomData,
        }
    }
}

impl<M: StateMachine> fmt::Debug for Service<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replica = self.id();
        let health = self.health();
        f.debug_struct("Service").field("replica", &replica).field("health", &health).finish()
    }
}

impl<M: StateMachine> Service<M> {
    pub(crate) fn new(parts: Arc<Parts>, runner: AbortOnDrop) -> Self {
        Self { parts, runner: Arc::new(runner), machine: PhantomData }
    }

    /// Waits until the node is a member, has caught up, knows a leader and has no problem that
    /// makes it unready. It waits for as long as that takes; [`Service::health`] reports the
    /// reason. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the node stops first, or with [`ServiceError::ChangedReplay`].
    pub async fn ready(&self) -> Result<(), ServiceError> {
        self.parts.state.ready().await
    }

    /// Returns whether the node can serve requests, and if not, why. Cheap, and never waits.
    pub fn health(&self) -> Health {
        self.parts.state.health()
    }

    /// Returns `/readyz`, `/livez` and `/metrics`, to serve on a port or from your own HTTP server.
    pub fn probes(&self) -> Probes {
        Probes(self.parts.clone())
    }

    /// Returns the list in which the application reports problems of its own.
    pub fn problems(&self) -> &Problems {
        &self.parts.state.problems
    }

    /// Returns a client of this node. If the node is not a member yet, waits for that until the
    /// request timeout.
    ///
    /// # Errors
    ///
    /// [`Rejection::NoLeader`] after the timeout, and [`Rejection::Stopped`] if the node stopped
    /// without becoming a member.
    pub async fn client(&self) -> Result<&Client<M>, ClientError> {
        if let Some(running) = self.parts.state.running.get() {
            return Ok(&running.handles().client);
        }

        let state = &self.parts.state;
        match state.home.create(|| timeout(state.request_timeout(), state.started())).await {
            Ok(Ok(running)) => Ok(&running.handles().client),
            Ok(Err(_)) => Err(ClientError::Rejected(Rejection::Stopped)),
            Err(_) => Err(ClientError::Rejected(Rejection::NoLeader)),
        }
    }

    /// Returns a handle of the main group.
    pub fn group(&self) -> Group<Machine<M>> {
        Group::main(&self.parts.routing)
    }

    /// Serves the main group's [change feed](Group::feed). Call it on every node, right after opening.
    ///
    /// `select` returns the event that consumers see of a command, or `None` to hide it. Pass `Some` to
    /// show every command to every client. It must give the same result on every node and at any
    /// time, because it runs when a consumer asks. A release that changes its results needs
    /// [`Service::serve_feed_with_level`].
    pub fn serve_feed<E: Serialize + DeserializeOwned + 'static>(
        &self,
        select: impl Fn(M::Command) -> Option<E> + Send + Sync + 'static,
    ) {
        self.parts.routing.serve_feed(Selection::new::<M, E>(select));
    }

    /// Like [`Service::serve_feed`], but `select` also gets the level at which the command was applied,
    /// as in [`crate::Context::level`]. A release keeps the old results below its new level, so all
    /// nodes give the same events during its rollout.
    pub fn serve_feed_with_level<E: Serialize + DeserializeOwned + 'static>(
        &self,
        select: impl Fn(M::Command, u32) -> Option<E> + Send + Sync + 'static,
    ) {
        self.parts.routing.serve_feed(Selection::with_level::<M, E>(select));
    }

    /// Returns this node as a host, which creates and finds the groups of the kinds that were given
    /// to [`crate::Opener::kinds`]. It counts as a clone of this handle.
    pub fn host(&self) -> HostService {
        HostService { parts: Arc::clone(&self.parts), _runner: Arc::clone(&self.runner) }
    }

    /// Returns the low-level node, for snapshots, backups and command levels. It is `None` until
    /// this node is a member, which it is once [`Service::ready`] has returned.
    pub fn node(&self) -> Option<&Node<M>> {
        self.parts.state.node().map(|running| &*running.handles().node)
    }

    /// Returns this node's replica id, once it is a member. A node that lost its directory gets a
    /// new one.
    pub fn id(&self) -> Option<ReplicaId> {
        self.parts.state.format.get().map(|format| format.replica)
    }

    /// Returns the cluster's id, once this node is a member.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.parts.state.format.get().map(|format| format.cluster)
    }

    /// Returns the leader's id, if one is known. It may have changed by the time it is used.
    pub fn leader(&self) -> Option<ReplicaId> {
        self.node()?.watch().borrow().leader.map(Ballot::leader)
    }

    /// Returns the newest membership that this node knows, once it is a member.
    pub fn membership(&self) -> Option<Membership> {
        self.node().map(Node::membership)
    }

    /// Returns the replica's status, once this node is a member.
    pub fn status(&self) -> Option<NodeStatus> {
        self.node().map(Node::status)
    }

    /// Renders the node's metrics as Prometheus text, to be served as
    /// [`crate::types::metrics::CONTENT_TYPE`]. Until the node is a member they only cover its health.
    pub fn prometheus(&self) -> String {
        self.parts.prometheus()
    }

    /// Runs `task` whenever this node is the leader, and cancels it when the leadership ends.
    ///
    /// Each leadership gets a new future, which starts once this node's state includes every
    /// earlier command. It is cancelled by being dropped at an `await`, also at shutdown. If it
    /// returns, it is not run again until the next leadership.
    ///
    /// If it panics, it starts again with the same [`Leading`], after a pause that doubles from
    /// 100 ms to 30 s. The node reports the problem `leader_task_panicked`, and is unready after
    /// five panics in a row.
    ///
    /// A deposed leader may not know it yet, so two nodes can briefly run the task at once. Commands
    /// are safe from that, because the state machine orders them. For effects elsewhere, pass
    /// [`Leading::token`] along.
    ///
    /// A clone of the node inside `task` keeps the node running until [`Service::shutdown`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn run<A: paxos::App<Command = ()>>(node: paxos::AppNode<A>) {
    /// let handle = node.clone();
    /// node.while_leading(move |leading| {
    ///     let node = handle.clone();
    ///     async move {
    ///         println!("leading with token {}", leading.token());
    ///         loop {
    ///             tokio::time::sleep(Duration::from_secs(1)).await;
    ///             if let Err(error) = node.execute(()).await {
    ///                 println!("the tick failed: {error}");
    ///             }
    ///         }
    ///     }
    /// });
    /// # }
    /// ```
    pub fn while_leading<F>(&self, task: impl FnMut(Leading) -> F + Send + 'static) -> LeaderTask
    where
        F: Future<Output = ()> + Send + 'static,
    {
        leading::spawn(Arc::clone(&self.parts.leader_tasks), GroupId::default(), task)
    }

    /// Changes the membership, on whichever node is the leader. See [`Node::reconfigure`].
    ///
    /// New nodes join by themselves, so this is mostly for [`Change::Remove`], after which the
    /// removed node stops.
    ///
    /// # Errors
    ///
    /// The error says whether the change may have been made.
    pub async fn reconfigure(&self, change: Change) -> Result<Changed, OperationError> {
        self.parts.state.home.call(forward::reconfigure(&self.parts.state, change)).await
    }

    /// Sets a check for nodes that ask to join at an address that no member has. Without one, any
    /// node with the cluster's credentials joins.
    ///
    /// The leader calls `screen` with a client and the node's address. An error refuses the node,
    /// which logs the text and keeps asking. Call this on every node, directly after opening it.
    /// Further calls do nothing.
    pub fn screen_joins<F>(&self, screen: impl Fn(Client<M>, String) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        self.parts.members.screen.get_or_init(|| {
            Box::new(move |running, address| {
                Box::pin(screen(running.handles().node.client(), address))
            })
        });
    }

    /// Makes `to` the leader, or the best other voter if it is `None`, and returns the new leader's
    /// ballot. Works on any node.
    ///
    /// # Errors
    ///
    /// Fails if there is no leader, or the target is not a connected voter that has caught up.
    pub async fn transfer(&self, to: Option<ReplicaId>) -> Result<Ballot, OperationError> {
        self.parts.state.home.call(forward::transfer(&self.parts.state, to)).await
    }

    /// Stops the node gracefully, as [`Node::shutdown`] does: a leader first transfers leadership.
    /// When it returns, the directory and the port are free. Any clone may call it, more than once.
    ///
    /// # Errors
    ///
    /// Returns the cause if the node had stopped for another reason.
    pub async fn shutdown(&self) -> Result<(), ServiceError> {
        self.parts.state.shutdown().await
    }

    /// Waits until the node has stopped, and returns why. A node stops by itself if its disk fails,
    /// `apply` panics or it is removed from the cluster; the program should then exit. Cancel safe.
    pub async fn stopped(&self) -> ServiceError {
        self.parts.state.stopped().await
    }
}

impl<M: StateMachine<Query: DeserializeOwned, Answer: Serialize>> Service<M> {
    /// Lets remote clients use the main group, and every created group that is not
    /// [internal](crate::Kinds::internal), on the peers' port. [`crate::open`] does this already.
    /// Further calls do nothing.
    pub fn serve_clients(&self) {
        gateway::serve_main::<M>(&self.parts.routing);
    }
}
