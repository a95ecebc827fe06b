//! The catalog: state in group 0's log, which lists all other groups and where they should run.
//!
//! A group's own log decides its members. The catalog holds the voters that it should have, and the
//! last membership that its leader has reported.
//!
//! # Invariants
//!
//! - A listed membership was chosen by its group, or is its first one. No earlier one is needed.
//! - A retired id stays retired, and a replica that has left a group is never a member again. So a
//!   host may act on either fact however old its copy of the catalog is.
//! - Every target is a host, and a host's load is the number of targets that name it.

mod plan;
mod repairs;
pub(super) mod restore;
mod returns;
mod roster;

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{Epoch, GroupId, ReplicaId};
use paxos_core::membership::Membership;
use serde::{Deserialize, Serialize};

use self::restore::{RestoreStep, Restores};
use self::returns::{IdOwners, ReplicaIds};
pub(crate) use self::roster::{Roster, RosterChange};
use crate::app::{App, Context};
use crate::service::groups::GroupError;

/// Where a group runs, according to one host's copy of the catalog.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Placement {
    /// The group's id.
    pub group: GroupId,
    /// The kind that it was created with.
    pub kind: String,
    /// The hosts of its voters, in ascending order.
    pub voters: Vec<ReplicaId>,
    /// The hosts that should be its voters, in ascending order.
    pub target: Vec<ReplicaId>,
    /// Whether its members have yet to be changed to the target.
    pub is_moving: bool,
    /// The number of voters that it should have. The target is smaller if too few hosts are
    /// available.
    pub replicas: usize,
}

/// A change of the catalog. Each may be repeated without further effect.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Command {
    /// Records the hosts as of this epoch of group 0, and gives the replicas of any others to them.
    Hosts {
        epoch: Epoch,
        hosts: BTreeSet<ReplicaId>,
    },
    /// Places a new group by zone and load, and on the hosts in `avoid` only if it must.
    Create {
        group: GroupId,
        kind: String,
        replicas: usize,
        avoid: Vec<ReplicaId>,
    },
    Retire(GroupId),
    /// Removes one host from a group's target, adds one, or both.
    Move {
        group: GroupId,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    },
    /// Records a group's membership, once no earlier one is needed.
    Report {
        group: GroupId,
        membership: Membership,
    },
    /// Makes the catalog [elastic](Catalog::is_elastic). It follows the raise of the library level.
    Upgrade,
    Restore(RestoreStep),
    Roster(RosterChange),
}

/// A group that is not retired.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Entry {
    pub(super) kind: String,
    /// The last membership that was reported, with each replica's host in its place.
    pub(super) membership: Membership,
    #[serde(default, skip_serializing_if = "ReplicaIds::is_empty")]
    ids: ReplicaIds,
    pub(super) target: BTreeSet<ReplicaId>,
    /// The size of the target while there are enough hosts.
    replicas: usize,
    /// The hosts that the group has left, and for which it has no new replica id.
    left: BTreeSet<ReplicaId>,
    /// The entry's key in [`Catalog::changes`].
    version: u64,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Catalog {
    /// The epoch of group 0 that `loads` has the hosts of.
    pub(super) hosts_epoch: Option<Epoch>,
    loads: BTreeMap<ReplicaId, u64>,
    groups: BTreeMap<GroupId, Entry>,
    retired: BTreeSet<GroupId>,
    #[serde(default, skip_serializing_if = "IdOwners::is_empty")]
    id_owners: IdOwners,
    /// Each id, retired or not, under the number of its latest change.
    changes: BTreeMap<u64, GroupId>,
    /// `None` until the upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    roster: Option<Roster>,
    #[serde(default, skip_serializing_if = "Restores::is_empty")]
    restores: Restores,
}

impl App for Catalog {
    type Command = Command;
    type Reply = Result<(), GroupError>;

    fn apply(&mut self, _: &Context, command: Command) -> Self::Reply {
        self.execute(command)
    }
}

impl Catalog {
    pub(super) fn execute(&mut self, command: Command) -> Result<(), GroupError> {
        match command {
            Command::Hosts { epoch, hosts } => self.set_hosts(epoch, &hosts),
            Command::Create { group, kind, replicas, avoid } => {
                self.create(self.id_to_create(group)?, kind, replicas, &avoid)?;
            }
            Command::Retire(group) => self.retire(self.current_id(group))?,
            Command::Move { group, from, to } => {
                self.move_replica(self.current_id(group), from, to)?;
            }
            Command::Report { group, membership } => self.report(group, membership),
            Command::Upgrade => self.upgrade(),
            Command::Restore(step) => self.apply_restore(step)?,
            Command::Roster(change) => self.change_roster(change)?,
        }
        Ok(())
    }
}

impl Entry {
    pub(super) fn voters(&self) -> Vec<ReplicaId> {
        self.membership.voters().iter().map(|voter| voter.id).collect()
    }

    fn is_voter(&self, host: ReplicaId) -> bool {
        self.membership.voter_index(host).is_some()
    }

    /// Returns whether a host can be added to the target.
    fn may_add(&self, host: ReplicaId) -> bool {
        !self.target.contains(&host) && !self.left.contains(&host)
    }

