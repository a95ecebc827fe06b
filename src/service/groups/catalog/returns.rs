//! Gives a group a new replica id for each return to a host. See "Returning to a host" in
//! protocol.md.
//!
//! The rest of the catalog deals only in the ids of hosts.
//!
//! # Invariants
//!
//! - An id belongs to one host for good, in all groups.
//! - A group's id for a host only rises, and only when its replica there has left.

use std::collections::BTreeMap;

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::{Change, Joining, Member, Membership};
use serde::{Deserialize, Serialize};

use super::{Catalog, Entry};
use crate::types::cluster::replica_ids::{
    RETURNED_ID_MIN, host_in, host_of, member_on, replica_in,
};

/// The host of each id that has been given out, from [`RETURNED_ID_MIN`] up.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct IdOwners(Vec<ReplicaId>);

impl IdOwners {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a host's lowest id above `last`, or `None` if the ids are used up.
    fn next(&mut self, host: ReplicaId, last: ReplicaId) -> Option<ReplicaId> {
        let ids = || (RETURNED_ID_MIN.number()..=u16::MAX).map(ReplicaId::new);
        let owned = ids().zip(&self.0).find(|(id, owner)| **owner == host && *id > last);
        if let Some((id, _)) = owned {
            return Some(id);
        }

        let id = ids().nth(self.0.len())?;
        self.0.push(host);
        Some(id)
    }
}

/// The replica ids of one group, where they differ from those of the hosts.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct ReplicaIds {
    /// The id of the current or next replica on each host that the group has left before.
    by_host: BTreeMap<ReplicaId, ReplicaId>,
    /// The membership as the group chose it, if it has a returned replica.
    chosen: Option<Box<Membership>>,
}

impl ReplicaIds {
    pub(super) fn is_empty(&self) -> bool {
        self.by_host.is_empty() && self.chosen.is_none()
    }
}

/// Replaces each member by its host. Returns `None` if two share one.
fn by_hosts(chosen: &Membership) -> Option<Membership> {
    let hosts = |members: &[Member]| members.iter().map(host_of).map(Member::new).collect();
    let joining = chosen.joining().iter().map(|joining| Joining {
        id: host_in(chosen, joining.id),
        replaces: joining.replaces.map(|id| host_in(chosen, id)),
    });

    let voters = hosts(chosen.voters());
    let observers = hosts(chosen.observers());
    let rule = chosen.quorums().rule().clone();
    let membership = Membership::new(chosen.epoch(), voters, observers, rule, chosen.window());
    Some(membership.ok()?.with_joining(joining))
}

impl Entry {
    /// Returns the listed membership with the ids of its replicas.
    pub(in crate::service::groups) fn chosen_membership(&self) -> &Membership {
        self.ids.chosen.as_deref().unwrap_or(&self.membership)
    }

    /// Returns the id of the current or next replica on a host.
    fn id_on(&self, host: ReplicaId) -> ReplicaId {
        self.ids.by_host.get(&host).copied().unwrap_or(host)
    }

    /// Returns the id of the replica that a host should run.
    pub(in crate::service::groups) fn replica_on(&self, host: ReplicaId) -> Option<ReplicaId> {
        let id = self.id_on(host);
        let mut members = self.chosen_membership().members();
        let is_member = members.any(|member| member.id == id && host_of(member) == host);
        (is_member && !self.left.contains(&host)).then_some(id)
    }

    /// Turns a change of hosts into one of replicas. Returns `None` for a host whose own id may
    /// have been that of a returned replica.
    pub(in crate::service::groups) fn with_replica_ids(&self, change: Change) -> Option<Change> {
        let current = |host| replica_in(self.chosen_membership(), host);
        let joiner = |host: ReplicaId| {
            (host < RETURNED_ID_MIN || self.ids.is_empty())
                .then(|| member_on(host, self.id_on(host)))
        };

        Some(match change {
            Change::AddVoter(new) => Change::AddVoter(joiner(new.id)?),
            Change::Remove(old) => Change::Remove(current(old)),
            Change::Replace { old, new } => {
                Change::Replace { old: current(old), new: joiner(new.id)? }
            }
            Change::AddObserver(_)
            | Change::Addresses(_)
            | Change::Quorums(_)
            | Change::Leases(_)
            | Change::Set { .. } => unreachable!("a move makes no such change"),
        })
    }

    /// Lists a membership that the group has chosen, and notes the hosts that it has left.
    pub(super) fn list(&mut self, chosen: Membership, is_elastic: bool) {
        let has_returned = chosen.members().any(|member| host_of(member) != member.id);
        let hosts = if is_elastic && has_returned { by_hosts(&chosen) } else { None };
        self.ids.chosen = hosts.is_some().then(|| Box::new(chosen.clone()));

        let before = core::mem::replace(&mut self.membership, hosts.unwrap_or(chosen));
        let before = before.members().map(|host| host.id);
        self.left.extend(before.filter(|host| !self.membership.contains(*host)));
    }

    /// Makes the hosts that the group has left usable again, each under a new id. Rule Z10.
    pub(super) fn renew_ids(&mut self, owners: &mut IdOwners) {
        // An operator can give a host an id that would collide.
        let hosts = self.membership.members().map(|host| &host.id);
        if hosts.chain(&self.left).chain(&self.target).any(|host| *host >= RETURNED_ID_MIN) {
            return;
        }

        for host in self.left.clone() {
            if let Some(id) = owners.next(host, self.id_on(host)) {
                self.ids.by_host.insert(host, id);
                self.left.remove(&host);
            }
        }
    }
}

impl Catalog {
    /// Lets every group return to the hosts that it left before the upgrade.
    pub(super) fn allow_returns(&mut self) {
        for entry in self.groups.values_mut() {
            entry.renew_ids(&mut self.id_owners);
        }
    }

    /// Returns the host of a replica of any group.
    pub(crate) fn host_of(&self, replica: ReplicaId) -> ReplicaId {
        let index = replica.number().checked_sub(RETURNED_ID_MIN.number());
        let owner = index.and_then(|index| self.id_owners.0.get(usize::from(index)));
        owner.copied().filter(|_| !self.loads.contains_key(&replica)).unwrap_or(replica)
    }

    /// Returns whether a host's replica will never be needed again. That is not so for one that is
    /// newer than this copy of the catalog. Rule Z11.
    pub(in crate::service::groups) fn is_obsolete(
        &self,
        group: GroupId,
        host: ReplicaId,
        replica: ReplicaId,
    ) -> bool {
        let has_left = |entry: &Entry| {
            let latest = entry.id_on(host);
            replica < latest || replica == latest && entry.left.contains(&host)
        };
        self.retired.contains(&group) || self.groups.get(&group).is_some_and(has_left)
    }
}

#[cfg(test)]
mod tests;
