//! Asks the hosts which of their replicas can vote.
//!
//! A link to a host does not show that: the host may have died a moment ago, or a replica may have
//! stopped on it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::Membership;
use tokio::time::{sleep, timeout};

use crate::low_level::node::access::NodeAccess;
use crate::runtime::switch::{CallError, Incoming};
use crate::service::control::calls;
use crate::service::groups::Groups;

/// How often a host checks whether its replicas have started, before it answers.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The groups that can vote on each host that answered.
pub(super) struct Census(pub(super) BTreeMap<ReplicaId, BTreeSet<GroupId>>);

impl Census {
    pub(super) fn is_up(&self, host: ReplicaId) -> bool {
        self.0.contains_key(&host)
    }

    /// Returns whether a host's replica can vote.
    pub(super) fn runs(&self, host: ReplicaId, group: GroupId) -> bool {
        self.0.get(&host).is_some_and(|groups| groups.contains(&group))
    }
}

fn can_vote(node: &NodeAccess) -> bool {
    let has_stopped = node.stop_reason().is_some();
    // Such a replica votes, but must not be the reason why an intact one may leave.
    let lacks_data = node.is_incomplete();
    !has_stopped && !lacks_data && node.published(|published| published.status.repairing.is_none())
}

fn decode(reply: &[u8]) -> Option<BTreeSet<GroupId>> {
    let group = |bytes: &[u8]| Some(GroupId::new(u64::from_le_bytes(bytes.try_into().ok()?)));
    reply.chunks(size_of::<u64>()).map(group).collect()
}

impl Groups {
    /// Asks all hosts, including this one, and announces the removal of those that are `departing`.
    /// Takes at most the request timeout.
    pub(super) async fn census(&self, hosts: &Membership, departing: &[ReplicaId]) -> Census {
        let hosts: Vec<_> = hosts.members().map(|host| host.id).collect();
        let request: &Bytes = &departing.iter().flat_map(|id| id.number().to_le_bytes()).collect();
        let switch = &self.host.resources().switch;
        let limit = self.hosts.request_timeout();

        let ask = |host| async move {
            match calls::call(switch, host, calls::CENSUS, request.clone(), limit).await {
                Ok(reply) => Some((host, decode(&reply)?)),
                Err(CallError::NotServed(_)) => Some((host, BTreeSet::new())),
                Err(_) => None,
            }
        };
        Census(join_all(hosts.into_iter().map(ask)).await.into_iter().flatten().collect())
    }

    /// Replies with the groups that can vote here. Waits briefly for those that were just created.
    pub(crate) async fn answer_census(self: Arc<Self>, call: Incoming) {
        let (ids, _) = call.request.body.as_chunks();
        let departing: Vec<_> =
            ids.iter().map(|id| ReplicaId::new(u16::from_le_bytes(*id))).collect();
        self.note_departures(&departing).await;

        let starting = async {
            // With an old catalog the reply lists too few groups, which is safe.
            drop(self.refresh().await);
            while self.replicas().iter().any(|(_, node)| node.is_none()) {
                sleep(POLL_PAUSE).await;
            }
        };
        let _ = timeout(self.hosts.request_timeout() / 2, starting).await;

        let mut reply = Vec::new();
        for (group, node) in self.replicas() {
            if matches!(node, Some(Ok(node)) if can_vote(&node.access())) {
                reply.extend(group.number().to_le_bytes());
            }
        }
        self.host.resources().switch.answer(&call, Ok(reply.into()));
    }
}
