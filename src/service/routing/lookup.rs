//! Finds a host's groups, for their [`Group`] handles.

use core::any::{Any, TypeId, type_name};
use core::time::Duration;
use std::sync::Arc;

use paxos_core::ids::GroupId;
use tokio::time::timeout;

use super::frame::Origin;
use super::router::Router;
use super::target::{Hosted, Target};
use super::{Group, GroupType, MAIN_GROUP, NO_MAIN_GROUP, Routing, command_codec};
use crate::low_level::node::Node;
use crate::low_level::remote::client::RemoteClient;
use crate::low_level::remote::client::routed::RoutedChannel;
use crate::service::groups::{GroupError, Groups};
use crate::service::state::State;
use crate::types::machine::StateMachine;

/// How long a lookup waits for a local replica that is starting, as it is right after its creation.
const START_TIMEOUT: Duration = Duration::from_secs(1);

impl Routing {
    /// Returns a handle that follows the group's replicas, or `None` if only the local one can serve it.
    pub(crate) async fn hosted_group<T: GroupType>(
        self: &Arc<Self>,
        groups: &Arc<Groups>,
        group: GroupId,
    ) -> Result<Option<Group<T>>, GroupError> {
        let node_type = TypeId::of::<Node<T::Machine>>();
        let machine_name = type_name::<T::Machine>();
        let Some(channel) = self.channel(groups, group, node_type, machine_name).await? else {
            return Ok(None);
        };

        let codec = command_codec::<T::Machine>(self.codec);
        let routed = RemoteClient::new(channel.clone(), codec, self.state.request_timeout());
        let hosted = Hosted::new(Arc::clone(self), group, routed, channel, None);
        Ok(Some(Group::new(group, Target::Hosted(hosted))))
    }

    /// Checks a group's type, and returns its channel. There is none if only the local replica can
    /// serve the caller.
    async fn channel(
        self: &Arc<Self>,
        groups: &Arc<Groups>,
        group: GroupId,
        node_type: TypeId,
        machine_name: &str,
    ) -> Result<Option<Arc<RoutedChannel>>, GroupError> {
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
        let router = Router { routing: Arc::clone(self), origin: Origin::Host, bucket };
        Ok(Some(self.sessions.channel(group, Arc::new(router))))
    }
}

pub(crate) fn running_node<M: StateMachine>(state: &State, group: GroupId) -> Option<Arc<Node<M>>> {
    let groups = state.groups.get()?;
    let successor = || groups.running(groups.current_id(group));
    let node: Arc<dyn Any + Send + Sync> = groups.running(group).or_else(successor)?;
    node.downcast().ok()
}
