//! Tells routing where a group's replicas are, and whether the local one is moving.

use std::sync::Arc;

use paxos_core::ids::{GroupId, ReplicaId};

use crate::low_level::node::access::{NodeAccess, Transition};
use crate::runtime::status::Leadership;
use crate::service::groups::{GroupError, Groups, Kind, RestoreStage};

impl Groups {
    pub(crate) fn current_id(&self, group: GroupId) -> GroupId {
        self.catalog().current_id(group)
    }

    /// Returns the hosts that have a replica of a created group or are to get one, in ascending
    /// order. It finds every group whose creation has returned.
    pub(crate) async fn hosts_of(
        self: &Arc<Self>,
        group: GroupId,
    ) -> Result<Vec<ReplicaId>, GroupError> {
        let find = || {
            let catalog = self.catalog();
            let entry = catalog.entry(group)?;
            let mut hosts = entry.voters();
            hosts.extend(&entry.target);
            hosts.sort_unstable();
            hosts.dedup();
            Ok(hosts)
        };

        match find() {
            Err(GroupError::Unknown(_)) => Box::pin(self.refresh()).await.and_then(|()| find()),
            found => found,
        }
    }

    /// Returns whether a group that was not found may yet come from the backup that is being restored.
    pub(crate) fn may_be_restored(&self, group: GroupId) -> bool {
        let catalog = self.catalog();
        catalog.restore_stage() == Some(RestoreStage::Listing) || catalog.entry(group).is_ok()
    }

    /// Returns the created groups that this host leads, in ascending order, with their rounds.
    pub(crate) fn led(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.replicas().into_iter().filter_map(|(group, node)| {
            let leadership = node?.ok()?.access().leadership();
            let Leadership::Leads(ballot) = leadership else { return None };
            Some((group, ballot.round()))
        })
    }

    /// Returns the kind of a created group. Group 0 has none.
    pub(crate) fn kind_of(&self, group: GroupId) -> Result<&Kind, GroupError> {
        self.kinds.kind(&self.catalog().entry(group)?.kind).map_err(GroupError::Refused)
    }

    /// Records whether the local replica is joining or leaving, according to its group or the catalog.
    pub(super) fn note_transition(&self, group: GroupId, node: &NodeAccess) {
        let host = self.host.id();
        let own = node.published(|published| published.status.replica);
        let membership = node.membership();
        let is_wanted = self.catalog().entry(group).is_ok_and(|entry| entry.target.contains(&host));
        let is_replaced = membership.joining().iter().any(|new| new.replaces == Some(own));

        node.set_transition(if membership.joining().iter().any(|new| new.id == own) {
            Transition::Joining
        } else if !is_wanted || is_replaced || !membership.contains(own) {
            Transition::Leaving
        } else {
            Transition::None
        });
    }
}
