//! The methods of [`HostService`] that create, find and move groups.

use core::any::{Any, type_name};
use core::pin::pin;
use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId};
use tokio::time::timeout;

use crate::app::App;
use crate::low_level::node::Node;
use crate::operations::admin::LeaderContact;
use crate::runtime::status::Leadership;
use crate::service::groups::{Command, GroupError, Groups, Placement};
use crate::service::handles::host_service::HostService;
use crate::service::routing::{Group, GroupType, lookup};
use crate::types::cluster::replica_ids::RETURNED_ID_MIN;
use crate::types::machine::StateMachine;

impl HostService {
    /// Creates a group of a registered kind in different zones and on the least loaded hosts, with
    /// [`crate::Settings::group_replicas`] voters. Does nothing if it exists with this kind.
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
        self.home().call(self.groups().await?.create(group, kind)).await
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
        self.home().call(self.groups().await?.execute(Command::Retire(group))).await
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
        let command = Command::Move { group, from: Some(from), to: Some(to) };
        self.home().call(self.groups().await?.execute(command)).await
    }

    /// Starts to move a few replicas from the most to the least loaded hosts, and returns how many.
    ///
    /// Does nothing if the hosts' numbers of replicas differ by at most one, while four groups are
    /// moving, or while a host is down and not yet [dead](crate::Settings::dead_after). Call it every second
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
        self.home().call(self.groups().await?.rebalance()).await
    }

    /// Returns a handle of any group of the cluster, whether or not this host has a replica. Group 0
    /// is the main one. It finds every group whose creation has returned, on any host. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the group does not exist, or if `T` is not the type of its kind on this host.
    pub async fn group<T: GroupType>(&self, group: GroupId) -> Result<Group<T>, GroupError> {
        let group = self.current_id(group);
        let routing = &self.parts.routing;
        match self.home().call(routing.hosted_group(self.groups().await?, group)).await? {
            Some(handle) => Ok(handle),
            None => Ok(Group::pinned(routing, self.node(group).await?)),
        }
    }

    /// Returns this host's replica of a group whose kind was registered with [`crate::Kinds::app`].
    /// Its requests fail once the replica has moved away. Prefer [`HostService::group`], which works
    /// on any host and while replicas move.
    ///
    /// # Errors
    ///
    /// As [`HostService::node`].
    pub async fn app<A: App>(&self, group: GroupId) -> Result<Group<A>, GroupError> {
        self.node(group).await.map(|node| Group::pinned(&self.parts.routing, node))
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
        let finding = pin!(groups.node(group));
        let node: Arc<dyn Any + Send + Sync> = self.home().call_pinned(finding).await?;
        node.downcast().map_err(|_| {
            let kind = self.placement(group).map_or_default(|found| found.kind);
            let wanted = type_name::<M>();
            GroupError::Refused(format!(
                "{group} has the kind {kind:?}, which does not run {wanted}"
            ))
        })
    }

    /// Returns this host's node of a group, if it is running now and its state machine is `M`.
    /// Unlike [`HostService::node`], it never waits.
    pub fn running_node<M: StateMachine>(&self, group: GroupId) -> Option<Arc<Node<M>>> {
        lookup::running_node(&self.parts.state, group)
    }

    /// Returns the id of the group that has replaced `group` in a forced recovery, or else `group`,
    /// according to this host's copy of the catalog.
    ///
    /// Every method and handle follows the old id to the new group, so a program rarely needs this.
    /// The function of the group's kind, and each [`crate::Placement`], have the new id.
    pub fn current_id(&self, group: GroupId) -> GroupId {
        self.parts.state.groups.get().map_or(group, |groups| groups.current_id(group))
    }

    /// Returns where a group runs, according to this host's copy of the catalog.
    pub fn placement(&self, group: GroupId) -> Option<Placement> {
        let catalog = self.parts.state.groups.get()?.catalog();
        let group = catalog.current_id(group);
        Some(catalog.entry(group).ok()?.placement(group))
    }

    /// Returns all groups of the cluster in ascending order, according to this host's copy of the
    /// catalog.
    pub fn placements(&self) -> Vec<Placement> {
        let Some(catalog) = self.parts.state.groups.get().map(|groups| groups.catalog()) else {
            return Vec::new();
        };
        catalog.entries().map(|(group, entry)| entry.placement(group)).collect()
    }

    /// Returns the host of a replica that a [`Node`] of any group names, as its leader for example.
    ///
    /// The two ids are equal, unless the group has left that host and returned. An id that this
    /// host's copy of the catalog does not know is returned unchanged.
    pub fn host_of(&self, replica: ReplicaId) -> ReplicaId {
        let groups = self.parts.state.groups.get().filter(|_| replica >= RETURNED_ID_MIN);
        groups.map_or(replica, |groups| groups.catalog().host_of(replica))
    }

    /// Returns whether this host's replica considers itself the leader of a group. Never waits.
    pub fn leads(&self, group: GroupId) -> bool {
        matches!(self.leadership(group), Leadership::Leads(_))
    }

    /// Returns whether this host's replica of a group runs, has not lost its leader, and has applied
    /// all but the last request timeout of the log. Never waits, and wakes no group.
    pub fn is_caught_up(&self, group: GroupId) -> bool {
        let node =
            self.parts.state.groups.get().and_then(|groups| groups.running(self.current_id(group)));
        node.map(|node| node.access().diagnosis())
            .is_some_and(|replica| replica.is_caught_up && replica.leader != LeaderContact::Lost)
    }

    /// Returns the host that leads a group, as a hint for routing. Never waits, and wakes no group.
    ///
    /// A host without a replica knows it only after [`HostService::gossip_leaders`], and learns of a
    /// change about a second later.
    pub fn leader_of(&self, group: GroupId) -> Option<ReplicaId> {
        match self.leadership(group) {
            Leadership::Leads(_) => self.id(),
            Leadership::Follows(ballot) => Some(self.host_of(ballot.leader())),
            Leadership::Unknown => self.parts.gossip.leader_hints.find(self.current_id(group)),
        }
    }

    /// Starts to gossip which groups this host leads, for [`HostService::leader_of`]. Call it on
    /// every host. A report holds about 20,000 groups if their ids are close together.
    pub fn gossip_leaders(&self) {
        self.parts.gossip.leader_hints.enable();
    }

    fn leadership(&self, group: GroupId) -> Leadership {
        let node =
            self.parts.state.groups.get().and_then(|groups| groups.running(self.current_id(group)));
        node.map_or_default(|node| node.access().leadership())
    }

    /// Waits until this host is a member, for at most the request timeout.
    pub(crate) async fn groups(&self) -> Result<&Arc<Groups>, GroupError> {
        if self.parts.state.groups.get().is_none() {
            let state = &self.parts.state;
            drop(state.home.create(|| timeout(state.request_timeout(), state.started())).await);
        }
        self.parts
            .state
            .groups
            .get()
            .ok_or_else(|| GroupError::Unavailable(self.health().to_string()))
    }
}
