//! [`open_host`] and the [`HostService`] handle.

use core::any::{Any, type_name};
use core::fmt;
use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::{Change, Membership};
use tokio::time::timeout;

use crate::admin::Probes;
use crate::app::App;
use crate::host::Host;
use crate::machine::StateMachine;
use crate::node::Node;
use crate::problem::Problems;
use crate::replica_ids::RETURNED_ID_MIN;
use crate::service::app_group::AppGroup;
use crate::service::calls;
use crate::service::error::{OperationError, ServiceError};
use crate::service::forward;
use crate::service::gossip::HostInfo;
use crate::service::groups::{Command, GroupError, Groups, Kinds, Placement};
use crate::service::health::Health;
use crate::service::launch::Launch;
use crate::service::runner::{self, AbortOnDrop};
use crate::service::running::Running;
use crate::service::state::State;
use crate::settings::Settings;
use crate::switch::CallError;

/// Like [`super::open_with`], for a program that has no main group, only groups that it creates.
///
/// Hosts found a cluster, join one and replace a wiped host exactly as the nodes of [`super::open`]
/// do, from the same settings. This does not wait for other hosts: use [`HostService::ready`] for
/// that. See docs/groups.md.
///
/// # Example
///
/// ```no_run
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl paxos::App for Counter {
/// #     type Command = u64;
/// #     type Reply = ();
/// #     fn apply(&mut self, _: &paxos::Context, amount: u64) { self.0 += amount }
/// # }
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use paxos::{GroupId, Kinds, Settings};
///
/// let kinds = Kinds::new().app("counter", |_| Counter::default());
/// let host = paxos::open_host(Settings::from_env()?, kinds).await?;
/// host.ready().await?;
/// host.create(GroupId::new(7), "counter").await?;
/// host.group::<Counter>(GroupId::new(7)).await?.execute(1).await?;
/// host.shutdown().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// As [`super::open`], and if the directory holds a main group.
pub async fn open_host(settings: Settings, kinds: Kinds) -> Result<HostService, ServiceError> {
    let (state, runner) = runner::start(settings, Launch::without_main(kinds)).await?;
    Ok(HostService { state, _runner: Arc::new(runner) })
}

/// A node with all its groups, from [`super::Service::host`] or [`crate::Opener::host`]. Cheap to
/// clone.
///
/// Dropping the last clone stops all its groups immediately, like a crash; prefer
/// [`HostService::shutdown`].
#[derive(Clone)]
pub struct HostService {
    pub(super) state: Arc<State>,
    pub(super) _runner: Arc<AbortOnDrop>,
}

impl fmt::Debug for HostService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostService")
            .field("id", &self.id())
            .field("health", &self.health())
            .finish()
    }
}

impl HostService {
    /// Waits until this host is a member, has a current catalog, and its replicas vote and have
    /// caught up. It does not wait for a group that has lost its quorum. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the host stops first.
    pub async fn ready(&self) -> Result<(), ServiceError> {
        self.state.ready().await
    }

    /// Returns whether this host is [ready](HostService::ready), and if not, why. Never waits.
    pub fn health(&self) -> Health {
        self.state.health()
    }

    /// Returns `/readyz`, `/livez` and `/metrics`, to serve on a port or from your own HTTP server.
    pub fn probes(&self) -> Probes {
        Probes(self.state.clone())
    }

    /// Returns whether this host's disk is [low](crate::Node::is_disk_low).
    pub fn is_disk_low(&self) -> bool {
        self.state.node().is_some_and(|node| node.shared().is_disk_low())
    }

    /// Returns the list in which the application reports problems of its own.
    pub fn problems(&self) -> &Problems {
        &self.state.problems
    }

    /// Creates a group of a registered kind in different zones and on the least loaded hosts, with
    /// [`Settings::group_replicas`] voters. Does nothing if it exists with this kind.
    ///
    /// Returns once the catalog has stored the group durably. Concurrent calls share their writes,
    /// so create many groups concurrently.
    ///
    /// # Errors
    ///
    /// Fails if the id is 0, is retired or has another kind, or if this host lacks the kind.
    /// The first group beside a main one is [unavailable](GroupError::Unavailable) until every member
    /// passes kinds to [`crate::Opener::kinds`].
    ///
    /// # Cancel safety
    ///
    /// The group may be created even if the future is dropped.
    pub async fn create(&self, group: GroupId, kind: &str) -> Result<(), GroupError> {
        self.groups().await?.create(group, kind).await
    }

