//! The zone of each host, and whether it is dead or leaving.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::ReplicaId;
use paxos_core::membership::Membership;
use serde::{Deserialize, Serialize};

use super::{Catalog, refuse};
use crate::operations::admin::has_quorum;
use crate::service::groups::GroupError;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum RosterChange {
    Register { host: ReplicaId, zone: Option<String> },
    Dead { host: ReplicaId, is_dead: bool },
    Leave(BTreeSet<ReplicaId>),
    Stay(BTreeSet<ReplicaId>),
}

/// What an elastic catalog knows about the hosts. A host without a zone shares none with another.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Roster {
    /// The `host.zone` of each host that has registered.
    pub(crate) zones: BTreeMap<ReplicaId, Option<String>>,
    pub(crate) dead: BTreeSet<ReplicaId>,
    /// The hosts that are being decommissioned.
    pub(crate) leaving: BTreeSet<ReplicaId>,
}

impl Roster {
    pub(crate) fn zone(&self, host: ReplicaId) -> Option<&str> {
        self.zones.get(&host)?.as_deref()
    }

    pub(crate) fn zone_count(&self) -> usize {
        self.zones.values().flatten().collect::<BTreeSet<_>>().len()
    }

    /// Returns whether a host is to give up its replicas.
    pub(crate) fn is_excluded(&self, host: ReplicaId) -> bool {
        self.dead.contains(&host) || self.leaving.contains(&host)
    }

    /// Returns whether a host has registered, and is neither dead nor leaving.
    pub(crate) fn is_eligible(&self, host: ReplicaId) -> bool {
        self.zones.contains_key(&host) && !self.is_excluded(host)
    }

    /// Counts the `hosts`, other than `host`, that are in its zone.
    pub(crate) fn zone_peers<'a>(
        &self,
        host: ReplicaId,
        hosts: impl IntoIterator<Item = &'a ReplicaId>,
    ) -> usize {
        let Some(zone) = self.zone(host) else { return 0 };
        hosts
            .into_iter()
            .filter(|other| **other != host && self.zone(**other) == Some(zone))
            .count()
    }

    /// Returns a zone without which the voters have no quorum.
    pub(crate) fn critical_zone(&self, membership: &Membership) -> Option<&str> {
        let mut zones = membership.voters().iter().filter_map(|voter| self.zone(voter.id));
        zones.find(|zone| !has_quorum(membership, |host| self.zone(host) != Some(zone)))
    }

    pub(super) fn retain(&mut self, hosts: &BTreeSet<ReplicaId>) {
        self.zones.retain(|host, _| hosts.contains(host));
        self.dead.retain(|host| hosts.contains(host));
        self.leaving.retain(|host| hosts.contains(host));
    }
}

impl Catalog {
    /// Returns whether the rules of library level 1 apply. Until then, the catalog places groups and
    /// serializes itself exactly as release 0.1.2 does.
    pub(crate) fn is_elastic(&self) -> bool {
        self.roster.is_some()
    }

    pub(super) fn upgrade(&mut self) {
        self.roster.get_or_insert_default();
        self.allow_returns();
        self.complete_targets(&[]);
    }

    /// Returns the roster, which is empty until the upgrade.
    pub(crate) fn roster(&self) -> &Roster {
        static EMPTY: Roster =
            Roster { zones: BTreeMap::new(), dead: BTreeSet::new(), leaving: BTreeSet::new() };
        self.roster.as_ref().unwrap_or(&EMPTY)
    }

    /// Counts the groups of which each host is a member or a target. Omits the hosts with none.
    pub(crate) fn replica_counts(&self) -> BTreeMap<ReplicaId, usize> {
        let mut counts = BTreeMap::new();
        for entry in self.groups.values() {
            let members = entry.membership.members().map(|member| &member.id);
            for host in members.filter(|host| !entry.target.contains(host)).chain(&entry.target) {
                *counts.entry(*host).or_default() += 1;
            }
        }
        counts
    }

    pub(super) fn change_roster(&mut self, change: RosterChange) -> Result<(), GroupError> {
        if let RosterChange::Leave(hosts) = &change {
            self.check_room_without(hosts)?;
        }
        let Some(roster) = &mut self.roster else {
            return Err(GroupError::Unavailable("it has not been upgraded yet".to_owned()));
        };

        match change {
            RosterChange::Register { host, zone } => drop(roster.zones.insert(host, zone)),
            RosterChange::Dead { host, is_dead: true } => roster.dead.extend([host]),
            RosterChange::Dead { host, is_dead: false } => roster.dead.retain(|dead| *dead != host),
            RosterChange::Leave(hosts) => roster.leaving.extend(hosts),
            RosterChange::Stay(hosts) => roster.leaving.retain(|host| !hosts.contains(host)),
        }
        Ok(())
    }

    /// Requires enough other hosts for the replicas on `hosts` and on those that are leaving.
    pub(crate) fn check_room_without(&self, hosts: &BTreeSet<ReplicaId>) -> Result<(), GroupError> {
        let roster = self.roster();
        let leaving = &roster.leaving | hosts;
        let stays = |host: &ReplicaId| !leaving.contains(host) && !roster.dead.contains(host);
        let remaining = self.listed_hosts().filter(stays).count();

        let mut affected = self.entries().filter(|(_, entry)| !entry.target.is_disjoint(&leaving));
        match affected.find(|(_, entry)| entry.target.len() > remaining) {
            Some((group, entry)) => refuse(format!(
                "too few live hosts would remain: {group} needs {}, and would have {remaining}; add \
                 a host, or accept fewer replicas with `paxosctl remove`",
                entry.target.len()
            )),
            None => Ok(()),
        }
    }
}
