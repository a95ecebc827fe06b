//! The catalog's part in restores and forced recoveries (protocol.md §17).
//!
//! # Invariants
//!
//! - The stage never goes back, and no group is created while it is [`RestoreStage::Listing`].
//! - A reserved id is listed as the successor of its group, or else retired.
//! - A successor gets an unused id, so successors form no cycle.

use std::collections::{BTreeMap, BTreeSet};

use paxos_core::ids::{GroupId, ReplicaId};
use paxos_core::membership::Membership;
use serde::{Deserialize, Serialize};

use super::{Catalog, Entry, ReplicaIds, refuse};
use crate::service::groups::GroupError;

/// The ids of successors start above this, far from those that applications count up.
const SUCCESSOR_BASE: u64 = 5_000_000_000;

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum RestoreStage {
    /// The first host is listing the groups of the backup.
    Listing,
    /// The application is loading its dump.
    Loading,
    Done,
}

/// What a restored catalog needs to know about a group.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct GroupSpec {
    pub(crate) group: GroupId,
    pub(crate) kind: String,
    pub(crate) replicas: usize,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum RestoreStep {
    Enter(RestoreStage),
    /// Records the retired ids of the backup, each with its successor if it has one.
    Retired(Vec<(GroupId, Option<GroupId>)>),
    /// Lists a group of the backup, which `founder` has bootstrapped, or a new one that it founds alone.
    List {
        spec: GroupSpec,
        founder: ReplicaId,
        avoid: Vec<ReplicaId>,
    },
    /// Gives `founder` an unused id for the successor of `old`, and retires that of an earlier attempt.
    Reserve {
        old: GroupId,
        new: GroupId,
        founder: ReplicaId,
    },
    /// Retires `old` and lists `new`, which its founder has bootstrapped.
    Replace {
        old: GroupId,
        new: GroupId,
        avoid: Vec<ReplicaId>,
    },
}

#[derive(Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Restores {
    /// `None` unless the cluster was restored.
    stage: Option<RestoreStage>,
    /// The id and the founder of the successor that is being made for each group.
    reserved: BTreeMap<GroupId, (GroupId, ReplicaId)>,
    successors: BTreeMap<GroupId, GroupId>,
}

impl Restores {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn is_reserved(&self, group: GroupId) -> bool {
        self.reserved.values().any(|(new, _)| *new == group)
    }
}

impl Catalog {
    pub(crate) fn restore_stage(&self) -> Option<RestoreStage> {
        self.restores.stage
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.restores.stage.is_some_and(|stage| stage < RestoreStage::Done)
    }

    pub(crate) fn host_count(&self) -> usize {
        self.listed_hosts().count()
    }

    /// Returns the id of the group's last successor, or its own.
    pub(crate) fn current_id(&self, mut group: GroupId) -> GroupId {
        while let Some(successor) = self.restores.successors.get(&group) {
            group = *successor;
        }
        group
    }

    /// Returns the group whose successor this is.
    pub(crate) fn predecessor(&self, group: GroupId) -> Option<GroupId> {
        self.restores.successors.iter().find(|(_, new)| **new == group).map(|(old, _)| *old)
    }

    pub(crate) fn specs(&self) -> Vec<GroupSpec> {
        let spec = |(group, entry): (_, &Entry)| GroupSpec {
            group,
            kind: entry.kind.clone(),
            replicas: entry.replicas,
        };
        self.entries().map(spec).collect()
    }

    /// Returns the retired ids, each with its successor if it has one.
    pub(crate) fn retired_ids(&self) -> Vec<(GroupId, Option<GroupId>)> {
        let successor = |group| self.restores.successors.get(group).copied();
        self.retired.iter().map(|group| (*group, successor(group))).collect()
    }

    /// Returns the ids that a successor can get, in ascending order.
    pub(crate) fn unused_ids(&self) -> impl Iterator<Item = GroupId> {
        // A restore records the successors of its backup before it lists them.
        let successors: BTreeSet<_> = self.restores.successors.values().collect();
        let ids = (SUCCESSOR_BASE + 1..u64::MAX).map(GroupId::new);
        ids.filter(move |group| self.is_unused(*group) && !successors.contains(group))
    }

    /// Returns whether a creation of this id would make a new group now.
    pub(crate) fn would_create(&self, group: GroupId) -> bool {
        self.id_to_create(group).is_ok_and(|id| id == group) && self.is_unused(group)
    }

    fn is_unused(&self, group: GroupId) -> bool {
        !self.groups.contains_key(&group)
            && !self.retired.contains(&group)
            && !self.restores.is_reserved(group)
    }

    /// Returns the id that a creation of `group` applies to, if it may go ahead. Rule B8.
    pub(super) fn id_to_create(&self, group: GroupId) -> Result<GroupId, GroupError> {
        if self.restores.stage == Some(RestoreStage::Listing) {
            return Err(GroupError::Unavailable("the cluster is being restored".to_owned()));
        }

        let is_successor = self.restores.successors.values().any(|new| *new == group);
        if is_successor || self.restores.is_reserved(group) {
            refuse(format!("{group} replaces a group that was lost; choose another id"))?;
        }
        Ok(self.current_id(group))
    }