    /// Retires a group for good: every host deletes its replica, and the id can never be used
    /// again, even if it did not exist. Does nothing if it is already retired.
    ///
    /// Returns once the catalog has stored that durably. Each replica serves until its host learns
    /// of it.
    ///
    /// # Errors
    ///
    /// Fails if the id is 0.
    ///
    /// # Cancel safety
    ///
    /// The group may be retired even if the future is dropped.
    pub async fn retire(&self, group: GroupId) -> Result<(), GroupError> {
        self.groups().await?.execute(Command::Retire(group)).await
    }

    /// Starts to move one of a group's replicas to another host. The old one votes until the new one
    /// has caught up; [`Placement::is_moving`] shows when that is done.
    ///
    /// # Errors
    ///
    /// Fails if `from` is not one of the group's voters, or if `to` is not a host. An upgraded
    /// cluster refuses a host that the group has left until its level is raised. Repeating a move is
    /// not an error.
    ///
    /// # Cancel safety
    ///
    /// The move may start even if the future is dropped.
    pub async fn move_replica(
        &self,
        group: GroupId,
        from: ReplicaId,
        to: ReplicaId,
    ) -> Result<(), GroupError> {
        self.groups().await?.execute(Command::Move { group, from: Some(from), to: Some(to) }).await
    }

    /// Starts to move a few replicas from the most to the least loaded hosts, and returns how many.
    ///
    /// Does nothing if the hosts' numbers of replicas differ by at most one, while four groups are
    /// moving, or while a host is down and not yet [dead](Settings::dead_after). Call it every second
    /// or so, on one host at a time, to give a new host its share. Of the groups that could move and
    /// stay spread over the zones, it picks those that spread the leaders best.
    ///
    /// # Errors
    ///
    /// Fails if the catalog is unavailable. Some moves may have started.
    ///
    /// # Cancel safety
    ///
    /// Moves may start even if the future is dropped.
    pub async fn rebalance(&self) -> Result<usize, GroupError> {
        self.groups().await?.rebalance().await
    }