    pub(super) fn is_moving(&self) -> bool {
        let voters = self.membership.voters().iter().map(|voter| &voter.id);
        !voters.eq(&self.target) || !self.membership.joining().is_empty()
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.membership.epoch()
    }

    pub(crate) fn placement(&self, group: GroupId) -> Placement {
        let voters = self.voters();
        let target = self.target.iter().copied().collect();
        let kind = self.kind.clone();
        let replicas = self.replicas;
        Placement { group, kind, voters, target, is_moving: self.is_moving(), replicas }
    }

    /// Returns whether too few hosts are available for its replicas.
    pub(super) fn is_degraded(&self) -> bool {
        self.target.len() < self.replicas
    }

    /// Returns the `hosts` that the group has left or is leaving, if the others are too few for its
    /// target. Otherwise returns none.
    pub(super) fn unusable_hosts(&self, hosts: &BTreeSet<ReplicaId>) -> Vec<ReplicaId> {
        let is_leaving = |host| self.membership.contains(host) && !self.target.contains(&host);
        let (unusable, usable): (Vec<_>, Vec<_>) =
            hosts.iter().copied().partition(|host| self.left.contains(host) || is_leaving(*host));
        if usable.len() < self.target.len() { unusable } else { Vec::new() }
    }
}

impl Catalog {
    pub(crate) fn entry(&self, group: GroupId) -> Result<&Entry, GroupError> {
        check_id(group)?;
        let is_retired = || self.retired.contains(&group);
        let missing =
            || if is_retired() { GroupError::Retired(group) } else { GroupError::Unknown(group) };
        self.groups.get(&group).ok_or_else(missing)
    }

    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = (GroupId, &Entry)> {
        self.groups.iter().map(|(group, entry)| (*group, entry))
    }

    pub(crate) fn listed_hosts(&self) -> impl Iterator<Item = ReplicaId> {
        self.loads.keys().copied()
    }

    /// Returns the ids that have changed after change number `seen`, with their latest numbers.
    pub(super) fn changes_after(&self, seen: u64) -> impl Iterator<Item = (u64, GroupId)> {
        self.changes.range(seen + 1..).map(|(version, group)| (*version, *group))
    }

    fn set_hosts(&mut self, epoch: Epoch, hosts: &BTreeSet<ReplicaId>) {
        if self.hosts_epoch >= Some(epoch) {
            return;
        }

        self.hosts_epoch = Some(epoch);
        self.loads.retain(|host, _| hosts.contains(host));
        if let Some(roster) = &mut self.roster {
            roster.retain(hosts);
        }

        // A host that replaces another appears in the same epoch, and takes over its replicas.
        let older: Vec<_> = self.loads.keys().copied().collect();
        for host in hosts {
            self.loads.entry(*host).or_default();
        }
        self.complete_targets(&older);
    }

    /// Completes every target that is too small or names a removed host.
    fn complete_targets(&mut self, avoid: &[ReplicaId]) {
        let hosts: BTreeSet<_> = self.listed_hosts().collect();
        let is_affected = |entry: &Entry| entry.is_degraded() || !entry.target.is_subset(&hosts);
        let affected = self.entries().filter(|(_, entry)| is_affected(entry));
        for (group, mut entry) in
            affected.map(|(id, entry)| (id, entry.clone())).collect::<Vec<_>>()
        {
            self.complete_target(group, &mut entry, avoid);
            self.store(group, Some(entry));
        }
    }

    fn create(
        &mut self,
        group: GroupId,
        kind: String,
        replicas: usize,
        avoid: &[ReplicaId],
    ) -> Result<(), GroupError> {
        match self.entry(group) {
            Ok(entry) if entry.kind == kind => return Ok(()),
            Ok(entry) => {
                return refuse(format!(
                    "{group} exists with the kind {:?}, not {kind:?}",
                    entry.kind
                ));
            }
            Err(GroupError::Unknown(_)) => {}
            Err(error) => return Err(error),
        }

        if self.loads.is_empty() {
            return Err(GroupError::Unavailable("it lists no hosts yet".to_owned()));
        }

        let target = self.first_target(group, replicas, avoid);
        let membership = Membership::voters_only(target.iter().copied())
            .map_err(|error| GroupError::Refused(format!("cannot create {group}: {error}")))?;
        let left = BTreeSet::new();
        let ids = ReplicaIds::default();
        self.store(
            group,
            Some(Entry { kind, membership, ids, target, replicas, left, version: 0 }),
        );
        Ok(())
    }

    fn retire(&mut self, group: GroupId) -> Result<(), GroupError> {
        check_id(group)?;
        if self.retired.insert(group) {
            self.store(group, None);
        }
        Ok(())
    }