    pub(crate) fn apply_restore(&mut self, step: RestoreStep) -> Result<(), GroupError> {
        match step {
            RestoreStep::Enter(stage) => self.restores.stage = self.restores.stage.max(Some(stage)),
            RestoreStep::Retired(groups) => {
                for (group, successor) in groups {
                    self.retire(group)?;
                    self.restores.successors.extend(successor.map(|new| (group, new)));
                }
            }
            RestoreStep::List { spec, founder, avoid } => {
                if self.is_unused(spec.group) {
                    self.list(spec, founder, BTreeSet::new(), &avoid);
                }
            }
            RestoreStep::Reserve { old, new, founder } => self.reserve(old, new, founder)?,
            RestoreStep::Replace { old, new, avoid } => self.replace(old, new, &avoid)?,
        }
        Ok(())
    }

    fn reserve(
        &mut self,
        old: GroupId,
        new: GroupId,
        founder: ReplicaId,
    ) -> Result<(), GroupError> {
        self.entry(old)?;
        if self.restores.reserved.get(&old) == Some(&(new, founder)) {
            return Ok(());
        }
        if !self.is_unused(new) {
            return refuse(format!("another recovery has taken the id of {new}; try again"));
        }

        let earlier = self.restores.reserved.insert(old, (new, founder));
        earlier.map_or(Ok(()), |(abandoned, _)| self.retire(abandoned))
    }

    fn replace(
        &mut self,
        old: GroupId,
        new: GroupId,
        avoid: &[ReplicaId],
    ) -> Result<(), GroupError> {
        if self.restores.successors.get(&old) == Some(&new) {
            return Ok(());
        }

        let entry = self.entry(old)?;
        let spec = GroupSpec { group: new, kind: entry.kind.clone(), replicas: entry.replicas };
        let founder = match self.restores.reserved.get(&old) {
            Some(&(id, founder)) if id == new && !self.retired.contains(&new) => founder,
            _ => return refuse(format!("a later recovery of {old} has superseded this one")),
        };

        self.restores.reserved.remove(&old);
        self.restores.successors.insert(old, new);
        self.retire(old)?;
        self.list(spec, founder, BTreeSet::from([founder]), avoid);
        Ok(())
    }

    /// Lists a group whose only voter is `founder`. It grows by ordinary moves.
    fn list(
        &mut self,
        spec: GroupSpec,
        founder: ReplicaId,
        target: BTreeSet<ReplicaId>,
        avoid: &[ReplicaId],
    ) {
        let GroupSpec { group, kind, replicas } = spec;
        let membership = Membership::voters_only([founder]).expect("one voter is valid");
        let mut entry = Entry {
            kind,
            membership,
            ids: ReplicaIds::default(),
            target,
            replicas,
            left: BTreeSet::new(),
            version: 0,
        };

        // Voters join one at a time, so one that is down must not come first. The group's first
        // report completes the target.
        let mut ranked: Vec<_> = self.ranked_hosts(group, avoid).collect();
        if ranked.iter().any(|host| *host != founder && !avoid.contains(host)) {
            ranked.retain(|host| !avoid.contains(host));
        }
        entry.target.retain(|host| self.loads.contains_key(host));
        self.extend_target(&mut entry.target, replicas, &ranked, avoid);
        self.store(group, Some(entry));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use paxos_core::ids::Epoch;

    use super::super::Command;
    use super::*;

    /// **B9** A successor has an id that the catalog reserved for one host and one attempt. The command
    /// that lists it retires its predecessor, and is proposed only after its bootstrap is durable.
    #[test]
    fn id_of_an_interrupted_recovery_is_never_listed() {
        let old = GroupId::new(1);
        let founder = ReplicaId::new(1);
        let create =
            |group| Command::Create { group, kind: "a".to_owned(), replicas: 1, avoid: Vec::new() };
        let reserve = |new, founder| Command::Restore(RestoreStep::Reserve { old, new, founder });
        let replace = |new| Command::Restore(RestoreStep::Replace { old, new, avoid: Vec::new() });
        let mut catalog = Catalog::default();
        catalog.execute(Command::Hosts { epoch: Epoch::FIRST, hosts: [founder].into() }).unwrap();
        catalog.execute(create(old)).unwrap();

        let first = catalog.unused_ids().next().unwrap();
        catalog.execute(reserve(first, founder)).unwrap();
        catalog.execute(reserve(first, ReplicaId::new(2))).unwrap_err();
        catalog.execute(create(first)).unwrap_err();

        let second = catalog.unused_ids().next().unwrap();
        catalog.execute(reserve(second, founder)).unwrap();
        for late in [reserve(first, founder), replace(first), create(first)] {
            catalog.execute(late).unwrap_err();
        }

        for command in [replace(second), replace(second), create(old)] {
            catalog.execute(command).unwrap();
        }
        assert_eq!(catalog.entries().map(|(group, _)| group).collect::<Vec<_>>(), [second]);
        assert_eq!(catalog.retired_ids(), [(old, Some(second)), (first, None)]);
    }

    /// Regression: the recovery of another group took that id, and deleted the restored data.
    #[test]
    fn id_of_a_successor_that_a_restore_has_yet_to_list_is_not_given_out() {
        let mut catalog = Catalog::default();
        let restored = catalog.unused_ids().next().unwrap();

        catalog.apply_restore(RestoreStep::Enter(RestoreStage::Listing)).unwrap();
        let retired = vec![(GroupId::new(1), Some(restored))];
        catalog.apply_restore(RestoreStep::Retired(retired)).unwrap();

        assert_ne!(catalog.unused_ids().next(), Some(restored));
    }
}