    /// Sets the handler of [calls](HostService::call), in place of any earlier one. It receives the
    /// caller's id and the request, and returns the reply. This works before the host is a member.
    ///
    /// Each call runs in a task of its own, to its end even if the caller gives up. The handler is
    /// dropped when the host stops. One that holds a clone of this handle keeps the host running
    /// until [`HostService::shutdown`].
    pub fn serve_calls(
        &self,
        handler: impl Fn(ReplicaId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static,
    ) {
        self.state.handler.set(Arc::new(handler));
    }

    /// Runs the [handler](HostService::serve_calls) of a host, which may be this one, at most once,
    /// and returns its reply. Calls are not ordered. A request or a reply may have up to
    /// [`crate::CALL_BYTES_MAX`] bytes. The id of a replica stands for [its host](Self::host_of).
    ///
    /// # Errors
    ///
    /// Fails without waiting for the timeout if the host is or becomes unreachable.
    /// [`CallError::is_unknown`] says whether the handler may have run.
    ///
    /// # Cancel safety
    ///
    /// The handler may run even if the future is dropped.
    pub async fn call(
        &self,
        host: ReplicaId,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let switch = &self.host().ok_or(CallError::Unreachable(host))?.resources().switch;
        calls::call(switch, self.host_of(host), calls::APPLICATION, request, timeout).await
    }

    /// Sets the load report that [gossip](HostService::gossip) carries to the other hosts. One above
    /// [`crate::LOAD_BYTES_MAX`] is logged and ignored.
    #[expect(clippy::needless_pass_by_value, reason = "the host takes over the report")]
    pub fn publish_load(&self, load: Bytes) {
        self.state.gossip.publish_load(&load);
    }

    /// Returns all hosts in ascending order, including this one, with the addresses and load reports
    /// that have arrived by gossip. Empty until this host is a member.
    pub fn gossip(&self) -> Vec<HostInfo> {
        let Some((view, host)) = self.state.view().zip(self.host()) else { return Vec::new() };
        self.state.gossip.hosts(&view, &host.resources().switch)
    }

    /// Returns this host's replica of a group whose kind was registered with [`Kinds::app`].
    /// Prefer [`HostService::group`], which works on any host and while replicas move.
    ///
    /// # Errors
    ///
    /// As [`HostService::node`].
    pub async fn app<A: App>(&self, group: GroupId) -> Result<AppGroup<A>, GroupError> {
        self.node(group).await.map(|node| AppGroup::new(&self.state, node))
    }

    /// Returns this host's node of a group, and waits if it is still starting. It finds every group
    /// whose creation has returned, on any host. Cancel safe.
    ///
    /// Change the group's voters with [`HostService::move_replica`]: the host undoes what
    /// [`Node::reconfigure`] does to them.
    ///
    /// # Errors
    ///
    /// Fails if the group has no replica here, if that could not start, or if `M` is not the state
    /// machine of its kind.
    pub async fn node<M: StateMachine>(&self, group: GroupId) -> Result<Arc<Node<M>>, GroupError> {
        let groups = self.groups().await?;
        let group = self.current_id(group);
        let node: Arc<dyn Any + Send + Sync> = groups.node(group).await?;
        node.downcast().map_err(|_| {
            let kind = self.placement(group).map(|found| found.kind).unwrap_or_default();
            let wanted = type_name::<M>();
            GroupError::Refused(format!(
                "{group} has the kind {kind:?}, which does not run {wanted}"
            ))
        })
    }

    /// Returns where a group runs, according to this host's copy of the catalog.
    pub fn placement(&self, group: GroupId) -> Option<Placement> {
        let catalog = self.state.groups.get()?.catalog();
        let group = catalog.current_id(group);
        Some(catalog.entry(group).ok()?.placement(group))
    }

    /// Returns all groups of the cluster in ascending order, according to this host's copy of the
    /// catalog.
    pub fn placements(&self) -> Vec<Placement> {
        let Some(catalog) = self.state.groups.get().map(|groups| groups.catalog()) else {
            return Vec::new();
        };
        catalog.entries().map(|(group, entry)| entry.placement(group)).collect()
    }

    /// Returns the host of a replica that a [`Node`] of any group names, as its leader for example.
    ///
    /// The two ids are equal, unless the group has left that host and returned. An id that this
    /// host's copy of the catalog does not know is returned unchanged.
    pub fn host_of(&self, replica: ReplicaId) -> ReplicaId {
        let groups = self.state.groups.get().filter(|_| replica >= RETURNED_ID_MIN);
        groups.map_or(replica, |groups| groups.catalog().host_of(replica))
    }

    /// Returns this host's id, once it is a member.
    pub fn id(&self) -> Option<ReplicaId> {
        self.state.format.get().map(|format| format.replica)
    }

    /// Returns the ids and addresses of all hosts, once this one is a member.
    pub fn hosts(&self) -> Option<Membership> {
        self.state.node().map(Running::membership)
    }

    /// Returns the level of group 0, as far as this host has applied its log. Every host supports it.
    ///
    /// A new cluster starts at the [`Kinds::level`] that all its founders support. After an
    /// upgrade, `paxosctl raise` raises it, and a release with a lower one no longer starts.
    pub fn level(&self) -> u32 {
        self.state.node().map_or(0, |node| node.shared().level().machine)
    }

    /// Removes a host from the cluster. It stops, and its replicas are rebuilt on the others in the
    /// background. Prefer [`HostService::decommission`], which moves them first.
    ///
    /// # Errors
    ///
    /// Refused if a group would lose its quorum. The error says whether the host may have been
    /// removed.
    pub async fn remove_host(&self, host: ReplicaId) -> Result<(), OperationError> {
        forward::reconfigure(&self.state, Change::Remove(host)).await.map(drop)
    }

    /// Returns the low-level host, for [`Host::drain`] and [`Host::status`], once this one is a
    /// member. Leave creating, starting and retiring groups to this handle.
    pub fn host(&self) -> Option<&Host> {
        self.state.groups.get().map(|groups| &groups.host)
    }

    /// Renders the host's metrics as Prometheus text, to be served as
    /// [`crate::metrics::CONTENT_TYPE`]. Its size does not depend on the number of groups.
    pub fn prometheus(&self) -> String {
        self.state.prometheus()
    }

    /// Sets the application's own metrics, as whole lines of Prometheus text. They follow the
    /// host's wherever those are served.
    pub fn publish_metrics(&self, text: String) {
        self.state.application_metrics.send_replace(text);
    }

    /// Stops all groups gracefully: leaders first transfer leadership. When it returns, the
    /// directory and the port are free. Any clone may call it, more than once.
    ///
    /// # Errors
    ///
    /// Returns the cause if the host had stopped for another reason.
    pub async fn shutdown(&self) -> Result<(), ServiceError> {
        self.state.shutdown().await
    }

    /// Waits until the host has stopped, and returns why. It stops by itself if its disk fails or it
    /// is removed from the cluster, but not if one of the application's groups stops. Cancel safe.
    pub async fn stopped(&self) -> ServiceError {
        self.state.stopped().await
    }

    /// Waits until this host is a member, for at most the request timeout.
    pub(super) async fn groups(&self) -> Result<&Arc<Groups>, GroupError> {
        if self.state.groups.get().is_none() {
            drop(timeout(self.state.request_timeout, self.state.started()).await);
        }
        self.state.groups.get().ok_or_else(|| GroupError::Unavailable(self.health().to_string()))
    }
}
