//! Creates the [`Group`] handles of a node or a host.

use core::any::{Any, TypeId, type_name};
use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::GroupId;
use tokio::time::timeout;

use super::frame::Origin;
use super::router::Router;
use super::target::{Hosted, Target};
use super::{Group, GroupType, MAIN_GROUP, Machine, NO_MAIN_GROUP, command_codec};
use crate::machine::StateMachine;
use crate::node::Node;
use crate::remote::client::RemoteClient;
use crate::remote::client::routed::RoutedChannel;
use crate::service::groups::GroupError;
use crate::service::handle::Service;
use crate::service::host_service::HostService;
use crate::service::state::State;

/// How long a lookup waits for a local replica that is starting, as it is right after its creation.
const START_TIMEOUT: Duration = Duration::from_secs(1);

impl<M: StateMachine> Service<M> {
    /// Returns a handle of the main group.
    pub fn group(&self) -> Group<Machine<M>> {
        Group::main(&self.state)
    }
}

impl HostService {
    /// Returns a handle of any group of the cluster, whether or not this host has a replica. Group 0
    /// is the main one. It finds every group whose creation has returned, on any host. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the group does not exist, or if `T` is not the type of its kind on this host.
    pub async fn group<T: GroupType>(&self, group: GroupId) -> Result<Group<T>, GroupError> {
        let group = self.current_id(group);
        let node_type = TypeId::of::<Node<T::Machine>>();
        let Some(channel) = self.channel(group, node_type, type_name::<T::Machine>()).await? else {
            return Ok(Group::pinned(&self.state, self.node(group).await?));
        };

        let state = Arc::clone(&self.state);
        let codec = command_codec::<T::Machine>(state.routing.codec);
        let routed = RemoteClient::new(channel.clone(), codec, state.request_timeout);
        Ok(Group::new(group, Target::Hosted(Hosted::new(state, group, routed, channel, None))))
    }

    /// Returns this host's node of a group, if it is running now and its state machine is `M`.
    /// Unlike [`HostService::node`], it never waits.
    pub fn running_node<M: StateMachine>(&self, group: GroupId) -> Option<Arc<Node<M>>> {
        running_node(&self.state, group)
    }

    /// Checks a group's type, and returns its channel. There is none if only the local replica can
    /// serve the caller.
    async fn channel(
        &self,
        group: GroupId,
        node_type: TypeId,
        machine_name: &str,
    ) -> Result<Option<Arc<RoutedChannel>>, GroupError> {
        let groups = self.groups().await?;
        if group == MAIN_GROUP {
            let main = groups
                .main
                .as_deref()
                .ok_or_else(|| GroupError::Refused(NO_MAIN_GROUP.to_owned()))?;
            if (main as &dyn Any).type_id() != node_type {
                return Err(GroupError::Refused(format!(
                    "the main group does not run {machine_name}"
                )));
            }
            return Ok(None);
        }

        let hosts = groups.hosts_of(group).await?;
        let kind = groups.kind_of(group)?;
        if kind.node_type != node_type {
            return Err(GroupError::Refused(format!(
                "{group} has the kind {:?}, which runs {}, not {machine_name}",
                kind.name, kind.machine_name
            )));
        }

        if hosts.contains(&groups.host.id()) {
            drop(timeout(START_TIMEOUT, groups.node(group)).await);
        }
        if kind.has_own_codec() {
            return Ok(None);
        }

        let bucket = groups.hosts.next_bucket();
        let router = Router { state: Arc::clone(&self.state), origin: Origin::Host, bucket };
        Ok(Some(self.state.routing.sessions.channel(group, Arc::new(router))))
    }
}

pub(super) fn running_node<M: StateMachine>(state: &State, group: GroupId) -> Option<Arc<Node<M>>> {
    let groups = state.groups.get()?;
    let successor = || groups.running(groups.current_id(group));
    let node: Arc<dyn Any + Send + Sync> = groups.running(group).or_else(successor)?;
    node.downcast().ok()
}
