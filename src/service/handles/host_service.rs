//! The [`HostService`] handle: the host itself, and the other hosts.

use core::fmt;
use core::pin::pin;
use core::time::Duration;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use paxos_core::ids::ReplicaId;
use paxos_core::membership::{Change, Membership};

use crate::base::home::HomeRuntime;
use crate::base::problem::Problems;
use crate::low_level::host::Host;
use crate::operations::admin::{DecommissionStep, Probes};
use crate::runtime::switch::CallError;
use crate::service::backups::Dump;
use crate::service::control::calls;
use crate::service::error::{OperationError, ServiceError};
use crate::service::gossip::HostInfo;
use crate::service::lifecycle::runner::AbortOnDrop;
use crate::service::membership::{decommission, forward};
use crate::service::routing::gateway;
use crate::service::server::Parts;
use crate::service::state::health::Health;
use crate::service::state::{POLL_PAUSE, Phase};
use crate::types::capacity::{MemoryUsage, Shortage};

/// A node with all its groups, from [`crate::Service::host`] or [`crate::Opener::host`]. Cheap to
/// clone.
///
/// Dropping the last clone stops all its groups immediately, like a crash; prefer
/// [`HostService::shutdown`].
#[derive(Clone)]
pub struct HostService {
    pub(crate) parts: Arc<Parts>,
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
        self.parts.state.ready().await
    }

    /// Returns whether this host knows that its cluster is not being restored. It stays true.
    pub fn is_restored(&self) -> bool {
        let Some(groups) = self.parts.state.groups.get() else { return false };
        let has_caught_up = matches!(*self.parts.state.phase.borrow(), Phase::Serving);

        // A restore is recorded before the first host is.
        let catalog = groups.catalog();
        (has_caught_up || catalog.host_count() > 0) && !catalog.is_restoring()
    }

    /// Waits until [`HostService::is_restored`], even if the host stops. Cancel safe.
    pub async fn restored(&self) {
        while !self.is_restored() {
            self.home().sleep(POLL_PAUSE).await;
        }
    }

    /// Returns whether this host is [ready](HostService::ready), and if not, why. Never waits.
    pub fn health(&self) -> Health {
        self.parts.state.health()
    }

    /// Returns `/readyz`, `/livez` and `/metrics`, to serve on a port or from your own HTTP server.
    pub fn probes(&self) -> Probes {
        Probes(self.parts.clone())
    }

    /// Returns this host's [shortage](crate::Node::shortage), if it has one.
    pub fn shortage(&self) -> Option<Shortage> {
        self.parts.state.node()?.access().shortage()
    }

    /// Returns the memory that the states take, and its limits, once the host is a member.
    pub fn memory_usage(&self) -> Option<MemoryUsage> {
        Some(self.parts.state.node()?.access().meters().memory.usage())
    }

    /// Returns whether this host's disk is [low](crate::Node::is_disk_low).
    pub fn is_disk_low(&self) -> bool {
        self.parts.state.node().is_some_and(|node| node.access().is_disk_low())
    }

    /// Returns the factor by which a slow network or disk has stretched the request timeout, rounded
    /// up. It is usually 1. Multiply the program's own timeouts for requests by it.
    pub fn timeout_factor(&self) -> u32 {
        self.parts.state.timeout_factor()
    }

    /// Returns the list in which the application reports problems of its own.
    pub fn problems(&self) -> &Problems {
        &self.parts.state.problems
    }

    /// Lets the clients of [`crate::connect_host`] use every created group that is not
    /// [internal](crate::Kinds::internal). Call it on every host, right after
    /// [`crate::Opener::host`]. Further calls do nothing.
    pub fn serve_clients(&self) {
        gateway::serve_clients(&self.parts.routing);
    }

    /// Sets the [`Dump`] of a program that has declared [`crate::Kinds::dumped`]. Further calls do
    /// nothing. It is dropped when the host stops.
    pub fn serve_dumps(&self, dump: impl Dump) {
        self.parts.backups.dump.set(dump);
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
        self.parts.handler.set(Arc::new(handler));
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
        let call =
            pin!(calls::call(switch, self.host_of(host), calls::APPLICATION, request, timeout));
        self.home().call_pinned(call).await
    }

    /// Sets the load report that [gossip](HostService::gossip) carries to the other hosts. One above
    /// [`crate::LOAD_BYTES_MAX`] is logged and ignored.
    #[expect(clippy::needless_pass_by_value, reason = "the host takes over the report")]
    pub fn publish_load(&self, load: Bytes) {
        self.parts.gossip.shared.publish_load(&load);
    }

    /// Returns all hosts in ascending order, including this one, with the addresses and load reports
    /// that have arrived by gossip. Empty until this host is a member.
    pub fn gossip(&self) -> Vec<HostInfo> {
        let Some((view, host)) = self.parts.state.view().zip(self.host()) else {
            return Vec::new();
        };
        self.parts.gossip.shared.hosts(&view, &host.resources().switch)
    }

    /// Returns this host's id, once it is a member.
    pub fn id(&self) -> Option<ReplicaId> {
        self.parts.state.format.get().map(|format| format.replica)
    }

    /// Returns the ids and addresses of all hosts, once this one is a member.
    pub fn hosts(&self) -> Option<Membership> {
        self.parts.state.node().map(|node| node.membership())
    }

    /// Returns the level of group 0, as far as this host has applied its log. Every host supports it.
    ///
    /// A new cluster starts at the [`crate::Kinds::level`] that all its founders support. After an
    /// upgrade, `paxosctl raise` raises it, and a release with a lower one no longer starts.
    pub fn level(&self) -> u32 {
        self.parts.state.node().map_or(0, |node| node.access().level().machine)
    }

    /// Removes a host from the cluster. It stops, and its replicas are rebuilt on the others in the
    /// background. Prefer [`HostService::decommission`], which moves them first.
    ///
    /// # Errors
    ///
    /// Refused if a group would lose its quorum. The error says whether the host may have been
    /// removed.
    pub async fn remove_host(&self, host: ReplicaId) -> Result<(), OperationError> {
        let removing = forward::reconfigure(&self.parts.state, Change::Remove(host));
        self.home().call(removing).await.map(drop)
    }

    /// Moves all replicas off these hosts, removes them from the cluster, and waits for that. Unlike
    /// [`HostService::remove_host`], it leaves no group short of a replica meanwhile.
    ///
    /// It does nothing for a former member, whose machine may have joined again under a new id.
    ///
    /// # Errors
    ///
    /// Refused if too few hosts would remain for a group's replicas, if the level has not been raised
    /// after an upgrade, or if an operator cancels it. Repeating the call is safe.
    ///
    /// # Cancel safety
    ///
    /// The cluster goes on if the future is dropped.
    pub async fn decommission(&self, hosts: &[ReplicaId]) -> Result<(), OperationError> {
        let mut step = DecommissionStep::Start;
        let state = &self.parts.state;
        while !state.home.call(decommission::run(state, hosts, step)).await?.remaining.is_empty() {
            step = DecommissionStep::Wait;
        }
        Ok(())
    }

    /// Returns the low-level host, for [`Host::drain`] and [`Host::status`], once this one is a
    /// member. Leave creating, starting and retiring groups to this handle.
    pub fn host(&self) -> Option<&Host> {
        self.parts.state.groups.get().map(|groups| &groups.host)
    }

    /// Renders the host's metrics as Prometheus text, to be served as
    /// [`crate::types::metrics::CONTENT_TYPE`]. Its size does not depend on the number of groups.
    pub fn prometheus(&self) -> String {
        self.parts.prometheus()
    }

    /// Sets the application's own metrics, as whole lines of Prometheus text. They follow the
    /// host's wherever those are served.
    pub fn publish_metrics(&self, text: String) {
        self.parts.application_metrics.send_replace(text);
    }

    /// Stops all groups gracefully: leaders first transfer leadership. When it returns, the
    /// directory and the port are free. Any clone may call it, more than once.
    ///
    /// # Errors
    ///
    /// Returns the cause if the host had stopped for another reason.
    pub async fn shutdown(&self) -> Result<(), ServiceError> {
        self.parts.state.shutdown().await
    }

    /// Waits until the host has stopped, and returns why. It stops by itself if its disk fails or it
    /// is removed from the cluster, but not if one of the application's groups stops. Cancel safe.
    pub async fn stopped(&self) -> ServiceError {
        self.parts.state.stopped().await
    }

    pub(super) fn home(&self) -> &HomeRuntime {
        &self.parts.state.home
    }
}