    fn move_replica(
        &mut self,
        group: GroupId,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    ) -> Result<(), GroupError> {
        let mut entry = self.entry(group)?.clone();
        let is_target = |host: ReplicaId| entry.target.contains(&host);
        if !from.is_some_and(is_target) && to.is_none_or(is_target) {
            return Ok(());
        }

        match (from, to) {
            (Some(from), _) if !is_target(from) => {
                refuse(format!("{from} is not a voter of {group}"))
            }
            (_, Some(to)) if is_target(to) => refuse(format!("{to} is already a voter of {group}")),
            (_, Some(to)) if !self.loads.contains_key(&to) => {
                refuse(format!("{to} is not one of the hosts; start the host first"))
            }
            (_, Some(to)) if entry.left.contains(&to) => refuse(format!(
                "{to} has left {group} and cannot rejoin it; choose another host, or upgrade \
                 every host and run `paxosctl raise`"
            )),
            (_, Some(to)) if self.roster().leaving.contains(&to) => {
                refuse(format!("{to} is being decommissioned; choose another host"))
            }
            (Some(from), None) if entry.target.len() == 1 => {
                refuse(format!("{from} is the last voter of {group}; retire the group instead"))
            }
            _ => Ok(()),
        }?;
        entry.target.retain(|host| Some(*host) != from);
        entry.target.extend(to);

        if from.is_none() || to.is_none() {
            entry.replicas = entry.target.len();
        }

        self.store(group, Some(entry));
        Ok(())
    }

    fn report(&mut self, group: GroupId, membership: Membership) {
        let older =
            self.groups.get(&group).filter(|old| old.membership.epoch() < membership.epoch());
        let Some(mut entry) = older.cloned() else { return };
        entry.list(membership, self.is_elastic());
        if self.is_elastic() {
            entry.renew_ids(&mut self.id_owners);
        }

        self.complete_target(group, &mut entry, &[]);
        self.store(group, Some(entry));
    }

    /// Drops the targets that cannot be members, and adds hosts until there are enough.
    fn complete_target(&self, group: GroupId, entry: &mut Entry, avoid: &[ReplicaId]) {
        entry.target.retain(|host| self.loads.contains_key(host) && !entry.left.contains(host));
        let ranked = self.ranked_hosts(group, avoid).filter(|host| !entry.left.contains(host));
        self.extend_target(&mut entry.target, entry.replicas, &ranked.collect::<Vec<_>>(), &[]);
    }

    /// Returns the hosts of a new group.
    pub(super) fn first_target(
        &self,
        group: GroupId,
        replicas: usize,
        avoid: &[ReplicaId],
    ) -> BTreeSet<ReplicaId> {
        let ranked: Vec<_> = self.ranked_hosts(group, avoid).collect();
        let mut target = BTreeSet::new();
        self.extend_target(&mut target, replicas, &ranked, avoid);
        target
    }

    /// Adds hosts until there are `replicas`: each time the first of `ranked` in the least used
    /// zone. Hosts that are dead, leaving or `down` are the last choice.
    fn extend_target(
        &self,
        target: &mut BTreeSet<ReplicaId>,
        replicas: usize,
        ranked: &[ReplicaId],
        down: &[ReplicaId],
    ) {
        let roster = self.roster();
        while target.len() < replicas {
            let unused = ranked.iter().copied().filter(|host| !target.contains(host));
            let best = unused.min_by_key(|host| {
                (down.contains(host), roster.is_excluded(*host), roster.zone_peers(*host, &*target))
            });
            let Some(best) = best else { return };
            target.insert(best);
        }
    }

    /// Returns the hosts, best first. Ties are broken by a hash: leaders are balanced by group id, so
    /// a regular pattern could give one host all the leaders of its groups.
    pub(super) fn ranked_hosts(
        &self,
        group: GroupId,
        avoid: &[ReplicaId],
    ) -> impl Iterator<Item = ReplicaId> + use<> {
        let mix = |bits: u64| (bits ^ (bits >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = |host: &ReplicaId| mix(mix(mix(group.number()) ^ u64::from(host.number())));
        let rank =
            |(host, load): (&ReplicaId, &u64)| (avoid.contains(host), *load, hash(host), *host);
        let mut ranks: Vec<_> = self.loads.iter().map(rank).collect();
        ranks.sort_unstable();
        ranks.into_iter().map(|(.., host)| host)
    }

    /// Replaces or deletes an entry, and keeps the loads and the list of changes in step.
    fn store(&mut self, group: GroupId, entry: Option<Entry>) {
        let version = self.changes.last_key_value().map_or(1, |(last, _)| last + 1);
        self.changes.insert(version, group);
        if let Some(old) = self.groups.remove(&group) {
            self.changes.remove(&old.version);
            for host in &old.target {
                self.loads.get_mut(host).into_iter().for_each(|load| *load -= 1);
            }
        }

        if let Some(entry) = entry {
            for host in &entry.target {
                self.loads.get_mut(host).into_iter().for_each(|load| *load += 1);
            }
            self.groups.insert(group, Entry { version, ..entry });
        }
    }
}

pub(super) fn check_id(group: GroupId) -> Result<(), GroupError> {
    if group == GroupId::default() {
        return refuse(format!(
            "{group} runs on every host and holds the catalog of groups; choose an id from 1 up"
        ));
    }
    Ok(())
}

fn refuse(reason: String) -> Result<(), GroupError> {
    Err(GroupError::Refused(reason))
}

#[cfg(test)]
mod tests;
