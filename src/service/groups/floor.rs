//! Begins each new group of a restored or recovered cluster at a floor. Rule B15.
//!
//! The lost writes may have created the same group, and handed out its numbers. Only a sole voter can
//! skip slots safely beside any release, so the group begins with one, and grows by ordinary moves.

use std::sync::{Arc, Weak};

use paxos_core::ids::{GroupId, Slot};

use crate::base::floor::floor_at;
use crate::low_level::node::access::NodeAccess;
use crate::service::groups::catalog::Entry;
use crate::service::groups::{Command, GroupError, GroupSpec, Groups, RestoreStep};

impl Groups {
    /// A main group without snapshots has no floor, and a catalog without groups records no restore.
    pub(super) fn is_restored(&self) -> bool {
        floor_at(self.hosts.applied()) > 0 || self.catalog().restore_stage().is_some()
    }

    /// Lists a group with a sole founder, if the cluster was restored and the group would be new.
    pub(super) async fn list_at_floor(
        self: &Arc<Self>,
        group: GroupId,
        kind: &str,
    ) -> Result<(), GroupError> {
        // A host that has just joined cannot tell yet.
        let may_be_restored = self.is_restored() || self.hosts.applied() == Slot::ZERO;
        if !may_be_restored || self.catalog().entry(group).is_ok() {
            return Ok(());
        }
        self.refresh().await?;
        if !self.is_restored() || !self.catalog().would_create(group) {
            return Ok(());
        }

        let kind = kind.to_owned();
        let replicas = self.settings.group_replicas;
        let mut creation =
            Command::Create { group, kind, replicas, avoid: self.unreachable_hosts() };
        let _in_flight = self.screen(&mut creation).await?;
        let Command::Create { kind, avoid, .. } = creation else {
            unreachable!("it is a creation")
        };

        // This host is the one that is known to be up, and to run a release that takes the floor.
        let own = self.host.id();
        let founder = {
            let catalog = self.catalog();
            let is_fit = catalog.listed_hosts().any(|host| host == own) && !avoid.contains(&own);
            is_fit.then_some(own).or_else(|| catalog.ranked_hosts(group, &avoid).next())
        };
        let Some(founder) = founder else { return Ok(()) };
        let spec = GroupSpec { group, kind, replicas };
        self.execute(Command::Restore(RestoreStep::List { spec, founder, avoid })).await
    }
}

/// Watches such a group gain its voters.
pub(super) struct Growth {
    groups: Weak<Groups>,
    group: GroupId,
}

impl Growth {
    /// Returns `None` unless the replica is new, and its group in a restored cluster still lacks voters.
    pub(super) fn of(groups: &Weak<Groups>, node: &NodeAccess) -> Option<Self> {
        let group = node.published(|published| published.group);
        let growth = Self { groups: Weak::clone(groups), group };
        let is_new = node.committed_at_start() == Slot::ZERO && groups.upgrade()?.is_restored();
        (is_new && !growth.is_complete()).then_some(growth)
    }

    /// Returns `None` once the host has stopped, or the group is retired.
    fn read<T>(&self, read: impl FnOnce(&Entry) -> T) -> Option<T> {
        self.groups.upgrade()?.catalog().entry(self.group).ok().map(read)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.read(|entry| entry.voters().len() >= entry.target.len()).unwrap_or(true)
    }

    /// Returns whether the founder's vote alone can choose a value, although it should not.
    pub(super) fn is_alone(&self, node: &NodeAccess) -> bool {
        let has_one_voter = node.memberships().iter().any(|(_, known)| known.voters().len() == 1);
        has_one_voter && self.read(|entry| entry.target.len() > 1) == Some(true)
    }

    /// Returns whether each host that should have a replica is a member.
    pub(super) fn has_all_members(&self, node: &NodeAccess) -> bool {
        let hosts: Vec<_> =
            node.membership().members().map(|member| node.host_of(member.id)).collect();
        self.read(|entry| entry.target.iter().all(|host| hosts.contains(host))).unwrap_or(true)
    }
}
