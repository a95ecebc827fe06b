//! The replicas that have returned to a storage under a new id (docs/formats/log.md, "Returning
//! replicas").
//!
//! # Invariants
//!
//! - A group's replica ids only rise, so no id starts from an empty log twice.
//! - Recovery never attributes a record of an earlier replica to a later one.

use std::collections::BTreeMap;

use paxos_core::ids::{GroupId, ReplicaId};

use crate::layout::Record;
use crate::meta::Meta;
use crate::retired::Retired;

/// The lowest id of a replica that does not have the id of its storage's owner.
pub(crate) const RETURNED_ID_MIN: ReplicaId = ReplicaId::new(1 << 15);

/// A place in the log. A record number alone is not one: recovery numbers the last write anew, in
/// a new segment.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Position {
    pub(crate) sequence: u64,
    pub(crate) lsn: u64,
}

/// A group's latest returned replica, which may have been retired since.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Return {
    pub(crate) replica: ReplicaId,
    /// The group's records before this position belong to earlier replicas.
    pub(crate) start: Position,
}

pub(crate) type Returns = BTreeMap<GroupId, Return>;

/// Gives the records of a group's earlier replicas an unused group id that counts as retired.
/// Recovery then accounts for them, and discards them, as it does for any retired group.
#[derive(Debug)]
pub(crate) struct EarlierReplicas {
    substitutes: BTreeMap<GroupId, (Position, GroupId)>,
    /// The retired ids and the substitutes.
    pub(crate) retired: Retired,
}

impl EarlierReplicas {
    pub(crate) fn of(meta: &Meta) -> Self {
        let mut retired = meta.retired.clone();
        let mut used = retired.clone();
        meta.groups.iter().for_each(|group| used.insert(group.format.group));

        let mut substitutes = BTreeMap::new();
        for (group, latest) in &meta.returns {
            let substitute = used.highest_absent();
            used.insert(substitute);
            retired.insert(substitute);
            substitutes.insert(*group, (latest.start, substitute));
        }
        Self { substitutes, retired }
    }

    /// Returns the id under which to replay what record `lsn` of a segment says about `group`.
    pub(crate) fn group_at(&self, group: GroupId, sequence: u64, lsn: u64) -> GroupId {
        let position = Position { sequence, lsn };
        match self.substitutes.get(&group) {
            Some((start, substitute)) if position < *start => *substitute,
            Some(_) | None => group,
        }
    }

    /// Applies [`Self::group_at`] to a record's header.
    pub(crate) fn relabel<'a>(&self, sequence: u64, mut record: Record<'a>) -> Record<'a> {
        let head = &mut record.head;
        head.group = self.group_at(GroupId::new(head.group), sequence, head.lsn).number();
        record
    }
}
